//! The rule that turns a series of loads into a number of tasks: fast on the way up, and slow on the way down.

use super::load::{Load, STALE};
use crate::objects::scaling::{Cause, Decision};
use crate::objects::service::Service;
use crate::spec::Autoscale;
use crate::time::ClusterTime;
use std::collections::VecDeque;
use std::time::Duration;

/// A need of this many times the tasks, over a sixth of the window, is acted on without waiting for the whole window.
const BURST: f64 = 1.3;
/// After a step down, tasks are at most at this fraction of their target, so that noise doesn't undo it.
const HEADROOM: f64 = 0.9;
/// How many windows an added task has to lower the memory usage.
const MEMORY_PATIENCE: u32 = 5;

/// The history of one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Rule {
    /// The number of tasks at the last call, and when the first call was.
    seen: Option<(u32, ClusterTime)>,
    /// The instant need and the overall need, for the last window.
    needs: VecDeque<(ClusterTime, f64, f64)>,
    /// The window's mean during the last `down_after`, as a monotonic queue: the first one is the maximum.
    peaks: VecDeque<(ClusterTime, f64)>,
    /// The last time at which tasks were added or data was missing. A new leader starts with the current time.
    disturbed: ClusterTime,
    lowered: Option<ClusterTime>,
    /// The last time at which no data was missing.
    informed: ClusterTime,
    /// Since when memory usage has been above its target.
    full_since: Option<ClusterTime>,
    /// When a task was added for memory, the usage at that time, and the number of tasks before.
    trial: Option<(ClusterTime, f64, u32)>,
}

impl Rule {
    /// Adds the load at `now`, and returns what should change. `window` is 60s, except in tests.
    pub(super) fn decide(
        &mut self,
        service: &Service,
        targets: &Autoscale,
        load: &Load,
        (now, window): (ClusterTime, Duration),
    ) -> Option<Decision> {
        let count = service.spec.mode.replicas()?;
        let age = self.add(count, targets, load, (now, window));
        let decision = |to: u32, cause, reason| Some(Decision { from: count, to, cause, reason });
        if service.scaling.fixed_until.is_some() {
            return None;
        }
        let recent = self.needs.iter().filter(|(at, ..)| now.since(*at) < window / 6);
        let quick = mean(recent.map(|(_, instant, _)| *instant)).max(load.averaged.0);
        let is_sustained = age >= window && self.slow() > f64::from(count);
        let is_burst = age >= window / 6 && quick > BURST * f64::from(count);
        let need = [(is_sustained, self.slow()), (is_burst, quick)].into_iter().filter(|it| it.0);
        let step_max = count.saturating_mul(2).max(count + 4).min(targets.max);
        let up = ceil(need.fold(0.0, |most, (_, need)| need.max(most))).min(step_max);
        if up > count {
            return decision(up, Cause::Load, load.reason());
        }
        let may_shrink = service.active_rollout().is_none() && load.missing.is_none();
        let is_ignored = service.scaling.ignores_memory_of == Some(service.current);
        let memory = load.memory.zip(targets.memory).filter(|_| !is_ignored);
        let mut floor = targets.min;
        if let Some(((used, ready), target)) = memory {
            let target = f64::from(target) / 100.0;
            let has_all = ready >= f64::from(count);
            self.full_since = (used > target && has_all).then(|| self.full_since.unwrap_or(now));
            // More tasks seldom lower memory usage, so each one has to show half of the expected effect.
            self.trial.take_if(|(_, before, from)| {
                count != *from + 1 || used <= *before * (1.0 - 0.5 / f64::from(count))
            });
            match self.trial {
                Some((at, _, from)) if may_shrink && now.since(at) >= window * MEMORY_PATIENCE => {
                    let to = from.max(ceil(self.peak() / HEADROOM)).clamp(floor.min(count), count);
                    let reason = format!(
                        "another task didn't lower the {}, so memory is ignored until the next version",
                        load.reason()
                    );
                    return decision(to, Cause::MemoryIgnored, reason);
                }
                Some(_) => return None,
                None if count < targets.max
                    && self.full_since.is_some_and(|at| now.since(at) >= window) =>
                {
                    self.trial = Some((now, used, count));
                    return decision(count + 1, Cause::Memory, load.reason());
                }
                None => {}
            }
            floor = floor
                .max(service.scaling.memory_floor.min(ceil(used * ready / (HEADROOM * target))));
        } else if is_ignored {
            (self.trial, self.full_since) = (None, None);
        }
        let is_calm = now.since(self.disturbed) >= targets.down_after
            && self.lowered.is_none_or(|at| now.since(at) >= window);
        let down = ceil(self.peak() / HEADROOM).max(floor);
        decision(down, Cause::Load, load.reason()).filter(|_| may_shrink && is_calm && down < count)
    }

    /// Whether the load has needed more than `count` tasks over the last window.
    pub(super) fn is_short(&self, count: u32, load: &Load) -> bool {
        self.slow().min(load.need()) > f64::from(count) || self.full_since.is_some()
    }

    /// Whether data has been missing for longer than it takes to arrive after a start.
    pub(super) fn is_blind(&self, now: ClusterTime) -> bool {
        now.since(self.informed) > STALE * 2
    }

    /// Records a load, and returns the age of the history.
    fn add(
        &mut self,
        count: u32,
        targets: &Autoscale,
        load: &Load,
        (now, window): (ClusterTime, Duration),
    ) -> Duration {
        let (before, since) = self.seen.unwrap_or((0, now));
        if self.seen.replace((count, since)).is_none() || load.missing.is_none() {
            self.informed = now;
        }
        if count > before || load.missing.is_some() {
            self.disturbed = now;
        }
        if count != before {
            self.full_since = None;
            self.lowered = (count < before).then_some(now);
        }
        self.needs.push_back((now, load.instant.0, load.need()));
        self.needs.retain(|(at, ..)| now.since(*at) < window);
        let slow = self.slow();
        self.peaks.retain(|(at, peak)| *peak > slow && now.since(*at) < targets.down_after);
        self.peaks.push_back((now, slow));
        now.since(since)
    }

    fn slow(&self) -> f64 {
        mean(self.needs.iter().map(|(.., need)| *need))
    }

    fn peak(&self) -> f64 {
        self.peaks.front().map_or(0.0, |(_, peak)| *peak)
    }
}

fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / f64::max(count, 1.0)
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn ceil(need: f64) -> u32 {
    (need - 1e-9).ceil() as u32
}
