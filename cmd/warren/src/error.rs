//! The errors of commands: a message for the user, and an exit code for scripts.

use crate::field_names::{flag_or, key_of};
use std::error::Error as _;
use std::fmt;
use tonic::Code;
use warren_core::spec::FieldError;
use warren_manifest::ManifestFile;
#[cfg(node)]
use warren_node::error::Kind;
use warren_wire::convert::hazard::hazard_names;
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The exit codes, as `warren --help` documents them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The cluster refused, or something broke.
    Failed = 1,
    /// The command line, the manifest or the configuration is wrong, or lacks a consent. Nothing
    /// was changed.
    Usage = 2,
    /// The service, task, node or version does not exist.
    NotFound = 3,
    /// The work continues, but the command stopped waiting for it.
    Unfinished = 4,
    /// Warren is unreachable, or has been for so long that the command stopped waiting.
    Unreachable = 5,
    /// The rollout was rolled back to the version before.
    RolledBack = 6,
    /// Another rollout took its place, or it was cancelled.
    Superseded = 7,
    /// A dry run found changes.
    Pending = 8,
}

/// The exit codes in `warren --help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  Success
  1  Failed, or refused by the cluster
  2  Invalid command, manifest or configuration, or a missing --yes or --accept; nothing was changed
  3  Service, task, node or version not found
  4  Stopped waiting (--wait-timeout or Ctrl-C); the work continues
  5  Cannot connect to Warren, or no manager has responded for 30 seconds
  6  The rollout was rolled back
  7  The rollout was cancelled, or replaced by a newer one
  8  Changes are pending (--dry-run)

`warren service exec` returns the exit code of the command it ran.";

/// Why a command failed.
#[derive(Debug)]
pub struct Error {
    /// The exit code.
    pub exit: u8,
    /// What happened and why. Empty if the command has already printed it.
    pub message: String,
    /// What to do next. Empty if the message says it.
    pub hint: String,
    /// The hazards for which the cluster has refused the command.
    pub hazards: Box<[v1::Hazard]>,
}

/// The result of a command.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error with a message.
    pub fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), ..Self::code(exit as u8) }
    }

    /// A wrong command line, manifest or configuration.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// A command that passes on the exit code of another process.
    pub fn code(exit: u8) -> Self {
        Self { exit, message: String::new(), hint: String::new(), hazards: Box::default() }
    }

    /// A command that was refused for these hazards.
    pub fn unaccepted(hazards: &[v1::Hazard]) -> Self {
        let descriptions: Vec<_> =
            hazards.iter().map(|hazard| hazard.description.as_str()).collect();
        let hint = format!(
            "nothing was changed. To go ahead, repeat the command with --accept {}",
            hazard_names(hazards)
        );
        Self { hint, hazards: hazards.into(), ..Self::new(Exit::Usage, descriptions.join("\n")) }
    }

    /// Adds what to do next.
    #[must_use]
    pub fn hint(mut self, hint: impl fmt::Display) -> Self {
        self.hint = hint.to_string();
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if self.hint.is_empty() { Ok(()) } else { write!(f, "\n  {}", self.hint) }
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        Self::new(Exit::Failed, format!("{error:#}"))
    }
}

#[cfg(node)]
impl From<warren_node::error::Error> for Error {
    fn from(error: warren_node::error::Error) -> Self {
        let exit = match error.kind {
            Kind::Failed => Exit::Failed,
            Kind::Usage => Exit::Usage,
            Kind::Unfinished => Exit::Unfinished,
            Kind::Unreachable => Exit::Unreachable,
        };
        Self::new(exit, error.message).hint(error.hint)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        // The reader is gone, so the outcome is unknown. Exit silently, with the code that shells
        // report for SIGPIPE.
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return Self::code(141);
        }
        Self::new(Exit::Failed, error)
    }
}

impl From<tonic::Status> for Error {
    /// Names a wrong field by the flag that sets it.
    fn from(status: tonic::Status) -> Self {
        Self::from_api(status, |error| match error.field.as_str() {
            "" => error.problem,
            field => format!("{}: {}", flag_or(field, was_typed), error.problem),
        })
    }
}

/// Whether no manager responded, because the connection broke or could not be opened.
pub fn is_disconnect(status: &tonic::Status) -> bool {
    // A status sent by the server has no local source error.
    status.source().is_some()
}

fn was_typed(flag: &str) -> bool {
    std::env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(flag))
}

impl Error {
    /// Converts an error of the API about a service in `file`, and says where in the file it is.
    pub fn in_manifest(status: tonic::Status, file: &ManifestFile, service: &str) -> Self {
        Self::from_api(status, |error| file.locate(service, &error))
    }

    /// Converts an error of the API about an analysis template.
    pub fn in_template(status: tonic::Status) -> Self {
        Self::from_api(status, |error| error.to_string())
    }

    fn from_api(status: tonic::Status, describe: impl FnOnce(FieldError) -> String) -> Self {
        if is_disconnect(&status) {
            let why = format!("the connection to Warren was lost: {}", status.message());
            return Self::new(Exit::Unreachable, why)
                .hint("if the command changes something, check the result before you repeat it");
        }

        let error = ApiError::from(status);
        if !error.hazards.is_empty() {
            return Self::unaccepted(&error.hazards);
        }

        let exit = match error.code {
            Code::NotFound => Exit::NotFound,
            Code::DeadlineExceeded => Exit::Unfinished,
            // The response was lost in transit.
            Code::Unknown => Exit::Unreachable,
            _ => Exit::Failed,
        };

        let field = error.field.as_deref().map(key_of).unwrap_or_default();
        let message = describe(FieldError::new(field, error.message));
        let conflict_hint =
            "somebody else has changed it in the meantime: check it and repeat the command";
        let hint = match (error.hint, error.code) {
            (Some(hint), _) => hint,
            (None, Code::Aborted) => conflict_hint.to_owned(),
            (None, _) => String::new(),
        };
        Self { hint, ..Self::new(exit, message) }
    }
}
