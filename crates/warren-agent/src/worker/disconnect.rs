//! What a node does without a leader. It stops the tasks whose service asks for that, and keeps the
//! others running.
//!
//! The silence is measured from when the last acknowledged heartbeat was sent. The leader heard
//! from the node later than that, so it waits at least as long. A new agent doesn't know about
//! earlier sessions, and counts from its own start.

use super::DesiredState;
use std::sync::Arc;
use warren_core::assignment::{self, Assignments};
use warren_core::time::Tick;

/// What the agent remembers about a lost leader between two turns.
#[derive(Default)]
pub(super) struct Disconnect {
    /// When the next task must stop.
    pub(super) at: Option<Tick>,
    /// Whether this has been logged.
    is_logged: bool,
}

impl Disconnect {
    /// The assignments that are valid now.
    pub(super) fn assignments(&mut self, desired: DesiredState<'_>, now: Tick) -> Arc<Assignments> {
        let DesiredState { last_contact, assignments: all, .. } = desired;
        let silence = now.since(last_contact);
        self.at = assignment::next_stop(all, silence).map(|span| last_contact.after(span));

        let remaining = assignment::without_leader(all, silence);
        // `without_leader` returns the same `Arc` if no task has to stop.
        let stops_tasks = !Arc::ptr_eq(&remaining, all);
        if stops_tasks && !self.is_logged {
            let silence_s = silence.as_secs();
            tracing::warn!(
                silence_s,
                "no leader responds, stopping tasks that must not run without one"
            );
        }
        self.is_logged = stops_tasks;
        remaining
    }
}
