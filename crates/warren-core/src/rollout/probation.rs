//! Probation: for some minutes after a rolling update or `recreate` is complete, a failure still
//! rolls it back.
//!
//! That lets a deploy return long before a quiet service has had enough requests for a verdict
//! (ADR-043).

use super::{
    Kind, Next, Phase, ProbationStatus, Rollout, RolloutEvent, RolloutWait, Transition, Trigger,
};
use crate::spec::{Mode, ServiceSpec, Strategy, UpdateSettings};
use crate::time::ClusterTime;
use crate::timings::Timings;
use std::time::Duration;

/// By how many times [`Timings::outage`] a doubt can extend a probation.
const EXTENSION: u32 = 2;

/// What the leader has seen of a revision on probation, from best to worst. Each text is an
/// explanation for users.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Standing {
    /// Nothing is wrong.
    Good,
    /// Something is wrong, but it may pass, or have another cause.
    Doubtful(String),
    /// The revision should be rolled back.
    Failed(Trigger, String),
}

/// What decides the next step of a probation.
pub(crate) struct ProbationFacts<'a> {
    pub(crate) now: ClusterTime,
    pub(crate) timings: Timings,
    /// Absent until a new leader has judged its first cell.
    pub(crate) standing: Option<&'a Standing>,
    /// Why a page of the app hasn't passed its recheck, if one hasn't.
    pub(crate) page_problem: Option<String>,
    /// Whether the rest of its release is still in progress. Pages and requests are only judged
    /// after that.
    pub(crate) is_releasing: bool,
}

/// How long an update of this service is on probation. The other strategies end with minutes of
/// monitoring instead.
pub(crate) fn length(spec: &ServiceSpec, settings: &UpdateSettings, timings: Timings) -> Duration {
    let keeps_running =
        spec.mode != Mode::Job && spec.mode.replicas() != Some(0) && !spec.is_one_off();
    if keeps_running && matches!(settings.strategy, Strategy::Rolling | Strategy::Recreate) {
        settings.probation.unwrap_or(timings.probation)
    } else {
        Duration::ZERO
    }
}

/// The next transition of a rollout in [`Phase::Probation`], or what it waits for.
pub(crate) fn step(rollout: &Rollout, facts: ProbationFacts<'_>) -> Next {
    let Some(until) = rollout.probation_until() else { return Next::one(Transition::Finish) };

    let doubt = match facts.standing {
        Some(Standing::Failed(trigger, reason)) => {
            return Next::one(Transition::Revoke { trigger: *trigger, reason: reason.clone() });
        }
        Some(Standing::Doubtful(why)) => Some(why.clone()),
        Some(Standing::Good) | None => facts.page_problem,
    };

    let Some(why) = doubt else {
        if until <= facts.now && !facts.is_releasing {
            return Next::one(Transition::Finish);
        }
        return Next::default().wait(RolloutWait::Probation { revision: rollout.to, until });
    };

    let until = until.after(facts.timings.outage() * EXTENSION);
    if until > facts.now || facts.is_releasing {
        return Next::default().wait(RolloutWait::Doubt { why, until });
    }
    Next::one(Transition::FinishInDoubt { why })
}

impl Rollout {
    /// Whether a probation follows the acceptance. None does once a user has taken the decision.
    pub(crate) fn has_probation(&self) -> bool {
        let is_promoted = || {
            self.timeline.iter().any(|entry| matches!(entry.what, RolloutEvent::Promoted { .. }))
        };
        self.settings.probation.is_some_and(|length| !length.is_zero())
            && self.is_revocable()
            && !is_promoted()
    }

    /// The state of its probation. `None` if it has none, or hasn't got that far.
    #[must_use]
    pub fn probation_status(&self) -> Option<ProbationStatus> {
        if self.accepted.is_none() {
            let is_back = self.abort.is_some();
            let status =
                if is_back { ProbationStatus::RolledBack } else { ProbationStatus::Failed };
            return self.revoked.map(|_| status);
        }
        if !self.has_probation() {
            return None;
        }

        let by_default =
            if self.end.is_some() { ProbationStatus::Passed } else { ProbationStatus::Pending };
        Some(self.probation_end.unwrap_or(by_default))
    }

    /// Whether a finding after the acceptance may take that back.
    pub(crate) fn is_revocable(&self) -> bool {
        self.kind == Kind::Update
            && self.from != Some(self.to)
            && self.heeds_smoke_test()
            && self.heeds_analysis()
    }

    /// Whether Warren will no longer return to the old revision on its own.
    pub(crate) fn is_final(&self) -> bool {
        self.phase.is_accepted() && !self.has_probation()
    }

    /// When its probation ends, unless there's a doubt then. `None` if it isn't on probation.
    #[must_use]
    pub fn probation_until(&self) -> Option<ClusterTime> {
        let is_on = self.phase == Phase::Probation && self.end.is_none() && self.has_probation();
        is_on.then(|| self.progress_at.after(self.settings.probation.unwrap_or_default()))
    }
}
