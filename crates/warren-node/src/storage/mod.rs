//! The node's data directory.

pub(crate) mod data_dir;
pub(crate) mod disk;
pub(crate) mod format;
pub(crate) mod permissions;
pub(crate) mod recovery;
