//! The reasons why a command changed nothing.

use crate::hazard::Hazard;
use crate::id::{Generation, NodeId, RevisionNumber, RolloutId, ServiceId};
use crate::objects::registry::RegistryPrefix;
use crate::objects::service::Actor;
use crate::rollout::Phase;
use crate::spec::{
    AppName, ChannelName, FileKind, FileName, FileVersion, Image, MetricName, Protocol, RoleName,
    RouteHost, ServiceName, VolumeName,
};
use serde::{Deserialize, Serialize};

/// Why a command changed nothing. This is normal: its author had a stale view, or asked for
/// something impossible.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Rejection {
    /// The cluster already exists.
    #[error("the cluster already exists")]
    AlreadyInitialised,
    /// The service does not exist.
    #[error("there is no service {0}")]
    NoService(ServiceId),
    /// The node does not exist.
    #[error("there is no node {0}")]
    NoNode(NodeId),
    /// The access token does not exist.
    #[error("there is no access token {0}")]
    NoAccessToken(RoleName),
    /// Another access token has this name.
    #[error(
        "access token {0} already exists: revoke it with `warren token rm {0}`, or choose another name"
    )]
    AccessNameTaken(RoleName),
    /// Another service has this name.
    #[error("service {name} already exists ({id}): update it, or choose another name")]
    NameTaken {
        /// The name.
        name: ServiceName,
        /// The service that has it.
        id: ServiceId,
    },
    /// A service's name cannot change.
    #[error("service {0} cannot change its name: create a service with the new name instead")]
    NameFixed(ServiceName),
    /// Somebody else has changed the service in the meantime.
    #[error(
        "service {name} was changed by {by} in the meantime (generation {found}, you read {expected}): \
         look at it again and repeat the change"
    )]
    Conflict {
        /// The name of the service.
        name: ServiceName,
        /// The generation that the author read.
        expected: Generation,
        /// The current generation.
        found: Generation,
        /// Who made the last change.
        by: Actor,
    },
    /// The service is being deleted.
    #[error("service {0} is being deleted")]
    Deleting(ServiceName),
    /// A global service or a job has no number of replicas.
    #[error("service {0} is global or a job, so it has no number of replicas and cannot be scaled")]
    NotScalable(ServiceName),
    /// A number is above its limit.
    #[error("{what}: {count} is above the limit of {max}")]
    TooMany {
        /// What the number counts.
        what: String,
        /// The requested number.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// The current rollout does not allow it.
    #[error(
        "service {name} is in rollout {rollout} ({from} to {to}, {phase}, started by {by}): {instead}"
    )]
    Busy {
        /// The name of the service.
        name: ServiceName,
        /// The current rollout.
        rollout: RolloutId,
        /// The previous revision, as in `v1`. `nothing` for a first deployment.
        from: String,
        /// The new revision.
        to: RevisionNumber,
        /// The phase of the rollout.
        phase: Phase,
        /// Who started it.
        by: Box<Actor>,
        /// What to do instead.
        instead: String,
    },
    /// The service has no current rollout.
    #[error("service {name} has no rollout in progress{last}: {instead}")]
    NoRollout {
        /// The name of the service.
        name: ServiceName,
        /// The result of the last rollout, in brackets. Empty if there was none.
        last: String,
        /// What to do instead.
        instead: String,
    },
    /// The service never had this rollout, or no longer keeps it.
    #[error(
        "{0} has no rollout {1}, or no longer keeps it: `warren service history {0}` lists its rollouts"
    )]
    UnknownRollout(ServiceName, RolloutId),
    /// Another rollout or release has started since the one that the command names.
    #[error("{0}")]
    Replaced(String),
    /// There is no revision to return to.
    #[error("nothing to roll back to: {0}")]
    NothingBefore(String),
    /// The service does not support the requested rollout.
    #[error("{0}")]
    Unfit(String),
    /// The request is not possible in the current situation.
    #[error("{0}")]
    NotNow(String),
    /// The person has none of the required roles.
    #[error("{by} cannot approve this step: it requires the role {roles}")]
    NotYours {
        /// The person.
        by: Actor,
        /// The roles that may approve.
        roles: String,
    },
    /// A freeze prevents it.
    #[error(
        "{by} has frozen {}: {reason}\n  \
         To end the freeze:   warren freeze off{}\n  \
         To go on regardless: repeat the command as an admin, with --accept ignores-freeze",
        rollouts(service.as_ref()), named(service.as_ref())
    )]
    Frozen {
        /// The frozen service. Absent if all are frozen.
        service: Option<ServiceName>,
        /// Who started the freeze.
        by: Actor,
        /// The reason.
        reason: String,
    },
    /// There is already a freeze, by somebody else or for another reason.
    #[error(
        "rollouts of {} are already frozen by {by}: {reason}. End that freeze with `warren freeze off{}` first",
        services(service.as_ref()), named(service.as_ref())
    )]
    FrozenAlready {
        /// The frozen service. Absent if all are frozen.
        service: Option<ServiceName>,
        /// Who started the freeze.
        by: Actor,
        /// The reason.
        reason: String,
    },
    /// There is no freeze to end.
    #[error("rollouts of {} are not frozen: `warren freeze status` shows what is", services(service.as_ref()))]
    NotFrozen {
        /// The service. Absent for all services.
        service: Option<ServiceName>,
    },
    /// The node cannot get a subnet.
    #[error("cannot give the node a subnet: {0}")]
    NoSubnet(String),
    /// The secret or config does not exist.
    #[error("there is no {kind} {name}: create it with `warren {kind} create {name}`")]
    NoFile {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
    },
    /// This version of a secret or a config does not exist.
    #[error("{kind} {name} has no version {version}: the newest is {newest}")]
    NoFileVersion {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
        /// The requested version.
        version: FileVersion,
        /// The newest version.
        newest: FileVersion,
    },
    /// Another secret or config has this name.
    #[error("{kind} {name} already exists: to add a version, run `warren {kind} update {name}`")]
    FileTaken {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// The name.
        name: FileName,
    },
    /// A secret or a config cannot be deleted while it is in use.
    #[error(
        "{kind} {name} is used by {by}: remove it from these services first (`warren service update NAME \
         --{kind}-rm {name}`); routes, metrics, and versions that a rollback may return to count as well"
    )]
    FileInUse {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
        /// The services that use it.
        by: String,
    },
    /// The request ID (the idempotency key) was already used for a different request.
    #[error(
        "this request id was used for another request, or by another caller: generate a new random id for each request"
    )]
    RequestIdReused,
    /// The machine may not join.
    #[error("{0}")]
    NotAdmitted(String),
    /// The plan is based on stale state. Replanning resolves this.
    #[error("the plan is stale: {0}")]
    Stale(String),
    /// The volume does not exist.
    #[error("there is no volume {0}: `warren volume ls` lists all volumes")]
    NoVolume(VolumeName),
    /// Another volume has this name.
    #[error("volume {0} already exists: choose another name")]
    VolumeTaken(VolumeName),
    /// Another service has this port of the nodes.
    #[error(
        "port {port}/{protocol} of the nodes belongs to service {service}: use another port, or remove it from {service} \
         first"
    )]
    PortTaken {
        /// The port.
        port: u16,
        /// Its transport protocol.
        protocol: Protocol,
        /// The service that has it.
        service: ServiceName,
    },
    /// No route serves this hostname over HTTPS.
    #[error(
        "no service has a route over HTTPS for {0}: `warren certificate ls` shows the hostnames"
    )]
    NoHttpsHost(RouteHost),
    /// Another service has this route.
    #[error(
        "{route} already routes to service {service}: use another hostname or path, or remove it from {service} first"
    )]
    RouteTaken {
        /// Hostname and path.
        route: String,
        /// The service that has it.
        service: ServiceName,
    },
    /// The run does not exist.
    #[error("{0} has no run {1}, or no longer keeps it: `warren job runs {0}` lists its runs")]
    NoRun(ServiceName, u32),
    /// The app does not exist.
    #[error("there is no app {0}: `warren app ls` lists all apps")]
    NoApp(AppName),
    /// The image was never pushed, or has expired.
    #[error("the cluster has no image {0}: send it with `warren image push`")]
    NoImage(Image),
    /// A release was refused because of one of its services.
    #[error("{service}: {why}")]
    InMember {
        /// The service.
        service: ServiceName,
        /// What is wrong with it.
        why: Box<Self>,
    },
    /// The command has these hazards, which its author hasn't accepted. There is at least one.
    #[error("{}", crate::hazard::describe(.0))]
    Unaccepted(Vec<Hazard>),
    /// The source does not exist.
    #[error("there is no source {0}: see `warren source ls`")]
    NoSource(AppName),
    /// The registry login does not exist.
    #[error("there is no login for {0}: `warren registry ls` lists all logins")]
    NoLogin(RegistryPrefix),
    /// The notification channel does not exist.
    #[error("there is no notification channel {0}: `warren notify ls` lists them")]
    NoChannel(ChannelName),
    /// A notification channel has this name.
    #[error(
        "there already is a channel {0}: choose another with --name, or delete it with `warren notify rm {0}`"
    )]
    ChannelTaken(ChannelName),
    /// The analysis template does not exist.
    #[error("there is no analysis template {0}: `warren analysis template ls` lists all templates")]
    NoAnalysisTemplate(MetricName),
    /// A service needs the analysis template as it is.
    #[error(
        "service {service} uses analysis template {name}, and this change would break it: {why}"
    )]
    AnalysisTemplateInUse {
        /// The template.
        name: MetricName,
        /// The service.
        service: ServiceName,
        /// What would not work.
        why: String,
    },
}

impl Rejection {
    /// Identifies the reason in the audit log. Codes are hashed into the audit chain, so unlike
    /// messages, they must never change.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::AlreadyInitialised => "already-initialized",
            Self::NoService(_) => "no-service",
            Self::NoNode(_) => "no-node",
            Self::NoAccessToken(_) => "no-access-token",
            Self::AccessNameTaken(_) => "access-name-taken",
            Self::NameTaken { .. } => "name-taken",
            Self::NameFixed(_) => "name-fixed",
            Self::Conflict { .. } => "conflict",
            Self::Deleting(_) => "deleting",
            Self::NotScalable(_) => "not-scalable",
            Self::TooMany { .. } => "limit-exceeded",
            Self::Busy { .. } => "rollout-in-progress",
            Self::NoRollout { .. } => "no-rollout",
            Self::UnknownRollout(..) => "unknown-rollout",
            Self::Replaced(_) => "replaced",
            Self::NothingBefore(_) => "no-earlier-version",
            Self::Unfit(_) => "unsupported-rollout",
            Self::NotNow(_) => "failed-precondition",
            Self::NotYours { .. } => "role-required",
            Self::Frozen { .. } => "frozen",
            Self::FrozenAlready { .. } => "frozen-already",
            Self::NotFrozen { .. } => "not-frozen",
            Self::NoSubnet(_) => "no-subnet",
            Self::NoFile { .. } => "no-file",
            Self::NoFileVersion { .. } => "no-file-version",
            Self::FileTaken { .. } => "file-taken",
            Self::FileInUse { .. } => "file-in-use",
            Self::RequestIdReused => "request-id-reused",
            Self::NotAdmitted(_) => "not-admitted",
            Self::Stale(_) => "stale",
            Self::NoVolume(_) => "no-volume",
            Self::VolumeTaken(_) => "volume-taken",
            Self::PortTaken { .. } => "port-taken",
            Self::NoHttpsHost(_) => "no-https-host",
            Self::RouteTaken { .. } => "route-taken",
            Self::NoRun(..) => "no-run",
            Self::NoApp(_) => "no-app",
            Self::NoImage(_) => "no-image",
            Self::InMember { why, .. } => why.code(),
            Self::Unaccepted(_) => "unaccepted-hazard",
            Self::NoLogin(_) => "no-login",
            Self::NoChannel(_) => "no-channel",
            Self::ChannelTaken(_) => "channel-taken",
            Self::NoSource(_) => "no-source",
            Self::NoAnalysisTemplate(_) => "no-analysis-template",
            Self::AnalysisTemplateInUse { .. } => "analysis-template-in-use",
        }
    }

    /// Whether the author acted on stale state. They re-read and retry, and the audit log only
    /// records the result of the retry.
    #[must_use]
    pub const fn is_outdated(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::Deleting(_) | Self::Stale(_))
    }

    /// Refuses a `count` of something above its limit.
    ///
    /// # Errors
    /// The limit is exceeded.
    pub fn limit(what: impl Into<String>, count: usize, max: usize) -> Result<(), Self> {
        if count <= max {
            return Ok(());
        }
        Err(Self::TooMany { what: what.into(), count: count as u64, max: max as u64 })
    }
}

fn named(service: Option<&ServiceName>) -> String {
    service.map(|name| format!(" {name}")).unwrap_or_default()
}

fn rollouts(service: Option<&ServiceName>) -> String {
    service.map_or_else(|| "all rollouts".to_owned(), |name| format!("all rollouts of {name}"))
}

fn services(service: Option<&ServiceName>) -> String {
    service.map_or_else(|| "all services".to_owned(), ToString::to_string)
}
