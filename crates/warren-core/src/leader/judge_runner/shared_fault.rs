//! Notices that both versions fail far more than before the rollout, as when the new one poisons a
//! shared cache. A comparison of the two can't.

use super::endpoints::Pair;
use super::error_series::{ErrorSeries, exceeds, tolerated_rate};
use crate::objects::baseline::ErrorCount;
use crate::units::percent;
use std::time::Duration;

/// By how much the error rate must exceed what's tolerated. The cause may well be elsewhere, so
/// it's a lot.
const MARGIN: f64 = 0.05;

/// The requests to both versions while they share the traffic.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedFault {
    combined: ErrorSeries,
    new: ErrorSeries,
    stable: ErrorSeries,
    /// Whether they're failing now.
    pub(super) is_ongoing: bool,
    /// Whether the stable version's own requests show it, so that a rollback may not help.
    pub(super) affects_stable: bool,
}

impl SharedFault {
    /// Adds a cell. Returns the reason to roll back once the failures have lasted longer than an
    /// `outage`.
    pub(super) fn add(
        &mut self,
        cell: &Pair,
        before: ErrorCount,
        outage: Duration,
    ) -> Option<String> {
        let mut combined = cell.stable.clone();
        combined.merge(&cell.new);
        self.combined.push(&combined);
        self.new.push(&cell.new);
        self.stable.push(&cell.stable);

        // Require the new version to fail too. If only the old one fails, perhaps on a migrated
        // database, the new one is the cure.
        let tolerated = tolerated_rate(before) + MARGIN;
        let window = outage / 4;
        let recent = self.combined.recent(window);
        self.is_ongoing = exceeds(recent, tolerated) && self.new.recent(window).rate() > tolerated;
        self.affects_stable = self.is_ongoing && exceeds(self.stable.recent(window), tolerated);

        (self.is_ongoing && exceeds(self.combined.excluding_worst(outage), tolerated)).then(|| {
            format!(
                "{} of the requests to both versions failed, but only {} of {} before the rollout. The cause may be \
                 in something that they share, such as a cache, which the rollback doesn't repair",
                percent(recent.rate()),
                before.errors, before.requests
            )
        })
    }
}
