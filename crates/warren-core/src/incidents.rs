//! Decides which changes in a running task become events, so that an operator can see afterwards
//! what happened.
//!
//! Health isn't replicated, because a flapping task would flood the log. So each task gets at most
//! one event of each kind per minute.

use crate::id::TaskId;
use crate::objects::task::Incident;
use crate::observed::TaskObserved;
use crate::time::ClusterTime;
use std::collections::BTreeMap;
use std::time::Duration;

const EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of incidents waiting to be written. Any more are dropped; they'd only push
/// each other out of the events.
const WAITING_MAX: usize = 100;

/// The incidents that the leader has noticed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Incidents {
    tasks: BTreeMap<TaskId, LastEvents>,
    waiting: Vec<(TaskId, Incident)>,
}

#[derive(Clone, Debug, Default)]
struct LastEvents {
    unready: Option<ClusterTime>,
    /// Whether the last event says that the task isn't ready.
    awaits_recovery: bool,
    out_of_memory: Option<ClusterTime>,
}

impl Incidents {
    /// Compares two consecutive reports on a task that should be serving.
    pub(crate) fn compare(
        &mut self,
        task: TaskId,
        old: &TaskObserved,
        new: &TaskObserved,
        now: ClusterTime,
    ) {
        let was_ready = old.ready_since.is_some();
        let is_ready = new.ready_since.is_some();
        let has_new_oom_kill = new.oom_kills > old.oom_kills;
        let awaits_recovery = self.tasks.get(&task).is_some_and(|events| events.awaits_recovery);
        let has_changed =
            has_new_oom_kill || (was_ready && !is_ready) || (awaits_recovery && is_ready);
        if !has_changed || self.waiting.len() >= WAITING_MAX {
            return;
        }

        let events = self.tasks.entry(task).or_default();
        let is_due =
            |last: Option<ClusterTime>| last.is_none_or(|last| now.since(last) >= EVENT_INTERVAL);
        if has_new_oom_kill && is_due(events.out_of_memory) {
            events.out_of_memory = Some(now);
            self.waiting.push((task, Incident::OutOfMemory { kills: new.oom_kills }));
        }

        if awaits_recovery
            && is_ready
            && let Some(since) = events.unready
        {
            events.awaits_recovery = false;
            self.waiting.push((task, Incident::Recovered { after: now.since(since) }));
        } else if was_ready && !is_ready && is_due(events.unready) {
            events.unready = Some(now);
            events.awaits_recovery = true;
            self.waiting.push((task, Incident::Unready { why: new.detail.clone() }));
        }
    }

    pub(crate) fn take(&mut self) -> Vec<(TaskId, Incident)> {
        std::mem::take(&mut self.waiting)
    }

    pub(crate) fn forget(&mut self, task: TaskId) {
        self.tasks.remove(&task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_flaps_every_second_gets_two_events_per_minute() {
        let (mut incidents, mut events) = (Incidents::default(), Vec::new());
        let at = |second: u64| {
            TaskObserved::running(second.is_multiple_of(2).then_some(ClusterTime::START))
        };
        for second in 1..=120 {
            incidents.compare(
                TaskId(1),
                &at(second - 1),
                &at(second),
                ClusterTime::from_ms(second * 1000),
            );
            events.extend(incidents.take().into_iter().map(|(_, incident)| incident.to_string()));
        }
        assert_eq!(events, ["is not ready", "is ready again after 1s"].repeat(2));
    }
}
