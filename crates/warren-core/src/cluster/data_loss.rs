//! Checks on startup whether a manager may take part in Raft with the data on its disk.
//!
//! The other managers rely on every entry that a manager has acknowledged, and on every vote that
//! it has cast. If a manager returned with less, it could elect a leader that lacks an acknowledged
//! change, or vote twice in one term. So it must not start. Another manager takes its place. That
//! one starts with an empty log, and can't vote until it has received the log.

/// What a manager knows about its log from other files.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Known<V> {
    /// Whether it ever had a log.
    pub had_log: bool,
    /// The last entry that was on its disk.
    pub last: Option<u64>,
    /// The last vote that it cast.
    pub vote: Option<V>,
}

/// What a manager finds on its disk.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Found<V> {
    /// The last entry that was purged from the beginning of the log. A snapshot must contain
    /// everything up to it.
    pub purged: Option<u64>,
    /// The last entry that the newest snapshot covers.
    pub snapshot: Option<u64>,
    /// The last entry of the log.
    pub last: Option<u64>,
    /// The last vote.
    pub vote: Option<V>,
}

/// What a manager has lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Loss {
    /// The whole log.
    #[error("the log is missing")]
    Log,
    /// The snapshot on which the log builds.
    #[error("the snapshot is missing that holds the entries up to {upto}")]
    Snapshot {
        /// The last purged entry.
        upto: u64,
    },
    /// The end of the log.
    #[error("the log ends at entry {found}, but entry {acknowledged} was acknowledged")]
    Entries {
        /// The last entry that was found, or 0 for none.
        found: u64,
        /// The last entry that the manager acknowledged.
        acknowledged: u64,
    },
    /// The last vote.
    #[error("the last vote of this manager is missing")]
    Vote,
}

/// Checks whether a manager may take part with what it found. `found` is absent if there is no log.
///
/// # Errors
/// What is missing. The manager must not start.
pub fn check<V: PartialOrd>(known: &Known<V>, found: Option<&Found<V>>) -> Result<(), Loss> {
    let Some(found) = found else {
        let had_log = known.had_log || known.last.is_some() || known.vote.is_some();
        return if had_log { Err(Loss::Log) } else { Ok(()) };
    };

    if let Some(upto) = found.purged.filter(|upto| found.snapshot < Some(*upto)) {
        return Err(Loss::Snapshot { upto });
    }
    if let Some(acknowledged) = known.last.filter(|last| found.last < Some(*last)) {
        return Err(Loss::Entries { found: found.last.unwrap_or(0), acknowledged });
    }

    let has_entries = found.last.max(found.snapshot).is_some();
    if found.vote < known.vote || (found.vote.is_none() && has_entries) {
        return Err(Loss::Vote);
    }
    Ok(())
}

/// Whether a manager whose log ends at `last` may vote. Without a log, it does not know what was
/// committed, or whether it has voted before.
#[must_use]
pub const fn may_vote(last: Option<u64>) -> bool {
    last.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: Known<u64> = Known { had_log: true, last: Some(7), vote: Some(3) };
    const FOUND: Found<u64> = Found { purged: None, snapshot: None, last: Some(7), vote: Some(3) };

    #[test]
    fn manager_that_lost_acknowledged_data_must_not_start() {
        assert_eq!(check(&KNOWN, Some(&FOUND)), Ok(()));
        assert_eq!(check(&KNOWN, None), Err(Loss::Log));
        let unwitnessed = Known { last: None, vote: None, ..KNOWN };
        assert_eq!(
            check(&unwitnessed, None),
            Err(Loss::Log),
            "the manager is known to have had a log"
        );
        assert_eq!(check(&Known { had_log: false, ..KNOWN }, None), Err(Loss::Log));
        let new = Known { had_log: false, ..unwitnessed };
        assert_eq!(check(&new, None), Ok(()), "a manager that joins has none yet");
        let cases = [
            (Found { last: Some(6), ..FOUND }, Loss::Entries { found: 6, acknowledged: 7 }),
            (Found { last: None, ..FOUND }, Loss::Entries { found: 0, acknowledged: 7 }),
            (Found { vote: Some(2), ..FOUND }, Loss::Vote),
            (Found { vote: None, ..FOUND }, Loss::Vote),
            (Found { purged: Some(5), ..FOUND }, Loss::Snapshot { upto: 5 }),
            (Found { purged: Some(5), snapshot: Some(4), ..FOUND }, Loss::Snapshot { upto: 5 }),
        ];
        for (found, loss) in cases {
            assert_eq!(check(&KNOWN, Some(&found)), Err(loss));
        }
        let cut = Found { purged: Some(5), snapshot: Some(5), ..FOUND };
        assert_eq!(check(&KNOWN, Some(&cut)), Ok(()));
        assert_eq!(check(&unwitnessed, Some(&Found { vote: None, ..FOUND })), Err(Loss::Vote));
    }
}
