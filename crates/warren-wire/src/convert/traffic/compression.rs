//! Compresses large traffic messages. The leader does that once for all nodes, whereas gRPC's own
//! compression would repeat it for each connection.

use crate::internal;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use prost::Message as _;
use std::io::Read as _;
use warren_core::spec::FieldError;

/// A smaller message isn't worth setting up a compressor.
const BYTES_MIN: usize = 4 * 1024;

/// Moves the services and hosts of a large message into its `compressed` field.
pub(super) fn compress(message: &mut internal::Traffic) {
    if message.encoded_len() < BYTES_MIN {
        return;
    }

    let bulk = internal::Traffic {
        services: std::mem::take(&mut message.services),
        hosts: std::mem::take(&mut message.hosts),
        ..internal::Traffic::default()
    };
    let encoded = bulk.encode_to_vec();
    DeflateEncoder::new(encoded.as_slice(), Compression::fast())
        .read_to_end(&mut message.compressed)
        .expect("reading from memory can't fail");
}

/// Reverses [`compress`].
///
/// # Errors
/// The data is damaged, or expands to more than `bytes_max`.
pub(super) fn decompress(
    message: &mut internal::Traffic,
    bytes_max: usize,
) -> Result<(), FieldError> {
    let compressed = std::mem::take(&mut message.compressed);
    if compressed.is_empty() {
        return Ok(());
    }
    let invalid = |why: String| FieldError::new("traffic.compressed", why);

    let mut encoded = Vec::new();
    let mut decoder = DeflateDecoder::new(compressed.as_slice()).take(bytes_max as u64 + 1);
    decoder.read_to_end(&mut encoded).map_err(|error| invalid(error.to_string()))?;
    if encoded.len() > bytes_max {
        return Err(invalid(format!("expands to more than {bytes_max} bytes")));
    }

    let bulk = internal::Traffic::decode(encoded.as_slice())
        .map_err(|error| invalid(error.to_string()))?;
    message.services = bulk.services;
    message.hosts = bulk.hosts;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn with_hosts(hostnames: Vec<String>) -> internal::Traffic {
        let host = |hostname| internal::Host { hostname, ..internal::Host::default() };
        let hosts = hostnames.into_iter().map(host).collect();
        internal::Traffic { epoch: 7, hosts, ..internal::Traffic::default() }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn messages_of_any_size_round_trip(hostnames in prop::collection::vec("[a-z]{60}", 0..150)) {
            let original = with_hosts(hostnames);
            let mut message = original.clone();

            compress(&mut message);
            prop_assert!(message.encoded_len() <= original.encoded_len());

            decompress(&mut message, original.encoded_len()).unwrap();
            prop_assert_eq!(message, original);
        }
    }

    #[test]
    fn decompression_bomb_is_refused() {
        let mut message = with_hosts(vec!["a".repeat(100_000)]);
        compress(&mut message);

        let error = decompress(&mut message, 50_000).unwrap_err();
        assert!(error.to_string().contains("expands to more than"), "{error}");
    }
}
