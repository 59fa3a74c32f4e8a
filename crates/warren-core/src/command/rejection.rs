//! The reasons why a command changed nothing.

use crate::id::{Generation, NodeId, RevisionNumber, RolloutId, ServiceId};
use crate::rollout::Phase;
use crate::service::Actor;
use crate::spec::{
    FileKind, FileName, FileVersion, MetricName, Protocol, RoleName, RouteHost, ServiceName,
    VolumeName,
};
use serde::{Deserialize, Serialize};

/// Why a command changed nothing. This is normal: its author had an outdated view, or asked for something impossible.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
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
    /// A global service has no number of replicas.
    #[error("service {0} is global: it has one task on every node that fits and cannot be scaled")]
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
         To update anyway:    warren service update {} --override-freeze \"REASON\" …",
        rollouts(service.as_ref()), named(service.as_ref()),
        service.as_ref().map_or("NAME", ServiceName::as_str)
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
    /// The ID of the request already belongs to another one.
    #[error(
        "this request id was used for another request, or by another caller: generate a new random id for each request"
    )]
    RequestIdReused,
    /// The machine may not join.
    #[error("{0}")]
    NotAdmitted(String),
    /// The plan is based on an outdated state. Planning again solves this.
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
    /// No route serves this host name over HTTPS.
    #[error(
        "no service has a route over HTTPS for {0}: `warren certificate ls` shows the host names"
    )]
    NoHttpsHost(RouteHost),
    /// Another service has this route.
    #[error(
        "{route} already leads to service {service}: use another host name or path, or remove it from {service} first"
    )]
    RouteTaken {
        /// Host name and path.
        route: String,
        /// The service that has it.
        service: ServiceName,
    },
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
    /// Whether the author had an outdated state. They look again and repeat the change, and the audit log only records
    /// the result of that.
    #[must_use]
    pub const fn is_outdated(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::Deleting(_) | Self::Stale(_))
    }

    /// Refuses a `count` of something above its limit.
    pub(crate) fn limit(what: impl Into<String>, count: usize, max: usize) -> Result<(), Self> {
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
