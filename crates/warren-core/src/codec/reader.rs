//! A front end for `rmp_serde`'s deserializer that walks maps, arrays and enums itself.
//!
//! `rmp_serde` ignores serde's type hints, so it compiles a decoder for every kind of value into every type's visitor.
//! With the hundreds of types in the state, that takes megabytes (ADR-039). Here a struct only gets the code to read a
//! map. Numbers and values of unknown type still go to `rmp_serde`.

use rmp::Marker;
use rmp::decode::{read_array_len, read_bin_len, read_map_len, read_str_len};
use rmp_serde::decode::Error;
use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer, SeqDeserializer};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

/// The maximum nesting of maps and arrays. Stored types need less than half of it, and it fits any thread's stack.
const DEPTH_MAX: u8 = 64;

type Result<T> = std::result::Result<T, Error>;

/// Reads one value, or the items of one map or array.
pub(super) struct Reader<'r, 'de> {
    bytes: &'r mut &'de [u8],
    depth: u8,
    /// The items of the map or array that haven't been read yet.
    left: u32,
}

impl<'r, 'de> Reader<'r, 'de> {
    /// Reads from the start of `bytes`, and advances them.
    pub(super) fn new(bytes: &'r mut &'de [u8]) -> Self {
        Self { bytes, depth: 0, left: 0 }
    }

    fn marker(&self) -> Marker {
        self.bytes.first().map_or(Marker::Reserved, |byte| Marker::from_u8(*byte))
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8]> {
        self.bytes.split_off(..length as usize).ok_or(Error::LengthMismatch(length))
    }

    fn text(&mut self) -> Result<&'de str> {
        let length = read_str_len(self.bytes)?;
        Ok(str::from_utf8(self.take(length)?)?)
    }

    fn items(&mut self, is_map: bool) -> Result<Reader<'_, 'de>> {
        let left = if is_map { read_map_len(self.bytes) } else { read_array_len(self.bytes) }?;
        let items = Reader { bytes: self.bytes, depth: self.depth + 1, left };
        if items.depth > DEPTH_MAX { Err(Error::DepthLimitExceeded) } else { Ok(items) }
    }

    /// Fails if `visit` leaves items unread, which would be mistaken for whatever follows.
    fn all<T>(mut self, visit: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let value = visit(&mut self)?;
        if self.left == 0 { Ok(value) } else { Err(Error::LengthMismatch(self.left)) }
    }
}

/// Defines methods of `Deserializer`, several at a time if they have the same body.
macro_rules! methods {
    ($self:ident, $visitor:ident; $($($name:ident($($hint:ty),*))|+ => $body:block)+) => { $($(
        fn $name<V: Visitor<'de>>($self, $(_: $hint,)* $visitor: V) -> Result<V::Value> $body
    )+)+ };
}

impl<'de> Deserializer<'de> for &mut Reader<'_, 'de> {
    type Error = Error;

    methods! { self, visitor;
        deserialize_any() => {
            let mut any = rmp_serde::Deserializer::new(&mut *self.bytes);
            any.set_max_depth(DEPTH_MAX.into());
            any.with_human_readable().deserialize_any(visitor)
        }
        deserialize_str() | deserialize_string() | deserialize_identifier() => {
            visitor.visit_borrowed_str(self.text()?)
        }
        deserialize_newtype_struct(&str) => { visitor.visit_newtype_struct(self) }
        deserialize_unit_struct(&str) => { self.items(false)?.all(|_| visitor.visit_unit()) }
        deserialize_option() => {
            if self.marker() != Marker::Null {
                return visitor.visit_some(self);
            }
            self.take(1).and_then(|_| visitor.visit_none())
        }
        deserialize_map() | deserialize_struct(&str, &[&str]) => {
            self.items(true)?.all(|items| visitor.visit_map(items))
        }
        deserialize_seq() | deserialize_tuple(usize) | deserialize_tuple_struct(&str, usize) => {
            if !matches!(self.marker(), Marker::Bin8 | Marker::Bin16 | Marker::Bin32) {
                return self.items(false)?.all(|items| visitor.visit_seq(items));
            }
            let length = read_bin_len(self.bytes)?;
            SeqDeserializer::new(self.take(length)?.iter().copied()).deserialize_any(visitor)
        }
        // A variant with content is a map with one entry, and one without is just its name.
        deserialize_enum(&str, &[&str]) => {
            if self.marker() != Marker::FixMap(1) {
                return visitor.visit_enum(BorrowedStrDeserializer::new(self.text()?));
            }
            self.items(true)?.all(|entry| visitor.visit_enum(MapAccessDeserializer::new(entry)))
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char bytes byte_buf unit ignored_any
    }
}

impl<'de> SeqAccess<'de> for Reader<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(self).map(Some)
    }
}

impl<'de> MapAccess<'de> for Reader<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }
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
        fn damaged_input_fails_or_decodes_as_in_rmp_serde(shape in shape(), at: usize, byte: u8) {
            let mut bytes = encode(&shape).unwrap();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Ok(ours) = decode::<Shape>(&bytes) {
                prop_assert_eq!(Some(ours), rmp_serde::from_slice(&bytes).ok());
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
