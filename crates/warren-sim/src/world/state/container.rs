//! A simulated container.

use super::volume::Mounted;
use crate::fault::Behaviour;
use warren_core::converge::{Container as Listed, ContainerState, Exit, Interruption};
use warren_core::id::NodeId;

/// The exit code after SIGTERM: 128 + 15.
const SIGTERM_CODE: i32 = 143;

/// A change of a running container that its agent did not ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// The readiness probe starts to succeed.
    Ready,
    /// The readiness probe starts to fail.
    Unready,
    /// The container exits with an error.
    End,
}

/// A container of a simulated node. There is at most one for each task.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    pub(crate) node: NodeId,
    /// The container as the node's runtime lists it.
    pub(crate) listed: Listed,
    /// Its volumes.
    pub(crate) mounted: Mounted,
    pub(in crate::world) how: Behaviour,
    /// Whether the readiness probe succeeds.
    pub(crate) ready: bool,
    /// Since when the readiness probe has failed, if it fails.
    pub(crate) unready_at: u64,
    /// The number of the event that changes the container next. Other events are stale.
    pub(in crate::world) next: u64,
}

impl Container {
    /// The current run. Absent if the container is not running.
    pub(crate) fn run(&self) -> Option<u64> {
        match self.listed.state {
            ContainerState::Running(run) => Some(run),
            ContainerState::Created | ContainerState::Exited(_) => None,
        }
    }

    pub(in crate::world) fn exit(&mut self, code: i32, now: u64) {
        self.end_run(code, None, now);
    }

    /// Ends the run because the runtime or the machine shuts down.
    pub(in crate::world) fn interrupt(&mut self, now: u64) {
        self.end_run(SIGTERM_CODE, Some(Interruption::Restart), now);
    }

    fn end_run(&mut self, code: i32, interruption: Option<Interruption>, now: u64) {
        self.fail(now);
        self.next = 0;
        let exit = Exit { at: now, code: Some(code), out_of_memory: false, interruption };
        self.listed.state = ContainerState::Exited(exit);
    }

    pub(in crate::world) fn fail(&mut self, now: u64) {
        if std::mem::take(&mut self.ready) {
            self.unready_at = now;
        }
    }
}

/// How the new tasks of a revision behave.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BehaviourFault {
    pub(in crate::world) how: Behaviour,
    /// The percentage of affected tasks.
    pub(in crate::world) percent: u8,
}
