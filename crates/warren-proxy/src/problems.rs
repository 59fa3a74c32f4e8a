//! Detects traffic problems that an operator should know about: failing services, ejected tasks and overload. They're
//! reported as node problems, which appear in `warren status`, `warren why` and the dashboard.

use crate::threads::{OUTCOMES, Report};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use warren_core::analysis::request_counts::RequestOutcome;
use warren_core::id::TaskId;
use warren_core::spec::ServiceName;

/// Maximum number of problems per report. A node has room for 16, including its own.
pub const PROBLEMS_MAX: usize = 8;

/// The sliding window in which failures count.
const WINDOW: Duration = Duration::from_secs(60);

/// A service is failing if this many requests and this percentage of them failed within [`WINDOW`].
const FAILURES_MIN: u64 = 5;
const PERCENT_MIN: u64 = 20;

/// It has recovered after this many requests without a failure.
const RECOVERED_AFTER: u64 = 20;

/// Request counts by outcome: an `x-warren-reason`, `5xx`, or [`OK`].
type Outcomes = BTreeMap<&'static str, u64>;
const OK: &str = "ok";

/// The recent traffic of this node.
#[derive(Default)]
pub(crate) struct Problems {
    /// The counters of the last report. A service's refusals have no task.
    counted: BTreeMap<(ServiceName, Option<TaskId>, &'static str), u64>,
    recent: BTreeMap<ServiceName, VecDeque<(Instant, Outcomes)>>,
    shed: u64,
    /// When the proxy last shed a connection, and which client it belonged to.
    overloaded: Option<(Instant, IpAddr)>,
}

impl Problems {
    /// Adds a report and returns the current problems. Those about a service start with `service NAME: `. The messages
    /// avoid exact figures so that they rarely change.
    pub(crate) fn update(&mut self, report: &Report, now: Instant) -> Vec<String> {
        self.count(report, now);
        if report.shed > std::mem::replace(&mut self.shed, report.shed) {
            self.overloaded = report.heaviest.map(|client| (now, client));
        }
        let overloaded = self.overloaded.filter(|(at, _)| now - *at < WINDOW).map(|(_, client)| {
            format!(
                "the proxy is overloaded, and closes connections of its heaviest client, {client}"
            )
        });
        let failing = self.recent.iter().filter_map(|(service, recent)| failing(service, recent));
        let ejected = report.services.iter().flat_map(|(service, tasks)| {
            tasks.iter().filter(|(_, task)| task.is_ejected).map(move |(task, _)| {
                format!(
                    "service {service}: task {task} isn't responding, so the proxy has ejected it"
                )
            })
        });
        overloaded.into_iter().chain(failing).chain(ejected).take(PROBLEMS_MAX).collect()
    }

    fn count(&mut self, report: &Report, now: Instant) {
        let before = std::mem::take(&mut self.counted);
        let mut news: BTreeMap<&ServiceName, Outcomes> = BTreeMap::new();
        let refused =
            report.refused.iter().map(|((service, why), count)| (service, None, *why, *count));
        let tried = report.services.iter().flat_map(|(service, tasks)| {
            tasks.iter().flat_map(move |(id, task)| {
                let outcomes = OUTCOMES.iter().zip(task.usage.outcomes);
                outcomes.map(move |((label, _), count)| (service, Some(*id), *label, count))
            })
        });
        for (service, task, label, count) in refused.chain(tried).filter(|one| one.3 > 0) {
            let key = (service.clone(), task, label);
            let new = count.saturating_sub(before.get(&key).copied().unwrap_or_default());
            self.counted.insert(key, count);
            if let Some(label) = class(label).filter(|_| new > 0) {
                *news.entry(service).or_default().entry(label).or_default() += new;
            }
        }
        for (service, outcomes) in news {
            self.recent.entry(service.clone()).or_default().push_back((now, outcomes));
        }
        self.recent.retain(|_, recent| {
            recent.retain(|(at, _)| now - *at < WINDOW);
            !recent.is_empty()
        });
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

fn failing(service: &ServiceName, recent: &VecDeque<(Instant, Outcomes)>) -> Option<String> {
    let clean = recent.iter().rev().take_while(|(_, one)| one.keys().eq([&OK]));
    let since_failure: u64 = clean.map(|(_, one)| one[OK]).sum();
    let mut sums = Outcomes::new();
    for (label, count) in recent.iter().flat_map(|(_, outcomes)| outcomes) {
        *sums.entry(label).or_default() += count;
    }
    let handled = sums.remove(OK).unwrap_or_default();
    let failed: u64 = sums.values().sum();
    let (mostly, _) = sums.into_iter().max_by_key(|(_, count)| *count)?;
    let percent = (failed * 10 + (failed + handled) / 2) / (failed + handled) * 10;
    (failed >= FAILURES_MIN && percent >= PERCENT_MIN && since_failure < RECOVERED_AFTER).then(|| {
        format!(
            "service {service}: about {percent}% of its requests failed in the last minute, mostly with `{mostly}`; \
             see `warren service logs {service}`"
        )
    })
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

    #[test]
    fn a_failing_service_is_reported_until_it_recovers_or_a_minute_has_passed() {
        let (mut problems, start) = (Problems::default(), Instant::now());
        let mut at = |seconds, ok, connect| {
            problems.update(&report(ok, connect), start + Duration::from_secs(seconds)).concat()
        };
        assert_eq!(at(0, 1000, 10), "", "1% is not an outage");
        let outage = at(100, 1000, 110);
        assert!(outage.starts_with("service web: about 100% ") && outage.contains("`connect`"));
        assert_ne!(at(102, 1005, 110), "");
        assert_eq!(at(104, 1030, 110), "");
        assert_ne!(at(106, 1030, 120), "");
        assert_eq!(at(170, 1030, 120), "");
    }

    #[test]
    fn overload_names_the_client() {
        let overloaded =
            Report { shed: 1, heaviest: Some([192, 0, 2, 7].into()), ..Report::default() };
        let found = Problems::default().update(&overloaded, Instant::now());
        assert!(found[0].contains("overloaded") && found[0].ends_with("192.0.2.7"), "{found:?}");
    }
}
