//! Rebalancing: finds the tasks that should move, so that services are spread as if they were
//! placed now.
//!
//! # The problem
//! The scheduler chooses the best node for a task once, and the task stays there. After a failover,
//! all tasks may be on the remaining nodes. When the others return, no task moves automatically,
//! because every move costs a restart. A user can request it.
//!
//! # The algorithm
//! Three counts matter, in this order: the service's tasks per failure domain, the service's tasks
//! per node, and all tasks per node. A move is an improvement if it makes one count more even and
//! leaves the earlier ones as they are. Each such move reduces a sum of squares and increases none
//! before it. So the search terminates, and a second rebalance finds nothing to move. No move
//! breaks a constraint, a limit per node or the resources of a node. The moves are ordered so that
//! each has room after those before it.

use super::filter;
use super::node_info::NodeSet;
use super::score::Candidate;
use super::{Group, ImageFit, Presence};
use crate::id::{NodeId, RolloutId, ServiceId, Slot, TaskId};
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::observed::Observed;
use crate::spec::{LabelKey, Mode};
use crate::state::State;
use crate::units::counted;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum number of tasks that one rebalance moves. Each move restarts a task, and a user
/// reviews the list. The next rebalance moves the rest.
pub const MOVES_MAX: usize = 1_000;

/// The tasks that should move, and the services that were skipped.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rebalance {
    /// The moves, sorted by service and slot.
    pub moves: Vec<Relocation>,
    /// The services whose tasks do not move, regardless of their spread.
    pub left: Vec<(ServiceId, SkipReason)>,
}

/// The move of one task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relocation {
    /// The service of the task.
    pub service: ServiceId,
    /// The slot of the task.
    pub slot: Slot,
    /// The current task in the slot.
    pub task: TaskId,
    /// The current node.
    pub from: NodeId,
    /// The node of its replacement.
    pub to: NodeId,
    /// What the move improves.
    pub why: Improvement,
}

/// What a move improves, with the counts before the move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Improvement {
    /// The spread of the service over failure domains.
    Domain {
        /// The label that defines the domains.
        label: LabelKey,
        /// The label value of the old node, and the service's tasks in that domain.
        from: (String, u32),
        /// The same for the new node.
        to: (String, u32),
    },
    /// The spread of the service over nodes.
    Service {
        /// The number of tasks on the old node.
        from: u32,
        /// The number of tasks on the new node.
        to: u32,
    },
    /// The spread of all tasks over nodes.
    All {
        /// The number of tasks on the old node.
        from: u32,
        /// The number of tasks on the new node.
        to: u32,
    },
}

impl fmt::Display for Improvement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Domain { label, from: (source, source_tasks), to: (target, target_tasks) } => {
                let named =
                    |value: &str| if value.is_empty() { "-".into() } else { value.to_owned() };
                let source = named(source);
                let target = named(target);
                write!(
                    f,
                    "{source_tasks} of the service in {label} {source}, {target_tasks} in {target}"
                )
            }
            Self::Service { from, to } => write!(f, "{from} of the service there, {to} here"),
            Self::All { from, to } => {
                write!(f, "{} of all there, {to} here", counted(*from, "task"))
            }
        }
    }
}

/// Why a service was skipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkipReason {
    /// The service is global: it has one task on every node that fits.
    Global,
    /// A rollout is in progress.
    Rollout(RolloutId),
    /// The service is being deleted.
    Deleting,
    /// Its tasks stay where their volumes are.
    Volumes,
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Global => f.write_str("it is global: it has a task on every node that fits"),
            Self::Rollout(id) => {
                write!(f, "rollout {id} is in progress: try again when it has finished")
            }
            Self::Deleting => f.write_str("it is being deleted"),
            Self::Volumes => f.write_str("its tasks stay where their volumes are"),
        }
    }
}

/// Finds the moves for the service `only`, or for all services. Tasks that are already moving count
/// on their new node.
#[must_use]
pub fn rebalance(state: &State, observed: &Observed, only: Option<ServiceId>) -> Rebalance {
    let mut found = Rebalance::default();
    let mut balance = Balance::of(state, observed);
    for service in state.services().filter(|service| only.is_none_or(|only| only == service.id)) {
        match skip_reason(state, service) {
            // For all services, those that can never move are not listed.
            Some(SkipReason::Global | SkipReason::Volumes) if only.is_none() => {}
            Some(why) => found.left.push((service.id, why)),
            None => balance.services.extend(Movable::of(state, service)),
        }
    }
    balance.settle();
    found.moves = balance.relocations();
    found
}

fn skip_reason(state: &State, service: &Service) -> Option<SkipReason> {
    if service.deleting {
        return Some(SkipReason::Deleting);
    }
    if let Some(live) = service.active_rollout() {
        return Some(SkipReason::Rollout(live.id));
    }
    if service.spec.mode == Mode::Global {
        return Some(SkipReason::Global);
    }
    state.is_bound(service.id).then_some(SkipReason::Volumes)
}

/// All nodes with their tasks after the moves so far.
struct Balance<'a> {
    state: &'a State,
    nodes: NodeSet<'a>,
    /// The number of wanted tasks on each open node, of all services.
    loads: BTreeMap<NodeId, u32>,
    services: Vec<Movable<'a>>,
    /// The latest reason for each task that moves.
    moved: BTreeMap<TaskId, Improvement>,
}

/// A service whose tasks may move.
struct Movable<'a> {
    group: Group<'a>,
    presence: Presence<'a>,
    /// The nodes of its tasks after the moves so far. Tasks that cannot move are not included.
    tasks: BTreeMap<TaskId, NodeId>,
}

/// How the move of one task changes the spread of its service.
enum Effect {
    Better(Improvement),
    Same,
    Worse,
}

/// The node that a task of `service` is on or moves to. Absent if its replacement already exists.
fn effective_node(state: &State, service: &Service, task: &Task) -> Option<NodeId> {
    let to = service.moving(task.slot, task.id);
    let Some(to) = to.filter(|to| is_open(state, *to)) else { return Some(task.node) };
    let mut others = state.tasks_of(service.id).filter(|other| other.slot == task.slot);
    let is_replaced = others.any(|other| other.is_wanted() && other.id != task.id);
    (!is_replaced).then_some(to)
}

fn is_open(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.is_open())
}

impl<'a> Movable<'a> {
    fn of(state: &'a State, service: &'a Service) -> Option<Self> {
        let revision = service.revisions.get(&service.current)?;
        let group = Group {
            service: service.id,
            revision: revision.number,
            template: &revision.template,
            placement: &service.spec.placement,
            image: ImageFit::new(state, &revision.template, &service.spec.placement),
            near: BTreeSet::new(),
        };

        let node = |id| state.node(id).map(AsRef::as_ref);
        let ended = state.tasks_of(service.id).filter(|task| !task.is_live());
        let mut presence = Presence::of(&group, ended.map(AsRef::as_ref), node);

        let mut tasks = BTreeMap::new();
        for task in state.tasks_of(service.id).filter(|task| task.is_wanted()) {
            let place = effective_node(state, service, task).and_then(node);
            let Some(place) = place.filter(|place| place.is_open()) else { continue };
            let current = task.revision == revision.number;
            presence.count(&group, place, current);
            if current && task.round == service.round {
                tasks.insert(task.id, place.id);
            }
        }
        Some(Self { group, presence, tasks })
    }

    fn effect_of_move(&self, from: &Node, to: &Node) -> Effect {
        let spread = self.group.placement.spread.iter().zip(&self.presence.domains);
        for (label, counts) in spread {
            let value = |node: &Node| node.labels.get(label).cloned().unwrap_or_default();
            let source = value(from);
            let target = value(to);
            let count = |value: &str| counts.get(value).copied().unwrap_or(0);
            let source_tasks = count(&source);
            let target_tasks = count(&target);

            // With a difference of one, the move would only swap the two counts.
            if source == target || source_tasks == target_tasks + 1 {
                continue;
            }
            if source_tasks <= target_tasks {
                return Effect::Worse;
            }
            return Effect::Better(Improvement::Domain {
                label: label.clone(),
                from: (source, source_tasks),
                to: (target, target_tasks),
            });
        }

        let source_tasks = self.presence.on(from.id).all;
        let target_tasks = self.presence.on(to.id).all;
        match source_tasks.checked_sub(target_tasks) {
            None | Some(0) => Effect::Worse,
            Some(1) => Effect::Same,
            Some(_) => {
                Effect::Better(Improvement::Service { from: source_tasks, to: target_tasks })
            }
        }
    }

    /// The newest task of the service on a node. Moving it interrupts the least work.
    fn youngest_on(&self, node: NodeId) -> Option<TaskId> {
        self.tasks.iter().rev().find(|(_, on)| **on == node).map(|(task, _)| *task)
    }
}

impl<'a> Balance<'a> {
    fn of(state: &'a State, observed: &Observed) -> Self {
        let mut nodes = NodeSet::empty(state.nodes().map(AsRef::as_ref)).with_outages(observed);
        let open = state.nodes().filter(|node| node.is_open());
        let mut loads: BTreeMap<_, _> = open.map(|node| (node.id, 0)).collect();

        for task in state.tasks().filter(|task| task.is_live()) {
            let Some(service) = state.service(task.service) else { continue };
            let Some(place) = effective_node(state, service, task) else { continue };
            let template = service.revisions.get(&task.revision).map(|found| &found.template);
            if let (Some(index), Some(template)) = (nodes.index_of(place), template) {
                nodes.reserve(index, template);
            }
            if task.is_wanted()
                && let Some(load) = loads.get_mut(&place)
            {
                *load += 1;
            }
        }
        Self { state, nodes, loads, services: Vec::new(), moved: BTreeMap::new() }
    }

    /// Moves tasks until no move is an improvement.
    fn settle(&mut self) {
        // A move of one service may make room for another, so the loop ends only after a pass
        // without moves.
        loop {
            let mut moved = false;
            for index in 0..self.services.len() {
                while self.has_budget() && self.spread_service(index) {
                    moved = true;
                }
            }
            while self.has_budget() && self.balance_nodes() {
                moved = true;
            }
            if !moved || !self.has_budget() {
                return;
            }
        }
    }

    fn has_budget(&self) -> bool {
        self.moved.len() < MOVES_MAX
    }

    /// Makes one move that improves the spread of a service. Returns whether there was one.
    fn spread_service(&mut self, index: usize) -> bool {
        let service = &self.services[index];
        let mut sources: Vec<_> = service.tasks.values().copied().collect();
        sources.sort_unstable();
        sources.dedup();

        // Without failure domains, a node with one task of the service is never too full. Most
        // services need no further work.
        let has_domains = !service.group.placement.spread.is_empty();
        let task_count = |node: &NodeId| service.presence.on(*node).all;
        sources.retain(|node| has_domains || task_count(node) > 1);
        sources.sort_by_key(|node| std::cmp::Reverse(task_count(node)));

        let targets: Vec<_> = self.loads.keys().copied().collect();
        for from in sources {
            let Some(source) = self.node(from) else { continue };
            let service = &self.services[index];
            let improving_moves = targets.iter().filter_map(|to| {
                let Effect::Better(why) = service.effect_of_move(source, self.node(*to)?) else {
                    return None;
                };
                let score = self.score(service, *to)?;
                Some((score, *to, why))
            });

            let best_move = improving_moves.max_by(|(one, ..), (other, ..)| one.cmp(other));
            if let Some((_, to, why)) = best_move {
                self.relocate(index, from, to, why);
                return true;
            }
        }
        false
    }

    /// Makes one move that balances nodes without changing the spread of the service. Returns
    /// whether there was one.
    fn balance_nodes(&mut self) -> bool {
        let mut nodes: Vec<_> = self.loads.iter().map(|(node, load)| (*load, *node)).collect();
        nodes.sort_unstable();

        let mut services_on: BTreeMap<NodeId, BTreeSet<usize>> = BTreeMap::new();
        for (index, service) in self.services.iter().enumerate() {
            for node in service.tasks.values() {
                services_on.entry(*node).or_default().insert(index);
            }
        }

        // Try the fullest source and the emptiest target first.
        for (source_tasks, from) in nodes.iter().rev() {
            let Some(movable) = services_on.get(from) else { continue };
            for (target_tasks, to) in
                nodes.iter().take_while(|(target_tasks, _)| target_tasks + 1 < *source_tasks)
            {
                let found = movable.iter().find(|index| self.may_balance(**index, *from, *to));
                if let Some(index) = found.copied() {
                    self.relocate(
                        index,
                        *from,
                        *to,
                        Improvement::All { from: *source_tasks, to: *target_tasks },
                    );
                    return true;
                }
            }
        }
        false
    }

    /// Whether a task may move to balance the nodes. Its new node must not become fuller than the
    /// old one is.
    fn may_balance(&self, index: usize, from: NodeId, to: NodeId) -> bool {
        let service = &self.services[index];
        let (Some(source), Some(target)) = (self.node(from), self.node(to)) else { return false };
        let same = matches!(service.effect_of_move(source, target), Effect::Same);
        if !same || self.score(service, to).is_none() {
            return false;
        }

        let used = |node| self.nodes.index_of(node).map(|at| self.nodes.at(at).used_per_mille());
        let after =
            self.nodes.index_of(to).map(|at| self.nodes.at(at).used_with(service.group.template));
        after <= used(from)
    }

    fn node(&self, id: NodeId) -> Option<&'a Node> {
        self.state.node(id).map(AsRef::as_ref)
    }

    /// The score of a node for a task of a service. Absent if the node does not fit, or if the
    /// revision last failed there.
    fn score(&self, service: &Movable<'a>, to: NodeId) -> Option<Candidate> {
        let index = self.nodes.index_of(to)?;
        let info = self.nodes.at(index);
        let fits = filter::obstacle(&service.group, info, &service.presence).is_none();
        let failed = service.presence.failed.contains(&to);
        (fits && !failed && !info.is_cut_off)
            .then(|| Candidate::new(&service.group, info, index, &service.presence))
    }

    fn relocate(&mut self, index: usize, from: NodeId, to: NodeId, why: Improvement) {
        let source = self.node(from);
        let target = self.node(to);
        let service = &mut self.services[index];
        let (Some(source), Some(target)) = (source, target) else { return };
        let Some(task) = service.youngest_on(from) else { return };

        service.presence.uncount(&service.group, source);
        let same_revision = true;
        service.presence.count(&service.group, target, same_revision);
        service.tasks.insert(task, to);

        let template = service.group.template;
        if let Some(at) = self.nodes.index_of(from) {
            self.nodes.release(at, template);
        }
        if let Some(at) = self.nodes.index_of(to) {
            self.nodes.reserve(at, template);
        }

        if let Some(load) = self.loads.get_mut(&from) {
            *load = load.saturating_sub(1);
        }
        *self.loads.entry(to).or_default() += 1;
        self.moved.insert(task, why);
    }

    fn relocations(self) -> Vec<Relocation> {
        let mut moves = Vec::new();
        for (id, why) in self.moved {
            let Some(task) = self.state.task(id) else { continue };
            let service =
                self.services.iter().find(|service| service.group.service == task.service);
            let to = service.and_then(|service| service.tasks.get(&id)).copied();
            // Skip tasks that end up on their current node.
            let Some(to) = to.filter(|to| *to != task.node) else { continue };
            moves.push(Relocation {
                service: task.service,
                slot: task.slot,
                task: id,
                from: task.node,
                to,
                why,
            });
        }
        moves.sort_by_key(|relocation| (relocation.service, relocation.slot));
        moves
    }
}
