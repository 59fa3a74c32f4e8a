//! The audit log: who did what, when and from where. Its size is bounded, but a busy author can't
//! evict the entries of quieter ones. Each author's entries form a hash chain, which makes changes,
//! insertions and omissions evident.

mod action;
mod commands;
mod volumes;

pub use action::AuditAction;

use crate::id::LogIndex;
use crate::objects::service::Actor;
use crate::safe_text;
use crate::time::WallTime;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of entries in the replicated state. At a few hundred bytes each, they take two
/// megabytes and cover months of a busy team. When the log is full, the author with the most
/// entries loses their oldest. So a script that makes changes all day shortens only its own
/// history.
pub const AUDIT_KEPT: usize = 10_000;

/// The common author of everything that nodes do. Any number of workers can join, so all nodes
/// share one part of the log.
const NODES: &str = "nodes";

/// The maximum length of a field. Reasons have a lower limit of their own, so only lists get
/// truncated.
const TEXT_BYTES_MAX: usize = 1_024;

/// One action and its result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditEntry {
    /// The number of the entry, from 1 for the first of the cluster.
    pub number: u64,
    /// The log entry that contained the command.
    pub index: LogIndex,
    /// The time on the leader's wall clock.
    pub wall: WallTime,
    /// Who did it, and from where.
    pub by: Actor,
    /// The action, as in `service update`.
    pub action: String,
    /// The target, as in `web`.
    pub target: String,
    /// Details, such as a reason.
    pub detail: String,
    /// Why Warren refused it, as a [code](crate::command::Rejection::code). Empty if it succeeded.
    pub refused: String,
    /// The hash of the previous entry by the same author. Zeros for their first.
    #[serde(with = "serde_bytes")]
    pub before: [u8; 32],
    /// SHA-256 of all fields above.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
}

impl AuditEntry {
    /// Calculates the hash that this entry must have: SHA-256 of [`Self::before`] and then of each
    /// field. Numbers are 8 bytes, big-endian. Strings are their length in bytes, followed by their
    /// bytes.
    #[must_use]
    pub fn compute_hash(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(self.before);
        for number in [self.number, self.index.0, self.wall.0] {
            hash.update(number.to_be_bytes());
        }
        let by = [&self.by.name, &self.by.from];
        for text in by.into_iter().chain([&self.action, &self.target, &self.detail, &self.refused])
        {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }
        hash.finalize().into()
    }

    /// The author whose chain contains the entry: a person, a script, `warren`, or `nodes` for all
    /// nodes together.
    #[must_use]
    pub fn author(&self) -> &str {
        if self.by.is_node() { NODES } else { &self.by.name }
    }
}

/// The kept entries.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLog {
    /// The entries by number.
    entries: OrdMap<u64, Arc<AuditEntry>>,
    /// The numbers of each author's entries, oldest first. Every author here has at least one.
    authors: OrdMap<String, Vector<u64>>,
    /// The number of entries ever written.
    count: u64,
}

impl AuditLog {
    /// The kept entries, oldest first.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Arc<AuditEntry>> {
        self.entries.values()
    }

    /// The kept entries, starting with `number`.
    pub fn from(&self, number: u64) -> impl Iterator<Item = &Arc<AuditEntry>> {
        self.entries.range(number..).map(|(_, entry)| entry)
    }

    /// The number of entries ever written.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn add(
        &mut self,
        action: AuditAction,
        index: LogIndex,
        wall: WallTime,
        refused: String,
    ) {
        self.count += 1;
        let AuditAction { by, action, target, detail, .. } = action;
        let mut entry = AuditEntry {
            number: self.count,
            index,
            wall,
            by,
            action,
            target: truncate_line(target),
            detail: truncate_line(detail),
            refused,
            before: [0; 32],
            hash: [0; 32],
        };

        // Link the entry to the end of its author's hash chain.
        let chain = self.authors.entry(entry.author().to_owned()).or_default();
        let last = chain.back().and_then(|number| self.entries.get(number));
        entry.before = last.map_or([0; 32], |last| last.hash);
        entry.hash = entry.compute_hash();

        chain.push_back(entry.number);
        self.entries.insert(entry.number, Arc::new(entry));
        if self.entries.len() > AUDIT_KEPT {
            self.evict_entry();
        }
    }

    /// Drops the oldest entry of the author with the most entries.
    fn evict_entry(&mut self) {
        let busiest = self.authors.iter().max_by_key(|(_, chain)| chain.len());
        let Some(author) = busiest.map(|(author, _)| author.clone()) else { return };
        let Some(chain) = self.authors.get_mut(&author) else { return };
        if let Some(oldest) = chain.pop_front() {
            self.entries.remove(&oldest);
        }
        if chain.is_empty() {
            self.authors.remove(&author);
        }
    }
}

/// Flattens text to one line and truncates it.
fn truncate_line(text: String) -> String {
    let mut text = safe_text::line(&text).into_owned();
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
    text
}

/// The number of the first entry that was changed, or that does not continue its author's chain.
/// `entries` are sorted, oldest first. `None` if all entries are intact.
#[must_use]
pub fn first_broken_entry<'a>(entries: impl IntoIterator<Item = &'a AuditEntry>) -> Option<u64> {
    let mut last_hashes = BTreeMap::new();
    for entry in entries {
        let previous = last_hashes.insert(entry.author(), entry.hash);
        let is_linked = previous.is_none_or(|previous| previous == entry.before);
        if !is_linked || entry.compute_hash() != entry.hash {
            return Some(entry.number);
        }
    }
    None
}

#[cfg(test)]
mod tests;
