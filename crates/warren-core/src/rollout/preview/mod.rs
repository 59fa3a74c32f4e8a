//! The preview of an update. It describes in sentences the settings, steps and limits that the
//! rollout would have, and changes nothing.

mod detection;
mod metrics;
mod room;
mod words;

use super::traffic_split::needed_for;
use super::{Rollout, monitor_period, needs_requests, steps_of, trial_steps, unanalysed};
use crate::command::Rejection;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::ReplacementLimits;
use crate::scheduler::wanted_tasks;
use crate::spec::{
    Analysis, FailureAction, HookPoint, Mode, OnUpdate, Order, ServiceSpec, Step, Strategy,
    UpdateSettings,
};
use crate::state::State;
use crate::timings::Timings;
use crate::units::{Weight, counted, span};
use detection::Detection;
use std::time::Duration;
use words::{describe_step, triggers};

/// The preview of an update.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preview {
    /// Whether the update would start a rollout or roll one back.
    pub changes: bool,
    /// The strategy of the rollout.
    pub strategy: Strategy,
    /// The revision that the rollout would start from. Absent in a first deployment.
    pub from: Option<RevisionNumber>,
    /// The target revision, if it already exists. Absent if the update would create one.
    pub to: Option<RevisionNumber>,
    /// The steps of the rollout, in order.
    pub steps: Vec<Planned>,
    /// The peak number of tasks during the rollout, of both revisions together. Tasks that have
    /// left traffic and are stopping do not count.
    pub tasks_max: u32,
    /// The wanted number of tasks.
    pub replicas: u32,
    /// What would trigger a rollback.
    pub triggers: Vec<String>,
    /// Anything that would currently prevent, delay or change the rollout.
    pub notes: Vec<String>,
}

/// One step of a preview.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Planned {
    /// The description, a sentence without a full stop.
    pub text: String,
    /// The minimum duration. The time for tasks to start, for DNS servers to acknowledge and for
    /// users to approve is not included.
    pub at_least: Duration,
}

impl Preview {
    /// The minimum duration of the whole rollout.
    #[must_use]
    pub fn at_least(&self) -> Duration {
        self.steps.iter().fold(Duration::ZERO, |sum, step| sum.saturating_add(step.at_least))
    }
}

/// Previews the update of `service` to `spec`. With `ignores_freeze`, freezes are ignored.
/// `per_second` is the service's request rate, if it was measured.
///
/// # Errors
/// The same as those of the update: another name, a service that is being deleted, or a strategy
/// that does not fit.
pub fn preview(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    ignores_freeze: bool,
    per_second: Option<f64>,
) -> Result<Preview, Rejection> {
    if service.deleting {
        return Err(Rejection::Deleting(service.spec.name.clone()));
    }
    if spec.name != service.spec.name {
        return Err(Rejection::NameFixed(service.spec.name.clone()));
    }

    let existing_revision =
        service.revisions.values().find(|revision| revision.template == spec.template);
    let to = existing_revision.map(|revision| revision.number);
    let replicas = wanted_tasks(state, spec);
    let mut preview = Preview {
        changes: false,
        strategy: spec.update.strategy,
        from: service.stable,
        to,
        steps: Vec::new(),
        tasks_max: replicas,
        replicas,
        triggers: Vec::new(),
        notes: Vec::new(),
    };

    spec.check_strategy()?;
    let update = state.with_templates(spec)?;
    if spec.template == service.spec.template {
        preview.notes.push(unchanged(service, spec));
        return Ok(preview);
    }

    spec.check_replacing()?;
    preview.changes = true;

    // An update to the stable revision reverses the rollout in progress.
    let rollout = service.rollout.as_deref().filter(|rollout| !rollout.phase.is_accepted());
    if let Some(rollout) = rollout.filter(|rollout| rollout.from.is_some() && to == service.stable)
    {
        return Ok(reverted(rollout, preview));
    }

    if !ignores_freeze && let Some(freeze) = state.freeze_of(service.id) {
        preview.notes.push(format!(
            "rollouts are frozen by {}: {}. This update will wait until the freeze ends",
            freeze.by, freeze.reason
        ));
    }
    preview.notes.extend(concurrent_updates(service, &spec.update));

    let spec = ServiceSpec { update, ..spec.clone() };
    describe_rollout(state, service, &spec, per_second, &mut preview);
    Ok(preview)
}

/// Adds the steps, triggers and notes of the rollout to `spec`, whose analysis templates are
/// resolved.
fn describe_rollout(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    per_second: Option<f64>,
    preview: &mut Preview,
) {
    let replicas = preview.replicas;
    let is_analysed = service.stable.is_some() && spec.is_analysed();
    let describer = Describer {
        spec,
        replicas,
        old: service.stable.map_or_else(|| "nothing".to_owned(), |stable| stable.to_string()),
        new: new_name(service, preview.to),
        is_analysed,
        detection: if is_analysed { Detection::of(state, service, per_second) } else { None },
        timings: state.timings(),
    };

    describer.start(preview);
    match service.stable {
        None => describer.first_deployment(preview),
        Some(_) => describer.describe(preview),
    }

    preview.notes.extend(fewer_tasks(service, spec));
    let room_note = room::note(state, service, spec, preview);
    preview.notes.extend(room_note);
    if replicas == 0 {
        let note = if service.is_in_doubt(preview.to) {
            "the service has 0 replicas, so this update waits until it's scaled up"
        } else if spec.update.approve.is_some() {
            "the service has 0 replicas, so once it's approved, this version is accepted without ever running"
        } else {
            "the service has 0 replicas, so this version is accepted without ever running"
        };
        preview.notes.push(note.to_owned());
    }

    preview.triggers = triggers(&spec.update, replicas, &describer.new, service);
    describer.analysis(preview);
    metrics::describe(spec, &describer.new, preview);
    preview.notes.extend(words::after_failure(spec.update.failure_action).map(str::to_owned));
    preview.notes.extend(probation(service, &describer));
}

fn probation(service: &Service, describer: &Describer<'_>) -> Option<String> {
    let update = &describer.spec.update;
    let length = super::probation::length(describer.spec, update, describer.timings);
    if service.stable.is_none() || length.is_zero() || update.analysis.mode != Analysis::On {
        return None;
    }
    Some(format!("afterwards, {} is on probation for {}", describer.new, span(length)))
}

/// Warns if the update also removes tasks. The old version loses them before the new one has proved
/// itself, and gets them back only after a rollback.
fn fewer_tasks(service: &Service, spec: &ServiceSpec) -> Option<String> {
    let Mode::Replicated { replicas: now } = service.spec.mode else { return None };
    let Mode::Replicated { replicas: then } = spec.mode else { return None };
    (service.stable.is_some() && (1..now).contains(&then)).then(|| {
        format!(
            "the number of tasks falls from {now} to {then} at once, and rises again only after a rollback: update \
             first, and scale when the new version is stable"
        )
    })
}

fn unchanged(service: &Service, spec: &ServiceSpec) -> String {
    let current = service.current;
    let old = &service.spec;
    if old == spec {
        return format!("nothing has changed since {current}: no task is replaced");
    }

    let rules = |spec: &ServiceSpec| {
        let UpdateSettings { match_rules, sticky, mirror, .. } = spec.update.clone();
        (match_rules, sticky, mirror)
    };
    let effect = if old.publish != spec.publish {
        "published ports change at once"
    } else if old.routes != spec.routes {
        "routes change at once"
    } else if old.address != spec.address {
        "the address changes at once"
    } else if service.active_rollout().is_some() && rules(old) != rules(spec) {
        "the rules for requests apply at once"
    } else {
        "and they apply from the next rollout"
    };
    format!("only settings differ from {current}: no task is replaced, {effect}")
}

/// The name of the new revision. If it does not exist yet, this is the number that it would get.
fn new_name(service: &Service, to: Option<RevisionNumber>) -> String {
    let last = service.revisions.keys().next_back().map_or(0, |number| number.0);
    to.unwrap_or(RevisionNumber(last + 1)).to_string()
}

fn reverted(rollout: &Rollout, mut preview: Preview) -> Preview {
    let id = rollout.id;
    let to = rollout.to;
    let from = rollout.from.unwrap_or(rollout.to);
    if rollout.phase.is_back() {
        preview.notes.push(format!("rollout {id} is already rolling back to {from}"));
        preview.changes = false;
        return preview;
    }

    let text =
        format!("rollout {id} rolls back: traffic to {from} at once, then the tasks of {to} stop");
    preview.steps.push(Planned { text, at_least: Duration::ZERO });
    preview.from = Some(to);
    preview.strategy = rollout.strategy;
    preview.notes.push(format!("{from} is the stable version: this rolls back rollout {id}"));
    preview
}

/// Describes how a rollout in progress and a queued update affect this update.
fn concurrent_updates(service: &Service, settings: &UpdateSettings) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(queued) = &service.queued {
        notes.push(format!("this update replaces the queued one by {}", queued.by));
    }

    let Some(rollout) = service.active_rollout() else { return notes };
    let from = rollout.from.map_or_else(|| "nothing".to_owned(), |from| from.to_string());
    let Rollout { id, to, phase, by, .. } = &**rollout;
    let which = format!("rollout {id} ({from} to {to}, {phase}, started by {by})");

    notes.push(match settings.on_update {
        // An update takes back the acceptance of a revision that's down.
        _ if service.accepted_but_down().is_some() => {
            format!("{which} ends, superseded: this one starts from {from}")
        }
        _ if phase.is_accepted() => format!("{which} ends, completed: this one starts from {to}"),
        _ if rollout.from.is_none() || rollout.yields_to_updates() => {
            format!("{which} ends, superseded")
        }
        OnUpdate::Reject => format!("refused now: {which} is in progress, and on_update is reject"),
        OnUpdate::Replace if !phase.is_back() => {
            format!("{which} ends, superseded: this one starts from {from}")
        }
        OnUpdate::Replace | OnUpdate::Queue => format!("it waits for the end of {which}"),
    });
    notes
}

/// Describes the rollout from one revision to another.
struct Describer<'a> {
    spec: &'a ServiceSpec,
    replicas: u32,
    old: String,
    new: String,
    /// Whether the requests to the new revision are analysed.
    is_analysed: bool,
    timings: Timings,
    /// How soon the analysis finds a fault. Absent if the request rate is unknown.
    detection: Option<Detection>,
}

impl Describer<'_> {
    /// Describes a first deployment. It has no steps and no revision to roll back to.
    fn first_deployment(&self, preview: &mut Preview) {
        let min_ready = self.spec.update.min_ready;
        let tasks = counted(self.replicas, "task");
        let text =
            format!("{tasks} of {} start, and must be ready for {}", self.new, span(min_ready));
        preview.steps.push(Planned { text, at_least: min_ready });
        let note = "no version is stable yet: there are no steps, and nothing to roll back to";
        preview.notes.push(note.to_owned());
    }

    fn describe(&self, preview: &mut Preview) {
        match self.spec.update.strategy {
            Strategy::Rolling => self.rolling(preview),
            Strategy::Recreate => self.recreate(preview),
            Strategy::Canary | Strategy::BlueGreen => self.traffic_split(preview),
        }
        self.hooks(preview, HookPoint::PostPromote);
        let text = format!("{} becomes the stable version", self.new);
        preview.steps.push(Planned { text, at_least: Duration::ZERO });
        self.retire_old(preview);
    }

    fn start(&self, preview: &mut Preview) {
        if let Some(rule) = &self.spec.update.approve {
            let text = format!("wait for {}", words::approvals(rule));
            preview.steps.push(Planned { text, at_least: Duration::ZERO });
        }
        self.hooks(preview, HookPoint::PreRollout);
        for step in &self.spec.template.pre_start {
            let words: Vec<_> = step.command.iter().chain(&step.args).map(String::as_str).collect();
            let text = format!("run `{}` once for this version", words.join(" "));
            preview.steps.push(Planned { text, at_least: Duration::ZERO });
        }
    }

    fn hooks(&self, preview: &mut Preview, on: HookPoint) {
        let count = self.spec.update.hooks.iter().filter(|hook| hook.on == on).count();
        if count > 0 {
            let hooks = counted(u32::try_from(count).unwrap_or(u32::MAX), "hook");
            let text = format!("call {hooks} at {on}: each must return 2xx");
            preview.steps.push(Planned { text, at_least: Duration::ZERO });
        }
    }

    fn rolling(&self, preview: &mut Preview) {
        if self.replicas == 0 {
            let text = "the service has 0 replicas, so there are no tasks to replace".to_owned();
            preview.steps.push(Planned { text, at_least: Duration::ZERO });
        } else if self.keeps_only_task() {
            self.trial(preview);
            preview.tasks_max = 2;
        } else {
            self.trial(preview);
            self.batches(preview);
        }
        self.monitor(preview);
    }

    /// Describes the steps in which the first new task of a rolling update is analysed, if there
    /// are any.
    fn trial(&self, preview: &mut Preview) {
        let settings = &self.spec.update;
        if let Some(first) = self.steps().first() {
            let share = self.describe_step(first, first.weight.unwrap_or_default(), 1);
            let text = format!("1 task of {}, {share}", self.new);
            // A larger service counts this time with its batches.
            let start = if self.keeps_only_task() { settings.min_ready } else { Duration::ZERO };
            preview.steps.push(Planned { text, at_least: start.saturating_add(first.hold) });
        }

        // The middle one of three steps compares the versions at equal weights.
        if let [_, Step { weight: Some(weight), .. }, _] = self.steps()[..]
            && settings.analysis.mode == Analysis::On
        {
            let new = &self.new;
            let limit = span(self.timings.compare_at(weight));
            let text = format!(
                "{new} gets {weight} until it has had enough requests, usually for at most {limit}"
            );
            preview.steps.push(Planned { text, at_least: Duration::ZERO });
        }
    }

    /// Describes how a rolling update replaces the tasks.
    fn batches(&self, preview: &mut Preview) {
        let settings = &self.spec.update;
        let limits = ReplacementLimits::new(settings, &self.spec.template, self.replicas);
        let (room, order) = match limits.order {
            Order::StartFirst => (limits.surge, "new before old"),
            Order::StopFirst => (limits.unavailable, "old before new"),
        };
        let batch = room.min(limits.parallelism).clamp(1, self.replicas.max(1));
        let batches = self.replicas.div_ceil(batch);
        preview.tasks_max = match limits.order {
            Order::StartFirst => self.replicas.saturating_add(limits.surge),
            Order::StopFirst => self.replicas,
        };

        let tasks = counted(self.replicas, "task");
        let ready = span(settings.min_ready);
        let mut text = format!(
            "{tasks} of {} replace those of {}, {batch} at a time, {order}, watching each for {ready}",
            self.new, self.old
        );
        if !settings.delay.is_zero() && batches > 1 {
            text = format!("{text}, {} between batches", span(settings.delay));
        }

        let delays = settings.delay.saturating_mul(batches.saturating_sub(1));
        let at_least = settings.min_ready.saturating_mul(batches).saturating_add(delays);
        preview.steps.push(Planned { text, at_least });

        if let Some(volume) = settings.exclusive_volume(&self.spec.template, self.replicas)
            && settings.order == Order::StartFirst
        {
            preview.notes.push(format!(
                "stop-first: each old task stops before its successor starts, because only one may write to volume {volume} without `update.share_volumes`"
            ));
        }
    }

    /// Whether the only old task of a rolling update keeps running until the new revision is
    /// stable.
    fn keeps_only_task(&self) -> bool {
        self.steps().last().is_some_and(|last| last.weight.is_some())
    }

    fn recreate(&self, preview: &mut Preview) {
        let tasks = counted(self.replicas, "task");
        let ready = span(self.spec.update.min_ready);
        let text = format!("all tasks of {} stop", self.old);
        preview.steps.push(Planned { text, at_least: Duration::ZERO });
        let text = format!("{tasks} of {} start, and must be ready for {ready}", self.new);
        preview.steps.push(Planned { text, at_least: self.spec.update.min_ready });
        preview.notes.push(format!(
            "downtime: nothing serves from the stop of {} until {} is ready",
            self.old, self.new
        ));
        self.monitor(preview);
    }

    /// Adds the monitoring time of a strategy without steps. It is zero by default.
    fn monitor(&self, preview: &mut Preview) {
        let settings = &self.spec.update;
        let monitor = if self.is_analysed {
            monitor_period(self.spec, settings, self.timings)
        } else {
            settings.monitor
        };
        let monitor = monitor.unwrap_or_default();
        if !monitor.is_zero() {
            let text = format!("{} is watched with all traffic for {}", self.new, span(monitor));
            preview.steps.push(Planned { text, at_least: monitor });
        }
    }

    fn traffic_split(&self, preview: &mut Preview) {
        preview.tasks_max = self.replicas.saturating_mul(2);
        let steps = self.steps();

        let mut weight = Weight::ZERO;
        let mut started_count = 0;
        for (i, step) in steps.iter().enumerate() {
            weight = step.weight.unwrap_or(weight).max(weight);
            let need = needed_for(weight, step.scale, self.replicas);
            let startup_time =
                if need > started_count { self.spec.update.min_ready } else { Duration::ZERO };
            started_count = started_count.max(need);

            let text = format!(
                "step {} of {}: {} of {}, {}",
                i + 1,
                steps.len(),
                counted(need, "task"),
                self.new,
                self.describe_step(step, weight, need)
            );
            preview.steps.push(Planned { text, at_least: startup_time.saturating_add(step.hold) });

            if i + 1 < steps.len() {
                self.hooks(preview, HookPoint::PerStep);
            }
            if steps.get(i + 1).is_some_and(|next| next.weight == Some(Weight::FULL)) {
                self.hooks(preview, HookPoint::PrePromote);
            }
        }
        self.hooks(preview, HookPoint::PerStep);
    }

    /// The steps that the rollout will have.
    fn steps(&self) -> Vec<Step> {
        let trial =
            if self.is_analysed { trial_steps(self.spec, self.timings) } else { Vec::new() };
        steps_of(&self.spec.update).into_iter().chain(trial).collect()
    }

    /// Describes what the analysis of requests does, and how much traffic it needs for that.
    fn analysis(&self, preview: &mut Preview) {
        if !self.is_analysed {
            if preview.from.is_some() && !self.spec.is_one_off() && self.replicas > 0 {
                preview.notes.push(unanalysed(&self.spec.update).to_owned());
            }
            return;
        }

        let UpdateSettings { analysis, failure_action, .. } = &self.spec.update;
        if analysis.mode == Analysis::On && *failure_action == FailureAction::Rollback {
            let Self { old, new, .. } = self;
            let text =
                format!("requests to {new} fail more often than those to {old}, or take longer");
            preview.triggers.insert(0, text);
        }
        preview.notes.extend(self.traffic_note());
    }

    /// Says how much traffic the first step that compares the versions needs, or that it's too
    /// short.
    fn traffic_note(&self) -> Option<String> {
        let steps = self.steps();

        // A rolling update waits for more requests in its next step, if there are any.
        let compares_later = self.spec.update.strategy == Strategy::Rolling && steps.len() >= 3;
        if compares_later && !self.detection.is_some_and(Detection::is_idle) {
            return None;
        }

        let is_split = |weight: Weight| weight != Weight::ZERO && weight != Weight::FULL;
        let step =
            steps.iter().find(|step| step.weight.is_some_and(is_split) && !step.hold.is_zero())?;
        let weight = step.weight?;
        let tasks = needed_for(weight, step.scale, self.replicas);
        match self.detection {
            None => Some(words::traffic(step, weight, tasks)),
            Some(detection) => detection.too_short(step, weight, tasks),
        }
    }

    /// Describes a step for which `tasks` of the new revision are needed, and how soon its requests
    /// show a fault.
    fn describe_step(&self, step: &Step, weight: Weight, tasks: u32) -> String {
        let match_rules = [&self.spec.update.match_rules[..], &step.match_rules].concat();
        let step = Step { match_rules, ..step.clone() };
        let waits = self.is_analysed && needs_requests(&self.spec.update, weight);
        let text = describe_step(&step, weight, waits, &metrics::gated(self.spec));

        let is_shared = weight != Weight::ZERO && weight != Weight::FULL;
        if is_shared
            && let Some(detection) = self.detection
            && let Some(estimate) = detection.describe(weight, tasks)
        {
            return format!("{text}; {estimate}");
        }
        text
    }

    /// Describes what happens to the old revision after the new one is stable.
    fn retire_old(&self, preview: &mut Preview) {
        let settings = &self.spec.update;
        let old = &self.old;
        let (kept, how) = match settings.strategy {
            Strategy::Rolling if self.keeps_only_task() => (Duration::ZERO, ""),
            Strategy::Rolling | Strategy::Recreate => return,
            Strategy::Canary => (settings.scale_down_delay, "is kept without traffic"),
            Strategy::BlueGreen => (settings.standby, "stays at full size"),
        };
        let text = if kept.is_zero() {
            format!("the tasks of {old} stop")
        } else {
            format!("{old} {how} for {}, then its tasks stop", span(kept))
        };
        preview.steps.push(Planned { text, at_least: kept });
    }
}

#[cfg(test)]
mod tests;
