//! Follows sources: polls their Git branches, and turns new commits into releases.

pub(crate) mod polls;
pub(crate) mod render;
