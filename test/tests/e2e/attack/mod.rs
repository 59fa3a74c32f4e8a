//! Attacks on real nodes by anonymous clients, users with a role, and holders of a worker's
//! certificate or a removed manager's data. Each test performs the attack and checks that the
//! cluster is unaffected.

mod deployers;
mod layers;
mod limits;
mod managers;
mod problems;
mod revoked;
mod runs;
mod strangers;
mod users;
mod workers;

use std::time::Duration;

/// A generous timeout that only a broken cluster reaches.
const SOON: Duration = Duration::from_secs(60);
