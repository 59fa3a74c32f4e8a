//! What the leader keeps in memory and does each round, without I/O. The manager and the simulator
//! both drive it.

pub mod announcements;
pub(crate) mod check_runner;
pub mod damping;
pub(crate) mod judge_runner;
pub mod observer;
mod past_requests;
pub mod reconcile;
pub mod schedules;
pub mod transfers;
