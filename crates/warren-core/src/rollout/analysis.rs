//! What a rollout does so that a new revision can be judged by its requests: it starts with a small
//! traffic weight, waits until there are enough to compare, and finally monitors it with all
//! traffic. The judges are in [`crate::analysis::judge`].

use super::{Facts, Pending, Phase, REQUESTS_MIN, ReplacementLimits, Rollout, RolloutWait, Waiver};
use crate::analysis::judge::Signs;
use crate::spec::{
    Analysis, FailureAction, Mode, Order, ServiceSpec, Step, Strategy, UpdateSettings,
};
use crate::timings::Timings;
use crate::units::Weight;
use std::time::Duration;

/// The maximum traffic weight of the first new task of a rolling update, in thousandths. A smaller
/// one lets fewer requests fail, but with few requests, a fault is found too late.
const TRIAL_WEIGHT: u16 = 100;
/// How long the requests to the old revision are counted before its tasks stop, if they may all be
/// gone at once. The judge needs 10 s of them, and nodes report every 2 s.
const MEASURE_OLD_FOR: Duration = Duration::from_secs(14);
/// How often the evidence is stored. A new leader loses whatever came later. Each write costs a log
/// entry of about a kilobyte.
pub(crate) const EVIDENCE_EVERY: Duration = Duration::from_secs(10);

/// How long a rollout watches the new revision with all traffic, if its requests are analysed.
/// After a comparison with the old tasks, that's only for faults that need the full load, and half
/// the time is enough.
pub(crate) fn monitor_period(
    spec: &ServiceSpec,
    settings: &UpdateSettings,
    timings: Timings,
) -> Option<Duration> {
    let compares = trial_weights(spec).is_some() && !timings.compare.is_zero();
    let default = if compares { timings.watch / 2 } else { timings.watch };
    match settings.strategy {
        Strategy::Rolling | Strategy::Recreate => settings.monitor.or(Some(default)),
        Strategy::Canary | Strategy::BlueGreen => settings.monitor,
    }
}

/// The steps of a rolling update whose requests are analysed: the first new task has a small
/// weight, then an equal one for as long as the verdict is [`Pending`], then all tasks are
/// replaced. Empty if the old task has to stop first, and for other strategies.
///
/// If the service has only one task, nothing is left to replace after the first step. So the old
/// task keeps running while the new one is watched with all requests, and a rollback doesn't have
/// to start anything. In a larger service, one old task could not take over the requests of all
/// others.
pub(crate) fn trial_steps(spec: &ServiceSpec, timings: Timings) -> Vec<Step> {
    let Some(TrialWeights { initial, equal }) = trial_weights(spec) else { return Vec::new() };

    let mut steps = vec![Step::weight(initial, timings.trial)];
    if equal > initial && !timings.compare.is_zero() {
        steps.push(Step::weight(equal, Duration::ZERO));
    }

    let has_one_task = spec.mode == Mode::Replicated { replicas: 1 };
    steps.push(Step {
        weight: has_one_task.then_some(Weight::FULL),
        hold: monitor_period(spec, &spec.update, timings).unwrap_or_default(),
        ..Step::default()
    });
    steps
}

/// The traffic weights of the first new task of a rolling update.
struct TrialWeights {
    initial: Weight,
    /// The weight that equals an old task's.
    equal: Weight,
}

fn trial_weights(spec: &ServiceSpec) -> Option<TrialWeights> {
    let Mode::Replicated { replicas } = spec.mode else { return None };
    let order = ReplacementLimits::new(&spec.update, &spec.template, replicas).order;
    let is_rolling = spec.update.strategy == Strategy::Rolling && order == Order::StartFirst;

    // In a large service, an equal weight is smaller. One task could not carry more.
    let equal = Weight::carried_by(1, replicas.saturating_add(1));
    let initial = Weight::from_per_mille(TRIAL_WEIGHT).unwrap_or_default().min(equal);
    (is_rolling && initial > Weight::ZERO).then_some(TrialWeights { initial, equal })
}

/// Whether the next step is the one in which a rolling update compares the revisions at equal
/// weights.
pub(super) fn comparison_follows(rollout: &Rollout) -> bool {
    rollout.strategy == Strategy::Rolling && rollout.step as usize + 2 < rollout.steps.len()
}

/// Why a step doesn't end before the verdict on the new revision. Steps and a `monitor` that the
/// user has set take precedence over waiting for more requests.
pub(super) fn pending(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    if !rollout.heeds_analysis() {
        return None;
    }
    let why = facts.pending.clone()?;

    let is_timed =
        !rollout.settings.steps.is_empty() || (rollout.is_last_step() && facts.has_own_monitor);
    // The default steps of a canary and of blue-green take longer than the wait for requests.
    let is_short = matches!(rollout.strategy, Strategy::Rolling | Strategy::Recreate);
    let waits = match why {
        Pending::Counts { .. } => true,
        _ if comparison_follows(rollout) => false,
        Pending::WarmUp | Pending::Outage | Pending::Pages => true,
        Pending::Worse => !is_timed,
        Pending::Requests { .. } => !is_timed && is_short,
    };
    waits.then_some(RolloutWait::Verdict { revision: rollout.to, why })
}

/// Says that a service's requests aren't compared, and how to change that.
#[must_use]
pub fn unanalysed(settings: &UpdateSettings) -> &'static str {
    match (settings.analysis.mode, settings.analysis.metrics.is_empty()) {
        (Analysis::Off, _) => "requests not compared, because the analysis is off",
        (Analysis::On | Analysis::Observe, true) => {
            "requests not compared; to compare them, declare an HTTP port or add a route"
        }
        (Analysis::On | Analysis::Observe, false) => {
            "accepted on health checks and your thresholds; to compare requests too, declare an HTTP port or add a route"
        }
    }
}

/// Waits until there is something to compare the new revision with, if the old one is gone before
/// it gets requests.
pub(super) fn await_old_requests(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    if !facts.is_analysed || rollout.is_beside() {
        return None;
    }
    let revision = rollout.from?;

    let until = rollout.since.after(MEASURE_OLD_FOR);
    let counts = facts.from.ready > 0 && !facts.is_quiet && until > facts.now;
    counts.then_some(RolloutWait::Measured { revision, until })
}

/// Whether a step with this weight that asks for an analysis waits until the new revision has had
/// enough requests. At a weight of 0, there are none. In blue-green, the last step only waits for
/// metrics. Most profiles continue without data, because a service that nobody uses must be
/// updated, too.
pub(crate) fn needs_requests(settings: &UpdateSettings, weight: Weight) -> bool {
    let on_no_data = settings.analysis.metrics.defaults.on_no_data;
    let has_share = settings.strategy != Strategy::BlueGreen && weight > Weight::ZERO;
    has_share && on_no_data != FailureAction::Continue
}

/// Why the gate of a step that asks for an analysis stays closed.
pub(super) fn too_few_requests(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    let needs_analysis = rollout.current_step().is_some_and(|step| step.analyze.is_on())
        && needs_requests(&rollout.settings, rollout.weight);
    let have = rollout.new_requests();
    let is_waived = rollout.has_waived(&Waiver::MissingData(None));
    if !needs_analysis || !facts.is_analysed || have >= REQUESTS_MIN || is_waived {
        return None;
    }

    let to = rollout.to;
    let why = format!("{to} has had {have} requests, and an analysis needs {REQUESTS_MIN}");
    Some(RolloutWait::Stopped { why })
}

/// Why a step does not end while its requests show signs of a regression. If the new revision has a
/// large weight, a short step would otherwise end just before the judge is sure. A step takes at
/// most twice as long. After the last one, no more traffic moves.
pub(super) fn signs_of_fault(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutWait> {
    if rollout.is_last_step() || rollout.has_waived_judges() {
        return None;
    }
    let step = rollout.current_step()?;

    let begun = if rollout.phase == Phase::Gating { rollout.since } else { facts.now };
    let until = begun.after(step.hold);
    let may_wait = facts.is_analysed && rollout.heeds_analysis() && until > facts.now;
    let waits = may_wait && Signs::of(facts.evidence) == Signs::Fault;
    waits.then_some(RolloutWait::Signs { revision: rollout.to, until })
}

impl Rollout {
    /// Whether a bad analysis result stops the rollout. With `failure_action: continue`, that ends
    /// with the first one.
    pub(super) fn heeds_analysis(&self) -> bool {
        self.settings.analysis.mode == Analysis::On && self.suspicion.is_none()
    }

    /// Whether only the requests that match a rule of `settings` or of its step reach the new
    /// revision.
    pub(crate) fn is_matched_only(&self, settings: &UpdateSettings) -> bool {
        let has_step_rules = self.current_step().is_some_and(|step| !step.match_rules.is_empty());
        let has_rules = has_step_rules || !settings.match_rules.is_empty();
        has_rules && self.is_beside() && self.weight == Weight::ZERO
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
    fn first_task_gets_at_most_an_equal_weight() {
        for (replicas, share) in [(1, 100), (3, 100), (19, 50), (999, 1)] {
            let steps = trial_steps(&service("web", replicas), Timings::STANDARD);
            assert_eq!(steps[0].weight, Weight::from_per_mille(share), "{replicas} replicas");
            let all = (replicas == 1).then_some(Weight::FULL);
            let last = steps.last().unwrap();
            assert_eq!((steps[0].hold, last.weight), (TRIAL, all));
            assert_eq!(last.hold, Timings::STANDARD.watch / 2);
            assert_eq!(steps.len() == 3, replicas < 9, "it's compared at an equal weight");
        }
        assert!(
            trial_steps(&service("web", 5_000), Timings::STANDARD).is_empty(),
            "a weight below a thousandth"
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
    fn stop_first_update_has_no_traffic_split() {
        let mut spec = service("web", 3);
        spec.update.order = Order::StopFirst;
        assert!(trial_steps(&spec, Timings::STANDARD).is_empty());
        spec.update = UpdateSettings { strategy: Strategy::Canary, ..UpdateSettings::default() };
        assert!(trial_steps(&spec, Timings::STANDARD).is_empty());
    }
}
