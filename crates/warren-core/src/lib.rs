//! The decisions of a Warren cluster: what is true, and what to do next.
//!
//! Core decides. The other crates communicate, wait and act. Core consists of pure functions over plain values, with
//! seven entry points: [`State::apply`], [`plan::plan`], [`lease::check_leases`], [`converge::converge`],
//! [`traffic::dns::answer`], [`traffic::route::Route::choose`] and [`analysis::judge::Judge::add`].
//!
//! # What core must not know
//! Clocks, randomness, async, sockets, files, logs, the environment, and the order of hash maps. Time, IDs and random
//! values are arguments. A function here never waits. It returns what it is waiting for as data ([`report::Report`]).

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub mod analysis;
pub mod assignment;
pub mod audit;
pub mod autoscale;
pub mod calendar;
pub mod closed_ports;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod converge;
mod deployment_labels;
pub mod feature_level;
pub mod host_access;
pub mod id;
mod incidents;
pub mod invariant;
pub mod leader;
mod leader_view;
pub mod lease;
pub mod metrics;
pub mod objects;
pub mod observed;
pub mod paths;
pub mod plan;
mod recheck;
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

pub use state::{Changes, Cluster, ClusterId, EPOCH_GAP, State, next_epoch_start};
