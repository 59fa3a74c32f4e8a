//! Errors from reading or changing the kernel's network configuration.

use std::time::Duration;

/// Why the network could not be read or changed, and what the user can do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NetworkError {
    /// This machine lacks something that Warren needs.
    #[error("this machine has no {what}: {remedy}")]
    Unsupported {
        /// What is missing, as in `vxlan`.
        what: String,
        /// What to do about it.
        remedy: String,
    },
    /// The kernel, or a tool that configures it, refused the request.
    #[error("{what}: {why}")]
    Refused {
        /// The request.
        what: String,
        /// The error message.
        why: String,
    },
    /// The call timed out.
    #[error("{what} took longer than {after:?}")]
    Timeout {
        /// The call.
        what: String,
        /// The timeout.
        after: Duration,
    },
}

impl NetworkError {
    pub(super) fn no_wireguard() -> Self {
        Self::Unsupported {
            what: "WireGuard".into(),
            remedy: "load the kernel module wireguard, or run a program such as wireguard-go"
                .into(),
        }
    }

    pub(super) fn no_vxlan() -> Self {
        Self::Unsupported {
            what: "vxlan".into(),
            remedy: "load the kernel module vxlan, or choose host-gw if all nodes are on one link"
                .into(),
        }
    }
}
