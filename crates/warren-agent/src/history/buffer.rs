//! What a node has measured in the current minute, and hasn't written yet.

use crate::Samples;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use warren_core::client_network::client_network;
use warren_core::history::{self, Cell, Faults, MACHINE, Period};
use warren_core::id::TaskId;
use warren_core::observed::Usage;
use warren_core::spec::ServiceName;
use warren_core::time::WallTime;
use warren_core::traffic::TrafficView;
use warren_core::units::Bytes;
use warren_wire::convert::history::{parse_cell, sanitize_request};
use warren_wire::{internal, v1};

/// How many requests of one service are logged in a minute. More would only repeat the story, and
/// shorten the log.
const LOGGED_PER_MINUTE: usize = 60;
/// How many of those may be from one client, so that a scanner doesn't hide what happens to
/// visitors.
const LOGGED_PER_CLIENT: usize = 20;
/// How many of them may be refusals, which anybody can cause. At this rate, a week of them still
/// leaves room.
const REFUSALS_PER_MINUTE: usize = 3;
/// The longest time that one report of the proxy counts for. It covers two seconds unless the
/// machine was suspended.
const REPORT_SPAN_MAX: Duration = Duration::from_mins(1);

/// The subject that counts the samples in which the runtime could measure tasks. That of a service
/// has a slash.
pub(super) const TASKS: &str = "tasks";

/// A task's faults since the agent started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TaskFaults {
    pub(super) service: ServiceName,
    pub(super) faults: Faults,
}

/// What's written in one transaction. Both maps are by subject.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The start of the minute that it belongs to.
    pub(super) minute: WallTime,
    pub(super) cells: BTreeMap<String, Cell>,
    pub(super) requests: BTreeMap<String, Vec<v1::LoggedRequest>>,
}

impl Batch {
    fn add(&mut self, subject: &str, cell: &Cell) {
        self.cells.entry(subject.to_owned()).or_default().merge(cell);
    }
}

/// One service's use of [`LOGGED_PER_MINUTE`].
#[derive(Default)]
struct Quota {
    /// The client of each request that was logged.
    clients: Vec<Option<IpAddr>>,
    refusals: usize,
    omitted: u32,
}

impl Quota {
    /// Counts a request as logged or as omitted. Returns whether to log it.
    fn try_admit(&mut self, request: &v1::LoggedRequest) -> bool {
        let client = request.client.parse().ok().map(client_network);
        let of_client = self.clients.iter().filter(|known| **known == client).count();
        let is_full = self.clients.len() >= LOGGED_PER_MINUTE
            || of_client >= LOGGED_PER_CLIENT
            || (request.refused && self.refusals >= REFUSALS_PER_MINUTE);
        if is_full {
            self.omitted = self.omitted.saturating_add(1);
            return false;
        }

        self.clients.push(client);
        self.refusals += usize::from(request.refused);
        true
    }
}

/// Collects measurements for [`Self::take`] and [`Self::rotate`].
pub(super) struct Buffer {
    batch: Batch,
    quotas: BTreeMap<String, Quota>,
    /// The counts that have been recorded already.
    faults: BTreeMap<TaskId, TaskFaults>,
    has_trouble: bool,
}

impl Buffer {
    /// The buffer of a node that starts `now`.
    pub(super) fn new(now: WallTime) -> Self {
        let mut batch = Batch { minute: Period::Hour.step_at(now), ..Batch::default() };
        batch.add(MACHINE, &Cell { started: Some(now), ..Cell::default() });
        Self { batch, quotas: BTreeMap::new(), faults: BTreeMap::new(), has_trouble: false }
    }

    pub(super) fn is_of_minute(&self, now: WallTime) -> bool {
        self.batch.minute == Period::Hour.step_at(now)
    }

    /// Ends the minute with a note on the requests that were left out, and moves on to that of
    /// `now`.
    pub(super) fn rotate(&mut self, now: WallTime) -> Batch {
        for (subject, Quota { omitted, .. }) in std::mem::take(&mut self.quotas) {
            if omitted > 0 {
                let note = v1::LoggedRequest { at_unix_ms: now.0, omitted, ..Default::default() };
                self.batch.requests.entry(subject).or_default().push(note);
            }
        }

        let batch = self.take();
        self.batch.minute = Period::Hour.step_at(now);
        batch
    }

    /// Whether a request was logged or a task has crashed since the last call.
    pub(super) fn take_trouble(&mut self) -> bool {
        std::mem::take(&mut self.has_trouble)
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.batch.requests.is_empty()
    }

    /// What has been collected so far. The minute goes on.
    pub(super) fn take(&mut self) -> Batch {
        let empty = Batch { minute: self.batch.minute, ..Batch::default() };
        std::mem::replace(&mut self.batch, empty)
    }

    /// Adds one sample of the machine, its disk and its tasks. Those are `None` while the runtime
    /// doesn't respond.
    pub(super) fn add_sample(
        &mut self,
        view: &TrafficView,
        machine: Usage,
        disk_per_mille: Option<u32>,
        tasks: Option<&Samples>,
    ) {
        let cell = Cell { samples: 1, disk_peak: disk_per_mille, ..usage_cell(machine) };
        self.batch.add(MACHINE, &cell);

        let Some(tasks) = tasks else { return };
        self.batch.add(TASKS, &Cell { samples: 1, ..Cell::default() });

        // Add the tasks up first, because merging cells keeps only the highest memory.
        let mut services: BTreeMap<&ServiceName, Cell> = BTreeMap::new();
        for task in tasks.values() {
            let total = services.entry(&task.service).or_default();
            if let Some(cpu) = task.usage.cpu {
                *total.cpu_sum.get_or_insert(0) += u64::from(cpu.0);
            }
            if let Some(memory) = task.usage.memory {
                total.memory_peak.get_or_insert(Bytes(0)).0 += memory.0;
            }
        }
        for (service, cell) in services {
            if let Some(subject) = subject(view, service) {
                self.batch.add(&subject, &cell);
            }
        }
    }

    /// Adds a report of the proxy. Services that don't exist are ignored, since a data plane could
    /// make up any number.
    pub(super) fn add_activity(
        &mut self,
        view: &TrafficView,
        report: &internal::ProxyActivity,
        now: WallTime,
    ) {
        let counted = Duration::from_millis(report.span_ms.into()).min(REPORT_SPAN_MAX);
        self.batch.add(MACHINE, &Cell { counted, ..Cell::default() });

        for (name, activity) in &report.services {
            let Some(subject) = name.parse().ok().and_then(|name| subject(view, &name)) else {
                continue;
            };
            if let Some(counts) = &activity.counts {
                let Cell { requests, errors, latency, .. } = parse_cell(counts);
                self.batch.add(&subject, &Cell { requests, errors, latency, ..Cell::default() });
            }

            let quota = self.quotas.entry(subject.clone()).or_default();
            quota.omitted = quota.omitted.saturating_add(activity.omitted);
            for request in activity.logged.iter().map(sanitize_request) {
                // One from the future would never expire, and keep all later ones too.
                let at_unix_ms = request.at_unix_ms.min(now.0);
                let request = v1::LoggedRequest { at_unix_ms, omitted: 0, ..request };
                if quota.try_admit(&request) {
                    self.has_trouble = true;
                    self.batch.requests.entry(subject.clone()).or_default().push(request);
                }
            }
        }
    }

    /// Adds the faults that are new since the last call. Those that a task already has when it
    /// first appears aren't: it was adopted, and an earlier agent has recorded them.
    pub(super) fn add_faults(
        &mut self,
        view: &TrafficView,
        tasks: BTreeMap<TaskId, TaskFaults>,
        now: WallTime,
    ) {
        for (id, task) in &tasks {
            let Some(before) = self.faults.get(id) else { continue };
            let faults = task.faults.since(before.faults);
            if faults == Faults::default() {
                continue;
            }

            self.has_trouble = true;
            let cell = Cell { faults, first_fault: Some(now), ..Cell::default() };
            self.batch.add(MACHINE, &cell);
            if let Some(subject) = subject(view, &task.service) {
                self.batch.add(&subject, &cell);
            }
        }
        self.faults = tasks;
    }
}

fn usage_cell(usage: Usage) -> Cell {
    Cell {
        cpu_sum: usage.cpu.map(|cpu| cpu.0.into()),
        memory_peak: usage.memory,
        ..Cell::default()
    }
}

fn subject(view: &TrafficView, service: &ServiceName) -> Option<String> {
    let traffic = view.services.get(service)?;
    Some(history::subject(traffic.app.as_ref(), service))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const NOW: WallTime = WallTime(600_000);

    fn web() -> ServiceName {
        "web".parse().unwrap()
    }

    fn view() -> TrafficView {
        TrafficView { services: [(web(), Arc::default())].into(), ..TrafficView::default() }
    }

    #[test]
    fn one_client_cannot_use_up_the_log_and_what_is_left_out_is_counted() {
        let from = |client: &str| v1::LoggedRequest { client: client.into(), ..Default::default() };
        let mut logged: Vec<_> = (0..500).map(|host| from(&format!("2001:db8::{host}"))).collect();
        logged.push(from("192.0.2.7"));
        let activity = internal::ServiceActivity { counts: None, logged, omitted: 7 };
        let services = ["web", "made-up"].map(|name| (name.to_owned(), activity.clone())).into();

        let mut buffer = Buffer::new(NOW);
        buffer.add_activity(&view(), &internal::ProxyActivity { span_ms: 2_000, services }, NOW);

        let requests = buffer.rotate(NOW).requests;
        assert_eq!(requests.keys().collect::<Vec<_>>(), ["/web"]);
        let [.., visitor, note] = &requests["/web"][..] else { panic!("{requests:?}") };
        assert_eq!(
            (requests["/web"].len(), &*visitor.client, note.omitted),
            (22, "192.0.2.7", 487)
        );
    }

    #[test]
    fn faults_of_an_adopted_task_are_not_recorded_again() {
        let mut buffer = Buffer::new(NOW);
        for oom_kills in [3, 3, 4, 4] {
            let task = TaskFaults { service: web(), faults: Faults { crashes: 0, oom_kills } };
            buffer.add_faults(&view(), [(TaskId(1), task)].into(), NOW);
        }
        assert_eq!(buffer.take().cells["/web"].faults, Faults { crashes: 0, oom_kills: 1 });
    }
}
