//! Apps: services that are released and rolled back together (ADR-034).

use crate::command::Guard;
use crate::hazard::Consent;
use crate::id::{NodeId, RevisionNumber, RolloutId};
use crate::objects::actor::Actor;
use crate::objects::data_step::DataStep;
use crate::objects::service::Service;
use crate::spec::{
    AppName, HostName, IngressRoute, Mode, Mount, MountKind, Order, PublishedPort, SafetyChecks,
    ServiceName, ServiceSpec, VolumeName,
};
use crate::time::{ClusterTime, WallTime};
use crate::variants::unknown_variant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use strum::{Display, EnumString, VariantNames};

/// The number of releases that an app keeps, besides the last one that succeeded.
pub const RELEASES_KEPT: usize = 10;
/// The maximum number of services in an app. A release is one log entry.
pub const MEMBERS_MAX: usize = 100;
/// The label of the secrets and configs that were uploaded with an app's releases. Its value is the
/// app's name.
pub const APP_LABEL: &str = "warren.app";

/// A group of services with a history of releases.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct App {
    /// Its name.
    pub name: AppName,
    /// The node that runs all of it, if it's tied to one.
    pub node: Option<HostName>,
    /// The Git remote of the last project that has had one, as `HOST/PATH`. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub git_remote: String,
    /// Its releases, oldest first. There is at least one, and only the last can be in progress.
    pub releases: Vec<Arc<Release>>,
}

/// One service as a release wants it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Its spec.
    pub spec: ServiceSpec,
    /// The members that the release waits for before it changes this one.
    pub after: Vec<(ServiceName, Condition)>,
    /// Whether it's a job that the release runs, such as a migration.
    pub runs: bool,
    /// Whether an existing service keeps its number of replicas.
    pub keeps_replicas: bool,
    /// Volumes that the app doesn't own, and that aren't deleted with it. Those that it mounts must
    /// exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub external_volumes: Vec<VolumeName>,
    /// The routes of its spec that came from `--route`, as they were given. Clients repeat them in
    /// the next release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_routes: Vec<IngressRoute>,
    /// The node for its new volumes, as [`choose_homes`](crate::scheduler::choose_homes) proposes
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<NodeId>,
    /// The dependencies that it doesn't wait for unless the release changes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub optional: Vec<ServiceName>,
    /// The dependencies whose update restarts it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts_with: Vec<ServiceName>,
    /// The hostname that it had under Compose, unless its file has one. RabbitMQ and others file
    /// their data under it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted_hostname: Option<String>,
    /// Whether its spec's `command` is a compose file's `entrypoint`, which also wraps one-off
    /// commands. In a manifest, that's usually the whole program.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_entrypoint: bool,
}

/// When a dependency counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Condition {
    /// All of its tasks run the new version.
    Started,
    /// They're also ready.
    Ready,
    /// Its run has succeeded.
    Completed,
}

/// One attempt to bring an app to a new set of specs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    /// Its number within the app, from 1.
    pub number: u32,
    /// Who started it.
    pub by: Actor,
    /// The reason, in their words.
    pub reason: String,
    /// The release that it returns to, if it's a rollback.
    pub restores: Option<u32>,
    /// One step for each member. Each comes after those of its dependencies.
    pub steps: Vec<Step>,
    /// The services that are deleted once it has succeeded.
    pub removed: Vec<ServiceName>,
    /// The published ports that it gives to another service. They return if it fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved_ports: Vec<MovedPort>,
    /// The volumes that it saves before any step or, if it's a rollback, restores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub data: BTreeMap<VolumeName, DataStep>,
    /// The hazards that its author has accepted. Each step checks them again when it's due.
    #[serde(default, skip_serializing_if = "Consent::is_empty")]
    pub consent: Consent,
    /// The member that failed, and why.
    pub failure: Option<(ServiceName, String)>,
    /// Whether that was the smoke test of the app's pages after the last step.
    pub has_failed_smoke_test: bool,
    /// Why the app doesn't work, although it was rolled back or this is a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// Changes with each transition, so that a stale one is refused. See [`Guard`].
    pub seq: u64,
    /// The time of its last transition.
    pub changed: ClusterTime,
    /// When it started.
    pub started: WallTime,
    /// How and when it ended.
    pub end: Option<(Outcome, WallTime)>,
}

/// A published port, as it was before a release gave it to another service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MovedPort {
    /// The service that had it.
    pub from: ServiceName,
    /// Its entry in that service's spec.
    pub port: PublishedPort,
}

/// What a release does with one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The member.
    pub member: Member,
    /// The safety checks of its rollout, if the user has overruled the member's for this release.
    pub once: Option<SafetyChecks>,
    /// The spec to return to if the release fails. Absent for a new service.
    pub before: Option<ServiceSpec>,
    /// Whether this release, or one that it replaced, has changed the service.
    pub is_applied: bool,
    /// Whether the service gets new tasks although its template stays.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
    /// How far it is.
    pub progress: Progress,
    /// Since when.
    pub since: ClusterTime,
    /// The revision that the member's spec became.
    pub revision: Option<RevisionNumber>,
    /// The rollout of that revision.
    pub rollout: Option<RolloutId>,
    /// The number of the run that the release started.
    pub run: Option<u32>,
    /// Why the service was kept.
    pub detail: String,
}

/// The progress of a [`Step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Progress {
    /// The service already is as it should be.
    Unchanged,
    /// It waits for its dependencies.
    Pending,
    /// Its old tasks were stopped for a migration.
    Stopped,
    /// It has its new spec, and the rollout isn't over.
    Updating,
    /// It's a job, and its run isn't over.
    Running,
    /// It succeeded.
    Done,
    /// It's returning to its previous spec.
    Reverting,
    /// It has its previous spec again, or was deleted if it had none.
    Reverted,
    /// It keeps its new spec although the release failed.
    Kept,
}

/// How a release ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Outcome {
    /// Every member runs as the release wants.
    Succeeded,
    /// It failed, and every service is as it was before.
    RolledBack,
    /// It failed, and some services were [kept](Progress::Kept).
    PartlyRolledBack,
    /// It failed, and everything was left as it is: it was the first, or a job's `failure_action`
    /// is `pause`.
    Failed,
    /// Another release replaced it, or somebody updated one of its services.
    Superseded,
}

/// A change of an app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AppChange {
    /// Starts a release, unless the app already is like that. It replaces one that's in progress.
    Release {
        /// The number of the app's last release as the author saw it, or 0 if it had none. Absent:
        /// any.
        expect: Option<u32>,
        /// All services of the app, in any order.
        members: Vec<Member>,
        /// The node to remember for later releases.
        node: Option<HostName>,
        /// The Git remote of its project, or empty.
        git_remote: String,
        /// Whether services that aren't members may be deleted.
        prune: bool,
        /// The reason, in the user's words.
        reason: String,
    },
    /// Starts a release with the members of an earlier one, and runs no jobs.
    Rollback {
        /// The number of the app's last release as the author saw it, or 0 if it had none. Absent:
        /// any.
        expect: Option<u32>,
        /// That release. By default, the one that succeeded before the current one.
        to: Option<u32>,
        /// Whether volumes return to the snapshots that later releases have taken.
        with_data: bool,
    },
    /// Moves the release in progress on, as planned.
    Advance {
        /// The number of the release.
        release: u32,
        /// Refuses it if the release has changed since the plan.
        guard: Guard,
        /// What happens.
        to: Transition,
    },
    /// Stops or starts some of its services. Their specs stay.
    SetStopped {
        /// The services.
        services: Vec<ServiceName>,
        /// Whether they stop.
        stopped: bool,
    },
    /// Ties an app that has no data left on its lost node to this one.
    Move(NodeId),
    /// Deletes the app and its services. Volumes stay.
    Remove,
}

/// A transition of a release. Members are named by the index of their step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transition {
    /// Starts the transfers of its [`DataStep`]s.
    CopyData,
    /// Does what it takes for a step to have this progress.
    Step(usize, Progress),
    /// Leaves a service as it is during a rollback, for this reason.
    Keep(usize, String),
    /// The release has failed, because of this member.
    Fail(usize, String),
    /// The same, because a page of the app has failed the smoke test after the last step.
    FailSmokeTest(usize, String),
    /// Going back hasn't made the app work, for this reason.
    NoteOutage(String),
    /// The release is over.
    End(Outcome),
}

/// What happened to an app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AppEvent {
    /// The release with this number started.
    Started(u32),
    /// It failed, for this reason.
    Failed(u32, String),
    /// It ended.
    Ended(u32, Outcome),
    /// Its source has applied this commit.
    Commit(String),
    /// Somebody did this to its source, in one word.
    Source(String),
    /// The app was deleted.
    Removed,
}

impl App {
    /// The release in progress.
    #[must_use]
    pub fn active_release(&self) -> Option<&Arc<Release>> {
        self.releases.last().filter(|release| release.end.is_none())
    }

    /// The release that a rollback returns to: `to`, or the one that succeeded before the current
    /// one. A second rollback goes further back, rather than undoing the first.
    #[must_use]
    pub fn previous(&self, to: Option<u32>) -> Option<&Arc<Release>> {
        if let Some(to) = to {
            return self.succeeded().find(|release| release.number == to);
        }

        let current =
            self.releases.last().filter(|last| last.outcome() == Some(Outcome::Succeeded));
        let below = current.map_or(u32::MAX, |current| current.restores.unwrap_or(current.number));
        self.succeeded().find(|release| release.number < below)
    }

    /// The releases that succeeded, newest first.
    pub fn succeeded(&self) -> impl Iterator<Item = &Arc<Release>> {
        self.releases.iter().rev().filter(|release| release.outcome() == Some(Outcome::Succeeded))
    }
}

impl Release {
    /// How it ended. `None` while it's in progress.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.end.map(|(outcome, _)| outcome)
    }

    /// Whether it's a rollback that includes data.
    #[must_use]
    pub fn restores_data(&self) -> bool {
        self.restores.is_some() && !self.data.is_empty()
    }

    /// Whether it has failed, and the app isn't completely as it was.
    pub(crate) fn has_left_changes(&self) -> bool {
        matches!(self.outcome(), Some(Outcome::Failed | Outcome::PartlyRolledBack))
            || self.outage.is_some()
    }

    /// Whether it wants the same as `old`, apart from `advance` and from numbers of replicas that
    /// it doesn't set.
    #[must_use]
    pub fn has_members_of(&self, old: &Self) -> bool {
        let is_same = |step: &Step| {
            let old_step = old.step(&step.member.spec.name);
            old_step.is_some_and(|(_, old_step)| step.member.is_repeat_of(&old_step.member))
        };
        self.steps.len() == old.steps.len() && self.steps.iter().all(is_same)
    }

    /// The volumes that any of its members marks as external.
    pub fn external_volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.steps.iter().flat_map(|step| &step.member.external_volumes)
    }

    /// Whether any of its members marks this volume as external.
    #[must_use]
    pub fn is_external(&self, volume: &VolumeName) -> bool {
        self.external_volumes().any(|external| external == volume)
    }

    /// The index of the step that has most likely broken `front`, among those that `is_candidate`
    /// accepts.
    pub(crate) fn suspect_for(
        &self,
        front: &ServiceName,
        is_candidate: impl Fn(&Step) -> bool,
    ) -> Option<usize> {
        let (_, front) = self.step(front)?;

        // In order of priority: it got new tasks, is the front itself, is its dependency, can be
        // undone safely.
        let likelihood = |step: &Step| {
            let name = &step.member.spec.name;
            let is_front = *name == front.member.spec.name;
            (
                step.changes_template(),
                is_front,
                front.member.depends_on(name),
                !step.changes_image_of_data(),
            )
        };
        let candidates = self.steps.iter().enumerate().filter(|(_, step)| is_candidate(step));
        candidates.max_by_key(|(_, step)| likelihood(step)).map(|(index, _)| index)
    }

    /// The step of a service, with its index.
    #[must_use]
    pub fn step(&self, name: &ServiceName) -> Option<(usize, &Step)> {
        self.steps.iter().enumerate().find(|(_, step)| step.member.spec.name == *name)
    }
}

impl Member {
    /// A member without dependencies, which sets its number of replicas.
    #[must_use]
    pub const fn new(spec: ServiceSpec) -> Self {
        Self {
            spec,
            after: Vec::new(),
            runs: false,
            keeps_replicas: false,
            external_volumes: Vec::new(),
            restarts_with: Vec::new(),
            optional: Vec::new(),
            home: None,
            adopted_hostname: None,
            has_entrypoint: false,
            added_routes: Vec::new(),
        }
    }

    /// Whether both look like members of one replicated store, such as etcd: they have the same
    /// image and separate data, and neither waits for the other.
    #[must_use]
    pub fn is_peer_of(&self, other: &Self) -> bool {
        self.spec.template.image == other.spec.template.image
            && self.is_independent_of(other)
            && other.is_independent_of(self)
    }

    /// Whether it's a long-running service that doesn't wait for `other`, and has data that `other`
    /// doesn't mount.
    fn is_independent_of(&self, other: &Self) -> bool {
        let other_mounts = &other.spec.template.mounts;
        // A web server and its worker each get a per-task volume if their image has a `VOLUME`.
        let is_own_data = |mount: &Mount| {
            mount.holds_data()
                && !matches!(mount.kind, MountKind::VolumePerTask(_))
                && !other_mounts.iter().any(|other| other.kind.is_same(&mount.kind))
        };

        self.spec.mode != Mode::Job
            && !self.depends_on(&other.spec.name)
            && self.spec.template.mounts.iter().any(is_own_data)
    }

    /// Whether it waits for the service `name`.
    #[must_use]
    pub fn depends_on(&self, name: &ServiceName) -> bool {
        self.after.iter().any(|(other, _)| other == name)
    }

    /// Compares two members for [`Release::has_members_of`].
    fn is_repeat_of(&self, old: &Self) -> bool {
        let keeps_replicas = self.keeps_replicas || self.spec.autoscale.is_some();
        let mode = if keeps_replicas { self.spec.mode } else { old.spec.mode };
        let old_spec = ServiceSpec { mode, advance: self.spec.advance, ..old.spec.clone() };

        old_spec == self.spec
            && old.after == self.after
            && old.added_routes == self.added_routes
            && old.external_volumes == self.external_volumes
    }
}

impl Step {
    /// Whether the service has data, and gets another image. That may convert its files to another
    /// format.
    #[must_use]
    pub fn changes_image_of_data(&self) -> bool {
        let new = &self.member.spec.template;
        let old = self.before.as_ref().map(|before| &before.template);
        new.writes_data() && old.is_some_and(|old| !old.has_image_of(new))
    }

    /// Whether the service gets other published ports or routes.
    pub(crate) fn changes_ports(&self) -> bool {
        let new = &self.member.spec;
        self.before
            .as_ref()
            .is_none_or(|old| old.publish != new.publish || old.routes != new.routes)
    }

    /// Whether it stops the tasks that `service` has now, which may be those of an unfinished
    /// release.
    pub(crate) fn replaces_tasks_of(&self, service: &Service) -> bool {
        self.is_restart || service.spec.loses_tasks_to(&self.member.spec)
    }

    /// Whether the service has to stop before `job` runs, because it can't run beside its
    /// successor.
    pub(crate) fn stops_for(&self, job: &Self) -> bool {
        let update = &self.member.spec.update;
        self.member.depends_on(&job.member.spec.name)
            && self.changes_template()
            && update.order == Order::StopFirst
            && update.approve.is_none()
    }

    /// Whether the service gets other tasks.
    #[must_use]
    pub fn changes_template(&self) -> bool {
        self.before.as_ref().is_none_or(|before| before.template != self.member.spec.template)
    }
}

impl AppEvent {
    /// What happened, as one word.
    #[must_use]
    pub fn code(&self) -> String {
        match self {
            Self::Started(_) => "release-started".to_owned(),
            Self::Failed(..) => "release-failing".to_owned(),
            Self::Ended(_, outcome) => format!("release-{outcome}"),
            Self::Commit(_) => "commit".to_owned(),
            Self::Source(word) => format!("source-{word}"),
            Self::Removed => "removed".to_owned(),
        }
    }
}

impl fmt::Display for AppEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(number) => write!(f, "release {number} started"),
            Self::Failed(number, why) => write!(f, "release {number} failed: {why}"),
            Self::Ended(number, outcome) => write!(f, "release {number} ended as {outcome}"),
            Self::Commit(id) => write!(f, "commit {id:.12} seen"),
            Self::Source(word) => write!(f, "source {word}"),
            Self::Removed => f.write_str("removed"),
        }
    }
}
