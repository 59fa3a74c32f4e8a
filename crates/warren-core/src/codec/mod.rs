//! The encoding of everything that Warren stores or replicates: MessagePack, with the names of fields and variants.
//!
//! Stored types have `#[serde(deny_unknown_fields)]`, so an older release stops rather than dropping data it doesn't
//! understand. `docs/adr/0031-storage-by-name.md` explains how to add a field without triggering that.

mod reader;

use reader::Reader;
use rmp_serde::Serializer;
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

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
    // Human-readable, because serde decodes the content of untagged enums that way whatever the format says. An IP
    // address in its compact form couldn't be read back there.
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
    let value = T::deserialize(&mut Reader::new(&mut bytes))?;
    Ok((value, bytes))
}
