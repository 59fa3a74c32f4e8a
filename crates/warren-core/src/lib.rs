//! The decisions of a Warren cluster: what is true, and what to do next.
//!
//! Core decides. The other crates communicate, wait and act. Core consists of pure functions over
//! plain values, with seven entry points: [`State::apply`], [`plan::plan`],
//! [`lease::check_leases`], [`converge::converge`], [`traffic::dns::answer`],
//! [`traffic::route::Route::choose`] and [`analysis::judge::Judge::add`].
//!
//! # What core must not know
//! Clocks, randomness, async, sockets, files, logs, the environment, and the order of hash maps.
//! Time, IDs and random values are arguments. A function here never waits. It returns what it is
//! waiting for as data ([`report::Report`]).
//!
//! # Modules
//! Start with [`spec::ServiceSpec`], which is what a user asks for, and follow it: a
//! [`command::Command`] puts it into the [`State`], [`plan`] turns it into tasks, [`converge`] runs
//! those on a node, and [`traffic`] sends them requests. Modules without a link are private.
//!
//! ## What users declare
//! - [`spec`]: the specification of a service, its validation, and its form in a manifest.
//! - [`host_access`]: the settings in a spec that amount to root on a node.
//!
//! ## The replicated state
//! - `state`: [`State`], and how each command changes it.
//! - [`command`]: the entries of the Raft log.
//! - [`objects`]: what the state consists of, such as services, tasks and nodes.
//! - [`audit`]: the log of who did what.
//! - [`timings`]: the cluster's timeouts and delays.
//! - [`feature_level`]: what all nodes understand during an upgrade.
//! - [`invariant`]: what must hold after every entry, for tests and the simulator.
//! - [`codec`]: the encoding of everything that's stored or replicated.
//!
//! ## The leader
//! - [`leader`]: what it keeps in memory, and does in each round.
//! - [`observed`]: what agents report, which isn't replicated.
//! - `leader_view`: the state, those reports and the time, as one argument.
//! - [`plan`]: the next commands for all services.
//! - [`report`]: what each service is waiting for.
//! - [`scheduler`]: the choice of a node for each task.
//! - [`autoscale`]: the number of tasks that the load needs.
//! - [`lease`]: which nodes are up or down.
//! - [`cluster`]: Raft membership, and recovery from lost data.
//! - `incidents`: which changes in a task's health become events.
//!
//! ## Rollouts
//! - [`rollout`]: the state machine that moves a service from one revision to another.
//! - [`analysis`]: whether a new revision is worse, going by its requests and metrics.
//! - [`smoke`]: the ports and pages that a new task must serve.
//! - `task_checks`: which smoke test a task gets.
//! - `recheck`: the repeat of a service's smoke test after its app has changed.
//! - `outside_faults`: what else could explain a new revision's failures.
//! - `deployment_labels`: the labels that show each revision's part in a rollout.
//!
//! ## What users are told
//! - [`problems`]: everything that needs attention.
//! - [`release_phase`]: how far a release is, and its verdict.
//! - [`hazard`]: what a change may do to data, and only does with consent.
//!
//! ## Each node
//! - [`assignment`]: the tasks that it must run.
//! - [`converge`]: the containers to start, stop and probe for that.
//! - [`traffic`]: the traffic view, and the DNS answers and proxy routes that follow from it.
//! - [`paths`]: the results of probing the container network.
//! - [`node_problem`]: what it reports to be wrong.
//! - [`closed_ports`]: the published ports that it can't open.
//!
//! ## Basic types
//! - [`id`]: typed IDs.
//! - [`time`]: cluster time, monotonic ticks and wall time.
//! - [`calendar`]: cron expressions in a time zone.
//! - [`units`]: weights, sizes, CPU and durations.
//! - [`safe_text`]: the escaping of untrusted text for terminals and logs.
//! - [`split_mix`]: a seeded pseudorandom number generator.
//! - [`metrics`](mod@metrics): how the other crates declare their Prometheus metrics.
//! - `variants`: the parse error of enums.

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub mod analysis;
pub mod assignment;
pub mod audit;
pub mod autoscale;
pub mod calendar;
pub mod client_network;
pub mod closed_ports;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod converge;
pub mod deployment_labels;
pub mod evacuation;
mod failure_cause;
pub mod feature_level;
pub mod hazard;
pub mod history;
pub mod host_access;
pub mod id;
mod incidents;
pub mod invariant;
pub mod leader;
mod leader_view;
pub mod lease;
pub mod metrics;
pub mod node_problem;
pub mod objects;
pub mod observed;
mod outside_faults;
pub mod paths;
pub mod plan;
pub mod prefetch;
pub mod problems;
mod recheck;
pub mod release_phase;
pub mod report;
pub mod rollout;
pub mod safe_text;
pub mod scheduler;
pub mod smoke;
pub mod spec;
pub mod split_mix;
mod state;
mod task_checks;
pub mod time;
pub mod timings;
pub mod traffic;
pub mod units;
mod variants;

pub use state::{
    BackupStatus, Changes, Cluster, ClusterId, Doubt, EPOCH_GAP, HostnameClash, LostGroup,
    LostVolume, OutdatedData, PassedOver, SpaceDemand, State, next_epoch_start,
};
