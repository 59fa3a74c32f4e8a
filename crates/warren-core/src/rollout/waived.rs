//! What the [waivers](Waiver) of a rollout let it ignore.

use super::{Kind, Rollout, Waiver};
use crate::objects::baseline::ErrorCount;
use crate::objects::service::Freeze;

impl Rollout {
    /// Whether a user has given this waiver.
    pub(crate) fn has_waived(&self, waiver: &Waiver) -> bool {
        self.waivers.contains(waiver)
    }

    /// Whether it continues during `freeze`. A rollback always does.
    pub(crate) fn ignores(&self, freeze: &Freeze) -> bool {
        self.kind == Kind::Rollback || self.has_waived(&Waiver::Freeze(freeze.since))
    }

    /// The requests whose error rate a user has accepted.
    pub(crate) fn waived_errors(&self) -> Option<ErrorCount> {
        self.waivers
            .iter()
            .find_map(|waiver| if let Waiver::Errors(seen) = waiver { Some(*seen) } else { None })
    }

    /// Whether a user has overruled the judges of requests. More evidence for their finding is then
    /// no reason to wait.
    pub(crate) fn has_waived_judges(&self) -> bool {
        self.waived_errors().is_some() || self.has_waived(&Waiver::Latency)
    }

    /// Adds a waiver. One for errors replaces the earlier one.
    pub(crate) fn waive(&mut self, waiver: Waiver) {
        if matches!(waiver, Waiver::Errors(_)) {
            self.waivers.retain(|earlier| !matches!(earlier, Waiver::Errors(_)));
        }
        if !self.has_waived(&waiver) {
            self.waivers.push(waiver);
        }
    }
}
