//! `--accept`, and the question that replaces it on a terminal. Only the cluster decides what is a
//! hazard.

use super::confirm;
use crate::error::{Error, Result};
use crate::output;
use clap::Args;
use clap::builder::{PossibleValue, TypedValueParser};
use std::ffi::OsStr;
use std::io::IsTerminal as _;
use std::str::FromStr;
use warren_core::hazard::{HazardKind, HazardName};
use warren_wire::convert::hazard::Accepts;
use warren_wire::v1;

/// The flag of every command that can have hazards.
#[derive(Args, Clone, Debug, Default)]
pub struct AcceptArgs {
    /// Go ahead despite this hazard; HAZARD:NAME limits that to one service or node (repeatable)
    #[arg(long, value_name = "HAZARD", value_delimiter = ',', value_parser = HazardNameParser)]
    accept: Vec<HazardName>,
    /// Whether `--yes` has turned questions off.
    #[arg(skip)]
    is_unattended: bool,
}

/// Parses like [`HazardName::from_str`], and tells help and shell completion the kinds.
#[derive(Clone)]
struct HazardNameParser;

impl AcceptArgs {
    /// The same for a command with `--yes`, which accepts no hazard: it fails instead of asking.
    #[must_use]
    pub fn with_yes(&self, yes: bool) -> Self {
        Self { is_unattended: yes, ..self.clone() }
    }

    /// The flag's values, for a request's field `accept`.
    pub fn names(&self) -> Vec<String> {
        self.accept.iter().map(ToString::to_string).collect()
    }

    /// Sends `message` with `call`. If the cluster refuses it for hazards, asks the user, and sends
    /// it again.
    ///
    /// # Errors
    /// The call has failed, or a hazard wasn't accepted.
    pub async fn send<M: Accepts + Clone, T>(
        &self,
        message: &mut M,
        call: impl AsyncFn(M) -> Result<T>,
    ) -> Result<T> {
        loop {
            match Box::pin(call(message.clone())).await {
                Err(error) if !error.hazards.is_empty() => self.ask(message, &error.hazards)?,
                result => return result,
            }
        }
    }

    /// Asks whether to go ahead despite `hazards`, and if so, accepts exactly those in `message`.
    ///
    /// # Errors
    /// The user has declined, or can't be asked.
    pub fn ask(&self, message: &mut impl Accepts, hazards: &[v1::Hazard]) -> Result {
        if hazards.is_empty() {
            return Ok(());
        }
        if self.is_unattended || !std::io::stdin().is_terminal() {
            return Err(Error::unaccepted(hazards));
        }

        for hazard in hazards {
            output::say(format_args!("{}.", hazard.description));
        }
        confirm(false, "Go ahead anyway?")?;
        message.accept_mut().extend(hazards.iter().map(v1::Hazard::name));
        Ok(())
    }
}

/// The lines of a dry run about the hazards that the real command would ask about.
pub fn describe(hazards: &[v1::Hazard]) -> String {
    let mut text = String::new();
    for hazard in hazards {
        text += &format!("hazard: {} (--accept {})\n", hazard.description, hazard.name());
    }
    text
}

impl TypedValueParser for HazardNameParser {
    type Value = HazardName;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<HazardName, clap::Error> {
        HazardName::from_str.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(HazardKind::names().iter().copied().map(PossibleValue::new)))
    }
}
