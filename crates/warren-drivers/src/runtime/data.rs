//! What copying a volume needs to know about the containers that use it.

use crate::runtime::error::RuntimeError;
use async_trait::async_trait;
use std::time::Duration;
use warren_core::converge::ContainerKey;

/// A container with a writable mount of some data, whether or not it's running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Writer {
    /// The container.
    pub container: ContainerKey,
    /// Its name, for messages.
    pub name: String,
    /// Whether it's a task of this node.
    pub is_task: bool,
    /// Whether it has processes, even paused ones.
    pub is_running: bool,
    /// When it last started, in the runtime's own format.
    pub started: String,
}

/// Some paused containers. They resume when this is dropped, when this process dies, or at their
/// time limit.
#[async_trait]
pub trait Pause: Send {
    /// Resumes them, and returns how long they were paused.
    ///
    /// # Errors
    /// It isn't certain that all were paused until now, or that all are running again.
    async fn resume(self: Box<Self>) -> Result<Duration, RuntimeError>;
}

/// The error of a runtime without volumes.
pub(super) fn unsupported() -> RuntimeError {
    RuntimeError::Refused {
        what: "copying a volume".to_owned(),
        why: "it needs a Docker engine on the node's own machine".to_owned(),
    }
}
