//! Dry runs of commands.

use crate::wall_clock::wall_now;
use warren_core::State;
use warren_core::command::{Applied, Command, Entry, Rejection};

/// Applies a command to a copy of the state, as a dry run.
pub(super) fn try_on(state: &mut State, command: Command) -> Result<Applied, Rejection> {
    state.apply(Entry { index: state.applied(), at: state.time(), wall: wall_now(), command })
}
