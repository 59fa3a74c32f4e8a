//! The format of a stored value: a format version, a checksum, and the value as [`codec`] encodes
//! it.
//!
//! The checksum includes the place where the value is stored, so that it also detects a record at a
//! wrong index.

use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_core::codec;

/// The format of the header and the encoding. A new field doesn't change it.
pub(crate) const VERSION: u8 = 1;

/// The size of the version and the checksum.
const HEADER_BYTES: usize = 5;

/// Why bytes are not a valid record.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RecordError {
    /// The record is shorter than its header.
    #[error("it is cut short after {0} bytes")]
    Short(usize),
    /// A newer build wrote the record.
    #[error("it has format {found}, and this build reads up to {VERSION}")]
    TooNew {
        /// The version in the record.
        found: u8,
    },
    /// The checksum doesn't match.
    #[error("its checksum does not match")]
    Checksum,
    /// The checksum matches, but this build can't decode the bytes.
    #[error("this build cannot read it: {0}")]
    Codec(String),
}

/// Encodes `value` for storage at `place`.
///
/// # Errors
/// The value cannot be encoded, which is a bug in Warren.
pub(crate) fn seal<T: Serialize>(place: u64, value: &T) -> Result<Vec<u8>, RecordError> {
    let mut bytes = vec![VERSION, 0, 0, 0, 0];
    codec::append(&mut bytes, value).map_err(|error| RecordError::Codec(error.to_string()))?;
    let checksum = checksum(place, &bytes);
    bytes[1..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    Ok(bytes)
}

/// Decodes the value in `bytes`, which was stored at `place`.
///
/// # Errors
/// See [`RecordError`].
pub(crate) fn open<T: DeserializeOwned>(place: u64, bytes: &[u8]) -> Result<T, RecordError> {
    let Some((header, payload)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(RecordError::Short(bytes.len()));
    };
    if header[1..] != checksum(place, bytes).to_le_bytes() {
        return Err(RecordError::Checksum);
    }
    if header[0] != VERSION {
        return Err(RecordError::TooNew { found: header[0] });
    }
    codec::decode(payload).map_err(|error| RecordError::Codec(error.to_string()))
}

/// The checksum of the place and of all bytes except the checksum itself.
fn checksum(place: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&place.to_le_bytes());
    hasher.update(&bytes[..1]);
    hasher.update(&bytes[HEADER_BYTES..]);
    hasher.finalize()
}

#[cfg(test)]
mod tests;
