//! Chooses the nodes for an app's new volumes.
//!
//! An app whose data is on two nodes is down when either is, so its volumes stay together. Peers
//! are the exception: they replicate their data in order to survive the loss of a node.

use super::{Group, ImageFit, NodeSet, Obstacle, Presence, filter};
use crate::id::{NodeId, RevisionNumber, ServiceId, Slot};
use crate::objects::app::Member;
use crate::objects::service::Service;
use crate::observed::Observed;
use crate::spec::{Mode, MountKind, VolumeName};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A node has fewer addresses than this, so counting more tasks would change nothing.
const TASKS_MAX: u32 = 256;

/// Members that must run on one node, because they're connected by the volumes that they mount.
pub(crate) struct Linked {
    pub(crate) volumes: BTreeSet<VolumeName>,
    /// Their indexes. There is at least one.
    pub(crate) members: Vec<usize>,
}

impl Linked {
    /// The node of those of the volumes that exist.
    pub(crate) fn home(&self, state: &State) -> Option<NodeId> {
        self.volumes.iter().find_map(|name| state.volume(name)?.node)
    }
}

/// Sets [`Member::home`] for the members with volumes. It stays absent where no node fits.
pub fn choose_homes(state: &State, observed: &Observed, members: &mut [Member]) {
    let mut nodes = without_members(state, members).with_outages(observed);

    // Existing data comes first, because new volumes follow it.
    let mut groups = linked(state, members.iter());
    groups.sort_by_key(|group| group.home(state).is_none());

    for group in groups {
        let home = group.home(state).or_else(|| best_node(state, &nodes, members, &group));
        for index in group.members {
            members[index].home = home;
            if let Some(node) = home.and_then(|home| nodes.index_of(home)) {
                reserve(&mut nodes, node, &members[index]);
            }
        }
    }
}

/// The nodes that a volume could move to, best first. Its tasks may not fit on all of them.
#[must_use]
pub fn rank_new_homes(state: &State, name: &VolumeName) -> Vec<NodeId> {
    let Some(volume) = state.volume(name) else { return Vec::new() };

    // Replicas and peers have the same image as the volume's own tasks.
    let users: Vec<_> =
        state.services().filter(|service| service.spec.template.may_mount(name)).collect();
    let is_peer = |service: &Arc<Service>| {
        let template = &service.spec.template;
        template.writes_data()
            && users
                .iter()
                .any(|user| user.app == service.app && user.spec.template.image == template.image)
    };
    let app_volumes =
        state.volumes().filter(|other| other.app.is_some() && other.app == volume.app);
    let app_homes: BTreeSet<_> = app_volumes.filter_map(|other| other.node).collect();

    let others = state.nodes().filter(|node| node.is_open() && Some(node.id) != volume.node);
    let mut nodes: Vec<_> = others.map(|node| node.id).collect();
    nodes.sort_by_cached_key(|node| {
        let tasks = || state.tasks_on(*node).filter(|task| task.is_live());

        // In order of priority. The lowest wins.
        let peers = tasks().filter(|task| state.service(task.service).is_some_and(is_peer)).count();
        let lacks_data = !app_homes.contains(node);
        (peers, lacks_data, tasks().count())
    });
    nodes
}

/// The first of some new tasks, given by their services, that doesn't fit on `node` after those
/// before it.
pub(crate) fn first_misfit<'s>(
    state: &State,
    node: NodeId,
    tasks: &[&'s Service],
) -> Option<(&'s Service, Obstacle)> {
    let mut nodes = without_members(state, &[]);
    let index = nodes.index_of(node)?;

    for (position, service) in tasks.iter().enumerate() {
        let spec = &service.spec;
        let group = Group {
            service: service.id,
            revision: service.current,
            template: &spec.template,
            placement: &spec.placement,
            image: ImageFit::new(state, &spec.template, &spec.placement),
            near: BTreeSet::new(),
        };

        let existing =
            state.tasks_of(service.id).filter(|task| task.is_wanted()).map(|task| task.node);
        let arrived_count = tasks[..position].iter().filter(|other| other.id == service.id).count();
        let occupied: Vec<_> = existing.chain(std::iter::repeat_n(node, arrived_count)).collect();
        let presence = Presence::default().beside(occupied);

        if let Some(obstacle) = filter::obstacle(&group, nodes.at(index), &presence) {
            return Some((service, obstacle));
        }
        nodes.reserve(index, &spec.template);
    }
    None
}

/// The connected components of members and their volumes.
pub(crate) fn linked<'m>(state: &State, members: impl Iterator<Item = &'m Member>) -> Vec<Linked> {
    let mut groups: Vec<Linked> = Vec::new();
    for (index, member) in members.enumerate() {
        let own = binding_volumes(state, member);
        if own.is_empty() {
            continue;
        }

        let mut merged = Linked { volumes: own.clone(), members: vec![index] };
        for other in groups.extract_if(.., |other| !other.volumes.is_disjoint(&own)) {
            merged.volumes.extend(other.volumes);
            merged.members.extend(other.members);
        }
        groups.push(merged);
    }
    groups
}

/// The volumes that tie all of a member's tasks to one node. Replicas with a volume each are left
/// to the scheduler.
fn binding_volumes(state: &State, member: &Member) -> BTreeSet<VolumeName> {
    let is_single = member.spec.mode == Mode::Replicated { replicas: 1 };
    let kinds = member.spec.template.mounts.iter().map(|mount| &mount.kind);
    kinds
        .filter(|kind| is_single || matches!(kind, MountKind::Volume(_)))
        .filter_map(|kind| kind.volume(Slot(1)))
        .filter(|name| state.volume(name).is_none_or(|volume| volume.node.is_some()))
        .collect()
}

/// The free resources of the nodes, if the members had no tasks yet.
fn without_members<'s>(state: &'s State, members: &[Member]) -> NodeSet<'s> {
    let mut nodes = NodeSet::empty(state.nodes().map(Arc::as_ref));
    for service in state.services() {
        // The tasks of a member without volumes may stay where they are.
        let member = members.iter().find(|member| member.spec.name == service.spec.name);
        if member.is_some_and(|member| !binding_volumes(state, member).is_empty()) {
            continue;
        }

        for task in state.tasks_of(service.id).filter(|task| task.is_live()) {
            if let Some(index) = nodes.index_of(task.node) {
                nodes.reserve(index, &service.spec.template);
            }
        }
    }
    nodes
}

fn best_node(
    state: &State,
    nodes: &NodeSet<'_>,
    members: &[Member],
    group: &Linked,
) -> Option<NodeId> {
    let is_peer =
        |other: &&Member| group.members.iter().any(|index| members[*index].is_peer_of(other));

    let mut candidates: Vec<usize> = (0..nodes.len()).collect();
    candidates.sort_by_cached_key(|index| {
        let info = nodes.at(*index);
        let residents = || members.iter().filter(|member| member.home == Some(info.node.id));

        // In order of priority. The lowest wins.
        let peers = residents().filter(is_peer).count();
        let lacks_data = residents().next().is_none();
        let tasks = state.tasks_on(info.node.id).filter(|task| task.is_live()).count();
        (info.is_cut_off, peers, lacks_data, tasks)
    });

    let best = candidates.into_iter().find(|index| {
        let mut trial = nodes.only(*index);
        group.members.iter().all(|member| try_reserve(state, &mut trial, &members[*member]))
    })?;
    Some(nodes.at(best).node.id)
}

/// Adds a member's tasks to a set with one node. Returns whether they fit.
fn try_reserve(state: &State, node: &mut NodeSet<'_>, member: &Member) -> bool {
    let spec = &member.spec;
    let group = Group {
        // The service may not exist yet, and filters don't read these two.
        service: ServiceId(0),
        revision: RevisionNumber(0),
        template: &spec.template,
        placement: &spec.placement,
        image: ImageFit::new(state, &spec.template, &spec.placement),
        near: BTreeSet::new(),
    };

    for _ in 0..task_count(member) {
        if filter::obstacle(&group, node.at(0), &Presence::default()).is_some() {
            return false;
        }
        node.reserve(0, &spec.template);
    }
    true
}

fn reserve(nodes: &mut NodeSet<'_>, node: usize, member: &Member) {
    for _ in 0..task_count(member) {
        nodes.reserve(node, &member.spec.template);
    }
}

/// A job needs room for one run.
fn task_count(member: &Member) -> u32 {
    member.spec.mode.replicas().unwrap_or(1).clamp(1, TASKS_MAX)
}
