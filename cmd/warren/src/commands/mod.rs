//! The commands: one file for each noun. If a noun has large commands, each of them has a file in
//! its directory.

/// Implements `run` for a noun. It runs the given verb.
macro_rules! run_subcommand {
    ($noun:ident: $($(#[$condition:meta])? $verb:ident),+) => {
        impl $crate::commands::Run for $noun {
            async fn run(self, client: &$crate::client::ClientArgs) -> $crate::error::Result {
                use $crate::commands::Run;
                match self {
                    $(
                        $(#[$condition])?
                        Self::$verb(command) => Box::pin(Run::run(command, client)).await,
                    )+
                }
            }
        }
    };
}

/// The examples in the help of a command. A test in `cli.rs` parses all of them.
macro_rules! examples {
    ($($example:literal),+) => {
        concat!("Examples:" $(, "\n  ", $example)+)
    };
}

pub mod accept;
pub mod analysis;
pub mod app;
pub mod app_lifecycle;
pub mod apply;
pub mod audit;
pub mod backup;
pub mod certificate;
pub mod cluster;
pub mod completion;
pub mod config;
pub mod context;
pub mod dashboard;
#[cfg(node)]
pub mod data_plane;
pub mod deploy;
#[cfg(node)]
pub mod doctor;
#[cfg(node)]
pub mod down;
pub mod events;
pub mod files;
pub mod forward;
pub mod freeze;
pub mod image;
#[cfg(node)]
pub mod install;
pub mod job;
pub mod login;
#[cfg(node)]
pub mod machine;
pub mod node;
pub mod notify;
#[cfg(node)]
pub mod pause;
pub mod policy;
pub mod rebalance;
mod recovery;
pub mod reference;
pub mod registry;
pub mod rollout;
pub mod route;
pub mod run;
pub mod secret;
pub mod service;
pub mod source;
pub mod status;
#[cfg(node)]
pub mod supervise;
pub mod token;
pub mod top;
#[cfg(node)]
pub mod traffic;
#[cfg(node)]
pub mod up;
pub mod version;
pub mod volume;
pub mod why;

use crate::client::ClientArgs;
use crate::error::{Error, Exit, Result};
use std::io::{BufRead, IsTerminal, Write};

/// A command.
pub trait Run: Sized {
    /// Runs the command.
    ///
    /// # Errors
    /// The command did not do what it was asked for. The error has the exit code, and says what to
    /// do next.
    async fn run(self, client: &ClientArgs) -> Result;
}

impl<T: Run> Run for Box<T> {
    async fn run(self, client: &ClientArgs) -> Result {
        (*self).run(client).await
    }
}

/// Asks for confirmation before something that cannot be undone.
///
/// # Errors
/// The user declined, or there is no terminal to ask at.
pub fn confirm(yes: bool, question: &str) -> Result {
    if yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Error::usage(
            "nothing was done: this needs a confirmation, and there is no terminal",
        )
        .hint("to confirm it, add --yes"));
    }

    write!(std::io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Error::new(Exit::Failed, "nothing was done")),
    }
}
