//! Keeps a client on one task with a cookie, for applications that hold sessions in memory.
//!
//! The cookie is just the task's ID. It needs no signature, because it only selects among the tasks
//! that the client could reach anyway by trying a few times: never a preview, a draining task or
//! another service.

use super::{Backend, Caller, Route};
use crate::id::TaskId;

impl Route {
    /// The name of the affinity cookie, if the route has affinity. Services that share a hostname
    /// each have their own.
    #[must_use]
    pub fn affinity_cookie(&self) -> Option<String> {
        self.port.options.affinity.then(|| format!("warren_task_{}", self.service))
    }

    /// The task in the caller's cookie, if it may still get the caller's requests. A match rule or
    /// a sticky user's revision takes precedence.
    #[must_use]
    pub fn pinned(&self, caller: &Caller<'_>) -> Option<&Backend> {
        let task: TaskId = caller.cookies(&self.affinity_cookie()?).next()?.parse().ok()?;
        let is_named = |backend: &&Backend| backend.task == task;
        match self.bound_group(caller) {
            Some((group, _)) => group.backends.iter().find(is_named),
            None => self
                .groups
                .iter()
                .filter(|group| group.weight > 0)
                .flat_map(|group| &group.backends)
                .find(is_named),
        }
    }
}
