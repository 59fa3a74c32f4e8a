//! What the data plane reports to the node process: the traffic data in use, drained tasks, and the
//! requests of some services.

use crate::activity::Activity;
use crate::counts::Totals;
use crate::drained::Tasks;
use crate::metrics;
use crate::problems::Problems;
use crate::threads::{Endpoints, Logged, Mirrored, Refusals, Report, RouteUsage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use warren_core::id::TaskId;
use warren_core::node_problem::NodeProblem;
use warren_core::spec::{FieldError, ServiceName};
use warren_core::time::millis;
use warren_core::traffic::TrafficView;
use warren_wire::convert::request_counts::SERVICES_MAX;
use warren_wire::convert::{node_problem, request_counts, text, traffic};
use warren_wire::internal;
use warren_wire::internal::from_data_plane::Message;

/// What has been reported, and what the next report needs.
pub(crate) struct Reports {
    /// The traffic data that DNS and all threads use.
    view: Arc<TrafficView>,
    tasks: Tasks,
    totals: Totals,
    connections: u64,
    mirrored: BTreeMap<ServiceName, Mirrored>,
    routes: RouteUsage,
    refused: Refusals,
    /// The services for which the leader wants request counts.
    wanted: BTreeMap<ServiceName, u64>,
    counted_at: Instant,
    activity: Activity,
    problems: Problems,
    /// The problems last reported to the node process, or `None` if it hasn't been told yet.
    reported_problems: Option<Vec<NodeProblem>>,
}

impl Reports {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            view: Arc::default(),
            tasks: Tasks::default(),
            totals: Totals::default(),
            connections: 0,
            mirrored: BTreeMap::new(),
            routes: RouteUsage::new(),
            refused: Refusals::new(),
            wanted: BTreeMap::new(),
            counted_at: now,
            activity: Activity::new(now),
            problems: Problems::default(),
            reported_problems: Some(Vec::new()),
        }
    }

    /// The traffic epoch in use.
    pub(crate) fn epoch(&self) -> u64 {
        self.view.epoch
    }

    /// Sets the traffic data that DNS and all threads use from now on.
    pub(crate) fn use_view(&mut self, view: Arc<TrafficView>, now: Instant) {
        self.tasks.update(&view, now);
        self.view = view;
    }

    /// Resets for a new node process, which hasn't asked for any counts yet.
    pub(crate) fn reconnected(&mut self) {
        self.wanted.clear();
        // It knows of no problems yet, so any current ones must be reported again.
        if self.reported_problems.as_ref().is_some_and(|problems| !problems.is_empty()) {
            self.reported_problems = None;
        }
    }

    /// Sets the services to report on. Returns a history message for each one whose number is new,
    /// and not 0.
    ///
    /// # Errors
    /// There are too many services, or a name is invalid.
    pub(crate) fn set_wanted(
        &mut self,
        wanted: &internal::CountRequests,
    ) -> Result<Vec<Message>, FieldError> {
        if wanted.services.len() > SERVICES_MAX {
            let problem = format!("more than {SERVICES_MAX} services");
            return Err(FieldError::new("count_requests.services", problem));
        }

        let mut names = BTreeMap::new();
        for (name, number) in &wanted.services {
            names.insert(text::<ServiceName>("count_requests.services", name)?, *number);
        }

        let mut histories = Vec::new();
        for (service, number) in &names {
            if *number == 0 || self.wanted.get(service) == Some(number) {
                continue;
            }
            let history = self.totals.history(service, &self.view);
            histories.push(Message::Counts(internal::RequestCounts {
                service: service.to_string(),
                // Only the history matters here, but the receiver rejects a span of 0.
                span_ms: 1,
                history: Some(history.map(request_counts::render_history).unwrap_or_default()),
                ..internal::RequestCounts::default()
            }));
        }

        self.wanted = names;
        Ok(histories)
    }

    /// Reports the applied traffic epoch and the drained tasks. `last_named` returns the latest
    /// epoch in which a DNS answer included one of the service's tasks.
    pub(crate) fn applied(
        &self,
        report: &Report,
        last_named: impl Fn(&ServiceName) -> u64,
    ) -> Message {
        let is_busy = |service: &ServiceName, task: TaskId| {
            let found = report.services.get(service).and_then(|tasks| tasks.get(&task));
            found.is_some_and(|task| task.usage.in_flight > 0)
        };
        let drained = self.tasks.drained(is_busy, last_named);
        let drained_steps = traffic::steps(drained);
        Message::Applied(internal::TrafficApplied { epoch: self.view.epoch, drained_steps })
    }

    /// Reports the current problems, if they have changed.
    pub(crate) fn problems(&mut self, report: &Report, now: Instant) -> Option<Message> {
        let current = self.problems.update(report, now);
        if self.reported_problems.as_ref() == Some(&current) {
            return None;
        }

        let problems = current.iter().map(node_problem::render).collect();
        self.reported_problems = Some(current);
        Some(Message::Problems(internal::DataPlaneProblems { problems }))
    }

    /// Reports the requests since the last call, for each wanted service that had some. If none
    /// had, there's an empty one, so that the leader can tell a quiet node from one that doesn't
    /// report.
    pub(crate) fn report_counts(
        &mut self,
        report: Report,
        endpoints: Endpoints,
        now: Instant,
    ) -> Vec<Message> {
        let span = now.saturating_duration_since(self.counted_at);
        let span_ms = u32::try_from(millis(span)).unwrap_or(u32::MAX);
        self.counted_at = now;

        self.connections = report.connections;
        self.mirrored = report.mirrored;
        self.routes = report.routes;
        self.refused = report.refused;

        let mut deltas = self.totals.update(report.services, endpoints, &self.view, &self.wanted);
        if deltas.is_empty()
            && let Some(service) = self.wanted.keys().next()
        {
            deltas.insert(service.clone(), Vec::new());
        }

        let messages = deltas.into_iter().flat_map(|(service, tasks)| {
            let traffic = self.view.services.get(&service);
            request_counts::split(internal::RequestCounts {
                split_epoch: traffic.map_or(0, |traffic| traffic.split_epoch),
                service: service.into(),
                span_ms,
                tasks,
                history: None,
            })
        });
        messages.map(Message::Counts).collect()
    }

    /// Reports what the node records for its history. Call this after each [`Self::report_counts`].
    pub(crate) fn report_activity(&mut self, logged: Logged, now: Instant) -> Message {
        let forwarded = std::mem::take(&mut self.totals.recent);
        Message::Activity(self.activity.report(forwarded, &self.refused, logged, now))
    }

    /// The metrics of published ports, in the Prometheus text format.
    pub(crate) fn metrics(&self) -> String {
        metrics::page(
            &self.totals,
            &self.routes,
            self.connections,
            &self.mirrored,
            &self.refused,
            &self.view,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::{TaskReport, Usage};
    use warren_core::id::{NodeId, RevisionNumber};
    use warren_core::traffic::{Endpoint, ServiceTraffic};

    /// A view with a task of each of two revisions.
    fn view(incoming: Option<RevisionNumber>) -> Arc<TrafficView> {
        let endpoint = |revision| Endpoint {
            task: TaskId(u64::from(revision)),
            revision: RevisionNumber(revision),
            node: NodeId(1),
            address: [127, 0, 0, 1].into(),
            ready: true,
        };
        let (stable, endpoints) = (Some(RevisionNumber(1)), [1, 2].map(endpoint).into());
        let web = ServiceTraffic { stable, incoming, endpoints, ..ServiceTraffic::default() };
        let services = [(ServiceName::parse("web").unwrap(), Arc::new(web))].into();
        Arc::new(TrafficView { services, ..TrafficView::default() })
    }

    /// A report with `requests` cumulative requests to a revision's task.
    fn report(revision: u32, requests: u64) -> Report {
        let (task, revision) = (TaskId(u64::from(revision)), RevisionNumber(revision));
        let mut usage = Usage::default();
        usage.outcomes[2] = requests;
        let tasks = [(task, TaskReport { revision, usage, is_ejected: false })].into();
        let services = [(ServiceName::parse("web").unwrap(), tasks)].into();
        Report { services, ..Report::default() }
    }

    /// Requests the history, and returns the request count of each cell.
    fn asked(reports: &mut Reports) -> Vec<u32> {
        asked_with(reports, 1)
    }

    fn asked_with(reports: &mut Reports, number: u64) -> Vec<u32> {
        let wanted = internal::CountRequests { services: [("web".to_owned(), number)].into() };
        let messages = reports.set_wanted(&wanted).unwrap();
        let cells = messages.into_iter().flat_map(|message| match message {
            Message::Counts(counts) => counts.history.unwrap().cells,
            _ => panic!("{message:?}"),
        });
        cells.map(|cell| cell.requests).collect()
    }

    #[test]
    fn history_is_sent_once_and_only_before_the_new_version_gets_requests() {
        let now = Instant::now();
        let mut reports = Reports::new(now);
        reports.use_view(view(None), now);
        for requests in [5, 7, 7] {
            assert!(
                reports.report_counts(report(1, requests), Endpoints::default(), now).is_empty(),
                "nobody has asked"
            );
        }
        assert_eq!(asked_with(&mut reports, 0), [0_u32; 0], "only counts are wanted");
        assert_eq!(asked_with(&mut reports, 9), [5, 2, 0]);
        assert_eq!(asked(&mut reports), [5, 2, 0], "a rollout starts while somebody watches");
        assert_eq!(asked(&mut reports), [0_u32; 0], "it has been sent");
        let deltas = reports.report_counts(report(1, 10), Endpoints::default(), now);
        let [Message::Counts(counts)] = &deltas[..] else { panic!("{deltas:?}") };
        assert_eq!(counts.tasks[0].outcomes[0], 3, "no request is in both");

        let another_leader = |reports: &mut Reports| {
            reports.set_wanted(&internal::CountRequests::default()).unwrap();
            asked(reports)
        };
        reports.use_view(view(Some(RevisionNumber(2))), now);
        assert_eq!(another_leader(&mut reports), [5, 2, 0, 3]);
        reports.report_counts(report(2, 1), Endpoints::default(), now);
        assert_eq!(another_leader(&mut reports), [0_u32; 0], "it went to an earlier leader");
    }
}
