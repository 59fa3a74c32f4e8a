//! The smoke test: a new task must listen, and serve its pages as well as an old one, before it
//! gets traffic (ADR-041).
//!
//! The leader puts a [`SmokeTest`] into each assignment. The task's node reads its sockets,
//! requests its pages and sends back a [`Report`]. An old task's report is stored with its
//! revision, and is the baseline for the new tasks.

mod criteria;
mod report;
mod summary;
mod targets;

pub(crate) use criteria::{Finding, is_worse, slowdown};
pub use criteria::{PortRule, Rival, SmokeTest, Trial};
pub(crate) use report::port_list;
pub use report::{
    BrokenScript, Loaded, Outcome, PageId, Placeholder, Report, SmokeStatus, Sockets, Speed,
    Verdict,
};
pub(crate) use summary::NO_PORT;
pub use summary::summary;
pub use targets::Page;
pub(crate) use targets::{is_web_port, known_pages, pages, ports_to_explore, served_ports};

/// What every explanation of a task that hasn't passed begins with.
pub(crate) const PREFIX: &str = "smoke test: ";

#[cfg(test)]
mod tests;
