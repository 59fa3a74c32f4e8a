//! Detects traffic problems that an operator should know about: failing services, ejected tasks and
//! overload. They're reported as node problems, which appear in `warren status`, `warren why` and
//! the dashboard.

use crate::threads::{NO_READY_TASK, OUTCOMES, Overload, Report};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use warren_core::analysis::request_counts::RequestOutcome;
use warren_core::id::TaskId;
use warren_core::node_problem::{NodeProblem, NodeProblemKind, Subject};
use warren_core::spec::ServiceName;

/// Maximum number of problems per report. A node has room for 16, including its own.
pub const PROBLEMS_MAX: usize = 8;

/// How many failing services get a problem of their own. That leaves room for an overload, and for
/// one about the rest.
const DESCRIBED_MAX: usize = PROBLEMS_MAX - 2;
/// How many of the rest are named.
const NAMED_MAX: usize = 20;

/// The sliding window in which failures count.
const WINDOW: Duration = Duration::from_secs(60);

/// A quiet service has too few requests in that window, so its last [`FAILURES_MIN`] count for up
/// to this long.
const QUIET_WINDOW: Duration = Duration::from_secs(3_600);

/// A service is failing if this many requests and this percentage of its recent ones failed.
const FAILURES_MIN: u64 = 5;
const PERCENT_MIN: u64 = 20;

/// It has recovered after this many requests without a failure.
const RECOVERED_AFTER: u64 = 20;

/// Failures that all fall within this time are one interruption, as when a database restarts or
/// moves.
const INTERRUPTION_MAX: Duration = Duration::from_secs(30);
/// An interruption is over once a request has worked, and none has failed for this long.
const CALM_MIN: Duration = Duration::from_secs(10);

/// Request counts by outcome: an `x-warren-reason`, `5xx`, or [`OK`].
type Outcomes = BTreeMap<&'static str, u64>;
const OK: &str = "ok";

/// The recent traffic of this node.
#[derive(Default)]
pub(crate) struct Problems {
    /// The counters of the last report. A service's refusals have no task.
    counted: BTreeMap<(ServiceName, Option<TaskId>, &'static str), u64>,
    recent: BTreeMap<ServiceName, VecDeque<Sample>>,
    /// The tasks of each service in the last report.
    tasks: BTreeMap<ServiceName, Vec<TaskId>>,
}

/// A service's requests between two reports.
struct Sample {
    at: Instant,
    outcomes: Outcomes,
}

impl Sample {
    fn requests(&self) -> u64 {
        self.outcomes.values().sum()
    }

    fn has_failures(&self) -> bool {
        self.outcomes.keys().any(|label| *label != OK)
    }
}

impl Problems {
    /// Adds a report and returns the current problems. Their texts avoid exact figures so that they
    /// rarely change.
    pub(crate) fn update(&mut self, report: &Report, now: Instant) -> Vec<NodeProblem> {
        self.count(report, now);

        let overload = report.last_shed.filter(|overload| now - overload.at < WINDOW);
        let overloaded = overload.map(|Overload { client, .. }| {
            let text = format!(
                "the proxy is overloaded, and closes connections of its heaviest client, {client}"
            );
            NodeProblem::new(NodeProblemKind::ProxyOverloaded, text)
        });
        let failing = self.failing_services(now);
        let ejected = report.services.iter().flat_map(|(service, tasks)| {
            tasks.iter().filter(|(_, task)| task.is_ejected).map(move |(task, _)| NodeProblem {
                kind: NodeProblemKind::TaskEjected,
                subject: Subject::Service(service.clone()),
                text: format!("task {task} isn't responding, so the proxy has ejected it"),
            })
        });

        overloaded.into_iter().chain(failing).chain(ejected).take(PROBLEMS_MAX).collect()
    }

    /// Describes the failing services that fit beside an overload. The others are named, so that
    /// none can be hidden.
    fn failing_services(&self, now: Instant) -> Vec<NodeProblem> {
        let mut problems = Vec::new();
        let mut others = Vec::new();
        for (service, recent) in &self.recent {
            let Some(problem) = failing(service, recent, now) else { continue };
            if problems.len() < DESCRIBED_MAX {
                problems.push(problem);
            } else if others.len() < NAMED_MAX {
                others.push(service.to_string());
            }
        }

        if !others.is_empty() {
            let names = others.join(", ");
            let text = format!("requests to further services fail too, including {names}");
            problems.push(NodeProblem::new(NodeProblemKind::MoreFailingServices, text));
        }
        problems
    }

    fn count(&mut self, report: &Report, now: Instant) {
        let old_counts = std::mem::take(&mut self.counted);
        let mut deltas: BTreeMap<ServiceName, Outcomes> = BTreeMap::new();
        let mut add =
            |service: &ServiceName, task: Option<TaskId>, label: &'static str, count: u64| {
                if count == 0 {
                    return;
                }
                let key = (service.clone(), task, label);
                let delta = count.saturating_sub(old_counts.get(&key).copied().unwrap_or_default());
                self.counted.insert(key, count);
                if delta > 0
                    && let Some(label) = class(label)
                {
                    *deltas.entry(service.clone()).or_default().entry(label).or_default() += delta;
                }
            };

        for (&(ref service, reason), &count) in &report.refused {
            add(service, None, reason, count);
        }
        for (service, tasks) in &report.services {
            for (id, task) in tasks {
                for ((label, _), count) in OUTCOMES.into_iter().zip(task.usage.outcomes) {
                    add(service, Some(*id), label, count);
                }
            }
        }

        for (service, outcomes) in deltas {
            self.recent.entry(service).or_default().push_back(Sample { at: now, outcomes });
        }
        self.forget_old_samples(report, now);
    }

    fn forget_old_samples(&mut self, report: &Report, now: Instant) {
        let old_tasks = std::mem::take(&mut self.tasks);
        for (service, tasks) in &report.services {
            self.tasks.insert(service.clone(), tasks.keys().copied().collect());
        }

        for (service, recent) in &mut self.recent {
            // Old failures say nothing about new tasks, and the next visitor may be a long time
            // coming.
            let has_same_tasks = old_tasks.get(service) == self.tasks.get(service);
            let age_max = if has_same_tasks { QUIET_WINDOW } else { WINDOW };

            let mut requests: u64 = recent.iter().map(Sample::requests).sum();
            while let Some(oldest) = recent.front() {
                let age = now - oldest.at;
                requests -= oldest.requests();
                if age < WINDOW || (age < age_max && requests < FAILURES_MIN) {
                    break;
                }
                recent.pop_front();
            }
        }
        self.recent.retain(|_, recent| !recent.is_empty());
    }
}

/// [`OK`] for a request that the service handled, and `None` for one that its client canceled.
fn class(label: &'static str) -> Option<&'static str> {
    match OUTCOMES.iter().find(|(known, _)| *known == label).map(|(_, outcome)| outcome) {
        Some(
            RequestOutcome::Ok
            | RequestOutcome::Connected
            | RequestOutcome::Redirect
            | RequestOutcome::ClientError,
        ) => Some(OK),
        Some(RequestOutcome::Canceled) => None,
        Some(_) | None => Some(label),
    }
}

fn failing(service: &ServiceName, recent: &VecDeque<Sample>, now: Instant) -> Option<NodeProblem> {
    let clean = recent.iter().rev().take_while(|sample| !sample.has_failures());
    let since_failure: u64 = clean.map(|sample| sample.outcomes[OK]).sum();

    let mut sums = Outcomes::new();
    for (label, count) in recent.iter().flat_map(|sample| &sample.outcomes) {
        *sums.entry(label).or_default() += count;
    }
    let handled = sums.remove(OK).unwrap_or_default();
    let failed: u64 = sums.values().sum();
    let (mostly, _) = sums.into_iter().max_by_key(|(_, count)| *count)?;

    // Rounded to the nearest 10%.
    let total = failed + handled;
    let percent = (failed * 10 + total / 2) / total * 10;
    if failed < FAILURES_MIN || percent < PERCENT_MIN || since_failure >= RECOVERED_AFTER {
        return None;
    }

    let is_quiet = recent.front().is_some_and(|oldest| now - oldest.at >= WINDOW);
    let when = if is_quiet { "lately" } else { "in the last minute" };
    // An old sample may have many failures, but one success since then is the better evidence.
    if since_failure > 0 && (is_quiet || is_past_interruption(recent, now)) {
        return None;
    }

    let kind = if mostly == NO_READY_TASK {
        NodeProblemKind::NoReadyTask
    } else {
        NodeProblemKind::FailingRequests
    };
    let text = format!(
        "about {percent}% of its requests failed {when}, mostly with `{mostly}`; see `warren service logs {service}`"
    );
    Some(NodeProblem { kind, subject: Subject::Service(service.clone()), text })
}

/// Whether the failures were one short interruption that's over. Waiting for [`RECOVERED_AFTER`]
/// successes instead would take a small site a minute, which is long enough to raise an alarm.
fn is_past_interruption(recent: &VecDeque<Sample>, now: Instant) -> bool {
    let mut failed = recent.iter().filter(|sample| sample.has_failures());
    let Some(first) = failed.next() else { return false };
    let last = failed.next_back().unwrap_or(first);

    last.at - first.at < INTERRUPTION_MAX && now - last.at >= CALM_MIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::{TaskReport, Usage};
    use warren_core::id::RevisionNumber;

    /// A report with these totals of 2xx responses and refused connections.
    fn report(ok: u64, connect: u64) -> Report {
        let mut usage = Usage::default();
        (usage.outcomes[2], usage.outcomes[6]) = (ok, connect);
        let task = TaskReport { revision: RevisionNumber(1), usage, is_ejected: false };
        let services = [(ServiceName::parse("web").unwrap(), [(TaskId(1), task)].into())].into();
        Report { services, ..Report::default() }
    }

    fn texts(problems: &[NodeProblem]) -> String {
        problems.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn requests_without_a_ready_task_have_their_own_kind() {
        let kind = |report: &Report| Problems::default().update(report, Instant::now())[0].kind;
        assert_eq!(kind(&report(0, 10)), NodeProblemKind::FailingRequests);

        let mut refused = Report::default();
        refused.refused.insert((ServiceName::parse("web").unwrap(), NO_READY_TASK), 10);
        assert_eq!(kind(&refused), NodeProblemKind::NoReadyTask);
    }

    #[test]
    fn a_failing_service_is_reported_until_it_recovers() {
        let mut problems = Problems::default();
        let start = Instant::now();
        let mut at = |seconds, ok, connect| {
            texts(&problems.update(&report(ok, connect), start + Duration::from_secs(seconds)))
        };
        assert_eq!(at(0, 1000, 10), "", "1% is not an outage");
        let outage = at(100, 1000, 110);
        assert!(outage.starts_with("service web: about 100% ") && outage.contains("`connect`"));
        assert_ne!(at(102, 1005, 110), "");
        assert_eq!(at(104, 1030, 110), "");
        assert_ne!(at(106, 1030, 120), "");
        assert_ne!(at(170, 1030, 120), "", "nothing shows that it works again");
        assert_eq!(at(172, 1031, 120), "");
    }

    /// The seconds at which a site with a request every three seconds is reported, within two
    /// minutes.
    fn reported_seconds(fails_at: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut problems = Problems::default();
        let start = Instant::now();
        let mut failed = 0;
        let mut reported = Vec::new();
        for requests in 1..=40 {
            let second = 3 * requests;
            failed += u64::from(fails_at(second));

            let now = start + Duration::from_secs(second);
            if !problems.update(&report(requests - failed, failed), now).is_empty() {
                reported.push(second);
            }
        }
        reported
    }

    #[test]
    fn small_site_recovers_soon_after_an_interruption() {
        assert_eq!(reported_seconds(|second| second <= 18), [15, 18, 21, 24, 27]);
    }

    #[test]
    fn small_site_that_keeps_failing_now_and_then_stays_reported() {
        let reported = reported_seconds(|second| second % 21 < 6);

        let second_minute: Vec<u64> = (63..=120).step_by(3).collect();
        assert!(reported.ends_with(&second_minute), "{reported:?}");
    }

    #[test]
    fn broken_site_with_a_visitor_every_five_minutes_is_reported() {
        let mut problems = Problems::default();
        let start = Instant::now();
        let mut at = |minutes: u64, report: &Report| {
            texts(&problems.update(report, start + Duration::from_secs(60 * minutes)))
        };
        at(0, &report(50, 0));
        for failures in 1..FAILURES_MIN {
            assert_eq!(at(5 * failures, &report(50, failures)), "");
        }
        assert!(at(25, &report(50, 5)).contains("100% of its requests failed lately"));
        assert_ne!(at(40, &report(50, 5)), "");
        assert_eq!(at(41, &Report::default()), "", "its task is gone");
    }

    #[test]
    fn many_failing_services_do_not_hide_another() {
        let mut all = report(0, 10);
        for index in 0..PROBLEMS_MAX {
            let (_, tasks) = report(0, 10).services.pop_first().unwrap();
            all.services.insert(ServiceName::parse(&format!("a{index}")).unwrap(), tasks);
        }

        let found = Problems::default().update(&all, Instant::now());
        let last = found.last().unwrap();
        assert_eq!(last.kind, NodeProblemKind::MoreFailingServices);
        assert!(last.text.ends_with("web"), "{found:?}");
    }

    #[test]
    fn overload_names_the_client() {
        let overload = Overload { at: Instant::now(), client: [192, 0, 2, 7].into() };
        let overloaded = Report { last_shed: Some(overload), ..Report::default() };
        assert_eq!(Problems::default().update(&overloaded, overload.at + WINDOW), []);

        let found = Problems::default().update(&overloaded, overload.at);
        assert_eq!(found[0].kind, NodeProblemKind::ProxyOverloaded);
        assert!(found[0].text.ends_with("192.0.2.7"), "{found:?}");
    }
}
