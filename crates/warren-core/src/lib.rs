//! The decisions of a Warren cluster: what is true, and what to do next.
//!
//! Core decides. The other crates communicate, wait and act. Core consists of pure functions over plain values, with
//! seven entry points: [`State::apply`], [`plan::plan`], [`lease::check_leases`], [`converge::converge`],
//! [`answer::answer`], [`route::Route::choose`] and [`judge::Judge::add`].
//!
//! # What core must not know
//! Clocks, randomness, async, sockets, files, logs, the environment, and the order of hash maps. Time, IDs and random
//! values are arguments. A function here never waits. It returns what it is waiting for as data ([`report::Report`]).

#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

mod actor;
pub mod answer;
pub mod assignment;
pub mod audit;
pub mod certificate;
pub mod command;
pub mod converge;
pub mod credentials;
pub mod data_loss;
pub mod event;
pub mod feature_level;
pub mod health;
pub mod hook_call;
pub mod host_access;
pub mod id;
pub mod invariant;
pub mod judge;
mod judges;
pub mod known_managers;
mod leader_view;
pub mod lease;
pub mod live_traffic;
pub mod measurement;
mod measurer;
pub mod membership;
pub mod metrics;
pub mod node;
pub mod observed;
pub mod observer;
pub mod plan;
pub mod reconcile;
pub mod report;
pub mod request;
pub mod request_counts;
pub mod rollout;
pub mod route;
pub mod safe_text;
pub mod scheduler;
pub mod scrape_targets;
pub mod secret;
pub mod service;
pub mod spec;
pub mod split_mix;
mod state;
pub mod task;
pub mod time;
pub mod timings;
pub mod traffic;
pub mod units;
pub mod volume;
mod words;

pub use state::{Changes, Cluster, ClusterId, EPOCH_GAP, State, next_epoch_start};
