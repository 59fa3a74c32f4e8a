//! A simulated cluster in one thread and in virtual time, for tests and for
//! `warren rollout simulate`.
//!
//! The decisions come from the real code. A leader plans with
//! [`reconcile`](warren_core::leader::reconcile), and knows what an
//! [`Observer`](warren_core::leader::observer::Observer) has heard. An agent runs its tasks with
//! [`converge`](warren_core::converge::converge). The rest is a model: a simplified Raft, messages,
//! containers, DNS servers, and faults in all of them. After every log entry, the invariants are
//! checked. All randomness comes from a seed, so you can reproduce a run.
//!
//! | to | use |
//! |---|---|
//! | run random histories | [`Cluster`] |
//! | see what an operator sees | [`play`] |
//! | try one rollout | [`Simulation`] |
//!
//! # What this crate must not know
//! Clocks and randomness, and anything of core that is not public.

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

mod cluster;
mod fault;
mod queue;
mod scenario;
mod trace;
mod world;

pub use cluster::{Cluster, ClusterFault, FaultTrigger};
pub use fault::{Answering, Behaviour, Disturbance, Fault};
pub use scenario::{Scenario, play, play_with_seed};
pub use trace::{Finish, NODES_MAX, Risk, Scene, Simulation, TASKS_MAX, Tasks, Trace};
