//! The end-to-end and tidy tests: one binary, so that a change links once.

mod apps;
mod attack;
mod chaos;
mod cluster;
mod compose;
mod dashboard;
mod formats;
mod install;
mod linters;
mod network;
mod node;
mod store;
mod testbed;
mod tidy;
mod traffic;
mod workload;
