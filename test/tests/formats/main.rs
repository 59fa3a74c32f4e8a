//! A checked-in log with every command, and a snapshot from its middle, replay to the state in
//! `state.txt`.
//!
//! A failure means that this build can't read what the last one wrote, writes what the last one
//! can't read, or reaches another state from the same log. `docs/adr/0031-store-fields-by-name.md`
//! explains how to avoid that. If the change is intended, run
//! `UPDATE_EXPECT=1 cargo test --workspace --test formats` and review the diff of `state.txt`.

#![cfg(test)]

mod names;
mod script;

use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use warren_core::command::{Command, Entry};
use warren_core::time::WallTime;
use warren_core::{State, codec};

#[test]
fn log_and_snapshot_replay_to_the_golden_state() {
    let (log, snapshot) = golden();
    if is_update() {
        std::fs::write(path("log.msgpack"), &log).unwrap();
        std::fs::write(path("snapshot.msgpack"), &snapshot).unwrap();
    }
    expect_test::expect_file![path("state.txt")].assert_eq(&final_state(&log, &snapshot));
}

/// `released` has a copy of the three files from each release. Nothing ever rewrites those.
#[test]
fn released_logs_and_snapshots_replay_as_they_did() {
    for directory in releases() {
        let read = |name| std::fs::read(directory.join(name)).unwrap();
        let state = final_state(&read("log.msgpack"), &read("snapshot.msgpack"));
        assert!(
            state.as_bytes() == read("state.txt"),
            "{} now yields:\n{state}",
            directory.display()
        );
    }
}

/// A build with more template fields must still recognize the revisions that a release stored, or
/// managers of the two would disagree about whether an update creates one.
#[test]
fn unchanged_specs_keep_their_released_revisions() {
    for directory in releases().into_iter().chain([path(".")]) {
        let snapshot = std::fs::read(directory.join("snapshot.msgpack")).unwrap();
        let stored: State = codec::decode(&snapshot).unwrap();
        let mut accepted = 0;
        for service in stored.services() {
            let command = Command::UpdateService {
                service: service.id,
                expect: service.generation,
                spec: Box::new(service.spec.clone()),
                by: service.changed_by.clone(),
                cause: String::new(),
            };
            let (mut state, index, at) = (stored.clone(), stored.applied(), stored.time());
            accepted +=
                u32::from(state.apply(Entry { index, at, wall: WallTime(0), command }).is_ok());
            let after = state.service(service.id).unwrap();
            assert_eq!((after.current, &after.revisions), (service.current, &service.revisions));
        }
        assert!(accepted > 0);
    }
}

/// The state after the log, as text. Starting from the snapshot must yield the same one.
fn final_state(log: &[u8], snapshot: &[u8]) -> String {
    let (log, snapshot): (Vec<Entry>, State) = (round_trip(log), round_trip(snapshot));
    let state = replay(State::default(), &log);
    assert!(replay(snapshot, &log) == state, "the snapshot and the log yield different states");
    let mut text = String::new();
    print(&mut text, 0, &value(&codec::encode(&state).unwrap()));
    format!("{}\n", text.trim_start())
}

#[test]
fn log_has_every_command() {
    // serde lists all variants when it meets an unknown one.
    let error = codec::decode::<Command>(&codec::encode("?").unwrap()).unwrap_err().to_string();
    let mut missing: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
    assert!(missing.contains(&"Checkpoint"), "{error}");
    for entry in value(&golden().0).as_array().unwrap() {
        let command = &entry["command"];
        let name = command.as_map().map_or(command, |variant| &variant[0].0);
        missing.retain(|variant| Some(*variant) != name.as_str());
    }
    assert!(missing.is_empty(), "add {missing:?} to script.rs, and run with UPDATE_EXPECT=1");
}

#[test]
fn unknown_fields_are_rejected_everywhere() {
    let (log, snapshot) = golden();
    let mut tolerant = tolerant_maps::<State>(&value(&snapshot));
    tolerant.extend(value(&log).as_array().unwrap().iter().flat_map(tolerant_maps::<Entry>));
    assert!(tolerant.is_empty(), "add #[serde(deny_unknown_fields)] to the types at {tolerant:#?}");
}

/// The directories with the frozen files of each release. `tidy/release.rs` checks that a release
/// has one.
fn releases() -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path("released")) else { return Vec::new() };
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn is_update() -> bool {
    std::env::var_os("UPDATE_EXPECT").is_some()
}

fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/formats", name].iter().collect()
}

/// The encoded log and snapshot.
fn golden() -> (Vec<u8>, Vec<u8>) {
    // The script always runs, so that it still works when somebody needs it.
    let (log, snapshot) = script::run();
    if is_update() {
        return (codec::encode(&log).unwrap(), codec::encode(&snapshot).unwrap());
    }
    let read = |name| std::fs::read(path(name)).unwrap();
    (read("log.msgpack"), read("snapshot.msgpack"))
}

/// Decodes `bytes`, and checks that this build would write the same ones.
fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> T {
    let decoded = codec::decode(bytes).expect("this build reads what the last one wrote");
    let is_same = codec::encode(&decoded).unwrap() == bytes;
    assert!(is_same, "the encoding has changed: omit a new field while it has its default");
    decoded
}

fn replay(mut state: State, log: &[Entry]) -> State {
    let applied = state.applied();
    for entry in log.iter().filter(|entry| entry.index > applied) {
        // Some commands are meant to be refused.
        let _result = state.apply(entry.clone());
    }
    state
}

fn value(mut bytes: &[u8]) -> Value {
    rmpv::decode::read_value(&mut bytes).unwrap()
}

/// The paths of the maps in `root` that can get an unknown key and still decode to a `T`.
fn tolerant_maps<T: DeserializeOwned>(root: &Value) -> Vec<String> {
    let decodes = |altered: &Value| {
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, altered).unwrap();
        codec::decode::<T>(&bytes).is_ok()
    };
    assert!(decodes(root));
    let altered = (0..).map_while(|mut nth| {
        let mut copy = root.clone();
        inject(&mut copy, &mut nth).map(|path| (path, copy))
    });
    altered.filter(|(_, copy)| decodes(copy)).map(|(path, _)| path).collect()
}

/// Adds an unknown key to the `nth` map in `value`, and returns the path of that map.
fn inject(value: &mut Value, nth: &mut usize) -> Option<String> {
    match value {
        Value::Map(entries) if *nth == 0 => {
            entries.push(("added_in_a_later_release".into(), Value::Nil));
            Some(String::new())
        }
        Value::Map(entries) => {
            *nth -= 1;
            let mut entries = entries.iter_mut();
            entries.find_map(|(key, value)| Some(format!("/{key}{}", inject(value, nth)?)))
        }
        Value::Array(items) => items.iter_mut().find_map(|item| inject(item, nth)),
        _ => None,
    }
}

/// Prints `value` like YAML, with whatever is short on one line.
fn print(text: &mut String, depth: usize, value: &Value) {
    let line = value.to_string();
    let children: Vec<_> = match value {
        Value::Map(entries) if line.len() > 100 => {
            let label = |key: &Value| key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            entries.iter().map(|(key, value)| (label(key) + ":", value)).collect()
        }
        Value::Array(items) if line.len() > 100 => {
            items.iter().map(|item| ("-".to_owned(), item)).collect()
        }
        Value::Binary(bytes) => {
            text.push_str(" 0x");
            return text.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
        }
        _ => return text.push_str(&format!(" {line}")),
    };
    for (label, child) in children {
        text.push_str(&format!("\n{}{label}", "  ".repeat(depth)));
        print(text, depth + 1, child);
    }
}
