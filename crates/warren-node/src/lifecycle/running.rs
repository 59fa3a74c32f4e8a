//! A node whose parts have started: how it becomes ready, and how it learns that the cluster gives
//! it another role.

use crate::API_SOCKET;
use crate::config::NodeConfig;
use crate::data_plane::CONTAINER_PORT;
use crate::error::{Error, Kind, Result};
use crate::identity::certificates::{CertificateHolder, ManagerPort};
use crate::lifecycle::background::BackgroundTasks;
use crate::lifecycle::task_failure::unless_failed;
use crate::manager::RunningRole;
use crate::status::ready::Ready;
use crate::storage::data_dir::{DataDir, RunInfo};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_agent::{Membership, Published};

/// How often a starting node checks whether it is ready.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a starting node waits for its data plane if everything else is ready. Without one, its
/// tasks still run.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a starting node waits for its first traffic view. That usually arrives at once, but the
/// leader of a restored cluster first listens to all nodes, which must hear of it before it
/// declares them lost.
const TRAFFIC_TIMEOUT: Duration = Duration::from_secs(2);

/// A node whose parts have started, but which may not be ready yet.
pub(crate) struct RunningNode {
    /// Notices when the node gets another role.
    pub(crate) holder: CertificateHolder,
    /// The port that the node needs as a manager.
    pub(crate) port: ManagerPort,
    /// The parts that depend on the role of the node.
    pub(crate) role: RunningRole,
    /// Checks all parts.
    pub(crate) ready: Ready,
    /// What the agent publishes.
    pub(crate) published: Published,
    /// The addresses of the DNS server, without the gateway of the tasks' network.
    pub(crate) dns: Vec<SocketAddr>,
    /// The address for metrics.
    pub(crate) http: Option<SocketAddr>,
    /// Whether tasks have a network of their own.
    pub(crate) has_containers: bool,
    /// The runtime of the tasks.
    pub(crate) runtime: String,
}

impl RunningNode {
    /// Waits until the node is ready.
    ///
    /// # Errors
    /// A part of the node failed.
    pub(crate) async fn finish_startup(
        self,
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        tasks: &mut BackgroundTasks,
    ) -> Result {
        let Self { role, ready, published, dns, http, has_containers, runtime, .. } = self;
        unless_failed(tasks, role.wait_for_log(config)).await?;
        let me = unless_failed(tasks, membership(&published)).await?;

        let mut all_dns = dns.clone();
        if has_containers {
            all_dns.push((me.gateway(), CONTAINER_PORT).into());
        }
        let member = role.member.clone();
        let address = role.address.clone();
        role.serve(dir, &all_dns, tasks).await?;
        unless_failed(tasks, wait_ready(&ready)).await?;

        let run_info = RunInfo {
            pid: std::process::id(),
            node_id: me.node.to_string(),
            role: member.role.to_string(),
            cluster_id: member.cluster,
            runtime,
            socket: dir.path().join(API_SOCKET),
            address,
            http,
            dns: dns.first().copied().unwrap_or(config.dns),
            dns_all: all_dns,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        dir.write_run_info(&run_info)?;
        log_up(&run_info);
        Ok(())
    }
}

async fn membership(published: &Published) -> Result<Membership> {
    let mut membership = published.membership.clone();
    let known = membership.wait_for(Option::is_some).await;
    let known = known.ok().and_then(|known| known.clone());
    known.ok_or_else(|| Error::new(Kind::Failed, "the agent ended before it was registered"))
}

async fn wait_ready(ready: &Ready) -> Result {
    let mut logged_problems = Vec::new();
    let mut waiting_since = Instant::now();
    loop {
        let mut problems = ready.unfinished();
        let data_plane_problem = ready.data_plane_problem();
        if !problems.is_empty() {
            // The timeouts below only start once everything but the data plane is ready.
            waiting_since = Instant::now();
        } else if data_plane_problem.is_none() {
            return Ok(());
        } else if !ready.has_traffic() && waiting_since.elapsed() > TRAFFIC_TIMEOUT {
            tracing::info!("dns and published ports start when the leader sends traffic data");
            return Ok(());
        } else if waiting_since.elapsed() > DATA_PLANE_TIMEOUT {
            tracing::error!(problem = data_plane_problem, "the node starts without its data plane");
            return Ok(());
        }

        problems.extend(data_plane_problem);
        if problems != logged_problems {
            tracing::info!(?problems, "not ready yet");
            logged_problems = problems;
        }
        sleep(READY_CHECK_INTERVAL).await;
    }
}

fn log_up(run: &RunInfo) {
    tracing::info!(
        node = run.node_id,
        role = run.role,
        cluster = run.cluster_id,
        runtime = run.runtime,
        address = run.address,
        socket = %run.socket.display(),
        dns = %run.dns,
        http = run.http.map(|address| address.to_string()),
        "node is up"
    );
}
