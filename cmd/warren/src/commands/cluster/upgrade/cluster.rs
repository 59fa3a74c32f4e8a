//! When an upgrade may proceed, in which order, and when a node counts as back.

use crate::client::contexts::SshHost;
use crate::client::{Client, failover_request};
use crate::error::{Error, Exit, Result};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use warren_core::feature_level::FeatureLevel;
use warren_wire::v1::{self, NodeProblemKind, NodeRole, NodeStatus, ServiceStatus};

/// How long the cluster may take to recover from a restart, which includes an election and catching
/// up with the log.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for reading the cluster while a manager restarts.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// The problems that show that Warren itself doesn't work on a node, rather than an app, a disk or
/// a peer.
const OWN_FAULTS: [NodeProblemKind; 8] = [
    NodeProblemKind::RuntimeDown,
    NodeProblemKind::DataPlaneDown,
    NodeProblemKind::DnsDown,
    NodeProblemKind::VirtualAddresses,
    NodeProblemKind::NoIsolation,
    NodeProblemKind::PortUnavailable,
    NodeProblemKind::NetworkSetup,
    NodeProblemKind::BrokenLocalPath,
];

/// The cluster at one moment.
pub(super) struct Cluster {
    pub(super) info: v1::GetClusterResponse,
    pub(super) nodes: Vec<v1::Node>,
    /// A service that's being updated, if there is one.
    updating: Option<String>,
}

/// When a node is upgraded. The leader follows the other managers, so that there's only one
/// election.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Turn {
    Follower,
    Leader,
    Worker,
}

impl Cluster {
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let read = async {
            let nodes = client
                .nodes()
                .list_all_nodes(failover_request(v1::ListNodesRequest::default()))
                .await?;
            let info =
                client.clusters().get_cluster(failover_request(v1::GetClusterRequest {})).await?;

            let request = failover_request(v1::ListServicesRequest::default());
            let mut services = client
                .services()
                .list_all_services(request)
                .await?
                .into_inner()
                .services
                .into_iter();
            let updating = services.find(|service| service.status() == ServiceStatus::Updating);
            let updating = updating.and_then(|service| Some(service.spec?.name));
            Ok(Self { info: info.into_inner(), nodes: nodes.into_inner().nodes, updating })
        };
        let timed_out = |_| Error::new(Exit::Unreachable, "no manager responds");
        timeout(READ_TIMEOUT, Box::pin(read)).await.map_err(timed_out)?
    }

    /// The cluster, once it can afford another restart. After an election, nodes need a moment to
    /// reconnect.
    pub(super) async fn wait_until_ready(client: &Client) -> Result<Self> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let ready = Self::read(client)
                .await
                .and_then(|cluster| cluster.check_ready().map(|()| cluster));
            if ready.is_ok() || Instant::now() >= deadline {
                return ready;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn turn_of(&self, node: &v1::Node) -> Turn {
        if node.id == self.info.leader_id {
            Turn::Leader
        } else if node.role() == NodeRole::Manager {
            Turn::Follower
        } else {
            Turn::Worker
        }
    }

    /// Fails unless a node may restart now.
    pub(super) fn check_ready(&self) -> Result {
        // With a node missing, another restart could cost the quorum.
        for node in &self.nodes {
            if let Some(why) = self.why_absent(node) {
                let why = format!("an upgrade needs every node, but {} {why}", node.hostname);
                return Err(Error::new(Exit::Unreachable, why)
                    .hint("bring it back, or see `warren node replace --help`"));
            }
        }

        // A restart interrupts the judgement of a release, and can pause one that changes data.
        let Some(name) = &self.updating else { return Ok(()) };
        Err(Error::new(
            Exit::Failed,
            format!("an upgrade can't go on while {name} is being updated"),
        )
        .hint(format!(
            "try again when that's over; `warren why {name}` says what it's waiting for"
        )))
    }

    /// Fails unless a binary of this level can join the cluster.
    pub(super) fn check_level(&self, binary: FeatureLevel) -> Result {
        let cluster = FeatureLevel(self.info.feature_level);
        let (why, hint) = if binary < cluster {
            ("is older than the cluster allows", "name a newer one with --binary")
        } else if binary.0 - cluster.0 > 1 {
            ("would skip a version", "upgrade one minor version at a time")
        } else {
            return Ok(());
        };
        let why = format!(
            "this binary {why}: it has feature level {binary}, and the cluster has {cluster}"
        );
        Err(Error::new(Exit::Failed, why).hint(hint))
    }

    /// Why a restarted node doesn't count as back, given how it was `before`. `None` if it does.
    pub(super) fn fault_of(&self, before: &v1::Node) -> Option<String> {
        let Some(node) = self.nodes.iter().find(|node| node.id == before.id) else {
            return Some("it was removed from the cluster".to_owned());
        };
        if let Some(why) = self.why_absent(node) {
            return Some(format!("it {why}"));
        }

        let is_new = |problem: &&v1::NodeProblem| {
            OWN_FAULTS.contains(&problem.kind())
                && before.problems.iter().all(|old| old.kind != problem.kind)
        };
        node.problems.iter().find(is_new).map(ToString::to_string)
    }

    fn why_absent(&self, node: &v1::Node) -> Option<String> {
        if node.status() != NodeStatus::Up {
            return Some(format!("is {}", node.status()));
        }
        let manager = self.info.managers.iter().find(|manager| manager.node_id == node.id)?;
        (!manager.up).then(|| "isn't reachable as a manager".to_owned())
    }

    /// The login to each node, in their order.
    pub(super) fn logins<'l>(&self, known: &'l [SshHost]) -> Result<Vec<&'l SshHost>> {
        let mut logins = Vec::new();
        let mut unknown = Vec::new();
        for node in &self.nodes {
            match known.iter().find(|login| login.node == node.id) {
                Some(login) => logins.push(login),
                None => unknown.push(node.hostname.as_str()),
            }
        }
        if unknown.is_empty() {
            return Ok(logins);
        }

        let first =
            if known.is_empty() { "run `warren login USER@HOST` for a manager. Then " } else { "" };
        let hint = format!(
            "{first}run `warren node add USER@HOST` for each other server, which only saves the login to a node. \
             Or upgrade by hand: docs/guides/upgrade.md"
        );
        Err(Error::new(Exit::Failed, format!("there's no SSH login for {}", unknown.join(", ")))
            .hint(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, role: NodeRole) -> v1::Node {
        v1::Node {
            id: id.into(),
            role: role.into(),
            status: NodeStatus::Up.into(),
            ..Default::default()
        }
    }

    fn cluster(nodes: Vec<v1::Node>) -> Cluster {
        Cluster {
            info: v1::GetClusterResponse {
                leader_id: "n2".into(),
                feature_level: 2,
                ..Default::default()
            },
            nodes,
            updating: None,
        }
    }

    #[test]
    fn followers_come_first_and_workers_last() {
        let mut nodes = vec![
            node("n1", NodeRole::Worker),
            node("n2", NodeRole::Manager),
            node("n3", NodeRole::Manager),
        ];
        let cluster = cluster(nodes.clone());
        nodes.sort_by_key(|node| cluster.turn_of(node));
        assert_eq!(nodes.iter().map(|node| &node.id).collect::<Vec<_>>(), ["n3", "n2", "n1"]);
    }

    #[test]
    fn only_a_new_fault_of_warren_counts_against_a_node() {
        let with = |kind| v1::Node {
            problems: vec![v1::NodeProblem::new(kind, "it's broken")],
            ..node("n1", NodeRole::Worker)
        };
        let complains =
            |before, after| cluster(vec![with(after)]).fault_of(&with(before)).is_some();
        assert!(complains(NodeProblemKind::DiskLow, NodeProblemKind::DataPlaneDown));
        assert!(!complains(NodeProblemKind::DnsDown, NodeProblemKind::DnsDown));
        assert!(!complains(NodeProblemKind::DiskLow, NodeProblemKind::FailingRequests));
    }

    #[test]
    fn binary_has_the_level_of_the_cluster_or_the_next() {
        let fits = [1, 2, 3, 4]
            .map(|binary| cluster(Vec::new()).check_level(FeatureLevel(binary)).is_ok());
        assert_eq!(fits, [false, true, true, false]);
    }
}
