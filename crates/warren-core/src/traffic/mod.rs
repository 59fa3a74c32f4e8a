//! The traffic view, which says where traffic goes. Every DNS server and proxy serves from it.
//!
//! The leader builds a [`TrafficView`] with [`view`]. Each node indexes it for [`dns`] and
//! [`route`], and acknowledges its epoch. [`settled_at`] tells the leader when all of them have.

mod acks;
mod builder;
mod detour;
pub mod dns;
mod expiry;
mod forwarding;
mod hold;
mod host;
mod last_resort;
mod ports;
pub mod route;
mod scope;
pub mod scrape_targets;
mod traffic_view;

pub use acks::{SilenceDeadlines, drained, settled_at, unacked};
pub(crate) use builder::split_rules;
pub use builder::{service_traffic, view};
pub use expiry::{
    TRAFFIC_LATE, TRAFFIC_LEASE, TTL, TTL_LIVE, TTL_SLACK, forgotten_within, traffic_lease,
};
pub use forwarding::{Forwarded, forwarded};
pub(crate) use hold::describe_gap;
pub use hold::{HELD_WAIT_MAX, HOLD_MAX};
pub use host::Host;
pub use last_resort::local_readiness;
pub use scope::Isolation;
pub use traffic_view::{
    Endpoint, PublishedTraffic, RouteTraffic, Scope, ServiceTraffic, SplitRules, TrafficView,
    has_weight,
};
