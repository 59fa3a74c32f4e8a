//! Black-box tests of managers, and of damaged data directories.

mod cluster;
mod copies;
mod damage;
mod elections;
mod full;
mod load;
pub(crate) mod local_network;
mod losses;
pub(crate) mod support;
