//! Forwards HTTP requests. `server` serves clients, `route_lookup` finds the route of a request, `forward` handles it,
//! and `upstream` sends it to tasks. `mirror` sends copies to the new revision of a service.

mod client_stream;
mod download;
mod exchange;
mod failure;
mod forward;
mod headers;
mod http2_stream;
mod mirror;
mod mirrors;
mod outcome;
mod pool;
mod route_lookup;
mod server;
mod task_stream;
mod upload;
mod upstream;

pub(super) use mirrors::Mirrors;
pub(super) use pool::Pool;
pub(super) use server::serve;
