//! Starting, supervising and stopping a node's components.

pub(crate) mod background;
pub(crate) mod components;
pub(crate) mod dedicated_threads;
mod evacuate;
pub(crate) mod running;
pub(crate) mod start;
pub(crate) mod task_failure;
