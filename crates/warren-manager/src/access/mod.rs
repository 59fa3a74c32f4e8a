//! Access control for a manager: who may make which call, and which manager handles it. The
//! [`Auth`] middleware runs before every service on every port. It authenticates the caller, checks
//! the call's required permission, and forwards leader-only calls.

mod anonymous;
mod auth;
mod connection;
mod connection_limit;
mod forward;
mod forwarded_stream;
mod permissions;
mod principal;
mod quotas;
mod rate_limit;
mod revocation;
pub(crate) mod scope;
pub(crate) mod token_bucket;

pub use auth::{Auth, AuthLayer};
pub use connection::{Activity, Busy, Connection, Remote};
pub use connection_limit::{ConnectionLimit, Limits};
pub use forward::{Forward, vouch};
pub(crate) use permissions::Permission;
pub use principal::Principal;
pub(crate) use principal::{PERMISSIONS, opens_calls, roles_with};
pub(crate) use rate_limit::AuthThrottle;
