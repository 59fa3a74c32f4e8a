//! Something that needs attention. Programs read its kind, urgency and impact; its text is only for
//! people.

use crate::node_problem::NodeProblem;
use crate::spec::ServiceName;
use strum::Display;

/// Something that needs attention.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// What is wrong.
    pub kind: ProblemKind,
    /// What it's about, as the API names it. The kind says what that is.
    pub name: String,
    /// The same for people, such as a node's hostname or `web v1 → v2`.
    pub subject: String,
    /// What is wrong or wanted, and what to do, as sentences.
    pub text: String,
    /// When it's worth a notification.
    pub urgency: Urgency,
    /// The services that it affects. Empty if it's about the cluster or a node as a whole.
    pub services: Vec<ServiceName>,
    /// Whether those services work.
    pub impact: Impact,
    /// The problem of a node that this one stands for, if any.
    pub node_problem: Option<NodeProblem>,
}

/// What needs attention, in the order of the list: a broken service's users can't wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Display)]
#[strum(serialize_all = "kebab-case")]
pub enum ProblemKind {
    /// A service's tasks keep crashing.
    CrashLooping,
    /// A service's tasks have failed, and aren't restarted.
    TasksFailed,
    /// A service has too few ready tasks, or none.
    TasksMissing,
    /// A proxy sees a service fail. Any visitor can cause that.
    FailingRequests,
    /// The pages of a service's app haven't been seen to work since the service was restarted,
    /// restored or moved, or all tasks that get its traffic fail their smoke test.
    FailingPages,
    /// A rollout only continues once a person has done something.
    RolloutWaits,
    /// The new version of a rollout may be worse than the old one.
    RolloutWarning,
    /// A service's latest update has gone wrong after it was accepted, and still runs.
    ReleaseDegraded,
    /// The last run of a job didn't succeed.
    JobFailed,
    /// A node is down. The name is its ID.
    NodeDown,
    /// A node has stopped responding, but isn't down yet. The name is its ID.
    NodeSilent,
    /// A node that's up reports a problem. The name is its ID.
    NodeReported,
    /// A hostname has no certificate, or one that can't be renewed.
    Certificate,
    /// The backups of a volume fail or are overdue.
    VolumeBackup,
    /// The backups of the cluster's state fail or are overdue.
    StateBackup,
    /// Something other than Warren has deleted snapshots of a volume.
    VanishedCopies,
    /// A Git source can't be synced.
    Source,
    /// A notification channel can't be reached.
    Channel,
    /// Warren has rolled back a service's latest update within the last hour.
    RolledBack,
    /// The list is incomplete, because this manager doesn't know which tasks are ready.
    Incomplete,
}

/// When a problem is worth a notification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    /// As soon as it's clear that Warren can't fix it right away.
    High,
    /// If it lasts for minutes. It's normal for a moment, or users don't notice it yet.
    Low,
    /// Never, because the rollout that it's about has messages of its own.
    Announced,
    /// Never, and it fails no check either: Warren has already dealt with it, or is still looking
    /// into it.
    Resolved,
}

/// Whether a command that has changed a problem's services may report success, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Impact {
    /// It may, with a warning.
    #[default]
    Warning,
    /// Not yet, but this usually clears by itself, as when a certificate is being ordered.
    Unsettled,
    /// It may not: a service doesn't work.
    Broken,
}

impl Problem {
    /// An urgent problem that affects no particular service, and whose subject is its name.
    #[must_use]
    pub fn new(kind: ProblemKind, name: impl ToString, text: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.to_string(),
            subject: name.to_string(),
            text: text.into(),
            urgency: Urgency::High,
            services: Vec::new(),
            impact: Impact::Warning,
            node_problem: None,
        }
    }

    /// The same for one service.
    #[must_use]
    pub fn of_service(kind: ProblemKind, service: &ServiceName, text: impl Into<String>) -> Self {
        Self { services: vec![service.clone()], ..Self::new(kind, service, text) }
    }

    /// The command that shows more.
    #[must_use]
    pub fn command(&self) -> String {
        let name = &self.name;
        match self.kind {
            ProblemKind::CrashLooping
            | ProblemKind::TasksFailed
            | ProblemKind::TasksMissing
            | ProblemKind::FailingRequests
            | ProblemKind::FailingPages
            | ProblemKind::RolloutWaits
            | ProblemKind::RolloutWarning
            | ProblemKind::ReleaseDegraded => format!("warren why {name}"),
            ProblemKind::RolledBack => format!("warren rollout status {name}"),
            ProblemKind::JobFailed => format!("warren job runs {name}"),
            ProblemKind::NodeDown | ProblemKind::NodeSilent | ProblemKind::NodeReported => {
                format!("warren node inspect {}", self.subject)
            }
            ProblemKind::Certificate => "warren certificate ls".to_owned(),
            ProblemKind::VolumeBackup | ProblemKind::StateBackup => "warren backup ls".to_owned(),
            ProblemKind::VanishedCopies => format!("warren volume history {name}"),
            ProblemKind::Source => "warren source ls".to_owned(),
            ProblemKind::Channel => format!("warren notify test {name}"),
            ProblemKind::Incomplete => "warren status".to_owned(),
        }
    }
}

/// Appends the cause of a problem to its text, if it's known.
#[must_use]
pub fn with_cause(text: &str, cause: &str) -> String {
    if cause.is_empty() { text.to_owned() } else { format!("{text} Cause: {cause}") }
}
