//! Tests of a manager on a single-node Raft, with agents that speak the real session protocol over
//! a Unix socket.
//!
//! Most run on tokio's paused clock, so a slow machine can't make a lease expire. That clock only
//! advances while no task can run and no disk is busy: a loop that waits for a timer has to sleep,
//! not yield.

pub(crate) mod agent;
mod certificates;
mod freezes;
mod gauges;
mod hooks;
mod leases;
mod live_traffic;
mod metric_servers;
mod relays;
mod rollouts;
mod seal_keys;
mod sessions;
mod site;
mod task_metrics;
pub(crate) mod traffic;
mod watchdog;
mod work;

use std::time::Duration;
use tokio::time::timeout;
use warren_core::command::{Command, Entry};
use warren_core::feature_level::FeatureLevel;
use warren_core::id::LogIndex;
use warren_core::time::{ClusterTime, WallTime};
use warren_core::timings::Timings;
use warren_core::{ClusterId, State};
use warren_wire::convert;
use warren_wire::internal;

/// The deadline for anything that must happen. It's generous for busy machines, and no passing test
/// waits it out.
const DEADLINE: Duration = Duration::from_secs(60);

/// The poll interval for conditions that have no change notification.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Awaits `work`, panicking at the deadline.
async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    match timeout(DEADLINE, work).await {
        Ok(outcome) => outcome,
        Err(_) => panic!("timed out: {what}"),
    }
}

/// The `Hello` of a worker with this name and key.
pub(crate) fn hello(name: &str, key: String) -> internal::Hello {
    internal::Hello {
        key,
        hostname: name.to_owned(),
        address: "127.0.0.1".to_owned(),
        platform: "linux/amd64".to_owned(),
        runtime: "none".to_owned(),
        version: "1.2.3".to_owned(),
        feature_level: FeatureLevel::OURS.0,
        ..internal::Hello::default()
    }
}

/// The state of a cluster with these nodes. Their IDs are n1, n2, …
pub(crate) fn cluster_of(nodes: impl IntoIterator<Item = internal::Hello>) -> State {
    let pool = "10.0.0.0/8".parse().unwrap();
    let init = Command::InitCluster {
        id: ClusterId(7),
        zone: "warren".to_owned(),
        pool,
        timings: Timings::STANDARD,
    };
    let register = |hello| convert::node::registration(hello).unwrap();
    let commands = std::iter::once(init).chain(nodes.into_iter().map(register));
    let mut state = State::default();
    for (index, command) in (1..).zip(commands) {
        let (index, at, wall) = (LogIndex(index), ClusterTime::from_ms(index), WallTime(0));
        state.apply(Entry { index, at, wall, command }).unwrap();
    }
    state
}
