//! Whether the node is ready, and which problems prevent this.

use crate::status::conditions::Problems;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use warren_agent::{Acked, Published};
use warren_core::paths::Paths;
use warren_manager::ManagerHandle;

/// The reason given to load balancers while the node is drained.
const DRAINED: &str = "the node is drained: `warren node activate` ends the drain";
/// The reason if the node isn't an entry point.
const NO_ENTRY: &str = "the node serves no published ports and routes, because of `--ingress off`";

/// The reason if it started without a leader, which holds the certificates.
const NO_CERTIFICATES: &str =
    "the node can't serve HTTPS until a leader has sent it the certificates";

/// Checks all parts of the node.
#[derive(Clone)]
pub(crate) struct Ready {
    /// Absent on a worker.
    manager: Option<ManagerHandle>,
    agent: Published,
    data_plane: watch::Receiver<Acked>,
    warnings: watch::Receiver<Problems>,
    paths: watch::Receiver<Option<Paths>>,
    /// Whether the node is an entry point.
    ingress: bool,
}

/// The response of `/readyz`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Whether the node is ready.
    pub(crate) ready: bool,
    /// Why the node is not ready.
    pub(crate) problems: Vec<String>,
    /// Problems that do not prevent the node from working.
    pub(crate) warnings: Vec<String>,
    /// Why network probes fail, including those to nodes that are down. Absent without results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broken_paths: Option<Vec<String>>,
}

impl Ready {
    /// Creates the check. `data_plane` is what the data plane has acknowledged. `warnings` has
    /// problems that do not prevent the node from working. `ingress` is whether it is an entry
    /// point.
    pub(crate) fn new(
        manager: Option<ManagerHandle>,
        agent: Published,
        data_plane: watch::Receiver<Acked>,
        warnings: watch::Receiver<Problems>,
        paths: watch::Receiver<Option<Paths>>,
        ingress: bool,
    ) -> Self {
        Self { manager, agent, data_plane, warnings, paths, ingress }
    }

    /// The current state of the node.
    pub(crate) fn report(&self) -> Report {
        let mut problems = self.unfinished();
        // Only report the data plane once the leader has sent a traffic view, without which it
        // can't serve.
        if let Some(problem) = self.data_plane_problem()
            && self.has_traffic()
        {
            problems.push(problem);
        }
        if let Some(manager) = &self.manager
            && let Some(disk_full) = manager.health().full
        {
            problems.push(disk_full);
        }
        if self.lacks_certificates() {
            problems.push(NO_CERTIFICATES.to_owned());
        }
        if *self.agent.draining.borrow() {
            // Load balancers see this before the last task has left and the published ports close.
            problems.push(DRAINED.into());
        }

        let warnings = self.warnings.borrow().iter().map(ToString::to_string).collect();
        let paths = self.paths.borrow().clone();
        let broken_paths =
            paths.map(|paths| paths.local.into_iter().chain(paths.broken.into_values()).collect());
        Report { ready: problems.is_empty(), problems, warnings, broken_paths }
    }

    /// Why load balancers should not send clients to this node. `None` if they should. Losing the
    /// leader is no reason, because the data plane continues with its last traffic data.
    pub(crate) fn traffic_problem(&self) -> Option<&'static str> {
        if !self.ingress {
            return Some(NO_ENTRY);
        }
        if *self.agent.draining.borrow() {
            return Some(DRAINED);
        }
        if self.data_plane.borrow().epoch == 0 {
            return Some("the data plane does not know the tasks yet");
        }
        self.lacks_certificates().then_some(NO_CERTIFICATES)
    }

    fn lacks_certificates(&self) -> bool {
        let view = self.agent.traffic.borrow();
        let mut routes = view.services.values().flat_map(|service| &service.routes);
        self.ingress
            && self.data_plane.borrow().certificates.is_empty()
            && routes.any(|traffic| traffic.route.tls.is_on())
    }

    /// What startup has to wait for, apart from the data plane. That excludes a full disk, because
    /// such a manager still has work to do.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        let health = self.manager.as_ref().map(ManagerHandle::health);
        let mut problems = health.map(|health| health.problems).unwrap_or_default();
        if !*self.agent.connected.borrow() {
            problems.push("the agent has no session with a leader".into());
        }
        if self.agent.network.borrow().is_none() {
            problems.push("the network of the tasks does not exist yet: see the log".into());
        }
        let runtime_problem = self.agent.runtime_problem.borrow();
        if !runtime_problem.is_empty() {
            problems.push(format!("the state of the tasks is unknown: {}", *runtime_problem));
        }
        problems
    }

    /// Whether a leader has told this node where traffic goes.
    pub(crate) fn has_traffic(&self) -> bool {
        self.agent.traffic.borrow().epoch > 0
    }

    /// Why the data plane does not serve yet. `None` if it does.
    pub(crate) fn data_plane_problem(&self) -> Option<String> {
        // Every cluster has a traffic view. A data plane without one is at epoch 0, and does not
        // respond yet.
        let wanted = self.agent.traffic.borrow().epoch.max(1);
        let acked = self.data_plane.borrow().epoch;
        let problem = || format!("dns still uses traffic epoch {acked} instead of {wanted}");
        (acked < wanted).then(problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn last<T>(value: T) -> watch::Receiver<T> {
        watch::channel(value).1
    }

    #[test]
    fn load_balancers_choose_only_entry_points_that_know_the_tasks() {
        let agent = |draining| Published {
            traffic: last(Arc::default()),
            readiness: last(Arc::default()),
            usage: last(Arc::default()),
            own_dns: last(Vec::new()),
            scoped: last(Vec::new()),
            membership: last(None),
            network: last(None),
            runtime_problem: last(String::new()),
            connected: last(false),
            traffic_lease: last(None),
            role: last(None),
            draining: last(draining),
            managers: last(None),
            count_requests: last([].into()),
            certificates: last(Arc::default()),
            leader: last(None),
        };
        let problem = |draining, epoch, ingress| {
            let acked = last(Acked { epoch, ..Acked::default() });
            let ready = Ready::new(
                None,
                agent(draining),
                acked,
                last(Problems::new()),
                last(None),
                ingress,
            );
            ready.traffic_problem().unwrap_or_default()
        };
        assert_eq!(problem(false, 1, true), "", "losing the leader does not matter");
        assert_eq!(problem(false, 1, false), NO_ENTRY);
        assert_eq!(problem(true, 1, true), DRAINED);
        assert!(problem(false, 0, true).contains("does not know the tasks"));
    }
}
