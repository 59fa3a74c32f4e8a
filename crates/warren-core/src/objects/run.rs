//! Runs: tasks that execute a command once, for a job, a `pre_start` step or `warren run`.

use crate::id::{NodeId, RevisionNumber, RolloutId, TaskId};
use crate::objects::actor::Actor;
use crate::objects::task::{Desired, StopReason, Task, TaskPhase};
use crate::spec::{RUN_TIMEOUT, RunSpec, Template};
use crate::time::{ClusterTime, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use strum::Display;

/// The number of ended runs that a service keeps, besides its last success and its last failure.
pub const RUNS_KEPT: usize = 10;
/// The maximum number of a job's runs in progress, and separately of a service's commands.
pub const RUNS_LIVE_MAX: usize = 32;

/// Why a run exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Cause {
    /// The job was due at this time.
    Schedule(WallTime),
    /// Somebody started the job.
    Person(Actor),
    /// Somebody ran a command of their own with `warren run`.
    Command(Actor),
    /// It's a `pre_start` step.
    PreStart {
        /// The rollout that waits for it.
        rollout: RolloutId,
        /// That rollout's attempt.
        attempt: u32,
        /// The index of the step.
        step: u32,
    },
}

impl Cause {
    /// Whether the run does the work of a job. Only such runs overlap, are retried, and count as
    /// its last success.
    #[must_use]
    pub const fn is_job(&self) -> bool {
        matches!(self, Self::Schedule(_) | Self::Person(_))
    }

    /// The rollout, if the run is a `pre_start` step.
    #[must_use]
    pub const fn rollout(&self) -> Option<RolloutId> {
        if let Self::PreStart { rollout, .. } = self { Some(*rollout) } else { None }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Schedule(at) => write!(f, "scheduled for {at}"),
            Self::Person(by) => write!(f, "started by {by}"),
            Self::Command(by) => write!(f, "command of {by}"),
            Self::PreStart { rollout, step, .. } => {
                write!(f, "pre_start step {} of {rollout}", step + 1)
            }
        }
    }
}

/// How a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum RunOutcome {
    /// It exited with 0.
    Succeeded,
    /// It exited with another code, or couldn't be started.
    Failed,
    /// It was stopped at its timeout.
    TimedOut,
    /// It was stopped on request.
    Stopped,
    /// Its node or its container is gone, so nobody knows how far it got.
    Lost,
    /// It never started, because the previous run hadn't ended.
    Skipped,
    /// It never started, because the cluster had no leader at its time, or a wrong clock.
    Missed,
}

impl RunOutcome {
    /// Whether an operator should look into it.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::TimedOut | Self::Lost | Self::Missed)
    }

    /// The outcome of a run whose task has ended.
    pub(crate) fn of(task: &Task) -> Self {
        let end = task.end.clone().unwrap_or_default();
        match task.phase {
            _ if end.timed_out => Self::TimedOut,
            TaskPhase::Completed => Self::Succeeded,
            TaskPhase::Stopped
                if task.desired == (Desired::Stop { reason: StopReason::NotStarted }) =>
            {
                Self::TimedOut
            }
            TaskPhase::Stopped => Self::Stopped,
            TaskPhase::Rejected => Self::Failed,
            TaskPhase::Failed if end.code.is_some() || end.out_of_memory => Self::Failed,
            TaskPhase::Failed
            | TaskPhase::Lost
            | TaskPhase::Assigned
            | TaskPhase::Preparing
            | TaskPhase::Starting
            | TaskPhase::Running => Self::Lost,
        }
    }
}

/// The end of a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunEnd {
    /// How it ended.
    pub outcome: RunOutcome,
    /// Its exit code, if it's known.
    pub code: Option<i32>,
    /// Details for its user.
    pub message: String,
    /// When it ended.
    pub wall: WallTime,
}

/// The streams of a run that only starts once its client has connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attach {
    /// Whether it gets a terminal.
    pub tty: bool,
    /// Whether it gets the client's input.
    pub stdin: bool,
}

impl RunSpec {
    /// Like [`Self::template`], with a terminal and input only if the client asked for them.
    #[must_use]
    pub fn attached_template(&self, base: &Template, attach: Option<Attach>) -> Template {
        let mut template = self.template(base);
        template.container.tty = attach.is_some_and(|attach| attach.tty);
        template.container.stdin_open = attach.is_some_and(|attach| attach.stdin);
        template
    }
}

/// One execution of a command. It has at most one task, which is started at most once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// Its number within the service, from 1.
    pub number: u32,
    /// The revision whose template it has.
    pub revision: RevisionNumber,
    /// Why it exists.
    pub cause: Cause,
    /// How it differs from that template.
    pub spec: RunSpec,
    /// Set if a client is connected to it. It then has no timeout by default, but stops when the
    /// client is gone.
    pub attach: Option<Attach>,
    /// The number of failed runs that it repeats.
    pub retry: u32,
    /// The earliest time to place it, which is later than its creation for a retry.
    pub due: ClusterTime,
    /// When it was created.
    pub created: WallTime,
    /// Its task, once it has a node.
    pub task: Option<TaskId>,
    /// Its end. Absent while it's in progress.
    pub end: Option<RunEnd>,
}

impl Run {
    /// How long it may run.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        self.spec.timeout.or_else(|| self.attach.is_none().then_some(RUN_TIMEOUT))
    }

    /// The template of its task, given that of its revision.
    #[must_use]
    pub fn template(&self, base: &Template) -> Template {
        let mut template = self.spec.attached_template(base, self.attach);
        template.env.insert("WARREN_RUN".to_owned(), self.number.to_string());
        if let Cause::Schedule(at) = self.cause {
            template.env.insert("WARREN_SCHEDULED_AT".to_owned(), at.to_string());
        }
        template
    }

    /// Whether it's in progress, and `client` is the one to attach to it.
    #[must_use]
    pub fn is_attached_by(&self, client: &Actor) -> bool {
        let is_starter = matches!(&self.cause, Cause::Command(by) if by.name == client.name);
        is_starter && self.attach.is_some() && self.end.is_none()
    }

    /// How it ended. `None` while it's in progress.
    #[must_use]
    pub fn outcome(&self) -> Option<RunOutcome> {
        self.end.as_ref().map(|end| end.outcome)
    }
}

/// The runs of one service, and the position of its schedule.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Runs {
    /// The runs in progress and the recent ones, oldest first. The newest is always kept.
    pub kept: Vec<Arc<Run>>,
    /// Every scheduled time up to this one is accounted for. A clock that goes back by up to an
    /// hour doesn't change it, and so repeats nothing.
    pub scheduled: WallTime,
    /// Who paused the schedule, if it's paused.
    pub paused_by: Option<Actor>,
}

impl Runs {
    /// The run with this number.
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&Arc<Run>> {
        self.kept.iter().find(|run| run.number == number)
    }

    /// The run of a task.
    #[must_use]
    pub fn of_task(&self, task: TaskId) -> Option<&Arc<Run>> {
        self.kept.iter().find(|run| run.task == Some(task))
    }

    /// The runs in progress.
    pub fn live(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.kept.iter().filter(|run| run.end.is_none())
    }

    /// The newest run of the job that has ended with one of `outcomes`.
    pub fn last(&self, outcomes: impl Fn(RunOutcome) -> bool) -> Option<&Arc<Run>> {
        self.kept.iter().rfind(|run| run.cause.is_job() && run.outcome().is_some_and(&outcomes))
    }

    /// The job's last success.
    #[must_use]
    pub fn last_success(&self) -> Option<&Arc<Run>> {
        self.last(|outcome| outcome == RunOutcome::Succeeded)
    }

    /// The job's last failure, unless a later run has succeeded.
    #[must_use]
    pub fn failing(&self) -> Option<&Arc<Run>> {
        let success = self.last_success().map(|run| run.number);
        self.last(RunOutcome::is_failure).filter(|run| Some(run.number) > success)
    }

    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of a service's runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RunChange {
    /// Starts a job now.
    Start {
        /// Who asks for it.
        by: Actor,
    },
    /// Runs a command with the service's template.
    Command {
        /// The revision against which the API checked the command and its author.
        revision: RevisionNumber,
        /// The command.
        spec: Box<RunSpec>,
        /// Its streams, if a client connects to it.
        attach: Option<Attach>,
        /// Who asks for it.
        by: Actor,
    },
    /// Accounts for scheduled times. The leader computes them, so that `apply` doesn't depend on
    /// time zone rules.
    Due {
        /// The value of [`Runs::scheduled`] that the leader saw. It's the key that makes each time
        /// start at most once.
        after: WallTime,
        /// The first and the number of the times that are too late to run.
        missed: Option<(WallTime, u32)>,
        /// The latest time that has passed.
        latest: WallTime,
        /// Whether that one is recent enough to run.
        starts: bool,
    },
    /// Resumes a schedule that a wrong clock has advanced far into the future.
    Rewind,
    /// Creates the task of a run.
    Place {
        /// The run.
        number: u32,
        /// Its node.
        node: NodeId,
    },
    /// Ends a run that found no node in time.
    Expire {
        /// The run.
        number: u32,
        /// Why no node fits.
        why: String,
    },
    /// Stops a run.
    Stop {
        /// The run.
        number: u32,
        /// Who asks for it.
        by: Actor,
    },
    /// Pauses or resumes the schedule.
    Pause {
        /// Whether it's paused from now on.
        paused: bool,
        /// Who asks for it.
        by: Actor,
    },
}
