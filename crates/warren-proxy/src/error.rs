//! Fatal data plane errors.

use std::io;
use tokio::task::JoinError;
use warren_core::spec::FieldError;

/// The data plane cannot start, or cannot continue. The node process starts another one.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Standard input is not a socket.
    #[error("standard input is not the socket of a node: only `warren up` starts this command")]
    Control(#[source] io::Error),
    /// The process couldn't become its unprivileged user.
    #[error(
        "the data plane cannot run as user {user} on this machine: add a user with the name warren-proxy"
    )]
    User {
        /// The user ID.
        user: u32,
        /// The kernel's error.
        source: io::Error,
    },
    /// The process couldn't drop its privileges.
    #[error("cannot drop the privileges that the data plane does not need")]
    Privileges(#[source] io::Error),
    /// The OS couldn't allocate threads or memory.
    #[error("cannot start the threads of the data plane")]
    Threads(#[source] io::Error),
    /// No node process connected, or it sent nothing.
    #[error("the node sent no settings within a minute")]
    NoSettings,
    /// The settings are invalid.
    #[error("the node sent settings that this version does not accept")]
    Settings(#[from] FieldError),
    /// The logging settings are invalid.
    #[error("cannot start logging: {0}")]
    Logging(String),
    /// Metrics cannot be recorded.
    #[error("cannot record metrics: {0}")]
    Metrics(String),
    /// One of the data plane's async tasks panicked.
    #[error("a part of the data plane has failed")]
    Failed(#[source] JoinError),
}
