//! Derives the one list of everything that needs attention. `warren status`, `why`, `app ls`, the
//! verdicts of commands, the dashboard and notifications all render it.

mod cluster;
mod problem;
mod rollouts;
mod services;

pub use problem::{Impact, Problem, ProblemKind, Urgency, with_cause};
pub use rollouts::{degradation, disregarded_finding, rollout_warning};

use crate::id::NodeId;
use crate::objects::service::Service;
use crate::observed::Observed;
use crate::report::{Report, WaitReason};
use crate::spec::{AppName, RouteHost, ServiceName};
use crate::state::State;
use crate::time::{ClusterTime, WallTime};
use std::collections::BTreeMap;

/// What a manager knows when it lists the problems.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The replicated state, or the part of it that the caller may see.
    pub state: &'a State,
    /// What agents have reported. Empty unless this manager leads.
    pub observed: &'a Observed,
    /// The planner's last report. Empty unless this manager leads.
    pub report: &'a Report,
    /// Whether this manager leads.
    pub is_leader: bool,
    /// The cluster time.
    pub now: ClusterTime,
    /// The time on this manager's wall clock.
    pub wall: WallTime,
    /// The certificates of all HTTPS hostnames.
    pub certificates: &'a [CertificateFacts],
}

/// What the leader knows about the certificate of one hostname.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateFacts {
    /// The hostname.
    pub host: RouteHost,
    /// The services with a route for it.
    pub services: Vec<ServiceName>,
    /// When the certificate that entry points serve expires. Absent if they have none.
    pub expires: Option<WallTime>,
    /// Why it can't be used, ordered or renewed. Empty if nothing is wrong.
    pub failure: String,
    /// Whether a new one is on its way.
    pub is_ordering: bool,
}

/// What only the leader's own connections show.
#[derive(Clone, Debug, Default)]
pub struct Connections {
    /// The nodes that have stopped responding but aren't down yet, each with a description.
    pub silent_nodes: BTreeMap<NodeId, String>,
    /// The sources whose last poll has failed, each with the error.
    pub failed_polls: BTreeMap<AppName, String>,
}

impl Facts<'_> {
    /// Everything that needs attention, most urgent first.
    #[must_use]
    pub fn problems(&self, connections: &Connections) -> Vec<Problem> {
        let services: Vec<&Service> = self.state.services().map(AsRef::as_ref).collect();

        let mut problems = self.of_services(&services);
        problems.extend(self.of_nodes(&services, &connections.silent_nodes));
        problems.extend(self.of_certificates());
        problems.extend(self.of_backups());
        problems.extend(self.of_sources(&connections.failed_polls));
        problems.extend(self.of_channels());
        self.sort_and_mark_incomplete(problems)
    }

    /// The part of that list that affects these services. It's cheap even in a large cluster.
    #[must_use]
    pub fn problems_of(&self, services: &[&Service]) -> Vec<Problem> {
        let is_affected = |name: &ServiceName| services.iter().any(|own| own.spec.name == *name);

        let mut problems = self.of_services(services);
        problems.extend(self.of_nodes(services, &BTreeMap::new()));
        problems.extend(self.of_certificates());

        // A hostname or a port can be shared with services that the caller may not see.
        for problem in &mut problems {
            problem.services.retain(is_affected);
        }
        problems.retain(|problem| !problem.services.is_empty());
        self.sort_and_mark_incomplete(problems)
    }

    /// Whether this manager leads, and no longer waits for the nodes' first reports. Until then it
    /// counts no task as ready, and can't tell what a silent node has taken with it.
    #[must_use]
    pub fn is_informed(&self) -> bool {
        let mut waits = self.report.services.values().flat_map(|service| &service.waits);
        self.is_leader && !waits.any(|wait| matches!(wait.reason, WaitReason::Listening))
    }

    /// Sorts the list. An uninformed manager says so, rather than reporting outages that may not
    /// exist, or that all is well.
    fn sort_and_mark_incomplete(&self, mut problems: Vec<Problem>) -> Vec<Problem> {
        if !self.is_informed() {
            problems.retain(|problem| problem.kind != ProblemKind::TasksMissing);

            let text = "Only a leader that has heard from its nodes knows all problems, so there may be more.";
            problems.push(Problem {
                subject: "this list".to_owned(),
                urgency: Urgency::Low,
                impact: Impact::Unsettled,
                ..Problem::new(ProblemKind::Incomplete, "", text)
            });
        }

        problems.sort_by_key(|problem| problem.kind);
        problems
    }
}
