//! Rollouts: how a service moves from one revision to another.
//!
//! A rollout is an object in the replicated state ([`Rollout`]). In each round of planning,
//! [`step`] decides what it does next, from the state and from the reports of agents. Its
//! [`TaskGoal`] says which tasks it needs meanwhile. No timer or memory exists outside of the
//! state, so a new leader continues where the old one stopped.
//!
//! | strategy | file | how it works |
//! |---|---|---|
//! | rolling | `rolling` | tasks are replaced in batches, within `max_surge` and `max_unavailable` |
//! | recreate | `rolling` | all old tasks stop, then the new ones start |
//! | canary, blue-green | `canary`, `blue_green`, `traffic_split` | two revisions side by side, and a list of steps |
//! | rollback, for all strategies | `rollback` | traffic returns first, then tasks are replaced |
//!
//! If proxies count the requests to a service, `analysis` lets a new revision show its faults
//! before it gets all of them. `metrics` compares the metrics of a new revision with the thresholds
//! that users set. `probation` can take an acceptance back. `stand_in` lets one revision serve
//! while the other can't. `disturbance` and `excuse` keep other faults from counting against it.
//! `gate_list` says what stands between a rollout and more traffic, and `gate` passes it.

mod analysis;
mod blue_green;
mod canary;
mod ceiling;
mod data;
mod disturbance;
mod evidence;
mod excuse;
mod facts;
mod failure;
mod gate;
mod gate_changes;
mod gate_list;
mod limits;
mod metrics;
mod next;
mod object;
mod phase;
mod preview;
pub(crate) mod probation;
mod rollback;
pub(crate) mod rolling;
mod stand_in;
mod step;
mod task_goal;
mod timeline;
mod traffic_split;
mod transition;
mod wait;
mod waived;
mod waiver;

pub use analysis::unanalysed;
pub(crate) use analysis::{EVIDENCE_EVERY, monitor_period, needs_requests, trial_steps};
pub(crate) use data::OPTIONAL_UNDO_TIMEOUT;
pub use data::{DataRisk, Migration, Mounts, OldPages, Undo};
pub use disturbance::{Disturbance, DisturbanceCause};
pub use evidence::{Comparison, Evidence, Figures, Pending, REQUESTS_MIN};
pub use facts::{Facts, PreStart, Responses, RevisionTasks, RollbackResponses};
pub(crate) use failure::has_failed;
pub use gate_changes::{dropped_gates, later_gates_warning};
pub use gate_list::{Gate, GateKind, Goal};
pub(crate) use limits::RECOVERY;
pub use limits::ReplacementLimits;
pub use metrics::{MetricFacts, MetricFinding};
pub use next::Next;
pub use object::{
    Abort, Approval, Called, End, HOOK_RESPONSES_KEPT, Paused, Predecessor, REASON_BYTES_MAX,
    ROLLOUTS_KEPT, ResolvedImage, Rollout, Skip,
};
pub use phase::{Back, Kind, Outcome, Pause, Phase, ProbationStatus, Setting, Trigger};
pub use preview::{Planned, Preview, preview};
pub use probation::Standing;
pub use step::steps_of;
pub(crate) use step::{step, task_goal};
pub use task_goal::TaskGoal;
pub use timeline::{Promotion, RolloutEvent, TIMELINE_KEPT, TimelineEntry};
pub use transition::Transition;
pub use wait::{ActionNeeded, RolloutWait, describe_pause};
pub use waiver::{Objection, Waiver};
