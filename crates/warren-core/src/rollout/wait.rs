//! What a rollout waits for, as data and as text.

use super::{Pause, Pending, Phase};
use crate::id::{RevisionNumber, RolloutId};
use crate::objects::service::Actor;
use crate::spec::{Advance, HookPoint, VolumeName};
use crate::time::ClusterTime;
use crate::units::counted;
use std::fmt;
use std::time::Duration;

/// What a rollout waits for. `rollout status` prints its text form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RolloutWait {
    /// The old revision's data is being restored.
    Restoring,
    /// The end of a freeze.
    Frozen {
        /// Who created the freeze.
        by: Actor,
        /// The reason for the freeze.
        reason: String,
    },
    /// A user must resume the rollout.
    Paused {
        /// The kind of pause.
        pause: Pause,
        /// Who paused the rollout.
        by: Actor,
        /// The reason, as text.
        reason: String,
        /// Whether a hook's refusal has caused it.
        is_refusal: bool,
    },
    /// The rollout has reached its declared position.
    Declared(Advance),
    /// Approvals are missing.
    Approval {
        /// The rollout, which an approval has to name.
        rollout: RolloutId,
        /// The number of approvals so far.
        have: u32,
        /// The required number.
        need: u32,
        /// The roles that may approve. If empty, any role may.
        roles: String,
    },
    /// Responses from hooks.
    Hooks {
        /// The gate.
        on: HookPoint,
        /// The number of missing responses.
        pending: u32,
    },
    /// A volume that the new revision may convert must be saved.
    Snapshot {
        /// The first such volume.
        volume: VolumeName,
    },
    /// A `pre_start` step must succeed.
    PreStart {
        /// The number of its run.
        run: u32,
    },
    /// Tasks of the new revision must become available.
    NewTasks {
        /// The new revision.
        revision: RevisionNumber,
        /// The number of tasks that have been ready long enough.
        have: u32,
        /// The required number.
        need: u32,
    },
    /// Tasks of the old revision must become ready.
    StableTasks {
        /// The old revision.
        revision: RevisionNumber,
        /// The number of ready tasks.
        have: u32,
        /// The required number.
        need: u32,
    },
    /// The new revision must recover, and the old one has its traffic until then.
    StandIn {
        /// The old revision.
        old: RevisionNumber,
        /// The new revision.
        new: RevisionNumber,
    },
    /// Tasks of an earlier rollout must exit.
    Leftovers {
        /// The number of these tasks.
        left: u32,
    },
    /// The requests to the old revision are counted, because the new one is compared with them.
    Measured {
        /// The old revision.
        revision: RevisionNumber,
        /// When there are enough counts.
        until: ClusterTime,
    },
    /// The smoke test of an old task, which the new ones are compared with.
    Baseline {
        /// The old revision.
        revision: RevisionNumber,
        /// When the rollout continues without it.
        until: ClusterTime,
    },
    /// A node is fetching the new image. The old tasks serve until it has.
    Image {
        /// The new revision.
        revision: RevisionNumber,
        /// The node's progress. It may be empty.
        detail: String,
    },
    /// DNS servers must acknowledge the new traffic split.
    Acks {
        /// The names of the nodes whose DNS servers have not acknowledged it.
        nodes: Vec<String>,
        /// When the rollout stops waiting for them.
        until: ClusterTime,
    },
    /// The end of a hold.
    Hold {
        /// The phase of the hold.
        phase: Phase,
        /// The remaining time.
        left: Duration,
    },
    /// The hold's clock is stopped.
    Stopped {
        /// The reason.
        why: String,
    },
    /// The requests to the new revision show signs of a regression. More of them will soon tell
    /// whether there is one.
    Signs {
        /// The new revision.
        revision: RevisionNumber,
        /// When the rollout continues in spite of that.
        until: ClusterTime,
    },
    /// It's too early for a verdict on the new revision's requests.
    Verdict {
        /// The new revision.
        revision: RevisionNumber,
        /// What's missing.
        why: Pending,
    },
    /// Metrics must pass.
    Metrics {
        /// Each of them with its measurements, as text.
        open: Vec<String>,
    },
    /// Tasks without traffic are kept for inspection.
    Kept {
        /// Their revision.
        revision: RevisionNumber,
        /// When they stop.
        until: ClusterTime,
    },
    /// The last tasks of a revision must exit.
    Leaving {
        /// The number of these tasks.
        left: u32,
    },
    /// The end of the probation, with nothing wrong.
    Probation {
        /// The new revision.
        revision: RevisionNumber,
        /// When it ends.
        until: ClusterTime,
    },
    /// Something is wrong during the probation, but isn't a reason to roll back yet.
    Doubt {
        /// What's wrong.
        why: String,
        /// When the probation ends with an alert.
        until: ClusterTime,
    },
    /// The app's pages must work again before a rollback ends.
    Pages {
        /// What's wrong with them. It may be empty.
        why: String,
    },
    /// The next cut of a gradual rollback.
    NextCut {
        /// When the cut happens.
        until: ClusterTime,
    },
    /// The rollout has failed but continues, because its `failure_action` says so. It waits for its
    /// tasks, or for a user to roll back.
    Failed {
        /// How the rollout failed.
        why: String,
    },
    /// A rollback takes too long, and a user must intervene.
    Stalled {
        /// Why the rollback does not continue.
        why: String,
    },
}

impl fmt::Display for RolloutWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frozen { by, reason } => write!(f, "rollouts are frozen by {by}: {reason}"),
            Self::Paused { pause, by, reason, is_refusal } => {
                let remedy = if *is_refusal { REFUSAL_REMEDY } else { remedy(*pause) };
                write!(f, "paused {}; {remedy}", describe_pause(*pause, by, reason))
            }
            Self::Declared(advance) => {
                write!(f, "it has reached `advance: {advance}`; raise that to continue")
            }
            Self::Approval { rollout, have, need, roles } => {
                f.write_str(&approval(*rollout, *have, *need, roles))
            }
            Self::Hooks { on, pending: 1 } => write!(f, "the response of 1 hook at {on}"),
            Self::Hooks { on, pending } => write!(f, "the responses of {pending} hooks at {on}"),
            Self::Snapshot { volume } => write!(f, "the snapshot of volume {volume}"),
            Self::PreStart { run } => write!(f, "a pre_start step (run {run})"),
            Self::NewTasks { revision, have, need } => {
                let tasks = counted(*need, "task");
                write!(f, "{have} of {tasks} of {revision} {} been ready long enough", has(*need))
            }
            Self::StableTasks { revision, have, need } => {
                write!(f, "{have} of {} of {revision} {} ready", counted(*need, "task"), is(*need))
            }
            Self::StandIn { old, new } => {
                write!(f, "{old} serves in place of {new}, until {new} has been ready long enough")
            }
            Self::Leftovers { left } => {
                let tasks = counted(*left, "task");
                write!(f, "{tasks} of an earlier rollout {} still running", is(*left))
            }
            Self::Measured { revision, .. } => {
                write!(f, "the requests to {revision} are counted first, for comparison")
            }
            Self::Baseline { revision, .. } => {
                write!(f, "the smoke test of {revision}, for comparison")
            }
            Self::Image { revision, detail } => f.write_str(&image(*revision, detail)),
            Self::Acks { nodes, .. } => {
                write!(f, "{} haven't applied the new traffic weights yet", dns_servers(nodes))
            }
            Self::Hold { phase, left } => {
                write!(f, "{phase} for another {}s", left.as_millis().div_ceil(1000))
            }
            Self::Stopped { why } => write!(f, "the step cannot end yet: {why}"),
            Self::Signs { revision, .. } => {
                write!(f, "the step cannot end yet: {revision} shows signs of a regression")
            }
            Self::Verdict { revision, why } => f.write_str(&verdict(*revision, why)),
            Self::Metrics { open } => write!(f, "metrics must be good: {}", open.join(", ")),
            Self::Kept { revision, .. } => {
                write!(f, "tasks of {revision} are kept without traffic for a while")
            }
            Self::Leaving { left } => {
                write!(f, "{} {} stopping", counted(*left, "task"), is(*left))
            }
            Self::Probation { revision, .. } => write!(f, "{revision} is live, and on probation"),
            Self::Doubt { why, .. } => write!(f, "on probation, and {why}"),
            Self::Pages { why } => f.write_str(&with_detail("the site must work again", why)),
            Self::NextCut { .. } => f.write_str("the next traffic cut of the gradual rollback"),
            Self::Failed { why } => write!(
                f,
                "it has failed ({why}) but continues, because of its failure_action: roll back with `warren service rollback`"
            ),
            Self::Restoring => f.write_str("restoring the data from before the update"),
            Self::Stalled { why } => write!(f, "stalled: {why}"),
        }
    }
}

/// What a person must do before a rollout continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ActionNeeded {
    /// Approve the step.
    Approve,
    /// Raise the service's `advance`.
    Advance,
    /// Resume the paused rollout.
    Resume,
    /// Roll back the new revision, which has failed.
    Rollback,
    /// Find out why the rollback has stalled.
    Repair,
}

impl RolloutWait {
    /// Its text, with the name of its service in the commands that it suggests, so that they work
    /// as they're printed.
    #[must_use]
    pub fn describe_for(&self, service: &crate::spec::ServiceName) -> String {
        const COMMANDS: [&str; 5] = [
            "rollout approve",
            "rollout promote",
            "rollout resume",
            "rollout retry",
            "service rollback",
        ];

        let mut text = self.to_string();
        for command in COMMANDS {
            for rest in ["`", " --"] {
                text = text
                    .replace(&format!("{command}{rest}"), &format!("{command} {service}{rest}"));
            }
        }
        text
    }

    /// What a person must do before the rollout continues, in one word. `None` if it continues on
    /// its own.
    #[must_use]
    pub const fn action_needed(&self) -> Option<ActionNeeded> {
        match self {
            Self::Approval { .. } => Some(ActionNeeded::Approve),
            Self::Declared(_) => Some(ActionNeeded::Advance),
            Self::Paused { pause: Pause::NoReplicas, .. } => None,
            Self::Paused { .. } => Some(ActionNeeded::Resume),
            Self::Failed { .. } => Some(ActionNeeded::Rollback),
            Self::Stalled { .. } => Some(ActionNeeded::Repair),
            Self::Frozen { .. }
            | Self::Hooks { .. }
            | Self::Snapshot { .. }
            | Self::PreStart { .. }
            | Self::NewTasks { .. }
            | Self::StableTasks { .. }
            | Self::StandIn { .. }
            | Self::Leftovers { .. }
            | Self::Measured { .. }
            | Self::Baseline { .. }
            | Self::Image { .. }
            | Self::Acks { .. }
            | Self::Hold { .. }
            | Self::Stopped { .. }
            | Self::Pages { .. }
            | Self::Signs { .. }
            | Self::Verdict { .. }
            | Self::Metrics { .. }
            | Self::Kept { .. }
            | Self::Probation { .. }
            | Self::Doubt { .. }
            | Self::Leaving { .. }
            | Self::NextCut { .. }
            | Self::Restoring => None,
        }
    }

    /// When the wait ends on its own, if that is known.
    #[must_use]
    pub fn until(&self) -> Option<ClusterTime> {
        match self {
            Self::Measured { until, .. }
            | Self::Baseline { until, .. }
            | Self::Acks { until, .. }
            | Self::Signs { until, .. }
            | Self::Kept { until, .. }
            | Self::Probation { until, .. }
            | Self::Doubt { until, .. }
            | Self::NextCut { until } => Some(*until),
            Self::Frozen { .. }
            | Self::Image { .. }
            | Self::Paused { .. }
            | Self::Declared(_)
            | Self::Approval { .. }
            | Self::Hooks { .. }
            | Self::Snapshot { .. }
            | Self::PreStart { .. }
            | Self::NewTasks { .. }
            | Self::StableTasks { .. }
            | Self::StandIn { .. }
            | Self::Leftovers { .. }
            | Self::Hold { .. }
            | Self::Stopped { .. }
            | Self::Pages { .. }
            | Self::Verdict { .. }
            | Self::Metrics { .. }
            | Self::Leaving { .. }
            | Self::Failed { .. }
            | Self::Stalled { .. }
            | Self::Restoring => None,
        }
    }
}

/// Describes a pause with its actor and reason, to follow the word "paused":
/// `after a failure: exit code 1`.
#[must_use]
pub fn describe_pause(pause: Pause, by: &Actor, reason: &str) -> String {
    let who = match pause {
        Pause::User => format!("by {by}"),
        Pause::FailureAction
        | Pause::Inconclusive
        | Pause::Provider
        | Pause::SelectedUsers
        | Pause::ChangedData
        | Pause::OldVersionFails
        | Pause::NoReplicas
        | Pause::Disturbed
        | Pause::Migration => pause.to_string(),
    };
    if reason.is_empty() { who } else { format!("{who}: {reason}") }
}

fn image(revision: RevisionNumber, detail: &str) -> String {
    with_detail(&format!("the image of {revision}, while the old version serves"), detail)
}

fn approval(rollout: RolloutId, have: u32, need: u32, roles: &str) -> String {
    let by = if roles.is_empty() { String::new() } else { format!(" by {roles}") };
    let approvals = counted(need, "approval");
    format!("{have} of {approvals}{by}: approve with `warren rollout approve --rollout {rollout}`")
}

fn with_detail(text: &str, detail: &str) -> String {
    if detail.is_empty() { text.to_owned() } else { format!("{text}: {detail}") }
}

fn dns_servers(nodes: &[String]) -> String {
    if nodes.is_empty() {
        "DNS servers".to_owned()
    } else {
        format!("the DNS servers of {}", nodes.join(", "))
    }
}

fn verdict(revision: RevisionNumber, why: &Pending) -> String {
    let why = match why {
        Pending::Requests { need } => {
            format!("{revision} is compared over {need} requests, or for a few minutes")
        }
        Pending::Worse => {
            format!("{revision} looks worse, and more requests will tell whether it is")
        }
        Pending::WarmUp => format!("{revision} is slower, but may still be warming up"),
        Pending::Outage => {
            format!("requests to {revision} are failing, which may be an unrelated outage")
        }
        Pending::Pages => format!("{revision} is watched for a moment, because pages have failed"),
        Pending::Counts { node } => format!("{node} doesn't report its requests"),
    };
    format!("{why}; skip this with `warren rollout promote`")
}

/// Resuming would only ask the same hook again.
const REFUSAL_REMEDY: &str = "fix what it objects to, or change the hook, then run `warren rollout retry`. To give up, \
    run `warren service rollback`";

/// What a user can do about a pause.
const fn remedy(pause: Pause) -> &'static str {
    match pause {
        Pause::User => "continue with `warren rollout resume`",
        Pause::NoReplicas => {
            "it continues once the service is scaled up or, if it's global, has a node"
        }
        Pause::ChangedData => {
            "the new image may have converted the data, so Warren didn't start the old one on it. Deploy a fix, or keep \
             this version with `warren rollout resume`. If the old image can use the data, run `warren service \
             rollback --accept older-image`"
        }
        Pause::OldVersionFails => {
            "the old version has failed too since the new one started, probably after a migration, so the new one stays. \
             Deploy a fix, or keep this version with `warren rollout resume`. Only if the old version's errors don't \
             matter, run `warren service rollback --accept older-image`"
        }
        Pause::Migration => {
            "the task keeps running, and the rollout continues once it's ready. If its log shows no migration, deploy a \
             fix, skip the smoke test with `warren rollout resume`, or run `warren service rollback`"
        }
        Pause::Disturbed => {
            "fix the cause and run `warren rollout resume`, or roll back with `warren service rollback`"
        }
        Pause::Provider => {
            "it continues once the source responds. To go on without it, run `warren rollout promote`, or roll back \
             with `warren service rollback`"
        }
        Pause::FailureAction | Pause::Inconclusive | Pause::SelectedUsers => {
            "continue with `warren rollout resume`, try again with `warren rollout retry`, or roll back with `warren \
             service rollback`"
        }
    }
}

const fn is(count: u32) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

const fn has(count: u32) -> &'static str {
    if count == 1 { "has" } else { "have" }
}
