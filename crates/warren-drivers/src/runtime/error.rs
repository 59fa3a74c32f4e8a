//! Container runtime errors.

use std::time::Duration;
use warren_core::objects::volume::missing_message;
use warren_core::spec::VolumeName;

/// Why a runtime call failed, and what the user can do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeError {
    /// The runtime or a registry isn't responding, or is failing. The state of its containers is
    /// unknown.
    #[error("{runtime} is not available: {why}")]
    Unavailable {
        /// The runtime, with its address.
        runtime: String,
        /// What went wrong.
        why: String,
    },
    /// There is no such container.
    #[error("there is no {what}")]
    NotFound {
        /// What is missing, as in `container 3f2a…`.
        what: String,
    },
    /// Something else uses the requested resource, or the current state does not allow the call.
    #[error("{what}: {why}")]
    Conflict {
        /// The requested object.
        what: String,
        /// What causes the conflict, and how to resolve it.
        why: String,
    },
    /// The image was not found.
    #[error("image {image} is missing: {why}")]
    ImageMissing {
        /// The requested image.
        image: String,
        /// Where Warren looked for it, and what to do.
        why: String,
    },
    /// A volume with data no longer exists.
    #[error("{}", missing_message(.name))]
    VolumeMissing {
        /// The volume.
        name: VolumeName,
    },
    /// The runtime rejected the request, and would reject it again.
    #[error("{what}: {why}")]
    Refused {
        /// The requested object.
        what: String,
        /// The reason, and what to do.
        why: String,
    },
    /// A registry rejected the login that was sent to it.
    #[error("{what}: {why}")]
    LoginRejected {
        /// The requested object.
        what: String,
        /// Whose login it was, and what to do.
        why: String,
    },
    /// The runtime didn't respond in time. The call may still have succeeded.
    #[error("{what} took longer than {after:?}")]
    Timeout {
        /// The call.
        what: String,
        /// The timeout.
        after: Duration,
    },
}

impl RuntimeError {
    /// The error's name as a metric label.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Unavailable { .. } => "unavailable",
            Self::NotFound { .. } => "not_found",
            Self::Conflict { .. } => "conflict",
            Self::ImageMissing { .. } => "image_missing",
            Self::VolumeMissing { .. } => "volume_missing",
            Self::Refused { .. } | Self::LoginRejected { .. } => "refused",
            Self::Timeout { .. } => "timeout",
        }
    }
}
