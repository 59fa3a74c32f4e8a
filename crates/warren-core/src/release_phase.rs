//! The one phase of a release, and the verdict that follows from it (ADR-055). Both are derived,
//! never stored.

use crate::objects::app::{Outcome, Progress, Release, Step};
use crate::objects::data_step::DataProgress;
use crate::objects::service::Service;
use crate::problems::{Impact, Problem};
use crate::report::Report;
use crate::rollout::{ActionNeeded, Pause, ProbationStatus, Rollout, RolloutWait};
use crate::spec::ServiceName;
use crate::state::State;

/// How far a release is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReleasePhase {
    /// It takes snapshots or, in a rollback, restores them.
    Saving,
    /// Its services get their new specs, and its jobs run.
    Deploying,
    /// All steps are done, and the app as a whole is checked.
    Verifying,
    /// It only continues once a person has acted on the rollout of this service.
    Held(ServiceName, Hold),
    /// It has succeeded, but a failure would still roll it back.
    Probation,
    /// It has failed, and is being undone.
    RollingBack,
    /// It's over.
    Ended(Outcome),
    /// It's over, and going back has left the app down.
    Down(Outcome),
}

/// Why a release is held, from the most to the least ordinary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Hold {
    /// It has come as far as its `advance` allows.
    Advance,
    /// It waits for an approval, or for the end of a pause that says nothing against the new
    /// version.
    Decision,
    /// A rollout has failed and is set to pause, or was too disturbed to be judged.
    Failure,
    /// A rollout has failed or takes too long, and going back could harm its data.
    Data,
}

/// What the command that started a release reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Nothing yet.
    Open,
    /// The app works with it.
    Live,
    /// It has come as far as it was told to.
    Reached,
    /// It waits for a person after a failure.
    Paused,
    /// It has succeeded, but the app doesn't work, as when a firewall blocks its port.
    Broken,
    /// It has failed, and wasn't rolled back or that didn't help.
    Failed,
    /// It has failed, and was rolled back as far as that's safe.
    RolledBack,
    /// Another change has replaced it.
    Superseded,
}

impl ReleasePhase {
    /// The phase of a release.
    #[must_use]
    pub fn of(state: &State, report: &Report, release: &Release) -> Self {
        if let Some(outcome) = release.outcome() {
            if release.outage.is_some() {
                return Self::Down(outcome);
            }

            let mut rollouts = release.steps.iter().filter_map(|step| rollout_of(state, step));
            let is_on_probation = rollouts
                .any(|(_, rollout)| rollout.probation_status() == Some(ProbationStatus::Pending));
            let is_live = outcome == Outcome::Succeeded;
            return if is_live && is_on_probation { Self::Probation } else { Self::Ended(outcome) };
        }
        if release.failure.is_some() {
            return Self::RollingBack;
        }

        let is_copying = |progress: &DataProgress| {
            matches!(progress, DataProgress::Pending | DataProgress::Copying(_))
        };
        if release.data.values().any(|step| is_copying(&step.progress)) {
            return Self::Saving;
        }

        if let Some(held) = Self::held(state, report, release) {
            return held;
        }
        let is_finished =
            |step: &Step| matches!(step.progress, Progress::Unchanged | Progress::Done);
        if release.steps.iter().all(is_finished) { Self::Verifying } else { Self::Deploying }
    }

    /// The verdict on a release in this phase. `problems` are those of its app's services.
    #[must_use]
    pub fn verdict(&self, problems: &[Problem]) -> Verdict {
        match self {
            Self::Saving
            | Self::Deploying
            | Self::Verifying
            | Self::RollingBack
            | Self::Held(_, Hold::Decision) => Verdict::Open,
            Self::Held(_, Hold::Advance) => Verdict::Reached,
            Self::Held(_, Hold::Failure) => Verdict::Paused,
            Self::Held(_, Hold::Data) | Self::Ended(Outcome::Failed) | Self::Down(_) => {
                Verdict::Failed
            }
            Self::Ended(Outcome::RolledBack | Outcome::PartlyRolledBack) => Verdict::RolledBack,
            Self::Ended(Outcome::Superseded) => Verdict::Superseded,
            Self::Probation | Self::Ended(Outcome::Succeeded) => {
                match problems.iter().map(|problem| problem.impact).max().unwrap_or_default() {
                    Impact::Warning => Verdict::Live,
                    Impact::Unsettled => Verdict::Open,
                    Impact::Broken => Verdict::Broken,
                }
            }
        }
    }

    fn held(state: &State, report: &Report, release: &Release) -> Option<Self> {
        let mut worst: Option<(Hold, &ServiceName)> = None;
        let mut is_moving = false;
        for step in &release.steps {
            let name = &step.member.spec.name;
            let service = state.service_named(name);

            match service.and_then(|service| hold_of(report, service, step)) {
                Some(hold) => worst = worst.max(Some((hold, name))),
                None => is_moving |= is_moving_on(report, step),
            }
        }

        // A failure needs a person at once. At a ceiling or a gate, the other services first get as
        // far as they can.
        let (hold, service) = worst?;
        (hold >= Hold::Failure || !is_moving).then(|| Self::Held(service.clone(), hold))
    }
}

/// The rollout that a step has started, with its service, for as long as that keeps it.
#[must_use]
pub fn rollout_of<'s>(state: &'s State, step: &Step) -> Option<(&'s Service, &'s Rollout)> {
    let service = state.service_named(&step.member.spec.name)?;
    let mut rollouts = service.rollout.iter().chain(&service.past);
    Some((service, rollouts.find(|rollout| Some(rollout.id) == step.rollout)?))
}

fn hold_of(report: &Report, service: &Service, step: &Step) -> Option<Hold> {
    let rollout = service.rollout.as_ref().filter(|rollout| Some(rollout.id) == step.rollout)?;
    if step.progress != Progress::Updating {
        return None;
    }

    // A rollback is only held once its new tasks have exited, and it finds the data changed.
    let is_stalled = |wait: &RolloutWait| matches!(wait, RolloutWait::Stalled { .. });
    let has_stopped = !rollout.phase.is_back() || report.rollout_waits(service).any(is_stalled);
    if rollout.is_held_for_data() && has_stopped {
        return Some(Hold::Data);
    }
    if rollout.is_paused_by_failure() || rollout.pauses.contains_key(&Pause::Disturbed) {
        return Some(Hold::Failure);
    }
    if rollout.pauses.keys().any(|pause| *pause != Pause::NoReplicas) {
        return Some(Hold::Decision);
    }

    match report.rollout_waits(service).find_map(RolloutWait::action_needed)? {
        ActionNeeded::Advance => Some(Hold::Advance),
        ActionNeeded::Approve => Some(Hold::Decision),
        ActionNeeded::Resume | ActionNeeded::Rollback | ActionNeeded::Repair => None,
    }
}

/// Whether a step that isn't held makes progress by itself. One that hasn't begun does, unless the
/// plan says why not.
fn is_moving_on(report: &Report, step: &Step) -> bool {
    match step.progress {
        Progress::Pending | Progress::Stopped => {
            !report.releases.contains_key(&step.member.spec.name)
        }
        Progress::Unchanged | Progress::Done => false,
        Progress::Updating
        | Progress::Running
        | Progress::Reverting
        | Progress::Reverted
        | Progress::Kept => true,
    }
}
