//! Decides which managers nodes and clients trust, and when that changes.
//!
//! A node or client pins the managers' keys and connects to no one else. While it's connected, the
//! leader tells it about every change. If it was offline it has missed changes, and a known manager
//! may have been compromised and removed since. So it asks all managers that it knows, and trusts
//! the majority.

use crate::id::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of managers that a node remembers: seven voters and some spares.
pub const KNOWN_MANAGERS_MAX: usize = 64;

/// How an operator makes a node trust managers, or a CA, that it can't verify by itself.
pub const RECONNECT_ADVICE: &str = "keep the node's data directory, run `warren down --keep-tasks` on it, and then the \
    command that `warren cluster token worker` prints on a manager";

/// With at least this many voting managers, the others outvote a compromised one.
const OUTVOTED_FROM: usize = 3;

/// A manager, as nodes and clients remember it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownManager {
    /// Which node it is.
    pub node: NodeId,
    /// The address at which it is reached: `host:port`.
    pub address: String,
    /// The fingerprint of its key, 64 hexadecimal digits.
    pub key: String,
    /// Whether it votes in Raft.
    pub votes: bool,
}

/// The managers and the CA of the cluster, as one manager reports them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagerReport {
    /// The key of the responding manager, authenticated by its connection.
    pub from: String,
    /// The managers of the cluster.
    pub managers: Vec<KnownManager>,
    /// SHA-256 of the certificate of the cluster's CA.
    pub ca: [u8; 32],
}

/// What a node or client concludes from the managers' responses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Conclusion {
    /// Too few managers responded to change anything, and none reported another CA. The remembered
    /// managers remain valid.
    Unchanged,
    /// A majority agrees on the managers and the CA, which may also be the remembered ones.
    Changed {
        /// The managers that a majority reported, as one of them describes them.
        managers: Vec<KnownManager>,
        /// SHA-256 of the certificate of the CA that a majority reported.
        ca: [u8; 32],
    },
    /// A manager reported a different CA, but nothing proves that the cluster agreed on it.
    Unconfirmed {
        /// How many of the known managers reported it.
        named_by: usize,
        /// How many of them must report it. Absent if the cluster had fewer than three voting
        /// managers. One compromised manager could then be the majority, so an operator has to
        /// confirm the CA.
        needed: Option<usize>,
    },
}

/// Decides from `reports` who the managers are. `known` are the remembered managers. `ca` is the
/// SHA-256 of the remembered CA certificate.
///
/// Only responses from known managers count, once each, and if any of them are voters, only those
/// from voters. A change needs identical responses from a majority. A new CA also requires that
/// there are at least three of them.
#[must_use]
pub fn conclude(known: &[KnownManager], ca: &[u8; 32], reports: &[ManagerReport]) -> Conclusion {
    let has_voters = known.iter().any(|manager| manager.votes);
    let trusted_keys: BTreeSet<&str> = known
        .iter()
        .filter(|manager| manager.votes || !has_voters)
        .map(|manager| manager.key.as_str())
        .collect();

    let trusted_reports: BTreeMap<&str, &ManagerReport> = reports
        .iter()
        .filter(|report| trusted_keys.contains(report.from.as_str()))
        .map(|report| (report.from.as_str(), report))
        .collect();

    let new_ca_votes = trusted_reports.values().filter(|report| report.ca != *ca).count();
    if new_ca_votes > 0 && trusted_keys.len() < OUTVOTED_FROM {
        return Conclusion::Unconfirmed { named_by: new_ca_votes, needed: None };
    }

    let needed = trusted_keys.len() / 2 + 1;
    let has_majority = |report: &ManagerReport| {
        let matching = trusted_reports.values().filter(|other| {
            other.ca == report.ca && managers_by_key(other) == managers_by_key(report)
        });
        matching.count() >= needed
    };
    match trusted_reports.values().find(|report| has_majority(report)) {
        Some(ManagerReport { managers, ca, .. }) => {
            Conclusion::Changed { managers: managers.clone(), ca: *ca }
        }
        None if new_ca_votes > 0 => {
            Conclusion::Unconfirmed { named_by: new_ca_votes, needed: Some(needed) }
        }
        None => Conclusion::Unchanged,
    }
}

/// The managers by their keys, with addresses and votes. A manager that lies about these could cut
/// a node off.
fn managers_by_key(report: &ManagerReport) -> BTreeMap<&str, &KnownManager> {
    report.managers.iter().map(|manager| (manager.key.as_str(), manager)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const OLD: [u8; 32] = [1; 32];
    const NEW: [u8; 32] = [2; 32];

    fn manager(id: u64) -> KnownManager {
        let (address, key) = (format!("10.0.0.{id}:7400"), format!("key-{id}"));
        KnownManager { node: NodeId(id), address, key, votes: true }
    }

    fn managers(ids: &[u64]) -> Vec<KnownManager> {
        ids.iter().map(|id| manager(*id)).collect()
    }

    fn report(from: u64, named: &[u64], ca: [u8; 32]) -> ManagerReport {
        ManagerReport { from: format!("key-{from}"), managers: managers(named), ca }
    }

    #[test]
    fn a_removed_manager_is_outvoted_and_forgotten() {
        let known = managers(&[1, 2, 3]);
        let reports =
            [report(3, &[3], OLD), report(1, &[1, 2, 4], OLD), report(2, &[1, 2, 4], OLD)];
        let managers = managers(&[1, 2, 4]);
        assert_eq!(conclude(&known, &OLD, &reports), Conclusion::Changed { managers, ca: OLD });
    }

    #[test]
    fn removed_manager_cannot_redirect_to_other_addresses() {
        let known = managers(&[1, 2, 3]);
        let mut lie = report(1, &[2, 3], OLD);
        lie.managers.iter_mut().for_each(|manager| manager.address = "127.0.0.1:9".to_owned());
        let reports = [lie, report(2, &[2, 3], OLD)];
        assert_eq!(conclude(&known, &OLD, &reports), Conclusion::Unchanged);
        let reports = [&reports[..], &[report(3, &[2, 3], OLD)]].concat();
        let managers = managers(&[2, 3]);
        assert_eq!(conclude(&known, &OLD, &reports), Conclusion::Changed { managers, ca: OLD });
    }

    #[test]
    fn new_ca_needs_a_majority_of_at_least_three_voters() {
        let known = managers(&[1, 2, 3]);
        let one = [report(1, &[1, 2], NEW)];
        let waits = Conclusion::Unconfirmed { named_by: 1, needed: Some(2) };
        assert_eq!(conclude(&known, &OLD, &one), waits);
        let two = [report(1, &[1, 2], NEW), report(2, &[1, 2], NEW), report(3, &[3], OLD)];
        let confirmed = Conclusion::Changed { managers: managers(&[1, 2]), ca: NEW };
        assert_eq!(conclude(&known, &OLD, &two), confirmed);
        let alone = Conclusion::Unconfirmed { named_by: 1, needed: None };
        assert_eq!(conclude(&managers(&[1]), &OLD, &[report(1, &[1], NEW)]), alone);
    }

    #[test]
    fn single_manager_may_add_others_and_no_response_changes_nothing() {
        let known = managers(&[1]);
        assert_eq!(conclude(&known, &OLD, &[]), Conclusion::Unchanged);
        let grown = Conclusion::Changed { managers: managers(&[1, 2]), ca: OLD };
        assert_eq!(conclude(&known, &OLD, &[report(1, &[1, 2], OLD)]), grown);
        // Two of three are permanently lost, and the third continued alone.
        let survivor = [report(1, &[1], OLD)];
        assert_eq!(conclude(&managers(&[1, 2, 3]), &OLD, &survivor), Conclusion::Unchanged);
    }

    proptest! {
        /// The honest majority decides, whatever a compromised minority and unknown peers report.
        #[test]
        fn compromised_minority_changes_nothing(
            size in 3_u64..8,
            lies in prop::collection::vec((0_u64..20, prop::collection::vec(0_u64..20, 0..6), 2_u8..4), 0..9),
            responding in 0_usize..8,
        ) {
            let ids: Vec<u64> = (1..=size).collect();
            let stolen = (size - 1) / 2;
            // The first ones are compromised; those above `size` are unknown peers.
            let mut reports: Vec<ManagerReport> = lies
                .iter()
                .filter(|(from, _, _)| *from <= stolen || *from > size)
                .map(|(from, named, ca)| report(*from, named, [*ca; 32]))
                .collect();
            let now: Vec<u64> = (stolen + 1..=size).collect();
            reports.extend(now.iter().take(responding).map(|from| report(*from, &now, OLD)));
            let outvoted = responding.min(now.len()) > ids.len() / 2;
            match conclude(&managers(&ids), &OLD, &reports) {
                Conclusion::Changed { managers: named, ca } => {
                    prop_assert!(outvoted);
                    prop_assert_eq!(ca, OLD);
                    prop_assert_eq!(named, managers(&now));
                }
                Conclusion::Unchanged | Conclusion::Unconfirmed { .. } => prop_assert!(!outvoted),
            }
        }
    }
}
