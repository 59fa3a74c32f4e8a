//! The public API. A handler parses the request, proposes a change or reads the state, and renders
//! the result. It makes no decisions.
//!
//! [`Api`] implements every service of `proto/warren/v1` except those that nodes use among
//! themselves. [`router`] turns it into routes, and [`server`] creates a server with the limits
//! that a public port needs.

mod actor;
mod admission;
mod adoption;
mod analysis_templates;
mod app_node;
mod apps;
mod backup;
mod bucket;
mod caller;
mod certificates;
mod cluster;
mod consent;
mod dashboard;
mod errors;
mod events;
mod exec;
mod existing_data;
mod explain;
mod feasibility;
mod files;
mod health;
mod history;
mod host;
pub(crate) mod images;
mod jobs;
mod logs;
mod lookup;
mod metric_trial;
pub mod metrics;
mod nodes;
mod notifications;
mod plan;
mod policy;
mod problems;
mod pushed;
mod read;
mod rebalance;
mod recovery;
mod registries;
mod release;
mod resolve;
mod rollouts;
mod rotate;
mod router;
mod routes;
mod scoped;
mod services;
mod source_scope;
mod sources;
mod tasks;
mod tokens;
mod traffic;
mod transfers;
mod trial;
mod update;
mod validate;
mod versions;
mod volumes;
mod watch_stream;
mod write;

#[cfg(test)]
mod tests;

pub(crate) use errors::{leaderless, propose_error};
pub use health::HealthReport;
pub(crate) use nodes::check_leave;
pub(crate) use read::STALE_HINT;
pub use router::{REQUESTS_PER_CONNECTION_MAX, Served, router, server};

use crate::access::scope;
use crate::dispatcher::watched::Watched;
use crate::leader::ManagerHandle;
use crate::leader::term::Published;
use crate::managers;
use crate::relay::NodeAccess;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use warren_core::State;
use warren_core::command::{Command, Witnessed};
use warren_core::host_access::OpenPath;
use warren_core::id::{NodeId, ServiceId};
use warren_core::lease::Suspect;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::objects::node::Node;
use warren_core::objects::service::Actor;
use warren_core::observed::Observed;
use warren_core::report::Report;
use warren_core::spec::AddressMode;
use warren_core::time::ClusterTime;
use warren_core::traffic::route::reaches;
use warren_core::traffic::{Host, service_traffic};
use warren_raft::Leadership;
use warren_wire::render::Sources;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, NodeStatus};

/// The timeout of a call that reads or writes. A proposal and a barrier both have a timeout of 10
/// s.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum node names listed in one line; nobody reads more.
const NAMES_MAX: usize = 5;
/// The timeout of a call that resolves an image. The relay asks up to three nodes and gives each
/// 120 s.
const RESOLVE_CALL_TIMEOUT: Duration = Duration::from_secs(400);

/// The timeout of a call that uploads or pulls an image: 2 GB at 1 MB/s, and a little more.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(40 * 60);

/// The facts that this manager reports about itself.
#[derive(Clone, Debug)]
pub struct Info {
    /// The version of Warren.
    pub version: String,
    /// The addresses of the DNS server on this node.
    pub dns_addresses: watch::Receiver<Vec<String>>,
}

/// The public API.
#[derive(Clone)]
pub struct Api {
    manager: ManagerHandle,
    /// Sends requests to nodes.
    node_access: Arc<dyn NodeAccess>,
    info: Info,
    /// The directories of nodes that every service may mount.
    open_paths: Arc<[OpenPath]>,
    /// Ends every stream.
    shutdown: CancellationToken,
}

/// The result of a gRPC handler.
type RpcResult<T> = Result<Response<T>, Status>;

/// This manager's latest applied state, plus what the leader observed in its last round. The two
/// can differ slightly in age.
struct Snapshot {
    state: Arc<State>,
    raft: warren_raft::Status,
    published: Option<Arc<Published>>,
    watched: Watched,
    /// Stand-ins for `published` on a follower.
    empty_observed: Observed,
    empty_report: Report,
    now: ClusterTime,
    /// Whether the caller has permission to deploy.
    may_deploy: bool,
}

impl Snapshot {
    fn sources(&self) -> Sources<'_> {
        let (observed, report) = match &self.published {
            Some(published) => (&published.observed, &published.report),
            None => (&self.empty_observed, &self.empty_report),
        };
        Sources {
            state: &self.state,
            observed,
            report,
            now: self.now,
            is_leader: self.published.is_some(),
            may_deploy: self.may_deploy,
        }
    }

    /// Describes the nodes that are silent but not down yet. With a service in `of`, includes only
    /// nodes that run its tasks.
    fn silences(&self, of: Option<ServiceId>) -> Vec<v1::Wait> {
        let runs = |node| {
            let mut tasks = self.state.tasks_on(node).filter(|task| task.is_live());
            of.is_none_or(|service| tasks.any(|task| task.service == service))
        };

        let waits =
            self.suspects().iter().filter(|suspect| runs(suspect.node)).filter_map(|suspect| {
                let node = self.state.node(suspect.node).filter(|node| node.up)?;
                let subject = node.facts.hostname.to_string();
                Some(v1::Wait { subject, reason: suspect.to_string(), ..v1::Wait::default() })
            });
        waits.collect()
    }

    /// The problems that nodes have with ports and requests. With a service in `of`, includes only
    /// its own ports, those of all routes if it has any, and those of all virtual addresses if it
    /// has one.
    fn port_problems(&self, of: Option<ServiceId>) -> Vec<v1::Wait> {
        let of = of.and_then(|id| self.state.service(id)).map(|service| &service.spec);
        let has_routes = of.is_some_and(|spec| !spec.routes.is_empty());
        let is_virtual = of.is_some_and(|spec| spec.address != AddressMode::Tasks);
        let is_own = |problem: &&NodeProblem| match problem.service() {
            // The caller may not see every service.
            Some(owner) if !self.state.services().any(|service| service.spec.name == *owner) => {
                false
            }
            Some(owner) => of.is_none_or(|spec| spec.name == *owner),
            None if problem.kind == NodeProblemKind::VirtualAddresses => is_virtual,
            None => has_routes && problem.is_of_routes(),
        };

        let mut waits = Vec::new();
        for (id, node) in self.sources().observed.nodes.iter().filter(|(_, node)| node.connected) {
            for problem in node.problems.iter().filter(is_own) {
                let subject = self.state.host(*id);
                waits.push(v1::Wait {
                    subject,
                    reason: problem.to_string(),
                    ..v1::Wait::default()
                });
            }
        }
        waits
    }

    /// The nodes that keep a published port of the service `of` closed because they can't reach any
    /// of its tasks. That's normal for process tasks, so it's only shown when the caller asks about
    /// this service.
    fn closed_ports(&self, of: Option<ServiceId>) -> Vec<v1::Wait> {
        let Some(service) = of.and_then(|id| self.state.service(id)) else { return Vec::new() };
        let traffic = service_traffic(&self.state, self.sources().observed, service);
        let up_nodes = self.state.nodes().filter(|node| node.up);
        let hosts: Vec<Host> = up_nodes.map(|node| Host::of(node)).collect();

        // Skip the ports of a virtual address, which every node opens.
        let ports = traffic.published.iter().filter(|port| port.virtual_address().is_none());
        let waits = ports.filter_map(|published| {
            let task_nodes: BTreeSet<NodeId> = published.nodes(&traffic).collect();
            let backends = hosts.iter().filter(|host| task_nodes.contains(&host.node));
            let is_closed =
                |entry_point: &&Host| !backends.clone().any(|host| reaches(entry_point, host));
            let closed = hosts.iter().filter(is_closed).map(|host| self.state.host(host.node));
            let closed: Vec<String> = closed.collect();
            // With no tasks at all, a different reason is reported.
            if task_nodes.is_empty() || closed.is_empty() {
                return None;
            }

            let why = if backends.clone().any(|host| host.subnet.is_some()) {
                "containers, which only nodes with containers reach"
            } else {
                "processes, which only their own machine reaches"
            };
            let first = published.port.port;
            let last = published.port.last();
            let port = if first == last { first.to_string() } else { format!("{first}-{last}") };
            let reason = format!("port {port} is closed: the tasks are {why}");
            Some(v1::Wait { subject: abbreviate_names(&closed), reason, ..v1::Wait::default() })
        });
        waits.collect()
    }

    /// Describes a node that is unresponsive but not down yet.
    fn silence(&self, node: &Node) -> Option<String> {
        if !node.up {
            return None;
        }
        match self.suspects().iter().find(|suspect| suspect.node == node.id) {
            Some(suspect) => Some(suspect.to_string()),
            None => managers::silence(&self.raft, node.id),
        }
    }

    fn suspects(&self) -> &[Suspect] {
        match &self.published {
            Some(published) => &published.suspects,
            None => &[],
        }
    }

    /// Adds its traffic to a rendered service.
    fn with_traffic(&self, id: ServiceId, service: v1::Service) -> v1::Service {
        v1::Service { traffic: self.watched.recent().services.get(&id, self.now), ..service }
    }

    /// Renders one node.
    fn node(&self, node: &Node) -> v1::Node {
        let mut shown = self.sources().node(node, managers::leader(&self.raft));
        shown.traffic = self.watched.recent().nodes.get(&node.id, self.now);
        if let Some(silence) = self.silence(node) {
            shown.set_status(NodeStatus::Suspect);
            shown.problems.insert(0, v1::NodeProblem::new(v1::NodeProblemKind::Silent, &silence));
        }
        shown
    }
}

/// The first few names, and a count of the rest.
fn abbreviate_names(names: &[String]) -> String {
    let (shown, others) = names.split_at(names.len().min(NAMES_MAX));
    match others.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

impl Api {
    /// Creates the API of a manager. Every service may mount the directories in `open_paths`.
    /// `shutdown` ends every stream.
    #[must_use]
    pub fn new(
        manager: ManagerHandle,
        info: Info,
        open_paths: Vec<OpenPath>,
        shutdown: CancellationToken,
    ) -> Self {
        let node_access = Arc::new(manager.relay());
        Self { manager, node_access, info, open_paths: open_paths.into(), shutdown }
    }

    /// Runs one call with a timeout, counts it, and converts its error for gRPC.
    async fn call<T>(
        &self,
        method: &'static str,
        limit: Duration,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> RpcResult<T> {
        let begun = Instant::now();
        let result = timeout(limit, work).await.unwrap_or_else(|_| {
            let message =
                format!("{method} took longer than {}s and was given up", limit.as_secs());
            Err(ApiError::new(Code::DeadlineExceeded, message))
        });
        let result = result.map_err(|error| self.explain_leaderless(error));

        let code = result.as_ref().err().map_or(Code::Ok, |error| error.code);
        metrics::called(method, code, begun.elapsed());
        if let Err(error) = &result {
            tracing::debug!(method, ?code, %error, "call refused");
        }
        result.map(Response::new).map_err(Status::from)
    }

    /// Adds the missing managers' names to an error if they're the reason there is no leader.
    fn explain_leaderless(&self, error: ApiError) -> ApiError {
        let status = self.manager.raft.status();
        if error.code != Code::Unavailable || status.leadership != Leadership::None {
            return error;
        }
        let missing = managers::missing(&self.state(), &status);
        if missing.is_empty() { error } else { leaderless(&missing, &error) }
    }

    /// A linearizable read: the state includes every change acknowledged before this call. Within a
    /// mutating call, that is only confirmed at its end.
    async fn linearizable_read(&self) -> Result<Snapshot, ApiError> {
        if !write::defers_barrier(self.leads()) {
            self.manager.raft.barrier().await.map_err(errors::barrier_error)?;
        }
        Ok(self.local_read())
    }

    /// A local read of this manager's applied state, which may be stale on a follower.
    fn local_read(&self) -> Snapshot {
        Snapshot {
            state: scope::restrict(scope::current().as_deref(), self.state()),
            raft: self.manager.raft.status(),
            published: self.manager.published.borrow().clone(),
            watched: self.manager.watched.clone(),
            empty_observed: Observed::default(),
            empty_report: Report::default(),
            now: self.manager.raft.now(),
            may_deploy: false,
        }
    }

    /// The whole state, whatever the caller's scope.
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.manager.raft.state().borrow())
    }

    fn leads(&self) -> bool {
        matches!(*self.manager.raft.leadership().borrow(), Leadership::Leader { .. })
    }

    /// Records an action in the audit log before it happens. This is for actions that do not change
    /// the state.
    async fn audit(
        &self,
        by: Actor,
        action: Witnessed,
        target: String,
        detail: String,
    ) -> Result<(), ApiError> {
        self.commit(Command::Witness { by, action, target, detail }).await
    }

    /// Commits a command without a request ID, for callers that never retry it.
    async fn commit(&self, command: Command) -> Result<(), ApiError> {
        self.manager.raft.write(command).await.map_err(propose_error)??;
        Ok(())
    }
}
