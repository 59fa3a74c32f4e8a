//! The audit log.

use crate::pki::{hex, unhex};
use crate::v1;
use warren_core::audit::{AuditEntry, AuditLog};
use warren_core::id::LogIndex;
use warren_core::objects::service::Actor;
use warren_core::spec::FieldError;
use warren_core::time::WallTime;

/// A page of the audit log: at most `limit` entries, starting at `number`.
#[must_use]
pub fn page(log: &AuditLog, number: u64, limit: usize) -> v1::ListAuditResponse {
    v1::ListAuditResponse {
        entries: log.from(number).take(limit).map(|entry| render(entry)).collect(),
        count: log.count(),
    }
}

fn render(entry: &AuditEntry) -> v1::AuditEntry {
    v1::AuditEntry {
        number: entry.number,
        index: entry.index.0,
        at_unix_ms: entry.wall.0,
        by: entry.by.name.clone(),
        from: entry.by.from.clone(),
        action: entry.action.clone(),
        target: entry.target.clone(),
        detail: entry.detail.clone(),
        refused: entry.refused.clone(),
        hash: hex(&entry.hash),
        hash_before: hex(&entry.before),
    }
}

/// Parses an entry of the audit log.
///
/// # Errors
/// One of its hashes is invalid.
pub fn parse(entry: v1::AuditEntry) -> Result<AuditEntry, FieldError> {
    Ok(AuditEntry {
        number: entry.number,
        index: LogIndex(entry.index),
        wall: WallTime(entry.at_unix_ms),
        by: Actor { name: entry.by, from: entry.from },
        action: entry.action,
        target: entry.target,
        detail: entry.detail,
        refused: entry.refused,
        before: hash("hash_before", &entry.hash_before)?,
        hash: hash("hash", &entry.hash)?,
    })
}

/// Parses a hash of 64 hexadecimal digits.
///
/// # Errors
/// The text has other characters or another length. The error names `field`.
pub fn hash(field: &str, text: &str) -> Result<[u8; 32], FieldError> {
    let problem = || format!("{text:?} is not a hash of 64 hexadecimal digits");
    unhex(text).ok_or_else(|| FieldError::new(field, problem()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_round_trips() {
        let bytes: [u8; 32] = std::array::from_fn(|at| u8::try_from(at * 7).unwrap());
        assert_eq!(hash("hash", &hex(&bytes)).unwrap(), bytes);
        for wrong in ["", "ab", &"g".repeat(64), &"é".repeat(32), &"0".repeat(65)] {
            assert!(hash("hash", wrong).unwrap_err().to_string().contains("hash"), "{wrong}");
        }
    }
}
