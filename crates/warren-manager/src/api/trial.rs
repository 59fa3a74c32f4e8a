//! Dry runs of commands.

use crate::wall_clock::wall_now;
use warren_core::State;
use warren_core::command::{Applied, Command, Entry, Rejection};
use warren_core::hazard::{Consent, Hazard};

/// What a command would do if its author accepted all of its hazards.
pub(super) struct Trial {
    pub(super) applied: Applied,
    /// The hazards that they haven't accepted.
    pub(super) hazards: Vec<Hazard>,
}

/// Applies a command to a copy of the state, as a dry run.
pub(super) fn try_on(state: &mut State, command: Command) -> Result<Applied, Rejection> {
    state.apply(Entry { index: state.applied(), at: state.time(), wall: wall_now(), command })
}

/// The same for a plan, which lists the hazards that `consent` doesn't cover instead of failing on
/// them.
pub(super) fn try_despite_hazards(
    state: &mut State,
    command: &Command,
    consent: &Consent,
) -> Result<Trial, Rejection> {
    let hazards = match try_on(state, command.clone().accepting(consent.clone())) {
        Err(Rejection::Unaccepted(hazards)) => hazards,
        result => return Ok(Trial { applied: result?, hazards: Vec::new() }),
    };

    let mut full_consent = Consent::to(&hazards);
    full_consent.merge(consent);
    let applied = try_on(state, command.clone().accepting(full_consent))?;
    Ok(Trial { applied, hazards })
}
