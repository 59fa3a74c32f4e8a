//! What a preview says if the nodes have too little room for the tasks of both versions.

use super::Preview;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::scheduler::{self, Group, ImageFit, NodeSet, Presence};
use crate::spec::{ServiceSpec, Strategy};
use crate::state::State;
use crate::units::counted;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Warns if `max_per_node` leaves too little room for the rollout in `preview`. The limit also
/// counts the tasks of the old version, so new ones would wait for a node until the rollout fails.
pub(super) fn note(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    preview: &Preview,
) -> Option<String> {
    let replicas = preview.replicas;
    let (extra_tasks, instead) = match spec.update.strategy {
        Strategy::Canary | Strategy::BlueGreen => {
            (replicas, "--strategy rolling --order stop-first")
        }
        // Each new task that is ready makes room for the next one.
        Strategy::Rolling => (u32::from(preview.tasks_max > replicas), "--order stop-first"),
        Strategy::Recreate => return None,
    };
    let limit = spec.placement.max_per_node?;
    let stable = service.stable?;
    if extra_tasks == 0 {
        return None;
    }

    let group = Group {
        service: service.id,
        revision: stable,
        template: &spec.template,
        placement: &spec.placement,
        image: ImageFit::new(state, &spec.template, &spec.placement),
        near: BTreeSet::new(),
    };

    let node = |id| state.node(id).map(Arc::as_ref);
    let stays = |task: &&Task| {
        let is_wanted = task.is_wanted() && task.slot.0 <= replicas;
        is_wanted && task.revision == stable && node(task.node).is_some_and(Node::is_open)
    };
    let old_tasks: Vec<_> = state.tasks_of(service.id).map(Arc::as_ref).filter(stays).collect();
    let presence = Presence::of(&group, old_tasks.iter().copied(), node);
    let nodes = NodeSet::empty(state.nodes().map(Arc::as_ref));
    let free_places = scheduler::room_per_limit(&group, &nodes, &presence);

    let room = u32::try_from(old_tasks.len()).unwrap_or(u32::MAX).saturating_add(free_places);
    let needed = replicas.saturating_add(extra_tasks);
    if needed <= room {
        return None;
    }

    let advice = if replicas > room {
        "Add nodes or raise --max-per-node".to_owned()
    } else {
        format!(
            "Add nodes, raise --max-per-node, or use {instead}, which stops each old task before its successor \
             starts"
        )
    };
    Some(format!(
        "the rollout will get stuck: both versions together need {}, and --max-per-node {limit} leaves room for \
         {room}. {advice}",
        counted(needed, "task")
    ))
}
