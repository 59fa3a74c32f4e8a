//! Calls that show and change nodes.

use super::actor::principal;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult, lookup};
use crate::leader::raft_membership;
use crate::managers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;
use tonic::Request;
use v1::nodes_server::Nodes;
use warren_core::State;
use warren_core::cluster::membership;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::node::{Availability, Node, Role};
use warren_core::scheduler;
use warren_core::spec::{FieldError, LabelKey};
use warren_raft::Raft;
use warren_wire::convert::{labels, text};
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// How long `RemoveNode` waits for a manager to leave the Raft membership. Well below
/// [`CALL_TIMEOUT`].
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum drain deadline. To remove a machine more than a month from now, drain it then.
const DRAIN_WITHIN_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Removing a node revokes its certificate, but Warren can't revoke what the bucket's provider has
/// issued.
const BUCKET_CREDENTIALS_WARNING: &str = "if somebody else may control that machine, they can still read new backups of \
    its volumes, and delete any backup. Revoke the bucket's credentials, and run `warren backup setup` with new ones";

/// A node that is being demoted or removed.
struct Departure {
    node: NodeId,
    was_voter: bool,
}

impl Nodes for Api {
    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        self.read("ListNodes", request, |snapshot, request| {
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                snapshot.state.nodes(),
                |node| format!("{:020}", node.id.0),
                |node| snapshot.node(node),
            );
            Ok(v1::ListNodesResponse { nodes: page.items, next_page_token: page.next_page_token })
        })
        .await
    }

    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> RpcResult<v1::GetNodeResponse> {
        self.read("GetNode", request, |snapshot, request| {
            let node = lookup::node(&snapshot.state, &request.node_id)?;
            Ok(v1::GetNodeResponse { node: Some(snapshot.node(&node)) })
        })
        .await
    }

    async fn get_node_history(
        &self,
        request: Request<v1::GetNodeHistoryRequest>,
    ) -> RpcResult<v1::GetNodeHistoryResponse> {
        let principal = principal(&request);
        let work = Box::pin(self.node_history(request.into_inner(), principal));
        self.call("GetNodeHistory", CALL_TIMEOUT, work).await
    }

    async fn set_node_availability(
        &self,
        request: Request<v1::SetNodeAvailabilityRequest>,
    ) -> RpcResult<v1::SetNodeAvailabilityResponse> {
        let apply = |request: v1::SetNodeAvailabilityRequest, author: Author| async move {
            let availability = Availability::try_from(request.availability())?;
            let within = request.within_ms.map(|ms| drain_within(availability, ms)).transpose()?;
            let node = lookup::node(&self.linearizable_read().await?.state, &request.node_id)?.id;
            let by = author.by.clone();
            let command = Command::SetAvailability { node, availability, within, by };
            let consent = author.principal.consent(&request.accept)?;
            self.commit_as(&author, command.accepting(consent)).await
        };
        let respond =
            |written: &Written| Ok(v1::SetNodeAvailabilityResponse { node: Some(written.node()?) });
        self.write("SetNodeAvailability", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn label_node(
        &self,
        request: Request<v1::LabelNodeRequest>,
    ) -> RpcResult<v1::LabelNodeResponse> {
        let apply = |request: v1::LabelNodeRequest, author: Author| async move {
            let set = node_labels("set", request.set)?;
            let remove = request.remove.iter().map(|key| text("remove", key));
            let remove = remove.collect::<Result<BTreeSet<_>, FieldError>>()?;
            if let Some(both) = remove.iter().find(|key| set.contains_key(key)) {
                return Err(ApiError::field("remove", format!("{both} is set as well")));
            }

            let state = self.linearizable_read().await?.state;
            let node = lookup::node(&state, &request.node_id)?;
            check_labels(&state, &node, &set, &remove)?;

            let node = node.id;
            let by = author.by.clone();
            self.commit_as(&author, Command::LabelNode { node, set, remove, by }).await
        };
        let respond = |written: &Written| Ok(v1::LabelNodeResponse { node: Some(written.node()?) });
        self.write("LabelNode", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn set_node_role(
        &self,
        request: Request<v1::SetNodeRoleRequest>,
    ) -> RpcResult<v1::SetNodeRoleResponse> {
        let departure = &OnceLock::new();
        let apply = |request: v1::SetNodeRoleRequest, author: Author| async move {
            let role = Role::try_from(request.role())?;
            let state = self.linearizable_read().await?.state;
            let node = lookup::node(&state, &request.node_id)?.id;
            if role == Role::Worker {
                check_leave(&self.manager.raft, &state, node)?;
                raft_membership::transfer_leadership_first(&self.manager.raft, node).await?;
                let _ = departure.set(Departure { node, was_voter: self.is_voter(node) });
            }

            let by = author.by.clone();
            self.commit_as(&author, Command::SetRole { node, role, by }).await
        };

        let respond = |written: &Written| {
            let node = Some(written.node()?);
            let warning = self.warning(departure.get());
            Ok(v1::SetNodeRoleResponse { node, warning })
        };
        self.write("SetNodeRole", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let is_forced = request.get_ref().force;
        let departure = &OnceLock::new();
        let apply = |request: v1::RemoveNodeRequest, author: Author| async move {
            let state = self.linearizable_read().await?.state;
            let found = lookup::node(&state, &request.node_id)?;
            let node = found.id;

            // Forcing a manager out demotes it, which needs a quorum check. One that's up gets
            // none, so it mustn't be forced even if it goes down before the commit.
            let is_manager = found.role == Role::Manager;
            let force = request.force && !(is_manager && found.up);
            if is_manager && force {
                check_leave(&self.manager.raft, &state, node)?;
                raft_membership::transfer_leadership_first(&self.manager.raft, node).await?;
            }

            let _ = departure.set(Departure { node, was_voter: self.is_voter(node) });
            let by = author.by.clone();
            let command = Command::RemoveNode { node, force, by };
            let consent = author.principal.consent(&request.accept)?;
            let written = self.commit_as(&author, command.accepting(consent)).await?;
            self.await_departure(node).await;
            Ok(written)
        };

        let respond = |_: &Written| {
            let mut warnings = vec![self.warning(departure.get())];
            if is_forced && self.state().backup_target().is_some() {
                warnings.push(BUCKET_CREDENTIALS_WARNING.to_owned());
            }
            warnings.retain(|warning| !warning.is_empty());
            Ok(v1::RemoveNodeResponse { warning: warnings.join("\n") })
        };
        self.write("RemoveNode", CALL_TIMEOUT, request, apply, respond).await
    }
}

impl Api {
    fn is_voter(&self, node: NodeId) -> bool {
        self.manager.raft.status().voters.contains_key(&node)
    }

    /// Gives the leader time to stop replicating the log to a removed manager, whose machine may
    /// have been stolen.
    async fn await_departure(&self, node: NodeId) {
        let departed = async {
            while self.is_voter(node) || self.manager.raft.status().learners.contains_key(&node) {
                tokio::time::sleep(DEPARTURE_TIMEOUT / 100).await;
            }
        };
        // The removal is committed either way, and the leader keeps trying.
        let _ = tokio::time::timeout(DEPARTURE_TIMEOUT, departed).await;
    }

    /// What a node's demotion or removal means for the others, one warning per line.
    fn warning(&self, departure: Option<&Departure>) -> String {
        let Some(&Departure { node, was_voter }) = departure else { return String::new() };
        if was_voter {
            return raft_membership::warning(&self.manager.raft, node);
        }
        self.state().stranding_warnings(node).join("\n")
    }
}

/// Refuses to remove a manager if the rest would lose quorum.
pub(crate) fn check_leave(raft: &Raft, state: &State, leaving: NodeId) -> Result<(), ApiError> {
    let status = raft.status();
    let voters = status.voters.keys().map(|id| (*id, state.host(*id))).collect();
    let managers = state.nodes().filter(|node| node.role == Role::Manager);
    let responds = |node: &Node| node.up && managers::silence(&status, node.id).is_none();
    let managers = managers.map(|node| (node.id, responds(node))).collect();
    let impact = membership::quorum_after(&voters, &managers, leaving);
    if impact.is_safe() {
        return Ok(());
    }
    Err(ApiError::new(Code::FailedPrecondition, impact.to_string()))
}

/// Parses the time that services have to leave a drained node.
fn drain_within(availability: Availability, ms: u64) -> Result<Duration, ApiError> {
    let within = Duration::from_millis(ms);
    if availability == Availability::Active {
        return Err(ApiError::field("within_ms", "is for a drain: an active node keeps its tasks"));
    }
    if within > DRAIN_WITHIN_MAX {
        let days = DRAIN_WITHIN_MAX.as_secs() / 86_400;
        return Err(ApiError::field("within_ms", format!("is more than {days} days")));
    }
    Ok(within)
}

/// Parses the labels that an administrator sets on a node. Only `ingress=off` keeps the routes'
/// private keys off a node, so near misses are rejected.
pub(super) fn node_labels(
    field: &str,
    given: BTreeMap<String, String>,
) -> Result<BTreeMap<LabelKey, String>, ApiError> {
    let labels = labels(field, given)?;
    let ingress = labels.iter().find(|(key, _)| key.as_str() == "ingress");
    match ingress.map(|(_, value)| value.as_str()) {
        None | Some("on" | "off") => Ok(labels),
        Some(other) => {
            let problem = format!("ingress is {other:?}: write on or off");
            Err(ApiError::field(field, problem))
        }
    }
}

/// Rejects a label change that would leave a running service with no eligible node. A global
/// service would lose all its tasks.
fn check_labels(
    state: &State,
    node: &Node,
    set: &BTreeMap<LabelKey, String>,
    remove: &BTreeSet<LabelKey>,
) -> Result<(), ApiError> {
    let mut new_node = node.clone();
    new_node.labels.retain(|key, _| !remove.contains(key));
    new_node.labels.extend(set.clone());
    let old_nodes: Vec<&Node> = state.nodes().map(AsRef::as_ref).collect();
    let new_nodes: Vec<&Node> =
        old_nodes.iter().map(|old| if old.id == node.id { &new_node } else { *old }).collect();

    for service in state.services() {
        let name = &service.spec.name;
        let constraints = &service.spec.placement.constraints;
        let fits = |nodes: &[&Node]| scheduler::check_constraints(&service.spec, nodes).is_ok();
        let has_tasks = || state.tasks_of(service.id).any(|task| task.is_live());
        let loses_last_node = !fits(&new_nodes) && fits(&old_nodes) && has_tasks();
        if !loses_last_node {
            continue;
        }

        let constraints: Vec<String> = constraints.iter().map(ToString::to_string).collect();
        let message = format!(
            "{} is the last node that meets {}: without it, {name} could not keep its tasks",
            node.facts.hostname,
            constraints.join(" and ")
        );
        let hint = format!("label another node first, or change the constraints of {name}");
        return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
    }
    Ok(())
}
