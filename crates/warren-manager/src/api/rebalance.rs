//! Finds tasks that would be better on another node, and moves them.

use super::{Api, lookup, propose_error};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::{NodeId, ServiceId, TaskId};
use warren_core::objects::service::Actor;
use warren_core::scheduler::{Rebalance, Relocation, rebalance};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Api {
    /// Returns the moves that a rebalance would make, for one service or for all.
    pub(super) async fn preview_rebalance(
        &self,
        service: &str,
    ) -> Result<v1::RebalancePlan, ApiError> {
        let (state, found) = self.find_moves(service).await?;
        Ok(render(&state, &found))
    }

    /// Moves the tasks. A service that changed in the meantime is skipped and named in the
    /// response. The call is safe to retry: tasks that are already moving aren't moved again.
    pub(super) async fn apply_rebalance(
        &self,
        service: &str,
        by: &Actor,
    ) -> Result<v1::RebalancePlan, ApiError> {
        let (state, mut proposal) = self.find_moves(service).await?;
        let mut plan = v1::RebalancePlan::default();

        for (service, moves) in by_service(&proposal.moves) {
            let Some(expect) = state.service(service).map(|service| service.generation) else {
                continue;
            };
            let command = Command::MoveTasks { service, expect, moves, by: by.clone() };
            let outcome = self.manager.raft.write(command).await.map_err(propose_error)?;
            if let Err(rejection) = outcome {
                proposal.moves.retain(|relocation| relocation.service != service);
                let service = name(&state, service);
                plan.left.push(v1::ServiceLeft { service, why: rejection.to_string() });
            }
        }

        let rendered = render(&state, &proposal);
        plan.moves = rendered.moves;
        plan.left.extend(rendered.left);
        Ok(plan)
    }

    /// Finds the moves, on a blocking thread because it's slow in a large cluster.
    async fn find_moves(&self, service: &str) -> Result<(Arc<State>, Rebalance), ApiError> {
        let snapshot = self.linearizable_read().await?;
        let state = Arc::clone(&snapshot.state);
        let observed = snapshot.sources().observed.clone();
        let only = match service {
            "" => None,
            name => Some(lookup::service(&state, name)?.id),
        };
        let found =
            tokio::task::spawn_blocking(move || rebalance(&snapshot.state, &observed, only));
        let found = found.await.map_err(|error| {
            ApiError::new(Code::Internal, format!("looking for moves failed: {error}"))
        })?;
        Ok((state, found))
    }
}

fn by_service(moves: &[Relocation]) -> BTreeMap<ServiceId, BTreeMap<TaskId, NodeId>> {
    let mut services: BTreeMap<ServiceId, BTreeMap<TaskId, NodeId>> = BTreeMap::new();
    for relocation in moves {
        services.entry(relocation.service).or_default().insert(relocation.task, relocation.to);
    }
    services
}

fn render(state: &State, found: &Rebalance) -> v1::RebalancePlan {
    let moves = found.moves.iter().map(|relocation| v1::TaskMove {
        task_id: relocation.task.to_string(),
        task: format!("{}.{}", name(state, relocation.service), relocation.slot),
        from_node: state.host(relocation.from),
        to_node: state.host(relocation.to),
        why: relocation.why.to_string(),
    });
    let left = found.left.iter().map(|(service, why)| v1::ServiceLeft {
        service: name(state, *service),
        why: why.to_string(),
    });
    v1::RebalancePlan { moves: moves.collect(), left: left.collect() }
}

fn name(state: &State, id: ServiceId) -> String {
    state.service(id).map_or_else(|| id.to_string(), |service| service.spec.name.to_string())
}
