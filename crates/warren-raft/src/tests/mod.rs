//! Black-box tests of managers, and of damaged data directories.
//!
//! Tests with elections or snapshots run on tokio's paused clock, so a slow machine can't make a
//! lease expire. That clock only advances while no task can run and no disk is busy: a loop that
//! waits for a timer has to sleep.

mod cluster;
mod copies;
mod damage;
mod elections;
mod full;
mod load;
pub(crate) mod local_network;
mod losses;
pub(crate) mod support;
