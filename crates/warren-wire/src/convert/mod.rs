//! Converts API messages to the model and back. Parsing is strict: an error names the refused
//! field, and a parsed value is valid. Rendering a value and parsing it again round-trips.

pub mod agent_report;
pub mod assignment;
pub mod audit;
mod enums;
pub mod event;
pub mod file;
pub mod hazard;
pub mod history;
pub mod managers;
pub mod node;
pub mod node_problem;
pub mod request_counts;
pub mod spec;
pub mod task;
pub mod task_metrics;
pub mod traffic;
pub mod volume;

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use warren_core::spec::{FieldError, LabelKey, check_labels};
use warren_core::{codec, safe_text};

/// Parses `text` as a `T`, for example an ID, a name or an address.
///
/// # Errors
/// `text` is not a `T`. The error names `field`.
pub fn text<T>(field: &str, text: &str) -> Result<T, FieldError>
where
    T: FromStr,
    T::Err: Display,
{
    text.parse().map_err(|error| FieldError::new(field, error))
}

/// Like [`text`], but `None` if `value` is empty.
pub(crate) fn optional<T>(field: &str, value: &str) -> Result<Option<T>, FieldError>
where
    T: FromStr,
    T::Err: Display,
{
    if value.is_empty() { Ok(None) } else { text(field, value).map(Some) }
}

/// Parses each item of the list `field`. An error names the item by its position, as in
/// `ports[0].container`.
pub(crate) fn each<M, T, C: FromIterator<T>>(
    field: &str,
    items: impl IntoIterator<Item = M>,
    parse: impl Fn(M) -> Result<T, FieldError>,
) -> Result<C, FieldError> {
    let items = items.into_iter().enumerate();
    items.map(|(i, item)| parse(item).map_err(|e| e.within(&format!("{field}[{i}]")))).collect()
}

/// Refuses a list that has more than `max` items.
pub(crate) fn at_most(field: &str, count: usize, what: &str, max: usize) -> Result<(), FieldError> {
    if count > max {
        return Err(FieldError::new(field, format!("{count} {what}, and the limit is {max}")));
    }
    Ok(())
}

/// Parses labels that a user may set.
///
/// # Errors
/// A key has invalid characters or Warren's prefix, a value is too long or contains a NUL, or there
/// are too many labels.
pub fn labels(
    field: &str,
    labels: BTreeMap<String, String>,
) -> Result<BTreeMap<LabelKey, String>, FieldError> {
    let labels = labels.into_iter().map(|(key, value)| Ok((text(field, &key)?, value)));
    let labels = labels.collect::<Result<_, FieldError>>()?;
    check_labels(field, &labels)?;
    Ok(labels)
}

/// Encodes a part of a spec for another node.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    codec::encode(value).expect("every part of a spec can be encoded")
}

/// Decodes what [`encode`] wrote.
pub(crate) fn decode<T: DeserializeOwned>(field: &str, bytes: &[u8]) -> Result<T, FieldError> {
    codec::decode(bytes).map_err(|error| FieldError::new(field, error))
}

/// Converts labels to text.
#[must_use]
pub fn labels_text(labels: &BTreeMap<LabelKey, String>) -> BTreeMap<String, String> {
    labels.iter().map(|(key, value)| (key.to_string(), value.clone())).collect()
}

/// Converts a number from a message to a narrower type.
pub(crate) fn narrow<T: TryFrom<u32>>(
    field: &str,
    number: u32,
    rule: &str,
) -> Result<T, FieldError> {
    T::try_from(number).map_err(|_| FieldError::new(field, format!("{number} is not {rule}")))
}

/// Parses a port, 1 to 65535.
pub(crate) fn port(field: &str, number: u32) -> Result<u16, FieldError> {
    match narrow(field, number, "a port: write 1 to 65535")? {
        0 => Err(FieldError::new(field, "0 is not a port: write 1 to 65535")),
        port => Ok(port),
    }
}

/// Sanitizes human-readable text from a node, and truncates it to `max` bytes. Invisible characters
/// become spaces, since they could forge log lines or control an administrator's terminal.
#[must_use]
pub fn sanitize(text: &str, max: usize) -> String {
    let start = &text[..text.floor_char_boundary(max)];
    start.chars().map(|c| if safe_text::is_hidden(c) { ' ' } else { c }).collect()
}

/// Validates a single line of human-readable text, for example a reason or a comment.
///
/// # Errors
/// It has more than `max` bytes, or an invisible character.
pub fn validate_text(field: &str, text: &str, max: usize) -> Result<(), FieldError> {
    if text.len() > max {
        return Err(FieldError::new(field, format!("is longer than {max} bytes")));
    }
    safe_text::check(text).map_err(|hidden| FieldError::new(field, hidden))
}

/// Parses a value of a proto enum. The sender may be newer and use values that this version does
/// not know.
///
/// # Errors
/// The number is such a value.
pub fn variant<T: TryFrom<i32>>(field: &str, number: i32) -> Result<T, FieldError> {
    T::try_from(number).map_err(|_| {
        FieldError::new(field, format!("{number} is not known to this version of Warren"))
    })
}
