//! Reads untrusted YAML into documents.
//!
//! The reader follows the document's shape instead of guessing types, so `VERSION: 010` stays the
//! text `010`, and an unknown key is refused at its line.

use crate::shape::Shape;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{Error as Yaml, MessageFormatter, Options, Spanned, UserMessageFormatter};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use warren_core::objects::policy::ImagePolicy;
use warren_core::spec::FieldError;

/// The maximum size of a manifest file. It has room for ten thousand services of a hundred bytes,
/// and is far below the size limit of a request.
pub const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of documents in a file: as many as a file of that size can sensibly have.
const DOCUMENTS_MAX: usize = 1024;
/// The maximum number of aliases in a file, a few per service. It stops the "billion laughs"
/// attack.
const ALIASES_MAX: usize = 4096;
/// The maximum nesting depth. The deepest field of a manifest is at level 7.
const DEPTH_MAX: usize = 16;

/// A problem in a file.
#[derive(Debug)]
pub struct Error {
    /// The file, the line if it's known, and the problem.
    pub message: String,
    /// What to do about it. May be empty.
    pub hint: String,
}

impl Error {
    pub(crate) fn new(source: &str, problem: impl fmt::Display, hint: impl Into<String>) -> Self {
        Self { message: format!("{source}: {problem}"), hint: hint.into() }
    }
}

/// An example file.
pub(crate) struct Example {
    pub(crate) text: &'static str,
    /// Where to find it.
    pub(crate) hint: &'static str,
}

/// Checks the size and the encoding of a file.
pub(crate) fn text<'b>(source: &str, bytes: &'b [u8]) -> Result<&'b str, Error> {
    if bytes.len() > MANIFEST_BYTES_MAX {
        let problem = format!("larger than {MANIFEST_BYTES_MAX} bytes");
        return Err(Error::new(source, problem, "split it into several files"));
    }
    str::from_utf8(bytes).map_err(|error| {
        let problem = format!("not UTF-8 from byte {} on", error.valid_up_to());
        Error::new(source, problem, "save the file as UTF-8")
    })
}

/// Reads each document of a file.
pub(crate) fn documents<K: Kind>(source: &str, text: &str) -> Result<Vec<Value>, Error> {
    let documents = serde_saphyr::from_multiple_with_options::<Document<K>>(text, options());
    let documents = documents.map_err(|error| {
        let message = error.render_with_formatter(&ErrorFormatter);
        let hint = type_hint(&error, text, &K::EXAMPLE);
        let hint = hint.unwrap_or_else(|| K::EXAMPLE.hint.to_owned());
        Error::new(source, message.strip_prefix("error: ").unwrap_or(&message), hint)
    })?;
    Ok(documents.into_iter().map(|document| document.0).collect())
}

/// If `error` is about a value of the wrong type, quotes the same setting from `example`.
fn type_hint(error: &Yaml, text: &str, example: &Example) -> Option<String> {
    wrong_type(error.without_snippet())?;
    let line = usize::try_from(error.location()?.line()).unwrap_or(0);
    let above: Vec<_> = text.lines().take(line).collect();
    example.quote(&above)
}

/// Parses and validates an image policy. Its keys are still the names of files.
///
/// # Errors
/// The first problem, with its line.
pub fn image_policy(source: &str, bytes: &[u8]) -> Result<ImagePolicy, Error> {
    let text = text(source, bytes)?;
    let hint = "docs/guides/signed-images.md shows a whole policy";
    let policy: ImagePolicy =
        serde_saphyr::from_str_with_options(text, options()).map_err(|error| {
            let message = error.render_with_formatter(&ErrorFormatter);
            Error::new(source, message.strip_prefix("error: ").unwrap_or(&message), hint)
        })?;

    policy.check().map_err(|error| {
        let line = line(text, 0, &error.field).map(|line| format!("line {line}: "));
        Error::new(source, format_args!("{}{error}", line.unwrap_or_default()), hint)
    })?;
    Ok(policy)
}

/// Reads one value, such as that of a flag.
pub(crate) fn value(shape: &'static Shape, text: &str) -> Result<Value, String> {
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |from| {
        Reader(shape).deserialize(from)
    })
    .map_err(|error| ErrorFormatter.format_message(error.without_snippet()).into_owned())
}

/// The line of `field` in the document at `index`, or else of the closest key above it.
pub(crate) fn line(text: &str, index: usize, field: &str) -> Option<u64> {
    let documents: Vec<Lines> = serde_saphyr::from_multiple_with_options(text, options()).ok()?;
    let mut lines = documents.get(index)?;
    let mut found = None;
    for key in field.split(['.', '[', ']', ' ']).filter(|key| !key.is_empty()) {
        let Some(entry) = lines.0.iter().find(|entry| entry.key == key) else { break };
        found = Some(entry.line);
        lines = &entry.children;
    }
    found
}

/// The top-level keys of each document.
pub(crate) fn top_level_keys(text: &str) -> Vec<Vec<String>> {
    let Ok(documents) = serde_saphyr::from_multiple_with_options::<Lines>(text, options()) else {
        // Guess them, so that the right parser gets to explain the mistake. A nested key keeps its
        // indentation.
        let keys = text.lines().filter_map(|line| Some(line.split_once(':')?.0.to_owned()));
        return vec![keys.collect()];
    };
    let keys_of = |document: Lines| document.0.into_iter().map(|entry| entry.key).collect();
    documents.into_iter().map(keys_of).collect()
}

fn options() -> Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_documents: DOCUMENTS_MAX,
            max_aliases: ALIASES_MAX,
            max_anchors: ALIASES_MAX,
            max_depth: DEPTH_MAX,
            flow_nesting_limit: DEPTH_MAX,
            max_total_scalar_bytes: 4 * MANIFEST_BYTES_MAX,
        },
        strict_booleans: true,
    }
}

/// A kind of file. serde-saphyr takes no seed for a stream of documents, so the shape has to come
/// from a type.
pub(crate) trait Kind {
    /// A file with every setting, from which hints quote.
    const EXAMPLE: Example;

    fn shape() -> &'static Shape;
}

struct Document<K>(Value, PhantomData<K>);

impl<'de, K: Kind> Deserialize<'de> for Document<K> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(Reader(K::shape()).deserialize(from)?, PhantomData))
    }
}

/// Reads a value of one shape, or null.
#[derive(Clone, Copy)]
struct Reader(&'static Shape);

impl Reader {
    /// The shape, or its shorthand, of which the YAML has the type.
    fn choose<E: de::Error>(self, fits: fn(&Shape) -> bool) -> Result<&'static Shape, E> {
        let short = if let Shape::Either(_, short) = self.0 { short } else { self.0 };
        let chosen = [self.0.full(), short].into_iter().find(|shape| fits(shape));
        chosen.ok_or_else(|| E::custom(format_args!("write {}", &self as &dyn de::Expected)))
    }

    fn item<E: de::Error>(value: Value) -> Result<Value, E> {
        if value.is_null() { Err(E::custom(MISSING)) } else { Ok(value) }
    }
}

const MISSING: &str = "a value is missing";

impl<'de> DeserializeSeed<'de> for Reader {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Reader {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Shape::Text(_) => "a single value",
            Shape::Integer(_) => "a whole number",
            Shape::Boolean => "true or false",
            Shape::List(_) => "a list",
            Shape::Map(..) | Shape::Object(_) => "a map of keys and values",
            Shape::Either(full, short) => {
                let full: &dyn de::Expected = &Self(full);
                let short: &dyn de::Expected = &Self(short);
                return write!(f, "{short}, or {full}");
            }
        })
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        match self.0 {
            Shape::Text(_) => String::deserialize(from).map(Value::from),
            Shape::Integer(_) => u32::deserialize(from).map(Value::from),
            Shape::Boolean => bool::deserialize(from).map(Value::from),
            Shape::List(_) => from.deserialize_seq(self),
            Shape::Map(..) | Shape::Object(_) => from.deserialize_map(self),
            Shape::Either(..) => from.deserialize_any(self),
        }
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        self.choose(|shape| matches!(shape, Shape::Boolean)).map(|_| value.into())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Value, E> {
        self.visit_string(number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Value, E> {
        self.visit_string(number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.choose(|shape| matches!(shape, Shape::Text(_))).map(|_| text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        if let Shape::List(item) = self.choose(|shape| matches!(shape, Shape::List(_)))? {
            while let Some(value) = list.next_element_seed(Self(item))? {
                items.push(Self::item(value)?);
            }
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let shape = self.choose(|shape| matches!(shape, Shape::Map(..) | Shape::Object(_)))?;
        let mut object = Map::new();
        while let Some((key, inner)) = map.next_key_seed(Key(shape))? {
            let value = map.next_value_seed(Self(inner))?;
            // Like an absent key, null stands for the default.
            if value.is_null() && matches!(shape, Shape::Object(_)) {
                continue;
            }
            object.insert(key, Self::item(value)?);
        }
        Ok(object.into())
    }
}

/// Reads a key of a map or an object, and looks up the shape of its value.
struct Key(&'static Shape);

impl<'de> DeserializeSeed<'de> for Key {
    type Value = (String, &'static Shape);

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        let key = String::deserialize(from)?;
        let shape = match self.0 {
            Shape::Map(_, value) => value,
            object => &object.field(&key).map_err(de::Error::custom)?.shape,
        };
        Ok((key, shape))
    }
}

/// The keys or indexes of a YAML value, each with its line.
#[derive(Default)]
struct Lines(Vec<KeyLine>);

struct KeyLine {
    key: String,
    line: u64,
    children: Lines,
}

impl<'de> Deserialize<'de> for Lines {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self::default())
    }
}

macro_rules! scalars {
    ($($visit:ident($($value:ty)?))+) => { $(
        fn $visit<E>(self $(, _: $value)?) -> Result<Self, E> {
            Ok(self)
        }
    )+ };
}

impl<'de> Visitor<'de> for Lines {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_unit() visit_none() visit_bool(bool) visit_str(&str));
    scalars!(visit_i64(i64) visit_u64(u64) visit_f64(f64));

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while let Some(item) = list.next_element::<Spanned<Self>>()? {
            let key = self.0.len().to_string();
            self.0.push(KeyLine { key, line: item.referenced.line(), children: item.value });
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((key, inner)) = map.next_entry::<Spanned<String>, Self>()? {
            self.0.push(KeyLine { key: key.value, line: key.referenced.line(), children: inner });
        }
        Ok(self)
    }
}

/// Rewords the YAML parser's errors for people who write manifests.
struct ErrorFormatter;

impl MessageFormatter for ErrorFormatter {
    fn format_message<'a>(&self, error: &'a Yaml) -> Cow<'a, str> {
        match (wrong_type(error), error) {
            (Some(message), _) => message.into(),
            (None, Yaml::Budget { breach: BudgetBreach::Documents { .. }, .. }) => {
                format!("more than {DOCUMENTS_MAX} documents: split the file").into()
            }
            (None, Yaml::DuplicateMappingKey { key: Some(key), .. }) => {
                format!("duplicate mapping key: {key}").into()
            }
            (None, other) => UserMessageFormatter.format_message(other),
        }
    }
}

/// What's wrong with a value that has another type than its key needs.
fn wrong_type(error: &Yaml) -> Option<&'static str> {
    Some(match error {
        Yaml::InvalidScalar { ty: "u32", .. } => "not a whole number, or out of range",
        Yaml::InvalidBooleanStrict { .. } => "neither true nor false",
        Yaml::Message { msg, .. } if msg == MISSING => MISSING,
        Yaml::Unexpected { expected: "mapping start", .. } => "not a map of keys and values",
        Yaml::Unexpected { expected: "sequence start", .. } => "not a list",
        Yaml::Unexpected { expected: "scalar" | "string scalar", .. } => "not a single value",
        _ => return None,
    })
}

impl Example {
    /// Quotes the setting from which a required key is missing. Other errors already say what to
    /// write.
    pub(crate) fn hint_for(&self, error: &FieldError) -> String {
        if !error.problem.starts_with("is missing") {
            return String::new();
        }

        let keys = error.field.split('.').filter_map(|key| key.split('[').next()).enumerate();
        let lines: Vec<_> = keys.map(|(depth, key)| format!("{:depth$}{key}:", "")).collect();
        let lines: Vec<_> = lines.iter().map(String::as_str).collect();
        self.quote(&lines).unwrap_or_default()
    }

    /// Quotes how the example writes the setting in the last of the lines `above`.
    fn quote(&self, above: &[&str]) -> Option<String> {
        const LINES_MAX: usize = 4;
        let is_top_level = |line: &&str| line.starts_with(|c: char| c.is_ascii_alphabetic());
        let indent = |line: &str| line.len() - line.trim_start().len();
        let (key, _) = above.iter().copied().rfind(is_top_level)?.split_once(':')?;

        // Take the example's section with the same top-level key.
        let has_key =
            |line: &&str| line.split_once(':').is_some_and(|(line_key, _)| line_key == key);
        let mut example = self.text.lines().skip_while(|line| !has_key(line));
        let heading = example.next()?;
        let section: Vec<&str> = std::iter::once(heading)
            .chain(example.take_while(|line| !is_top_level(line)))
            .collect();

        // Find the innermost key of the user's lines that the example has too.
        let shares_key = |above: &str, line: &str| {
            line.split_once(':').is_some_and(|(key, _)| above.contains(&format!("{}:", key.trim())))
        };
        let find_in_section =
            |above: &&str| section.iter().rposition(|line| shares_key(above, line));
        let position = above.iter().rev().find_map(find_in_section)?;

        let mut rest = section.iter().skip(position).copied();
        let setting = rest.next()?;
        let children = rest.take_while(|line| indent(line) > indent(setting));
        let mut lines = if position == 0 { vec![setting] } else { vec![heading, setting] };
        lines.extend(children);
        let excerpt: String =
            lines.iter().take(LINES_MAX).map(|line| format!("\n    {line}")).collect();
        Some(format!("write it as in{excerpt}"))
    }
}
