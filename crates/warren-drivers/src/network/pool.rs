//! Checks whether an address pool is free on this machine.

use super::state::Actual;
use ipnet::Ipv4Net;

/// A pool that overlaps with a network of this machine.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "cannot use {pool} for containers: it overlaps with your network {route}\n  \
     Choose a range that is not in use, for example: --pool 10.220.0.0/16"
)]
pub struct Overlap {
    /// The pool.
    pub pool: Ipv4Net,
    /// The network that it overlaps with.
    pub route: Ipv4Net,
}

/// Refuses a pool that overlaps with a network which this machine reaches without Warren. The
/// default route does not count.
///
/// # Errors
/// The first network that overlaps with the pool.
pub fn check_pool(pool: Ipv4Net, actual: &Actual) -> Result<(), Overlap> {
    let mut routes = actual.foreign.iter().copied().filter(|route| route.prefix_len() > 0);
    match routes.find(|route| route.contains(&pool) || pool.contains(route)) {
        Some(route) => Err(Overlap { pool, route }),
        None => Ok(()),
    }
}
