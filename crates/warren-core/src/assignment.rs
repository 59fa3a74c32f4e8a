//! Assignments: the tasks that a node must run.

use crate::codec;
use crate::id::{CopyId, RevisionNumber, ServiceId, Slot, TaskId};
use crate::objects::node::Node;
use crate::objects::run::Cause;
use crate::objects::task::{Desired, Task};
use crate::prefetch::NextImage;
use crate::smoke::SmokeTest;
use crate::spec::{RestartCondition, RestartPolicy, ServiceName, Template, VolumeName};
use crate::state::State;
use crate::time::millis;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// What the cluster wants a node to do with one task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Want {
    /// Run the task, and restart it according to its policy.
    Run,
    /// Stop the task, report its exit and keep the stopped container.
    Stop,
    /// The task has exited. Keep the stopped container until the assignment disappears.
    Keep,
}

/// One task of a node, with everything that the node needs to run it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assignment {
    /// The task.
    pub task: TaskId,
    /// Its service.
    pub service: ServiceId,
    /// The service's name.
    pub name: ServiceName,
    /// Its slot.
    pub slot: Slot,
    /// The number of its revision.
    pub revision: RevisionNumber,
    /// The template that it runs.
    pub template: Template,
    /// When and how often the node restarts it.
    pub restart: RestartPolicy,
    /// How long it may take to become healthy, if its check has no start period.
    pub healthy_deadline: Duration,
    /// What it must do after each start to be ready, besides passing its own checks.
    pub smoke: SmokeTest,
    /// Whether the node must scan its mounts and, while it's on trial, its CPU time and its
    /// connections.
    pub watches_mounts: bool,
    /// The image of its successor, which the node must fetch while this task runs.
    pub next_image: Option<NextImage>,
    /// Its address.
    pub address: Ipv4Addr,
    /// What the node must do with it.
    pub want: Want,
    /// Its volumes with data. If one is missing, the node must not create it, because it would be
    /// empty.
    pub existing: Vec<VolumeName>,
    /// The copies to mount. Its other volumes are stored under their own names.
    pub copies: BTreeMap<VolumeName, CopyId>,
    /// Whether its service has a [`Scope`](crate::traffic::Scope), which must be in effect before
    /// the task starts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_scoped: bool,
    /// See [`State::names_in_release`]. The traffic view lacks those of services that a release has
    /// yet to create.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub app_names: BTreeSet<String>,
    /// Set if the task belongs to a run. The node then starts it at most once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunTerms>,
}

/// How a node treats the task of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunTerms {
    /// How long it may run. The node enforces this even without a leader.
    pub timeout: Option<Duration>,
    /// Whether its container only starts once a client has attached to it.
    pub is_attached: bool,
    /// Whether it's somebody's `warren run`. Its output may be a database dump, so it isn't
    /// archived.
    pub is_command: bool,
}

/// The tasks of one node.
pub type Assignments = BTreeMap<TaskId, Assignment>;

/// What the cluster wants a node to do with `task`. This is the only part of a task's changing
/// state that its node needs.
#[must_use]
pub fn want(task: &Task) -> Want {
    match (task.is_live(), task.desired) {
        (false, _) => Want::Keep,
        (true, Desired::Run | Desired::Drain { .. }) => Want::Run,
        (true, Desired::Stop { .. }) => Want::Stop,
    }
}

/// The assignments of `node` in `state`.
#[must_use]
pub fn assignments(state: &State, node: &Node) -> Assignments {
    state.tasks_on(node.id).filter_map(|task| Some((task.id, of(state, task)?))).collect()
}

/// The assignment of `task`. `None` if its service or revision is gone.
#[must_use]
pub fn of(state: &State, task: &Task) -> Option<Assignment> {
    let service = state.service(task.service)?;
    let run = service.runs.of_task(task.id);
    let never_restart =
        || RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() };
    let smoke = if task.slot.is_run() {
        SmokeTest::default()
    } else {
        service.smoke_test(task.revision, state.timings())
    };

    let template = service.template_of(task)?.into_owned();
    let watches_mounts = match run {
        // Watch runs that may belong to a release. Those have `Cause::Person` too, with the
        // release's author.
        Some(run) => {
            matches!(run.cause, Cause::Person(_)) && service.app.is_some() && template.writes_data()
        }
        None => !task.slot.is_run() && service.needs_scans(task.revision),
    };

    Some(Assignment {
        task: task.id,
        service: task.service,
        name: service.spec.name.clone(),
        slot: task.slot,
        revision: task.revision,
        template,
        restart: if run.is_some() { never_restart() } else { service.spec.restart.clone() },
        healthy_deadline: service.spec.update.healthy_deadline,
        smoke,
        watches_mounts,
        next_image: if task.slot.is_run() {
            None
        } else {
            state.next_image(service, task.revision)
        },
        address: task.address,
        want: want(task),
        existing: state.existing_volumes(task),
        copies: state.mounted_copies(task),
        is_scoped: service.spec.network.is_scoped(),
        app_names: service.app.as_ref().map(|app| state.names_in_release(app)).unwrap_or_default(),
        run: run.map(|run| RunTerms {
            timeout: run.timeout(),
            is_attached: run.attach.is_some(),
            is_command: matches!(run.cause, Cause::Command(_)),
        }),
    })
}

/// A digest of the task, revision, restart policy, checks, [`Want`], volumes and names of all
/// assignments. If the digests of manager and node differ, the two have diverged. The rest of an
/// assignment never changes.
///
/// It's the XOR of a SHA-256 per assignment, so that the leader can update it with [`toggle`]. That
/// detects accidents, not forgery.
#[must_use]
pub fn digest(assignments: &Assignments) -> [u8; 32] {
    assignments.values().fold([0xff; 32], toggle)
}

/// Adds `assignment` to a [`digest`], or removes it if the digest includes it.
#[must_use]
pub fn toggle(digest: [u8; 32], assignment: &Assignment) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(assignment.task.0.to_le_bytes());
    hash.update(assignment.revision.0.to_le_bytes());
    hash.update([match assignment.want {
        Want::Run => 0,
        Want::Stop => 1,
        Want::Keep => 2,
    }]);
    hash.update([u8::from(assignment.is_scoped), u8::from(assignment.watches_mounts)]);
    hash_restart(&mut hash, &assignment.restart);
    hash.update(millis(assignment.healthy_deadline).to_le_bytes());
    hash.update(codec::encode(&assignment.smoke).unwrap_or_default());
    hash.update(codec::encode(&assignment.next_image).unwrap_or_default());
    for id in assignment.copies.values() {
        hash.update(id.0.to_le_bytes());
    }
    for name in &assignment.existing {
        hash.update(name.as_str());
        hash.update([0]);
    }
    for name in &assignment.app_names {
        // Not 0, so that it can't pass for a volume's name.
        hash.update([1]);
        hash.update(name);
    }

    let hash: [u8; 32] = hash.finalize().into();
    std::array::from_fn(|i| digest[i] ^ hash[i])
}

fn hash_restart(hash: &mut Sha256, policy: &RestartPolicy) {
    hash.update([match policy.condition {
        RestartCondition::Any => 0,
        RestartCondition::OnFailure => 1,
        RestartCondition::Never => 2,
    }]);
    // Milliseconds, as in the messages of the session.
    for span in [policy.delay, policy.delay_max, policy.window] {
        hash.update(millis(span).to_le_bytes());
    }
    hash.update(policy.attempts.to_le_bytes());
    let stop_after = policy.on_disconnect.stop_after().map_or(0, millis);
    hash.update(stop_after.to_le_bytes());
}

/// What a node runs after hearing from no leader for `silence`: its assignments, except that tasks
/// stop whose `stop_after` has passed.
#[must_use]
pub fn without_leader(assignments: &Arc<Assignments>, silence: Duration) -> Arc<Assignments> {
    let must_stop = |assignment: &Assignment| {
        let stop_after = assignment.restart.on_disconnect.stop_after();
        assignment.want == Want::Run && stop_after.is_some_and(|span| span <= silence)
    };
    if !assignments.values().any(must_stop) {
        return Arc::clone(assignments);
    }

    let mut fenced = Assignments::clone(assignments);
    for assignment in fenced.values_mut().filter(|assignment| must_stop(assignment)) {
        assignment.want = Want::Stop;
    }
    Arc::new(fenced)
}

/// The next duration without a leader, longer than `silence`, after which [`without_leader`] stops
/// a task.
#[must_use]
pub fn next_stop(assignments: &Assignments, silence: Duration) -> Option<Duration> {
    let running = assignments.values().filter(|assignment| assignment.want == Want::Run);
    let spans = running.filter_map(|assignment| assignment.restart.on_disconnect.stop_after());
    spans.filter(|span| *span > silence).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Image, OnDisconnect};
    use proptest::prelude::*;

    fn assigned(id: u64, want: Want, stop_after: Option<u64>) -> (TaskId, Assignment) {
        let span = stop_after.map(Duration::from_secs);
        let on_disconnect = span.map_or(OnDisconnect::Keep, OnDisconnect::StopAfter);
        let assignment = Assignment {
            task: TaskId(id),
            service: ServiceId(1),
            name: ServiceName::parse("web").unwrap(),
            slot: Slot(1),
            revision: RevisionNumber(1),
            template: Template::new(Image::parse("web:v1").unwrap()),
            restart: RestartPolicy { on_disconnect, ..RestartPolicy::default() },
            healthy_deadline: Duration::from_secs(30),
            address: Ipv4Addr::LOCALHOST,
            want,
            run: None,
            is_scoped: false,
            app_names: [].into(),
            smoke: Default::default(),
            next_image: None,
            watches_mounts: false,
            existing: Vec::new(),
            copies: [].into(),
        };
        (TaskId(id), assignment)
    }

    proptest! {
        /// A disconnected node stops the tasks whose policy says so, and starts nothing.
        #[test]
        fn disconnected_node_stops_only_tasks_past_stop_after(
            tasks in prop::collection::vec(
                (
                    prop::sample::select(vec![Want::Run, Want::Stop, Want::Keep]),
                    prop::option::of(10u64..60),
                ),
                0..8,
            ),
            silence in 0u64..80,
        ) {
            let all = tasks.iter().zip(1..).map(|((want, after), id)| assigned(id, *want, *after));
            let all: Arc<Assignments> = Arc::new(all.collect());
            let silence = Duration::from_secs(silence);
            let left = without_leader(&all, silence);
            for (id, assignment) in all.iter() {
                let after = assignment.restart.on_disconnect.stop_after();
                let over = after.is_some_and(|span| span <= silence);
                let stops = assignment.want == Want::Run && over;
                let want = if stops { Want::Stop } else { assignment.want };
                prop_assert_eq!(&left[id], &Assignment { want, ..assignment.clone() });
            }
            if let Some(next) = next_stop(&all, silence) {
                prop_assert!(next > silence && without_leader(&all, next) != left);
            }
            prop_assert_eq!(without_leader(&all, Duration::ZERO), all);
        }
    }

    #[test]
    fn digest_covers_restart_policy() {
        let of = |after| digest(&[assigned(1, Want::Run, after)].into());
        assert_ne!(of(None), of(Some(10)));
        assert_ne!(of(Some(10)), of(Some(11)));
    }

    #[test]
    fn digest_covers_existing_volumes() {
        let (task, mut assignment) = assigned(1, Want::Run, None);
        let before = digest(&[(task, assignment.clone())].into());
        assignment.existing = vec![VolumeName::parse("data").unwrap()];
        assert_ne!(digest(&[(task, assignment)].into()), before);
    }
}
