//! Why a step of the runtime failed.

use crate::spec::VolumeName;

/// The kind of a failure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// Transient: the runtime or a registry did not respond in time. Nothing is wrong with the
    /// task.
    Transient,
    /// Something else uses a resource that the task needs.
    Conflict,
    /// Permanent: a retry would fail again. Examples are a missing image, a missing mount, and a
    /// command that cannot run.
    Fatal,
    /// Permanent too: a volume that had data is gone.
    VolumeMissing(VolumeName),
    /// Permanent too: the registry has rejected the login for the image.
    LoginRejected,
    /// The task belongs to a run that was started before, and its container is gone. Nobody knows
    /// how that ended.
    StartedBefore,
    /// The container is gone, or the step was cancelled. The next listing shows the real state.
    Moot,
}

/// Why a step failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The kind of failure.
    pub kind: FailureKind,
    /// What went wrong and what to do, as readable text.
    pub message: String,
}
