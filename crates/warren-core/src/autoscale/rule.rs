//! The rule that turns a series of loads into a number of tasks: fast on the way up, and slow on
//! the way down.

use super::load::{Load, STALE, mean};
use crate::objects::scaling::{Cause, Decision};
use crate::objects::service::Service;
use crate::spec::Autoscale;
use crate::time::ClusterTime;
use std::collections::VecDeque;
use std::time::Duration;

/// A need of this many times the tasks, over a sixth of the window, is acted on without waiting for
/// the whole window.
const BURST: f64 = 1.3;
/// After a step down, tasks are at most at this fraction of their target, so that noise doesn't
/// undo it.
const HEADROOM: f64 = 0.9;
/// How many windows an added task has to lower the memory usage.
const MEMORY_TRIAL_WINDOWS: u32 = 5;

/// The history of one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Rule {
    /// When the first load was recorded.
    started_at: Option<ClusterTime>,
    /// The number of tasks at the last call.
    last_replicas: u32,
    /// The needs during the last window.
    samples: VecDeque<NeedSample>,
    /// The window's mean during the last `down_after`, as a monotonic queue: the first one is the
    /// maximum.
    peaks: VecDeque<Peak>,
    /// The last time at which tasks were added or data was missing. A new leader starts with the
    /// current time.
    cooldown_since: ClusterTime,
    /// When the number of tasks last changed, if it fell.
    scaled_down_at: Option<ClusterTime>,
    /// The last time at which no data was missing.
    data_complete_at: ClusterTime,
    /// Since when memory usage has been above its target.
    memory_high_since: Option<ClusterTime>,
    memory_trial: Option<MemoryTrial>,
}

#[derive(Clone, Copy, Debug)]
struct NeedSample {
    at: ClusterTime,
    /// See [`Load::instant`].
    instant: f64,
    /// See [`Load::need`].
    overall: f64,
}

#[derive(Clone, Copy, Debug)]
struct Peak {
    at: ClusterTime,
    need: f64,
}

/// A task that was added to see whether it lowers the memory usage.
#[derive(Clone, Copy, Debug)]
struct MemoryTrial {
    started_at: ClusterTime,
    used_before: f64,
    replicas_before: u32,
}

/// What the memory target calls for.
enum MemoryCheck {
    Scale(Decision),
    /// Don't scale down until the trial has a result.
    TrialRunning,
    /// Scaling down must leave this many tasks, which is never below `autoscale.min`.
    NeedsAtLeast(u32),
}

/// Everything that one decision depends on, besides the history.
struct Input<'a> {
    service: &'a Service,
    targets: &'a Autoscale,
    load: &'a Load,
    replicas: u32,
    now: ClusterTime,
    window: Duration,
}

impl Rule {
    /// Adds the load at `now`, and returns what should change. `window` is 60s, except in tests.
    pub(super) fn decide(
        &mut self,
        service: &Service,
        targets: &Autoscale,
        load: &Load,
        now: ClusterTime,
        window: Duration,
    ) -> Option<Decision> {
        let replicas = service.spec.mode.replicas()?;
        let input = Input { service, targets, load, replicas, now, window };

        self.record(&input);
        if service.scaling.fixed_until.is_some() {
            return None;
        }

        if let Some(decision) = self.scale_up(&input) {
            return Some(decision);
        }

        // More tasks seldom lower memory usage, so they are added one at a time, on trial.
        let floor = match self.check_memory(&input) {
            MemoryCheck::Scale(decision) => return Some(decision),
            MemoryCheck::TrialRunning => return None,
            MemoryCheck::NeedsAtLeast(replicas) => replicas,
        };

        self.scale_down(&input, floor)
    }

    /// Whether the load has needed more than `replicas` tasks over the last window.
    pub(super) fn needs_more_than(&self, replicas: u32, load: &Load) -> bool {
        self.mean_need().min(load.need()) > f64::from(replicas) || self.memory_high_since.is_some()
    }

    /// Whether data has been missing for longer than it takes to arrive after a start.
    pub(super) fn lacks_data(&self, now: ClusterTime) -> bool {
        now.since(self.data_complete_at) > STALE * 2
    }

    /// Adds the current load and number of tasks to the history.
    fn record(&mut self, input: &Input<'_>) {
        let Input { targets, load, replicas, now, window, .. } = *input;

        if self.started_at.is_none() || load.missing.is_none() {
            self.data_complete_at = now;
        }
        self.started_at.get_or_insert(now);

        if replicas > self.last_replicas || load.missing.is_some() {
            self.cooldown_since = now;
        }
        if replicas != self.last_replicas {
            self.memory_high_since = None;
            self.scaled_down_at = (replicas < self.last_replicas).then_some(now);
            self.last_replicas = replicas;
        }

        if targets.memory.is_none() {
            self.memory_high_since = None;
        }

        self.samples.push_back(NeedSample {
            at: now,
            instant: load.instant.tasks,
            overall: load.need(),
        });
        self.samples.retain(|sample| now.since(sample.at) < window);

        let need = self.mean_need();
        self.peaks.retain(|peak| peak.need > need && now.since(peak.at) < targets.down_after);
        self.peaks.push_back(Peak { at: now, need });
    }

    /// Adds tasks for a need that has lasted a whole window, or for a [`BURST`].
    fn scale_up(&self, input: &Input<'_>) -> Option<Decision> {
        let Input { targets, load, replicas, now, window, .. } = *input;
        let history = now.since(self.started_at.unwrap_or(now));

        let mut need = 0.0;
        let sustained = self.mean_need();
        if history >= window && sustained > f64::from(replicas) {
            need = sustained;
        }

        let burst_window = window / 6;
        let recent = self.samples.iter().filter(|sample| now.since(sample.at) < burst_window);
        let burst = mean(recent.map(|sample| sample.instant)).max(load.averaged.tasks);
        if history >= burst_window && burst > BURST * f64::from(replicas) {
            need = burst.max(need);
        }

        // One step at most doubles the service, or adds four tasks to a small one.
        let step_max = replicas.saturating_mul(2).max(replicas + 4).min(targets.max);
        let to = ceil(need).min(step_max);
        (to > replicas).then(|| input.scale_to(to, Cause::Load))
    }

    fn check_memory(&mut self, input: &Input<'_>) -> MemoryCheck {
        let Input { service, targets, load, replicas, now, window } = *input;

        if service.scaling.ignores_memory_of == Some(service.current) {
            self.memory_trial = None;
            self.memory_high_since = None;
            return MemoryCheck::NeedsAtLeast(targets.min);
        }
        let (Some(memory), Some(target_percent)) = (load.memory, targets.memory) else {
            return MemoryCheck::NeedsAtLeast(targets.min);
        };

        let target = f64::from(target_percent) / 100.0;
        if memory.used > target && memory.ready_tasks >= f64::from(replicas) {
            self.memory_high_since.get_or_insert(now);
        } else {
            self.memory_high_since = None;
        }

        if let Some(trial) = self.memory_trial {
            // The added task has to show half of the expected effect.
            let has_helped = memory.used <= trial.used_before * (1.0 - 0.5 / f64::from(replicas));
            let is_obsolete = replicas != trial.replicas_before + 1;
            if !has_helped && !is_obsolete {
                return self.await_trial(input, trial);
            }
            self.memory_trial = None;
        }

        let stays_high = self.memory_high_since.is_some_and(|since| now.since(since) >= window);
        if stays_high && replicas < targets.max {
            self.memory_trial = Some(MemoryTrial {
                started_at: now,
                used_before: memory.used,
                replicas_before: replicas,
            });
            return MemoryCheck::Scale(input.scale_to(replicas + 1, Cause::Memory));
        }

        let needed = ceil(memory.used * memory.ready_tasks / (HEADROOM * target));
        MemoryCheck::NeedsAtLeast(needed.min(service.scaling.memory_floor).max(targets.min))
    }

    /// Waits for a trial that hasn't helped yet. When its time is up, the task goes, unless the
    /// load needs it.
    fn await_trial(&self, input: &Input<'_>, trial: MemoryTrial) -> MemoryCheck {
        let Input { targets, load, replicas, now, window, .. } = *input;
        if !input.may_scale_down() || now.since(trial.started_at) < window * MEMORY_TRIAL_WINDOWS {
            return MemoryCheck::TrialRunning;
        }

        let needed = trial.replicas_before.max(self.replicas_for_peak());
        let to = needed.clamp(targets.min.min(replicas), replicas);
        let reason = format!(
            "another task didn't lower the {}, so memory is ignored until the next version",
            load.reason()
        );
        MemoryCheck::Scale(Decision { from: replicas, to, cause: Cause::MemoryIgnored, reason })
    }

    /// Removes the tasks that even the recent peak didn't need, at most once per window.
    fn scale_down(&self, input: &Input<'_>, floor: u32) -> Option<Decision> {
        let Input { targets, replicas, now, window, .. } = *input;
        let is_cooling_down = now.since(self.cooldown_since) < targets.down_after
            || self.scaled_down_at.is_some_and(|at| now.since(at) < window);
        if is_cooling_down || !input.may_scale_down() {
            return None;
        }

        let to = self.replicas_for_peak().max(floor);
        (to < replicas).then(|| input.scale_to(to, Cause::Load))
    }

    /// The mean need over the last window.
    fn mean_need(&self) -> f64 {
        mean(self.samples.iter().map(|sample| sample.overall))
    }

    /// How many tasks would have carried the highest load of the last `down_after`, with
    /// [`HEADROOM`].
    fn replicas_for_peak(&self) -> u32 {
        let peak = self.peaks.front().map_or(0.0, |peak| peak.need);
        ceil(peak / HEADROOM)
    }
}

impl Input<'_> {
    fn may_scale_down(&self) -> bool {
        self.service.active_rollout().is_none() && self.load.missing.is_none()
    }

    fn scale_to(&self, to: u32, cause: Cause) -> Decision {
        Decision { from: self.replicas, to, cause, reason: self.load.reason() }
    }
}

/// Rounds up, ignoring floating-point error just above a whole number.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn ceil(need: f64) -> u32 {
    (need - 1e-9).ceil() as u32
}
