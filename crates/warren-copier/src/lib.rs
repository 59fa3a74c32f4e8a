//! Copies directory trees that are in use.
//!
//! A [`Sender`] makes several passes over its trees, and each pass only sends what has changed
//! since the one before. The last pass is therefore short, and the caller keeps the trees still for
//! it. A [`Receiver`] applies the resulting batches to empty directories, on the same machine or
//! another.
//!
//! Both run as root. Containers control the sender's trees, and a compromised node may control the
//! receiver's batches, so neither side follows symlinks, crosses mounts or opens devices. All calls
//! block, and need Linux 5.6.
//!
//! # What this crate must not know
//! Containers, the cluster and the network.

mod attributes;
mod blocks;
mod confined;
mod disk;
mod error;
mod protocol;
mod receiver;
mod sender;

pub use disk::{check_room, room, sync};
pub use error::Error;
pub use protocol::Sink;
pub use receiver::{Received, Receiver};
pub use sender::{Sender, Source};

#[cfg(test)]
mod tests;
