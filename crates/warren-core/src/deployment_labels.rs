//! The `warren.deployment.*` labels of a service's versions.
//!
//! They're derived from the state whenever they're shown. A container's labels can't change, so it
//! only has the version.

use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{Kind, Outcome, Phase};
use crate::spec::Strategy;
use crate::units::Weight;
use std::collections::BTreeMap;

/// The container label with the service's name. It's here because the client looks for it too.
pub const SERVICE_LABEL: &str = "warren.service";
/// The container label with the task's ID.
pub const TASK_LABEL: &str = "warren.task";

impl Service {
    /// The version, the strategy that rolled it out, and its current state: `active`, `standby`,
    /// `canary`, `rolling`, `failed`, `rolled-back` or `inactive`.
    #[must_use]
    pub fn deployment_labels(&self, revision: RevisionNumber) -> BTreeMap<String, String> {
        let mut newest_first = self.rollout.iter().chain(self.past.iter().rev());
        let last = newest_first.find(|rollout| rollout.to == revision);
        let strategy = last.map_or(self.spec.update.strategy, |last| last.strategy);

        let outcome = last.and_then(|last| last.end.as_ref()).map(|end| end.outcome);
        let state = self.state_in_rollout(revision).unwrap_or_else(|| match outcome {
            _ if self.stable == Some(revision) => "active",
            Some(Outcome::RolledBack) => "rolled-back",
            Some(Outcome::Failed) => "failed",
            Some(Outcome::Completed | Outcome::Superseded | Outcome::Cancelled) | None => {
                "inactive"
            }
        });

        let labels = [
            ("version", revision.to_string()),
            ("strategy", strategy.to_string()),
            ("state", state.to_owned()),
            ("original-service", self.spec.name.to_string()),
        ];
        labels.map(|(key, value)| (format!("warren.deployment.{key}"), value)).into()
    }

    fn state_in_rollout(&self, revision: RevisionNumber) -> Option<&'static str> {
        let live = self.active_rollout().filter(|live| live.phase != Phase::Queued)?;
        let has_switched =
            !live.phase.is_back() && (live.phase.is_accepted() || live.weight == Weight::FULL);

        if live.from == Some(revision) && live.to != revision {
            return Some(if has_switched { "standby" } else { "active" });
        }
        if live.to != revision {
            return None;
        }

        Some(match live.strategy {
            _ if live.phase.is_back() => "rolled-back",
            _ if has_switched || live.kind == Kind::Deploy => "active",
            Strategy::Canary => "canary",
            Strategy::BlueGreen => "standby",
            Strategy::Rolling | Strategy::Recreate => "rolling",
        })
    }
}
