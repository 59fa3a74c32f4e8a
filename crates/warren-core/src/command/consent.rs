//! Commands that carry their author's consent to hazards.

use super::{Command, Rejection};
use crate::hazard::{Consent, Hazard};

impl Command {
    /// The same command, with the hazards that its author accepts.
    #[must_use]
    pub fn accepting(self, consent: Consent) -> Self {
        if consent.is_empty() { self } else { Self::Accepting { consent, command: Box::new(self) } }
    }

    /// The command itself, without its request ID and its consent.
    #[must_use]
    pub fn inner(&self) -> &Self {
        if let Self::Once { command, .. } | Self::Accepting { command, .. } = self {
            return command.inner();
        }
        self
    }
}

impl Consent {
    /// Checks that it accepts all of `hazards`.
    ///
    /// # Errors
    /// [`Rejection::Unaccepted`] with the others.
    pub fn check(&self, mut hazards: Vec<Hazard>) -> Result<(), Rejection> {
        hazards.retain(|hazard| !self.accepts(hazard));
        if hazards.is_empty() { Ok(()) } else { Err(Rejection::Unaccepted(hazards)) }
    }
}
