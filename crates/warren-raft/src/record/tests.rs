//! Corruption is never mistaken for data, and another build's data is never mistaken for
//! corruption.

use super::*;
use crate::error::StorageFault;
use crate::types::Peer;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;

#[test]
fn record_format_is_stable() {
    let record = seal(3, &Peer { address: "a:7400".to_owned() }).unwrap();
    assert_eq!(record, b"\x01\xc7\x1b\xac\xc1\x81\xa7address\xa6a:7400");
}

#[test]
fn unknown_field_is_reported_by_name_and_not_as_damage() {
    let record = seal(3, &BTreeMap::from([("address", "a:7400"), ("zone", "b")])).unwrap();
    let flaw = open::<Peer>(3, &record).unwrap_err();
    let fault = StorageFault::from_record_error(Path::new("log"), "log entry 3", &flaw).to_string();
    assert!(fault.starts_with("log comes from another build of Warren: log entry 3: "), "{fault}");
    assert!(fault.contains("unknown field `zone`"), "{fault}");
}

#[test]
fn newer_format_is_not_reported_as_damage() {
    let mut bytes = vec![VERSION + 1, 0, 0, 0, 0, 42];
    assert_eq!(open::<u8>(9, &bytes), Err(RecordError::Checksum));
    let checksum = checksum(9, &bytes);
    bytes[1..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!(open::<u8>(9, &bytes), Err(RecordError::TooNew { found: VERSION + 1 }));
}

proptest! {
    #[test]
    fn record_decodes_only_if_unmodified_and_at_its_place(
        place: u64, value: Vec<u8>, byte: proptest::sample::Index, bit in 0_u8..8, other: u64,
    ) {
        let bytes = seal(place, &value).unwrap();
        prop_assert_eq!(open::<Vec<u8>>(place, &bytes), Ok(value));
        prop_assert_eq!(open::<Vec<u8>>(other, &bytes).is_ok(), other == place);
        let mut flipped = bytes.clone();
        flipped[byte.index(bytes.len())] ^= 1 << bit;
        prop_assert!(open::<Vec<u8>>(place, &flipped).is_err());
        prop_assert!(open::<Vec<u8>>(place, &bytes[..byte.index(bytes.len())]).is_err());
    }
}
