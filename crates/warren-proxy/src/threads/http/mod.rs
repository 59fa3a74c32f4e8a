//! Forwards HTTP requests. `server` serves clients, `route_lookup` finds a request's route,
//! `forward` handles it, and `upstream` sends it to tasks. `mirror` mirrors requests to a service's
//! new revision.

mod basic_auth;
mod client_stream;
mod compress;
mod download;
mod exchange;
mod failure;
mod forward;
mod headers;
mod http2_stream;
mod mirror;
mod mirrors;
mod options;
mod outcome;
mod pool;
mod route_lookup;
mod server;
mod task_stream;
mod upload;
mod upstream;

pub(super) use mirrors::Mirrors;
pub(super) use outcome::of_status;
pub(super) use pool::Pool;
pub(super) use server::serve;
