//! Operator-facing errors for a node that can't start or continue.

use std::error::Error as _;
use std::fmt;
use tonic::Code;
use warren_wire::status::ApiError;

/// What kind of error it is. The command line has an exit code for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The cluster refused, or something broke.
    Failed,
    /// A setting is wrong, and nothing was changed.
    Usage,
    /// The cluster didn't respond in time, and may still carry out the request.
    Unfinished,
    /// The peer is unreachable.
    Unreachable,
}

/// An error of a node.
#[derive(Debug)]
pub struct Error {
    /// What kind of error it is.
    pub kind: Kind,
    /// What happened and why.
    pub message: String,
    /// What to do next. Empty if the message says it.
    pub hint: String,
}

/// The result of a node operation.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error with its message.
    pub fn new(kind: Kind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string(), hint: String::new() }
    }

    /// Creates an error for an invalid setting.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Kind::Usage, message)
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

impl std::error::Error for Error {}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::new(Kind::Failed, error)
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        // Only transport errors have a source; a status sent by the server doesn't.
        if status.source().is_some() {
            let why = format!("the connection to Warren was lost: {}", status.message());
            return Self::new(Kind::Unreachable, why)
                .hint("if the command changes something, check the result before you repeat it");
        }
        let error = ApiError::from(status);
        let kind = match error.code {
            Code::DeadlineExceeded => Kind::Unfinished,
            // The response was lost in transit.
            Code::Unknown => Kind::Unreachable,
            _ => Kind::Failed,
        };
        Self::new(kind, &error).hint(error.hint.as_deref().unwrap_or_default())
    }
}

/// Wraps `error` and its chain of causes.
pub(crate) fn failed(error: impl std::error::Error) -> Error {
    Error::new(Kind::Failed, warren_outbound::causes::with_causes(&error))
}
