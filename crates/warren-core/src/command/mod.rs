//! The commands that change the replicated state. A command says what its author wants and which
//! state they based it on. [`crate::State::apply`] checks this again, and refuses the command if it
//! no longer holds.

mod applied;
mod consent;
mod feature_level;
mod guard;
mod rejection;
pub mod request;
mod rollout_action;
mod tasks;
mod witnessed;

pub use applied::{Applied, Record};
pub use guard::Guard;
pub use rejection::Rejection;
pub use rollout_action::RolloutAction;
pub use tasks::{Placing, TaskEdge};
pub use witnessed::Witnessed;

use crate::feature_level::FeatureLevel;
use crate::hazard::Consent;
use crate::id::{
    CopyId, Generation, HookCallId, LogIndex, NodeId, RevisionNumber, RolloutId, ServiceId, TaskId,
};
use crate::objects::app::AppChange;
use crate::objects::backup::BackupChange;
use crate::objects::baseline::BaselineChange;
use crate::objects::certificate::CertificateChange;
use crate::objects::credentials::{AccessToken, JoinToken, Trust};
use crate::objects::image::{Digest, PushedImage};
use crate::objects::node::{Availability, NodeFacts, Role};
use crate::objects::notification::NotificationChange;
use crate::objects::registry::{LoginChange, RegistryPrefix};
use crate::objects::run::RunChange;
use crate::objects::scaling::ScaleChange;
use crate::objects::secret::{NewVersion, Resealed};
use crate::objects::service::{Actor, Freeze};
use crate::objects::task::StopReason;
use crate::objects::transfer::TransferChange;
use crate::objects::volume::VolumeChange;
use crate::objects::volume_copy::CopyChange;
use crate::rollout::{Back, Transition};
use crate::spec::{
    AnalysisTemplate, AppName, FileKind, FileName, FileVersion, Image, LabelKey, MetricName,
    PinnedImage, RoleName, ServiceSpec, VolumeName,
};
use crate::state::cluster::ClusterId;
use crate::time::{ClusterTime, WallTime};
use crate::timings::Timings;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A committed command with its log position and time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Its position in the log. The commands of one batch share it.
    pub index: LogIndex,
    /// The cluster time that the leader gave it.
    pub at: ClusterTime,
    /// The time on the leader's wall clock, for display.
    pub wall: WallTime,
    /// The command.
    pub command: Command,
}

/// A change of the replicated state.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    /// Creates the cluster. This is the first command of a log.
    InitCluster {
        /// The random ID of the cluster.
        id: ClusterId,
        /// The DNS zone of the cluster's services, without dots at the ends.
        zone: String,
        /// The address range from which nodes get their subnets.
        pool: Ipv4Net,
        /// The cluster's fixed timeouts and delays.
        timings: Timings,
    },
    /// Advances cluster time, and changes nothing else.
    Checkpoint,
    /// Applies a command idempotently: if the same request was applied before, returns the earlier
    /// result.
    Once {
        /// The idempotency key.
        request: request::Request,
        /// The command to apply.
        command: Box<Command>,
    },
    /// Applies a command although it has hazards.
    Accepting {
        /// The hazards that its author accepts.
        consent: Consent,
        /// The command to apply.
        command: Box<Command>,
    },
    /// Creates a service.
    CreateService {
        /// The spec of the service.
        spec: Box<ServiceSpec>,
        /// Who sent the command.
        by: Actor,
    },
    /// Replaces the spec of a service. The name cannot change.
    UpdateService {
        /// The service.
        service: ServiceId,
        /// The generation that the author read.
        expect: Generation,
        /// The new spec.
        spec: Box<ServiceSpec>,
        /// Who sent the command.
        by: Actor,
        /// The reason, in the user's words.
        cause: String,
    },
    /// Changes the number of replicas of a service.
    ScaleService {
        /// The service.
        service: ServiceId,
        /// The generation that the author read, if it matters to them.
        expect: Option<Generation>,
        /// The new number.
        replicas: u32,
        /// Who sent the command.
        by: Actor,
    },
    /// Changes the number of replicas of a service that has `autoscale`.
    Autoscale {
        /// The service.
        service: ServiceId,
        /// The change.
        change: ScaleChange,
    },
    /// Replaces every task by an identical one, within the update limits.
    RestartService {
        /// The service.
        service: ServiceId,
        /// Who sent the command.
        by: Actor,
    },
    /// The same for a service that hasn't recovered from a restart of its database.
    RestartClient {
        /// The service.
        service: ServiceId,
        /// Its generation when this was planned.
        expect: Generation,
        /// The reason, as text.
        cause: String,
    },
    /// Starts to delete a service.
    DeleteService {
        /// The service.
        service: ServiceId,
        /// Who sent the command.
        by: Actor,
    },
    /// Marks the revision that every slot runs as stable.
    AcceptRevision {
        /// The service.
        service: ServiceId,
        /// The generation that the plan is based on.
        expect: Generation,
        /// The revision.
        revision: RevisionNumber,
    },
    /// Changes the baseline of a service.
    ChangeBaseline {
        /// The service.
        service: ServiceId,
        /// When the baseline began, which tells it from a later one.
        since: ClusterTime,
        /// The change.
        change: BaselineChange,
    },
    /// Deletes the record of a deleted service after all of its tasks have exited.
    ForgetService {
        /// The service.
        service: ServiceId,
    },
    /// Creates tasks: all of them, or none.
    PlaceTasks {
        /// The service.
        service: ServiceId,
        /// The generation that the plan is based on.
        expect: Generation,
        /// The tasks.
        placements: Vec<Placing>,
    },
    /// Moves tasks of a service to other nodes, within the update limits. Earlier moves continue.
    MoveTasks {
        /// The service.
        service: ServiceId,
        /// The generation that the plan is based on.
        expect: Generation,
        /// The tasks, each with its new node.
        moves: BTreeMap<TaskId, NodeId>,
        /// Who sent the command.
        by: Actor,
    },
    /// Takes tasks out of traffic, so that they can stop later.
    DrainTasks {
        /// The service.
        service: ServiceId,
        /// The generation that the plan is based on.
        expect: Generation,
        /// The tasks.
        tasks: Vec<TaskId>,
        /// The reason.
        reason: StopReason,
    },
    /// Stops tasks that got no traffic or that have been drained.
    StopTasks {
        /// The tasks.
        tasks: Vec<TaskId>,
        /// The reason, for tasks that were not drained before.
        reason: StopReason,
    },
    /// Marks tasks as lost because their node or its runtime is down.
    LoseTasks {
        /// The node, which must still be down unless `runtime_down` is set.
        node: NodeId,
        /// Whether the node is up, but can't stop them.
        runtime_down: bool,
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// Deletes the records of ended tasks.
    ForgetTasks {
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// Reports from a node about its tasks.
    ReportTasks {
        /// The node.
        node: NodeId,
        /// The phase changes, in the order in which they happened.
        edges: Vec<TaskEdge>,
    },
    /// Records events about running tasks.
    NoteIncidents {
        /// The tasks, and what happened to each.
        incidents: Vec<(TaskId, crate::objects::task::Incident)>,
    },
    /// Registers a node, or updates what it reports about itself.
    RegisterNode {
        /// The key fingerprint that the node keeps.
        key: String,
        /// Its role.
        role: Role,
        /// What the node reports about itself.
        facts: Box<NodeFacts>,
        /// The subnet that the node asks for, if only the node can know which ones are free there.
        subnet: Option<Ipv4Net>,
        /// Labels that the node sets for itself.
        labels: BTreeMap<LabelKey, String>,
    },
    /// Marks a node as up or down.
    SetNodeUp {
        /// The node.
        node: NodeId,
        /// Whether the lease of the node is valid.
        up: bool,
    },
    /// Allows tasks on a node, or drains it.
    SetAvailability {
        /// The node.
        node: NodeId,
        /// The new availability.
        availability: Availability,
        /// For a drain: how long services may keep tasks there that they still need. No limit if
        /// absent.
        within: Option<Duration>,
        /// Who sent the command.
        by: Actor,
    },
    /// Changes a node's labels.
    LabelNode {
        /// The node.
        node: NodeId,
        /// Labels to set.
        set: BTreeMap<LabelKey, String>,
        /// Labels to delete.
        remove: BTreeSet<LabelKey>,
        /// Who sent the command.
        by: Actor,
    },
    /// Moves a rollout to its next state, as planned.
    MoveRollout {
        /// The service.
        service: ServiceId,
        /// The rollout.
        rollout: RolloutId,
        /// Refuses it if the rollout has changed since the plan.
        guard: Guard,
        /// The transition.
        to: Transition,
    },
    /// Applies a person's decision about a rollout.
    SteerRollout {
        /// The service.
        service: ServiceId,
        /// The rollout that it's about. If another one has started since, nothing changes. Absent:
        /// the latest.
        rollout: Option<RolloutId>,
        /// The decision.
        steer: RolloutAction,
        /// Who sent the command.
        by: Actor,
    },
    /// Rolls back: ends the current rollout, or starts one to an earlier revision.
    RollbackService {
        /// The service.
        service: ServiceId,
        /// The rollout to undo. If it's already undone, nothing changes. Absent: the latest that
        /// can be.
        rollout: Option<RolloutId>,
        /// The revision to return to. If absent, the previous stable revision.
        to: Option<RevisionNumber>,
        /// How traffic returns, if a rollout is in progress.
        back: Back,
        /// Who sent the command.
        by: Actor,
        /// The reason, in the user's words.
        reason: String,
    },
    /// Starts the queued update after the rollout before it has ended.
    StartQueued {
        /// The service.
        service: ServiceId,
        /// The generation that the plan is based on.
        expect: Generation,
    },
    /// Freezes rollouts, or ends a freeze.
    SetFreeze {
        /// The service. If absent, all services.
        service: Option<ServiceId>,
        /// The reason. Absent to end the freeze.
        reason: Option<String>,
        /// Who sent the command.
        by: Actor,
        /// The freeze that the author saw, if any. If another one applies by now, nothing changes.
        seen: Option<Freeze>,
    },
    /// Records that hooks have responded, or that the leader gave up calling them.
    SettleHookCalls {
        /// The calls, each with its error, if any.
        results: Vec<(HookCallId, Option<String>)>,
        /// The responses of hooks that refused, shown to users who may deploy.
        said: BTreeMap<HookCallId, String>,
    },
    /// Sets or replaces the CA and the seal key of the cluster.
    SetTrust {
        /// The new CA and seal key.
        trust: Box<Trust>,
        /// The certificate of the replaced CA, in DER. Empty for the first CA.
        #[serde(with = "serde_bytes")]
        replaces: Vec<u8>,
        /// Who sent the command.
        by: Actor,
    },
    /// Replaces the content of secrets by the same content, sealed with the current seal key.
    ResealSecrets {
        /// The secrets.
        secrets: Vec<Resealed>,
    },
    /// Creates a token with which nodes can join.
    AddJoinToken {
        /// The token.
        token: JoinToken,
    },
    /// Revokes all join tokens of a role.
    RevokeJoinTokens {
        /// The role.
        role: Role,
        /// Who sent the command.
        by: Actor,
    },
    /// Creates a token with which a user or a script can use the API remotely.
    AddAccessToken {
        /// The token.
        token: AccessToken,
    },
    /// Revokes an access token.
    RevokeAccessToken {
        /// The name of its holder.
        name: RoleName,
        /// Who sent the command.
        by: Actor,
    },
    /// Lets a node join with a token.
    JoinNode {
        /// SHA-256 of the token's secret.
        #[serde(with = "serde_bytes")]
        token: [u8; 32],
        /// The fingerprint of the node's key.
        key: String,
        /// What the node reports about itself.
        facts: Box<NodeFacts>,
        /// The subnet that the node asks for, if only the node can know which ones are free there.
        subnet: Option<Ipv4Net>,
        /// Labels that the node sets for itself.
        labels: BTreeMap<LabelKey, String>,
        /// Who joins, as far as the connection proves it.
        by: Actor,
    },
    /// Promotes a node to manager, or demotes it to worker.
    SetRole {
        /// The node.
        node: NodeId,
        /// The new role.
        role: Role,
        /// Who sent the command.
        by: Actor,
    },
    /// Removes a node from the cluster.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Whether to give up tasks that may still run on the node.
        force: bool,
        /// Who sent the command.
        by: Actor,
    },
    /// Continues the cluster with a single manager, from a backup or after the loss of the others.
    /// It applies to a state that no manager serves, and removes all other managers.
    BeginEpoch {
        /// The epoch that ends.
        expect: u32,
        /// The manager that continues.
        manager: NodeId,
        /// The key fingerprint of the machine that is this manager from now on, if the machine has
        /// changed.
        key: Option<String>,
        /// Who sent the command.
        by: Actor,
    },
    /// Creates a secret or a config with its first version.
    CreateFile {
        /// The content.
        file: NewVersion,
        /// Labels, for users' own reference.
        labels: BTreeMap<LabelKey, String>,
    },
    /// Adds a version to a secret or a config.
    UpdateFile {
        /// The content.
        file: NewVersion,
        /// The number of the new version. If it is not the next one, nothing changes.
        version: FileVersion,
    },
    /// Deletes a secret or a config that nothing uses.
    RemoveFile {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
        /// Who sent the command.
        by: Actor,
    },
    /// Records an action in the audit log that does not change the state.
    Witness {
        /// Who sent the command.
        by: Actor,
        /// The action.
        action: Witnessed,
        /// The name of the target.
        target: String,
        /// Details.
        detail: String,
    },
    /// Replaces the cluster's settings.
    UpdateCluster {
        /// What people call it.
        name: Option<crate::spec::ClusterName>,
        /// The proxies in front of it.
        proxies: crate::spec::ClusterProxies,
        /// Who says so.
        by: Actor,
    },
    /// Raises the feature level of the cluster.
    RaiseLevel {
        /// The level that all nodes support, or all managers if it's forced.
        to: FeatureLevel,
        /// The operator who forces it, which locks out older workers.
        forced_by: Option<Actor>,
    },
    /// Changes the record of a volume. Tasks create theirs with [`Command::PlaceTasks`].
    ChangeVolume {
        /// Its name.
        name: VolumeName,
        /// The change.
        change: VolumeChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Sets up, pauses or records backups.
    ChangeBackups {
        /// The change.
        change: Box<BackupChange>,
        /// Who sent the command.
        by: Actor,
    },
    /// Adds or deletes a notification channel, announces problems, or records a delivery.
    ChangeNotifications {
        /// The change.
        change: NotificationChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Removes a copy of a volume.
    ChangeCopy {
        /// The volume.
        volume: VolumeName,
        /// The copy.
        id: CopyId,
        /// The change.
        change: CopyChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Starts or advances a snapshot, a restore, an import or a move.
    ChangeTransfer {
        /// The change.
        change: TransferChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Changes the certificate of a hostname, or the account at the ACME server that issues
    /// certificates.
    ChangeCertificate(CertificateChange),
    /// Starts, places or stops a run, or pauses a schedule.
    ChangeRuns {
        /// The service.
        service: ServiceId,
        /// The change.
        change: RunChange,
    },
    /// Stores or deletes a registry login.
    ChangeLogin {
        /// The images that it's for.
        prefix: RegistryPrefix,
        /// The change.
        change: LoginChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Starts or advances a release, or deletes an app.
    ChangeApp {
        /// The app.
        name: AppName,
        /// The change.
        change: AppChange,
        /// Who sent the command.
        by: Actor,
    },
    /// Changes a source, or applies one of its commits.
    ChangeSource {
        /// The source.
        name: AppName,
        /// The change.
        change: Box<crate::objects::source::SourceChange>,
        /// Who sent the command.
        by: Actor,
    },
    /// Changes the image policy, or records that an image has passed it.
    ChangePolicy(Box<crate::objects::policy::PolicyChange>),
    /// Records an image whose layers a majority of the managers has.
    PushImage(Box<PushedImage>),
    /// Records the platforms of an image that wasn't pushed to the cluster.
    RecordPlatforms {
        /// The image.
        image: PinnedImage,
        /// Its platforms, such as `linux/amd64`.
        platforms: BTreeSet<String>,
    },
    /// Forgets a pushed image that nothing needs.
    RemoveImage {
        /// Its name.
        name: Image,
        /// The digest of the config of one version. Absent: all versions that have had this name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<Digest>,
        /// Who sent the command.
        by: Actor,
    },
    /// Creates, replaces or deletes an analysis template.
    ChangeAnalysisTemplate {
        /// Its name.
        name: MetricName,
        /// The new template. Absent to delete it.
        template: Option<Box<AnalysisTemplate>>,
        /// Who sent the command.
        by: Actor,
    },
}
