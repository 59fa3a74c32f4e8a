//! What a rollout does so that a new revision can be judged by its requests: it starts with a small share of them, and
//! watches all of them at the end. The judges are in [`crate::judge`].

use super::{Facts, Phase, ReplacementLimits, Rollout, RolloutWait};
use crate::judge::Signs;
use crate::spec::{
    Analysis, FailureAction, Mode, Order, ServiceSpec, Step, Strategy, UpdateSettings,
};
use crate::timings::Timings;
use crate::units::Weight;
use std::time::Duration;

/// The largest share of the requests for the first new task of a rolling update, in thousandths. A smaller one lets
/// fewer requests fail, but with few requests, a fault is found too late.
const TRIAL_SHARE: u16 = 100;
/// How long the requests to the old revision are counted before its tasks stop, if they may all be gone at once. The
/// judge needs 10 s of them, and nodes report every 2 s.
const MEASURE: Duration = Duration::from_secs(14);
/// How often the evidence is stored. A new leader has to do without what came later. Each time costs a log entry of
/// about a kilobyte.
pub(crate) const EVIDENCE_EVERY: Duration = Duration::from_secs(10);
/// The fewest requests in which the judge measures a share of errors. With fewer, nothing is known about a revision.
pub(crate) const REQUESTS_MIN: u64 = 20;

/// How long a rollout watches the new revision with all traffic, if its requests are analysed.
pub(crate) fn watch(settings: &UpdateSettings, timings: Timings) -> Option<Duration> {
    match settings.strategy {
        Strategy::Rolling | Strategy::Recreate => settings.monitor.or(Some(timings.watch)),
        Strategy::Canary | Strategy::BlueGreen => settings.monitor,
    }
}

/// The steps of a rolling update whose requests are analysed: the first new task has a small share, then all tasks are
/// replaced. Empty if the old task has to stop first, and for other strategies.
///
/// If the service has only one task, nothing is left to replace after the first step. So the old task keeps running
/// while the new one is watched with all requests, and a rollback needs no start. In a larger service, one old task
/// could not take over the requests of all others.
pub(crate) fn trial(spec: &ServiceSpec, timings: Timings) -> Vec<Step> {
    let Mode::Replicated { replicas } = spec.mode else { return Vec::new() };
    let order = ReplacementLimits::new(&spec.update, &spec.template, replicas).order;
    // In a large service, an equal share is smaller. One task could not carry more.
    let equal = Weight::carried_by(1, replicas.saturating_add(1));
    let share = Weight::from_per_mille(TRIAL_SHARE).unwrap_or_default().min(equal);
    let is_rolling = spec.update.strategy == Strategy::Rolling && order == Order::StartFirst;
    if !is_rolling || share == Weight::ZERO {
        return Vec::new();
    }
    let weight = (replicas == 1).then_some(Weight::FULL);
    let hold = watch(&spec.update, timings).unwrap_or_default();
    vec![Step::weight(share, timings.trial), Step { weight, hold, ..Step::default() }]
}

/// Waits until there is something to compare the new revision with, if the old one is gone before it gets requests.
pub(super) fn measures(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    let revision = rollout.from.filter(|_| facts.is_analysed && !rollout.is_beside())?;
    let until = rollout.since.after(MEASURE);
    let counts = facts.from.ready > 0 && until > facts.now;
    counts.then_some(RolloutWait::Measured { revision, until })
}

/// Whether a step with this share that asks for an analysis waits until the new revision has had enough requests.
/// Without a share, there are none. In blue-green, the last step only waits for metrics. Most profiles continue without
/// data, because a service that nobody uses must be updated, too.
pub(crate) fn needs_requests(settings: &UpdateSettings, weight: Weight) -> bool {
    let on_no_data = settings.analysis.metrics.defaults.on_no_data;
    let has_share = settings.strategy != Strategy::BlueGreen && weight > Weight::ZERO;
    has_share && on_no_data != FailureAction::Continue
}

/// Why the gate of a step that asks for an analysis stays closed.
pub(super) fn too_few_requests(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    let asks = rollout.current_step().is_some_and(|step| step.analyze.is_on())
        && needs_requests(&rollout.settings, rollout.weight);
    let (to, have) = (rollout.to, rollout.new_requests());
    (asks && facts.is_analysed && have < REQUESTS_MIN).then(|| {
        let why = format!("{to} has had {have} requests, and an analysis needs {REQUESTS_MIN}");
        RolloutWait::Stopped { why }
    })
}

/// Why a step does not end while its requests show signs of a fault. If the new revision has a large share, a short
/// step would otherwise end just before the judge is sure. A step takes at most twice as long. After the last one, no
/// more traffic moves.
pub(super) fn signs_of_fault(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    let step = rollout.current_step().filter(|_| !rollout.is_last_step())?;
    let begun = if rollout.phase == Phase::Gating { rollout.since } else { facts.now };
    let until = begun.after(step.hold);
    let may_wait = facts.is_analysed && rollout.heeds_analysis() && until > facts.now;
    let waits = may_wait && Signs::of(facts.evidence) == Signs::Fault;
    waits.then_some(RolloutWait::Signs { revision: rollout.to, until })
}

impl Rollout {
    /// Whether a bad result of the analysis stops the rollout. If it has continued once in spite of one, somebody wants
    /// it to.
    pub(super) fn heeds_analysis(&self) -> bool {
        self.settings.analysis.mode == Analysis::On && self.suspicion.is_none()
    }

    /// The requests that the new revision has had, as far as they are stored.
    #[must_use]
    pub fn new_requests(&self) -> u64 {
        self.evidence.as_ref().map_or(0, |evidence| evidence.requests.new.all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::tests::service;
    use crate::state::tests::Feed;

    const TRIAL: Duration = Timings::STANDARD.trial;

    #[test]
    fn the_first_task_gets_at_most_an_equal_share() {
        for (replicas, share) in [(1, 100), (3, 100), (19, 50), (999, 1)] {
            let steps = trial(&service("web", replicas), Timings::STANDARD);
            assert_eq!(steps[0].weight, Weight::from_per_mille(share), "{replicas} replicas");
            let all = (replicas == 1).then_some(Weight::FULL);
            assert_eq!((steps[0].hold, steps[1].weight), (TRIAL, all));
            assert_eq!(steps[1].hold, Timings::STANDARD.watch);
        }
        assert!(
            trial(&service("web", 5_000), Timings::STANDARD).is_empty(),
            "a share below a thousandth"
        );
    }

    #[test]
    fn a_step_with_signs_of_a_fault_takes_at_most_twice_as_long() {
        let mut feed = Feed::cluster();
        let web = feed.create("web", 4);
        let rollout = feed.state.service(web).unwrap().rollout.clone().unwrap();
        let half = Weight::from_per_mille(500).unwrap();
        let gating = Rollout {
            settings: UpdateSettings::default(),
            steps: vec![Step::weight(half, TRIAL), Step::weight(Weight::FULL, TRIAL)],
            phase: Phase::Gating,
            ..Rollout::clone(&rollout)
        };
        let waits = |rollout: &Rollout, evidence, seconds| {
            let now = rollout.since.after(Duration::from_secs(seconds));
            let facts = Facts { now, is_analysed: true, evidence, ..Facts::default() };
            signs_of_fault(rollout, &facts).is_some()
        };
        assert!(waits(&gating, 79.0, 0) && waits(&gating, 79.0, 19));
        assert!(!waits(&gating, 79.0, 20), "the step has taken twice as long");
        assert!(!waits(&gating, 9.0, 0), "a good version can have as much evidence");
        let holding = Rollout { phase: Phase::Holding, ..gating.clone() };
        assert!(waits(&holding, 79.0, 20), "its time has just ended");
        let mut observed = gating.clone();
        observed.settings.analysis.mode = Analysis::Observe;
        assert!(!waits(&observed, 79.0, 0));
        let last = Rollout { step: 1, ..gating };
        assert!(!waits(&last, 79.0, 0), "no more traffic moves");
    }

    #[test]
    fn a_task_that_stops_first_leaves_nothing_to_divide() {
        let mut spec = service("web", 3);
        spec.update.order = Order::StopFirst;
        assert!(trial(&spec, Timings::STANDARD).is_empty());
        spec.update = UpdateSettings { strategy: Strategy::Canary, ..UpdateSettings::default() };
        assert!(trial(&spec, Timings::STANDARD).is_empty());
    }
}
