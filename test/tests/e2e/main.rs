//! The tests of `make test-cluster`: real clusters, and whatever else needs root or third-party
//! programs.

mod apps;
mod attack;
mod chaos;
mod cluster;
mod compose;
mod dashboard;
mod install;
mod linters;
mod network;
mod node;
mod store;
mod testbed;
mod traffic;
mod workload;
