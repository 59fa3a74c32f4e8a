//! The events of a cluster.

use crate::v1;
use warren_core::id::NodeId;
use warren_core::objects::event::{
    CertificateEvent, Event, EventKind, FileChange, NodeChange, RunEvent, ServiceChange, TaskChange,
};
use warren_core::objects::node::{Availability, Role};
use warren_core::objects::task::Incident;
use warren_core::objects::volume::VolumeChange;
use warren_core::spec::FileKind;

/// Converts `event` to its message. `host` gives the names of nodes.
#[must_use]
pub fn render(event: &Event, host: impl Fn(NodeId) -> String) -> v1::Event {
    let (subject, subject_id, action) = match &event.kind {
        EventKind::ClusterCreated => ("cluster", String::new(), "created".to_owned()),
        EventKind::EpochBegan { .. } => ("cluster", String::new(), "epoch-began".to_owned()),
        EventKind::LevelRaised { .. } => ("cluster", String::new(), "level-raised".to_owned()),
        EventKind::Service { id, change, .. } => {
            ("service", id.to_string(), service_action(change))
        }
        EventKind::Task { id, change, .. } => ("task", id.to_string(), task_action(change)),
        EventKind::Node { id, change, .. } => {
            ("node", id.to_string(), node_action(change).to_owned())
        }
        EventKind::Rollout { id, what, .. } => ("rollout", id.to_string(), what.code()),
        EventKind::Freeze { reason, .. } => {
            let action = if reason.is_some() { "frozen" } else { "thawed" };
            ("freeze", String::new(), action.to_owned())
        }
        EventKind::File { kind, name, change, .. } => {
            let subject = match kind {
                FileKind::Secret => "secret",
                FileKind::Config => "config",
            };
            (subject, name.to_string(), file_action(*change).to_owned())
        }
        EventKind::Volume { name, change, .. } => {
            ("volume", name.to_string(), volume_action(change).to_owned())
        }
        EventKind::StateBackupFailed { .. } => {
            ("cluster", String::new(), "backup-failed".to_owned())
        }
        EventKind::Transfer { name, kind, failure, .. } => {
            let outcome = if failure.is_some() { "failed" } else { "succeeded" };
            ("volume", name.to_string(), format!("{kind}-{outcome}"))
        }
        EventKind::Certificate { host, change, .. } => {
            ("certificate", host.to_string(), certificate_action(change).to_owned())
        }
        EventKind::App { name, change, .. } => ("app", name.to_string(), change.code()),
        EventKind::AnalysisTemplate { name, change, .. } => {
            ("analysis-template", name.to_string(), change.to_string())
        }
    };

    v1::Event {
        at_unix_ms: event.wall.0,
        subject: subject.to_owned(),
        subject_id,
        action,
        text: event.kind.text(host),
        service: service_name(&event.kind),
        routine: event.kind.is_routine(),
    }
}

/// The service that an event is about. Empty if there is none.
fn service_name(kind: &EventKind) -> String {
    match kind {
        EventKind::Service { name, .. }
        | EventKind::Task { name, .. }
        | EventKind::Rollout { name, .. } => name.to_string(),
        EventKind::Freeze { service, .. } => {
            service.as_ref().map(ToString::to_string).unwrap_or_default()
        }
        EventKind::ClusterCreated
        | EventKind::EpochBegan { .. }
        | EventKind::LevelRaised { .. }
        | EventKind::Node { .. }
        | EventKind::File { .. }
        | EventKind::Volume { .. }
        | EventKind::Transfer { .. }
        | EventKind::StateBackupFailed { .. }
        | EventKind::Certificate { .. }
        | EventKind::App { .. }
        | EventKind::AnalysisTemplate { .. } => String::new(),
    }
}

fn service_action(change: &ServiceChange) -> String {
    let action = match change {
        ServiceChange::Run { what: RunEvent::Ended(end), .. } => {
            return format!("run-{}", end.outcome);
        }
        ServiceChange::Run { what: RunEvent::Created, .. } => "run-created",
        ServiceChange::Run { what: RunEvent::NodeDown, .. } => "run-lost",
        ServiceChange::Paused(true) => "paused",
        ServiceChange::Paused(false) => "resumed",
        ServiceChange::Created => "created",
        ServiceChange::Updated(_) => "updated",
        ServiceChange::Scaled { .. } => "scaled",
        ServiceChange::Verified(_) => "image-verified",
        ServiceChange::Declared(..) => "declared",
        ServiceChange::Autoscaled { .. } => "autoscaled",
        ServiceChange::Stopped => "stopped",
        ServiceChange::Started => "started",
        ServiceChange::Restarted | ServiceChange::RestartedToReconnect(_) => "restarted",
        ServiceChange::Moved(_) => "rebalanced",
        ServiceChange::Deleted => "deleted",
        ServiceChange::Removed => "removed",
        ServiceChange::Accepted(_) => "accepted",
        ServiceChange::Queued => "queued",
        ServiceChange::Unqueued { .. } => "unqueued",
    };
    action.to_owned()
}

const fn file_action(change: FileChange) -> &'static str {
    match change {
        FileChange::Created => "created",
        FileChange::Updated(_) => "updated",
        FileChange::Removed => "removed",
    }
}

const fn volume_action(change: &VolumeChange) -> &'static str {
    match change {
        VolumeChange::Created(_)
        | VolumeChange::Tracked(_)
        | VolumeChange::Adopted(_)
        | VolumeChange::AdoptedMount(_) => "created",
        VolumeChange::Forgotten => "forgotten",
        VolumeChange::Deleted => "deleted",
        VolumeChange::Resolved(_) | VolumeChange::Measured { .. } => "measured",
    }
}

const fn certificate_action(change: &CertificateEvent) -> &'static str {
    match change {
        CertificateEvent::Requested(_) => "requested",
        CertificateEvent::Issued => "issued",
        CertificateEvent::Failed(_) => "failed",
    }
}

fn task_action(change: &TaskChange) -> String {
    match change {
        TaskChange::Placed => "placed".to_owned(),
        TaskChange::Reached(phase, _) => phase.to_string(),
        TaskChange::Draining(_) => "draining".to_owned(),
        TaskChange::Stopping(_) => "stopping".to_owned(),
        TaskChange::Incident(Incident::Unready { .. }) => "unready".to_owned(),
        TaskChange::Incident(Incident::Recovered { .. }) => "ready".to_owned(),
        TaskChange::Incident(Incident::OutOfMemory { .. }) => "oom-killed".to_owned(),
    }
}

const fn node_action(change: &NodeChange) -> &'static str {
    match change {
        NodeChange::Joined => "joined",
        NodeChange::Up => "up",
        NodeChange::Down => "down",
        NodeChange::Role(Role::Manager) => "manager",
        NodeChange::Role(Role::Worker) => "worker",
        NodeChange::Availability(Availability::Active, _) => "active",
        NodeChange::Availability(Availability::Drain, _) => "draining",
        NodeChange::Labels => "labelled",
        NodeChange::Removed => "removed",
    }
}
