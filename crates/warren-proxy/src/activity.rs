//! Collects what the node records for its history: the requests of every service, and the slow and
//! failed ones.

use crate::threads::{Logged, Refusals};
use std::collections::BTreeMap;
use std::time::Instant;
use warren_core::analysis::request_counts::Counts;
use warren_core::history::Cell;
use warren_core::spec::ServiceName;
use warren_core::time::millis;
use warren_wire::convert::history::{REPORTED_MAX, render_cell};
use warren_wire::internal;

/// What the last report has covered.
pub(crate) struct Activity {
    reported_at: Instant,
    refused: Refusals,
}

impl Activity {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { reported_at: now, refused: Refusals::new() }
    }

    /// The next report. `forwarded` and `logged` are new since the last one, and `refused` is
    /// cumulative.
    pub(crate) fn report(
        &mut self,
        forwarded: BTreeMap<ServiceName, Counts>,
        refused: &Refusals,
        logged: Logged,
        now: Instant,
    ) -> internal::ProxyActivity {
        let mut cells = BTreeMap::new();
        for (service, counts) in forwarded {
            let requests = counts.total();
            let errors = counts.errors();
            let cell = Cell { requests, errors, latency: counts.latency, ..Cell::default() };
            cells.insert(service, cell);
        }

        // While a service has no ready task, all of its requests are refusals.
        for (key, total) in refused {
            let new = total.saturating_sub(self.refused.get(key).copied().unwrap_or_default());
            if new > 0 {
                let cell = cells.entry(key.0.clone()).or_default();
                cell.requests += new;
                cell.errors += new;
            }
        }
        self.refused.clone_from(refused);

        let mut services = BTreeMap::new();
        let share = REPORTED_MAX / logged.services.len().max(1);
        for (service, mut activity) in logged.services {
            activity.logged.sort_by_key(|request| request.at_unix_ms);
            let surplus = activity.logged.len().saturating_sub(share);
            activity.logged.truncate(share);
            activity.omitted =
                activity.omitted.saturating_add(u32::try_from(surplus).unwrap_or(u32::MAX));
            services.insert(String::from(service), activity);
        }
        for (service, cell) in cells {
            services.entry(service.into()).or_default().counts = Some(render_cell(&cell));
        }

        let span = now.saturating_duration_since(std::mem::replace(&mut self.reported_at, now));
        let span_ms = u32::try_from(millis(span)).unwrap_or(u32::MAX);
        internal::ProxyActivity { span_ms, services }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::NO_READY_TASK;
    use warren_core::analysis::request_counts::RequestOutcome;

    #[test]
    fn each_refusal_is_one_failed_request() {
        let web = ServiceName::parse("web").unwrap();
        let mut counts = Counts::default();
        counts.add(RequestOutcome::Ok, 5);

        let now = Instant::now();
        let mut activity = Activity::new(now);
        let mut after = |refusals| {
            let forwarded = [(web.clone(), counts.clone())].into();
            let refused = [((web.clone(), NO_READY_TASK), refusals)].into();
            let mut report = activity.report(forwarded, &refused, Logged::default(), now);
            let cell = report.services.remove("web").unwrap().counts.unwrap();
            (cell.requests, cell.errors)
        };
        assert_eq!([after(2), after(2), after(3)], [(7, 2), (5, 0), (6, 1)]);
    }
}
