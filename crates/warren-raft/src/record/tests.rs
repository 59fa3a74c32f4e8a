//! The format on disk does not change by accident, and damage does not pass for data.

use super::*;
use crate::error::StorageFault;
use crate::types::{Batch, LogId, RawEntry};
use openraft::{CommittedLeaderId, EntryPayload, Membership};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;
use warren_core::command::Command;
use warren_core::service::Actor;
use warren_core::spec::{ServiceSpec, Step};
use warren_core::time::{ClusterTime, WallTime};
use warren_core::timings::Timings;

/// One of each payload, as format 1 wrote them, and a new service, as builds of level 4 wrote it. They must be read for
/// as long as format 1 is read; a change of these bytes is a new format.
const GOLDEN: [&str; 4] = [
    "013831d60c03010002010101010106613a37343030",
    "012f42eee503010100",
    "01f100905f03010201dc0b8081e7e39f340200ef9bafcdf8acd191010677617272656e0ad2000010050003000314003c0001",
    "0111c19e2003010301dc0b8081e7e39f340103037765620001067765623a76310000000000000000000000000000\
     0000000f0a00000000000001003c0005ac020000000001000000000100000a00ac0200d80400000a000100000000\
     000000000000ac02001e000000030000000000000000000003616e6e00",
];

/// The same service, but without steps, as builds of levels 2 and 3 wrote it. They were older than the first version of
/// Warren.
const TOO_OLD: [&str; 2] = [
    "01cac51e8303010301dc0b8081e7e39f340103037765620001067765623a76310000000000000000000000000000\
     0000000f0a00000000000001003c0005ac020000000001000000000100000a00ac0200d80400000a000000ac0200\
     1e0000000300000003616e6e00",
    "01d15d74e903010301dc0b8081e7e39f340103037765620001067765623a76310000000000000000000000000000\
     0000000f0a00000000000001003c0005ac020000000001000000000100000a00ac0200d80400000a000000ac0200\
     1e00000003000000000003616e6e00",
];

fn entries() -> [RawEntry; 4] {
    let id = |index| LogId::new(CommittedLeaderId::new(3, 1), index);
    let node = crate::types::Peer { address: "a:7400".to_owned() };
    let members = Membership::new(vec![[1].into()], BTreeMap::from([(1, node)]));
    let init = Command::InitCluster {
        id: warren_core::ClusterId(0x0123_4567_89ab_cdef),
        zone: "warren".to_owned(),
        pool: "10.210.0.0/16".parse().unwrap(),
        timings: Timings::STANDARD,
    };
    let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
    spec.update.steps = vec![Step::default()];
    let create = Command::CreateService { spec: Box::new(spec), by: Actor::named("ann") };
    let (at, wall) = (ClusterTime::from_ms(1_500), WallTime(1_795_237_200_000));
    let first = Batch { at, wall, commands: vec![init, Command::Checkpoint] };
    let second = Batch { at, wall, commands: vec![create] };
    [
        RawEntry { log_id: id(0), payload: EntryPayload::Membership(members) },
        RawEntry { log_id: id(1), payload: EntryPayload::Blank },
        RawEntry { log_id: id(2), payload: EntryPayload::Normal(first) },
        RawEntry { log_id: id(3), payload: EntryPayload::Normal(second) },
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<char> = text.chars().collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(&String::from_iter(pair), 16).unwrap()).collect()
}

#[test]
fn format_1_is_what_it_was() {
    for (entry, golden) in entries().iter().zip(GOLDEN) {
        let index = entry.log_id.index;
        assert_eq!(hex(&seal(index, entry).unwrap()), golden, "entry {index} is written as before");
        let read: RawEntry = open(index, &unhex(golden)).unwrap();
        assert_eq!(&read, entry, "entry {index} is read as before");
    }
}

#[test]
fn records_of_a_build_that_is_too_old_are_refused_and_do_not_count_as_damage() {
    for record in TOO_OLD {
        let flaw = open::<RawEntry>(3, &unhex(record)).unwrap_err();
        let fault = StorageFault::flawed(Path::new("log"), "log entry 3", &flaw).to_string();
        let expected = "log comes from another build of Warren: log entry 3: ";
        assert!(fault.starts_with(expected), "{fault}");
    }
}

#[test]
fn a_newer_format_is_told_apart_from_damage() {
    let mut bytes = vec![VERSION + 1, 0, 0, 0, 0, 42];
    assert_eq!(open::<u8>(9, &bytes), Err(Flaw::Checksum));
    let checksum = checksum(9, &bytes);
    bytes[1..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!(open::<u8>(9, &bytes), Err(Flaw::TooNew { found: VERSION + 1 }));
}

proptest! {
    #[test]
    fn what_was_sealed_opens_only_unchanged_and_in_its_place(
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
