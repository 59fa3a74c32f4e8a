//! Reads compose projects as Docker Compose does, but with the position of every value, and
//! converts their services to Warren's.
//!
//! [`load`] finds and merges a project's files. [`convert`] then honours, notes or refuses each of
//! its keys, according to the table in `keys.rs`. [`release`] does that too, and adds the uploads.
//! Each reports all problems at once.
//!
//! # What this crate must not know
//! The file system, the environment and the cluster. Callers supply what's needed from them.

mod convert;
mod file_tree;
mod keys;
mod load;
mod long_form;
mod merge;
mod node;
mod release;
mod yaml;

pub use convert::{
    Build, Deployed, Facts, Member, PathKind, Plan, Source, Upload, app_name, convert,
    service_name, volume_for_path,
};
pub use file_tree::{FileTree, FileType};
pub use keys::{Support, key_support};
pub use load::{Options, Project, load};
pub use node::{Position, Problem};
pub use release::{ImageConfigs, Inputs, Release, UnsetReplicas, release};

// `make fuzz` instruments the unit tests too, which then only link with libFuzzer.
#[cfg(test)]
use warren_fuzz as _;
