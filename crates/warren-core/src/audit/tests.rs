//! Every action is recorded, and tampering with the chain is detected.

use super::*;
use crate::command::{Command, Entry, Witnessed};
use crate::id::{Generation, NodeId, ServiceId};
use crate::objects::node::Role;
use crate::state::State;
use crate::state::tests::Feed;
use crate::time::ClusterTime;
use proptest::prelude::*;

fn entry(index: u64, command: Command) -> Entry {
    let (at, wall) = (ClusterTime::from_ms(index), WallTime(1_000 + index));
    Entry { index: LogIndex(index), at, wall, command }
}

fn by(name: &str) -> Actor {
    Actor { name: name.to_owned(), from: "198.51.100.7".to_owned() }
}

/// Commands, each with whether it counts as an audited action.
fn command() -> impl Strategy<Value = (Command, bool)> {
    let service = (0_u64..3).prop_map(ServiceId);
    prop_oneof![
        service
            .clone()
            .prop_map(|id| (Command::DeleteService { service: id, by: by("ann") }, true)),
        service.prop_map(|id| (Command::RestartService { service: id, by: by("bob") }, true)),
        Just((Command::RevokeJoinTokens { role: Role::Worker, by: by("ann") }, true)),
        Just((Command::RemoveNode { node: NodeId(9), force: true, by: by("eve") }, true)),
        "[ -~]{0,2000}".prop_map(|detail| {
            let action = Witnessed::Exec;
            let target = "web.1".to_owned();
            (Command::Witness { by: by("ann"), action, target, detail }, true)
        }),
        Just((Command::Checkpoint, false)),
        Just((Command::ForgetTasks { tasks: Vec::new() }, false)),
    ]
}

proptest! {
    #[test]
    fn every_action_is_recorded_once_and_chained_even_if_rejected(
        commands in proptest::collection::vec(command(), 0..60)
    ) {
        let mut state = State::default();
        let mut deeds = 0;
        for (at, (command, is_deed)) in commands.into_iter().enumerate() {
            let refused = state.apply(entry(at as u64 + 1, command)).is_err();
            deeds += u64::from(is_deed);
            prop_assert_eq!(state.audit().count(), deeds);
            if is_deed {
                let last = state.audit().entries().next_back().unwrap();
                prop_assert_eq!(!last.refused.is_empty(), refused);
                prop_assert_eq!(last.by.from.as_str(), "198.51.100.7");
            }
        }
        let kept = state.audit().entries().map(AsRef::as_ref);
        prop_assert_eq!(first_broken_entry(kept), None);
    }

    #[test]
    fn tampering_is_detected(count in 3_u64..30, at in any::<prop::sample::Index>(), way in 0..4) {
        let mut log = AuditLog::default();
        for index in 1..=count {
            log.add(deed("ann"), LogIndex(2 * index), WallTime(index), String::new());
            log.add(deed("eve"), LogIndex(2 * index + 1), WallTime(index), String::new());
        }
        let ann = log.entries().filter(|entry| entry.author() == "ann");
        let mut kept: Vec<AuditEntry> = ann.map(|entry| (**entry).clone()).collect();
        // Between the first and the last entry, where tampering is always detected.
        let at = 1 + at.index(kept.len() - 2);
        match way {
            0 => kept[at].by.name = "bob".to_owned(),
            1 => kept[at].refused = "no".to_owned(),
            2 => { kept.remove(at); }
            _ => kept.swap(at, at + 1),
        }
        prop_assert!(first_broken_entry(&kept).is_some());
    }
}

fn deed(name: &str) -> AuditAction {
    let (by, target) = (by(name), "web".to_owned());
    AuditAction { by, action: "service scale".to_owned(), target, detail: "to 3".to_owned() }
}

#[test]
fn busiest_author_evicts_only_own_entries() {
    let mut log = AuditLog::default();
    let mut add = |name: &str, count: usize| {
        for _ in 0..count {
            log.add(deed(name), LogIndex(1), WallTime(1), String::new());
        }
    };
    add("ann", 3);
    add("node n7", 1);
    add("eve", AUDIT_KEPT + 5);
    for node in 0..10 {
        add(&format!("node n{node}"), 100);
    }
    add("bob", 2);
    let count = |author: &str| log.entries().filter(|entry| entry.author() == author).count();
    assert_eq!([count("ann"), count("bob"), count("nodes")], [3, 2, 1_001]);
    assert_eq!(log.entries().count(), AUDIT_KEPT);
    assert_eq!(log.count(), AUDIT_KEPT as u64 + 1_011);
    assert_eq!(first_broken_entry(log.entries().map(AsRef::as_ref)), None);
    let last = log.count();
    assert_eq!(log.from(last).map(|entry| entry.number).collect::<Vec<_>>(), [last]);
    assert_eq!(log.from(last + 1).count(), 0);
}

/// External verifiers depend on exactly which bytes are hashed.
#[test]
fn chain_hash_is_stable() {
    let mut log = AuditLog::default();
    log.add(deed("ann"), LogIndex(1), WallTime(2), String::new());
    let first = log.entries().next().unwrap();
    let mut bytes = vec![0; 32];
    for number in [1_u64, 1, 2] {
        bytes.extend(number.to_be_bytes());
    }
    for text in ["ann", "198.51.100.7", "service scale", "web", "to 3", ""] {
        bytes.extend((text.len() as u64).to_be_bytes());
        bytes.extend(text.as_bytes());
    }
    assert_eq!(first.hash[..], Sha256::digest(bytes)[..]);
}

#[test]
fn refusal_is_recorded_as_a_code() {
    let mut feed = Feed::cluster();
    feed.apply(Command::RestartService { service: ServiceId(9), by: by("ann") }).unwrap_err();
    assert_eq!(feed.state.audit().entries().next_back().unwrap().refused, "no-service");
}

#[test]
fn conflicting_change_is_recorded_only_when_retried() {
    let mut feed = Feed::cluster();
    let id = feed.create("web", 1);
    let scale = |expect| {
        let by = by("ann");
        Command::ScaleService { service: id, expect: Some(expect), replicas: 2, by }
    };
    let deeds = |feed: &Feed| {
        let entries = feed.state.audit().entries();
        entries.filter(|entry| entry.action == "service scale").count()
    };
    for _ in 0..100 {
        feed.apply(scale(Generation(77))).unwrap_err();
    }
    assert_eq!(deeds(&feed), 0);
    let generation = feed.state.service(id).unwrap().generation;
    feed.apply(scale(generation)).unwrap();
    assert_eq!(deeds(&feed), 1);
}
