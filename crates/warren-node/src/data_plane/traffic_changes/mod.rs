//! The node's side of `warren traffic set`. While no leader is reachable, root can override a
//! service's traffic split on this node. The override ends when a leader is back, which then
//! records it in the audit log.

use super::local_view::Splits;
use crate::ROOT_SOCKET;
use crate::error::{Error, Kind, Result};
use crate::storage::data_dir::DataDir;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_agent::Published;
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::time::millis;
use warren_core::traffic::TrafficView;
use warren_core::units::Weight;
use warren_proxy::control::{self, Listener};
use warren_wire::convert::traffic;
use warren_wire::internal;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::request::RequestId;

/// The file in the data directory with the changes that no leader has recorded yet.
const FILE: &str = "traffic-changes.json";

/// Maximum changes waiting for a leader. They're made by hand, so there are only a few.
const CHANGES_MAX: usize = 100;

/// The timeout for each side of `warren traffic set`. Both run on this machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for the leader to write a change to its log, and the pause before the next attempt.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const REPORT_PAUSE: Duration = Duration::from_secs(30);

/// A change that no leader has recorded yet.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Change {
    id: String,
    service: ServiceName,
    weights: Vec<(RevisionNumber, Weight)>,
    user: String,
    /// When it began and ended, in wall-clock milliseconds since the Unix epoch. It applies until
    /// it has ended.
    begun: u64,
    ended: Option<u64>,
}

impl Change {
    /// The report for the leader. Absent while the change applies.
    fn report(&self) -> Option<internal::ReportTrafficChangeRequest> {
        Some(internal::ReportTrafficChangeRequest {
            id: self.id.clone(),
            change: Some(internal::TrafficChange {
                service: self.service.to_string(),
                weights: traffic::render_weights(&self.weights),
                user: self.user.clone(),
            }),
            begun_unix_ms: self.begun,
            ended_unix_ms: self.ended?,
        })
    }
}

/// Accepts changes from root.
pub(super) struct TrafficChanges {
    dir: Arc<DataDir>,
    listener: Listener,
    /// Oldest first. At most one applies to each service.
    changes: Vec<Change>,
    splits: watch::Sender<Arc<Splits>>,
}

impl TrafficChanges {
    /// Opens the socket for `warren traffic set`, and continues with the changes of an earlier run.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub(super) fn open(dir: &Arc<DataDir>) -> Result<Self> {
        let path = dir.path().join(ROOT_SOCKET);
        // An earlier process may have left it.
        let _ = std::fs::remove_file(&path);
        let listener = control::listen(&path).and_then(Listener::from_fd).map_err(|error| {
            Error::new(Kind::Failed, format!("cannot listen at {}: {error}", path.display()))
        })?;

        let changes: Option<Vec<Change>> = dir.read_json(FILE).unwrap_or_else(|failure| {
            tracing::error!(why = %failure.message, "cannot read earlier traffic changes, they are lost");
            None
        });
        let changes = changes.unwrap_or_default();
        let splits = watch::Sender::new(Arc::new(splits(&changes)));
        Ok(Self { dir: Arc::clone(dir), listener, changes, splits })
    }

    /// The traffic splits that apply on this node instead of those of the leader.
    pub(super) fn splits(&self) -> watch::Receiver<Arc<Splits>> {
        self.splits.subscribe()
    }

    /// Accepts changes until `shutdown`.
    pub(super) async fn run(mut self, agent: Published, shutdown: CancellationToken) {
        let mut connected = agent.connected.clone();
        let mut leader = agent.leader.clone();
        loop {
            // Overrides only last while there is no leader.
            if *connected.borrow_and_update() {
                self.end(|_| true);
            }

            let ended = self.changes.iter().find_map(Change::report);
            let recorded = report_to_leader(ended, leader.borrow_and_update().clone());
            tokio::select! {
                () = shutdown.cancelled() => return,
                Ok(()) = connected.changed() => {}
                Ok(()) = leader.changed() => {}
                client = self.listener.accept() => self.respond(&client, &agent).await,
                id = recorded => {
                    self.changes.retain(|change| change.id != id);
                    self.update();
                }
            }
        }
    }

    async fn respond(&mut self, client: &control::Channel, agent: &Published) {
        let request = timeout(RESPONSE_TIMEOUT, client.receive::<internal::TrafficChange>()).await;
        let Ok(Ok(Some((change, _)))) = request else { return };
        let refused = self.accept(change, agent).err().unwrap_or_default();
        let result = internal::TrafficChangeResult { refused };
        if !matches!(timeout(RESPONSE_TIMEOUT, client.send(&result, &[])).await, Ok(Ok(()))) {
            tracing::debug!("the caller of a traffic change has disconnected");
        }
    }

    /// Applies a change.
    ///
    /// # Errors
    /// Why it is refused, and what to do.
    fn accept(&mut self, change: internal::TrafficChange, agent: &Published) -> Result<(), String> {
        // Empty weights only end an earlier change. That's always allowed, even if it has already
        // ended.
        let sets_weights = !change.weights.is_empty();
        if sets_weights && *agent.connected.borrow() {
            return Err(
                "this only works while no manager leads; use `warren service rollback` or \
                        `warren rollout`"
                    .to_owned(),
            );
        }
        if sets_weights && self.changes.len() >= CHANGES_MAX {
            return Err(format!("{CHANGES_MAX} earlier changes still wait for a leader"));
        }

        let user = change.user.clone();
        let (service, weights) =
            validate_change(change, &agent.traffic.borrow(), &agent.readiness.borrow())?;
        let id = RequestId::generate().map_err(|error| error.to_string())?.to_string();

        self.end(|earlier| earlier.service == service);
        if sets_weights {
            tracing::warn!(%service, ?weights, user, "root sets the traffic of a service");
            self.changes.push(Change { id, service, weights, user, begun: now(), ended: None });
            self.update();
        }
        Ok(())
    }

    /// Ends those changes for which `is_over` is true.
    fn end(&mut self, is_over: impl Fn(&Change) -> bool) {
        let applies = |change: &&mut Change| change.ended.is_none() && is_over(change);
        let mut any_ended = false;
        for change in self.changes.iter_mut().filter(applies) {
            tracing::info!(service = %change.service, "traffic change ended");
            change.ended = Some(now());
            any_ended = true;
        }
        if any_ended {
            self.update();
        }
    }

    /// Applies the changes, and stores them for the next run.
    fn update(&self) {
        self.splits.send_replace(Arc::new(splits(&self.changes)));
        if let Err(failure) = self.dir.write_json(FILE, &self.changes) {
            tracing::error!(why = %failure.message, "cannot store traffic changes");
        }
    }
}

/// The splits of all changes that apply.
fn splits(changes: &[Change]) -> Splits {
    let current = changes.iter().filter(|change| change.ended.is_none());
    current.map(|change| (change.service.clone(), change.weights.clone())).collect()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis)
}

/// Checks a change against what this node knows. Returns the service and its new split, which is
/// empty if an earlier change should end.
///
/// # Errors
/// What is wrong with it.
fn validate_change(
    change: internal::TrafficChange,
    view: &TrafficView,
    readiness: &BTreeMap<TaskId, bool>,
) -> Result<(ServiceName, Vec<(RevisionNumber, Weight)>), String> {
    let name = ServiceName::parse(&change.service).map_err(|error| error.to_string())?;
    let service = view
        .services
        .get(&name)
        .ok_or_else(|| format!("this node knows no service named {name}"))?;

    let weights = change
        .weights
        .into_iter()
        .map(traffic::weight)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| error.to_string())?;
    let total: u32 = weights.iter().map(|(_, weight)| u32::from(weight.per_mille())).sum();
    if !weights.is_empty() && total != u32::from(Weight::FULL.per_mille()) {
        return Err("the weights must add up to 100%".to_owned());
    }

    for (revision, _) in weights.iter().filter(|(_, weight)| *weight > Weight::ZERO) {
        let is_ready = service.endpoints.iter().any(|endpoint| {
            let is_down = readiness.get(&endpoint.task) == Some(&false);
            endpoint.revision == *revision && endpoint.ready && !is_down
        });
        if !is_ready {
            return Err(format!("{revision} of {name} has no ready task that this node knows"));
        }
    }
    Ok((name, weights))
}

/// Retries reporting a change until the leader has recorded it, and returns its ID. Never completes
/// without a change or a leader.
async fn report_to_leader(
    change: Option<internal::ReportTrafficChangeRequest>,
    leader: Option<Channel>,
) -> String {
    let (Some(change), Some(leader)) = (change, leader) else {
        return std::future::pending().await;
    };

    let mut leader = SessionsClient::new(leader);
    loop {
        let recorded = leader.report_traffic_change(change.clone());
        match timeout(REPORT_TIMEOUT, recorded).await {
            Ok(Ok(_)) => return change.id,
            Ok(Err(error)) => {
                tracing::warn!(%error, "the leader has not recorded a traffic change yet")
            }
            Err(_) => tracing::warn!("reporting a traffic change to the leader timed out"),
        }
        sleep(REPORT_PAUSE).await;
    }
}

/// Overrides a service's traffic split on the running node with this data directory, until a leader
/// is reachable. Without weights, it ends an earlier override.
///
/// # Errors
/// The node isn't running, or rejects the change. It only accepts one from root, and only while no
/// leader is reachable.
pub async fn set_traffic(data_dir: &Path, change: internal::TrafficChange) -> Result {
    let path = data_dir.join(ROOT_SOCKET);
    let call = async {
        let node = control::Channel::connect(&path).await?;
        node.send(&change, &[]).await?;
        node.receive::<internal::TrafficChangeResult>().await
    };

    let response = timeout(RESPONSE_TIMEOUT, call).await;
    match response.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
        Ok(Some((result, _))) if result.refused.is_empty() => Ok(()),
        Ok(Some((result, _))) => Err(Error::new(Kind::Failed, result.refused)),
        Err(error) if error.kind() != ErrorKind::PermissionDenied => {
            let why = format!("no node responds at {}: {error}", path.display());
            Err(Error::new(Kind::Unreachable, why)
                .hint("start it with `warren up`, or name its data directory with --data-dir"))
        }
        Ok(None) | Err(_) => {
            Err(Error::new(Kind::Failed, "only root can change the traffic of this machine")
                .hint("run the command with sudo, on the node itself"))
        }
    }
}

#[cfg(test)]
mod tests;
