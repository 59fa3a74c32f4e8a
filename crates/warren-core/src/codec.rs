//! The encoding of everything that Warren stores or replicates: MessagePack, with the names of
//! fields and variants.
//!
//! Stored types have `#[serde(deny_unknown_fields)]`, so an older release stops rather than
//! dropping data it doesn't understand. `docs/adr/0031-store-fields-by-name.md` explains how to add
//! a field without triggering that.

use rmp_serde::config::BytesMode;
use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format of data directories and state backups. A build refuses any other, before it reads or
/// writes anything.
///
/// Until the first release, raise it whenever existing data would no longer decode, or replay to
/// the same state.
pub const FORMAT: u16 = 4;

/// The maximum nesting of maps and arrays. Stored types need less than half of it, and it fits any
/// thread's stack.
const DEPTH_MAX: usize = 64;

/// Why bytes don't decode to the expected type, for example because they have an unknown field.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct DecodeError(#[from] rmp_serde::decode::Error);

/// Why a value can't be encoded. This is a bug in its `Serialize` implementation.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct EncodeError(#[from] rmp_serde::encode::Error);

/// Encodes `value`.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    append(&mut bytes, value)?;
    Ok(bytes)
}

/// Encodes `value` at the end of `bytes`.
///
/// # Errors
/// See [`EncodeError`].
pub fn append<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) -> Result<(), EncodeError> {
    // Human-readable, because serde decodes the content of untagged enums that way whatever the
    // format says. An IP address in its compact form couldn't be read back there.
    let mut serializer = Serializer::new(bytes)
        .with_struct_map()
        .with_human_readable()
        .with_bytes(BytesMode::ForceIterables);
    Ok(value.serialize(&mut serializer)?)
}

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// The bytes aren't a `T`, or have a field or variant that this build doesn't know.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_prefix(bytes).map(|(value, _)| value)
}

/// Like [`decode`], but also returns the bytes after the value.
///
/// # Errors
/// See [`decode`].
pub fn decode_prefix<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let mut deserializer = Deserializer::new(&mut bytes).with_human_readable();
    deserializer.set_max_depth(DEPTH_MAX);

    let value = T::deserialize(&mut deserializer)?;
    Ok((value, bytes))
}

#[cfg(test)]
mod tests {
    use crate::codec::{decode, encode};
    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Unit;

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Newtype(i64);

    /// Every shape of serde's data model.
    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    enum Shape {
        Plain,
        Units(Unit, ()),
        Scalars(bool, u64, Newtype, char, String),
        Bytes(Vec<u8>, [u8; 3], #[serde(with = "serde_bytes")] Vec<u8>),
        List(Vec<Option<Shape>>),
        Struct {
            map: BTreeMap<(u8, u32), Shape>,
        },
        Flat {
            #[serde(flatten)]
            rest: BTreeMap<String, u8>,
        },
    }

    fn shape() -> impl Strategy<Value = Shape> {
        let leaf = prop_oneof![
            Just(Shape::Plain),
            Just(Shape::Units(Unit, ())),
            any::<(bool, u64, i64, char, String)>().prop_map(|(a, b, c, d, e)| Shape::Scalars(
                a,
                b,
                Newtype(c),
                d,
                e
            )),
            any::<(Vec<u8>, [u8; 3], Vec<u8>)>().prop_map(|(a, b, c)| Shape::Bytes(a, b, c)),
            any::<(String, u8)>().prop_map(|entry| Shape::Flat { rest: [entry].into() }),
        ];
        leaf.prop_recursive(3, 40, 18, |inner| {
            let list = prop::collection::vec(prop::option::of(inner.clone()), 0..18);
            let map = prop::collection::btree_map(any::<(u8, u32)>(), inner, 0..18);
            prop_oneof![list.prop_map(Shape::List), map.prop_map(|map| Shape::Struct { map })]
        })
    }

    proptest! {
        #[test]
        fn values_round_trip_unless_truncated(shape in shape(), cut: usize) {
            let bytes = encode(&shape).unwrap();
            prop_assert_eq!(decode::<Shape>(&bytes).unwrap(), shape);
            prop_assert!(decode::<Shape>(&bytes[..cut % bytes.len()]).is_err());
        }

        #[test]
        fn damaged_input_fails_or_decodes_to_a_valid_value(shape in shape(), at: usize, byte: u8) {
            let mut bytes = encode(&shape).unwrap();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Ok(decoded) = decode::<Shape>(&bytes) {
                prop_assert_eq!(decode::<Shape>(&encode(&decoded).unwrap()).unwrap(), decoded);
            }
        }
    }

    #[test]
    fn surplus_items_and_deep_nesting_are_errors() {
        assert!(decode::<(u64, u64)>(&encode(&(1_u64, 2_u64, 3_u64)).unwrap()).is_err());
        let deep = b"\x81\xa4List\x91".repeat(100_000);
        assert!(decode::<Shape>(&deep).unwrap_err().to_string().contains("depth"));
        assert!(decode::<serde::de::IgnoredAny>(&deep).unwrap_err().to_string().contains("depth"));
    }
}
