//! The web dashboard, for viewing the cluster and controlling rollouts.
//!
//! It's an ordinary client of the public API, so anything it does can be scripted with the same
//! permissions. `warren dashboard` serves it to one person ([`Dashboard::personal`]), and nodes
//! serve it to a team ([`Dashboard::shared`]).
//!
//! | module | purpose |
//! |---|---|
//! | `api`, `caller`, `failure` | the per-visitor API client, the visitor's permissions, and errors |
//! | `server`, `auth`, `sessions`, `connection_limiter` | the HTTP server, authentication and sessions |
//! | `visit`, `page`, `live`, `signals` | the request context, the `Page` trait, and live updates |
//! | `frame`, `form`, `chart`, `markup`, `assets` | layout and shared components |
//! | `pages` | the pages themselves |
//!
//! # What web must not know
//! Raft, the cluster's state, and anything else that is not in the public API.

mod api;
mod assets;
mod auth;
mod caller;
mod chart;
mod code_spans;
mod connection_limiter;
mod failure;
#[cfg(test)]
#[path = "../../warren-view/src/tests/mod.rs"]
mod fixture;
mod form;
mod frame;
mod live;
mod markup;
mod page;
mod pages;
mod server;
mod sessions;
mod signals;
#[cfg(test)]
mod tests;
mod visit;

pub use api::{Api, Transport};
pub use server::{Dashboard, StartError};
