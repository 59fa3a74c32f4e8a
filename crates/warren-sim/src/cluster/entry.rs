//! The entries of the simulated Raft log.

use warren_core::command::{Command, Entry};
use warren_core::id::LogIndex;
use warren_core::observed::Observed;
use warren_core::time::{ClusterTime, WallTime};

/// The origin of an entry.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "most entries are plans")]
pub(super) enum Origin {
    /// A new leader, which commits all earlier entries with it.
    Barrier,
    /// A round of planning, based on the state at `base` and the reports in `observed`.
    Plan { base: u64, observed: Observed },
    /// A command of an earlier plan that arrives a second time.
    Replay,
    /// The reports of agents.
    Report,
    /// The responses of hooks.
    Hooks,
    /// The request of a client.
    Client,
}

/// One entry of the log.
#[derive(Clone, Debug)]
pub(super) struct LogEntry {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) author: usize,
    pub(super) at: ClusterTime,
    pub(super) wall: WallTime,
    pub(super) commands: Vec<Command>,
    pub(super) origin: Origin,
}

impl LogEntry {
    /// The entry for each of its commands, as core applies them.
    pub(super) fn split(&self) -> impl Iterator<Item = Entry> {
        let Self { at, wall, .. } = *self;
        let index = LogIndex(self.index);
        let commands = self.commands.iter().cloned();
        commands.map(move |command| Entry { index, at, wall, command })
    }
}
