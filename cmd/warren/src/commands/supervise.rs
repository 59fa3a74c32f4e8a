//! The hidden command that the process runtime starts for each task.

use crate::error::{Error, Result};
use clap::Args;
use std::ffi::OsString;
use std::process::ExitCode;

/// Supervise one task of the process runtime
#[derive(Args, Debug)]
pub struct Supervise {
    /// Arguments from the runtime; for internal use
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl Supervise {
    /// Runs the command.
    ///
    /// # Errors
    /// The process could not be supervised. The reason has already been printed.
    pub fn run(self) -> Result {
        let code = warren_drivers::runtime::process::supervise_main(self.arguments);
        // The supervisor has already printed its error, and the runtime only checks whether it
        // failed.
        if code == ExitCode::SUCCESS { Ok(()) } else { Err(Error::code(127)) }
    }
}
