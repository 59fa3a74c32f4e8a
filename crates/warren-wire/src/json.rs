//! The JSON form of messages.

use serde::Serializer;
use std::fmt::Display;

/// Whether a field has its protobuf default, which the spec's messages treat as absent.
pub(crate) fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Writes a value of the enum `E` as the command line does. One that only a newer version knows
/// stays a number.
pub(crate) fn enum_name<E: TryFrom<i32> + Display, S: Serializer>(
    number: &i32,
    out: S,
) -> Result<S::Ok, S::Error> {
    match E::try_from(*number) {
        Ok(value) => out.collect_str(&value),
        Err(_) => out.serialize_i32(*number),
    }
}
