//! Turns API responses into the summaries, sentences and diffs that the CLI, `warren top` and the
//! dashboard share.
//!
//! # What this crate must not know
//! HTML, terminals, and anything that isn't in the public API.

pub mod backups;
pub mod comparison;
pub mod diff;
pub mod format;
pub mod overview;
pub mod requests;
pub mod slots;
pub mod summary;
pub mod verdict;

#[cfg(test)]
mod tests;
