//! The results of commands that succeeded.

use crate::id::{CopyId, Generation, NodeId, RevisionNumber, RolloutId, ServiceId, TaskId};
use crate::objects::node::Node;
use crate::objects::secret::StoredFile;
use crate::objects::service::{Actor, Freeze, Service};
use crate::spec::{FileKind, FileName};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The result of a command that succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Applied {
    /// The command has no further result.
    Done,
    /// A service was created or changed.
    Service {
        /// Its ID.
        id: ServiceId,
        /// Its new generation.
        generation: Generation,
        /// The revision that its tasks should run now.
        revision: RevisionNumber,
        /// Whether anything has changed.
        changed: bool,
        /// The rollout that replaces the tasks. If nothing has changed, the current one. Absent if
        /// there is none.
        rollout: Option<RolloutId>,
    },
    /// A node joined or changed.
    Node {
        /// Its ID.
        id: NodeId,
    },
    /// A secret or a config was created or got a new version.
    File {
        /// Whether it is a secret or a config.
        kind: FileKind,
        /// Its name.
        name: FileName,
    },
    /// A freeze started or ended.
    Freeze {
        /// The previous freeze, if any.
        replaced: Option<Freeze>,
    },
    /// This number of join tokens was revoked.
    Revoked(u32),
    /// Tasks were created, in the requested order.
    Tasks(Vec<TaskId>),
    /// The update is queued until the current rollout ends.
    Queued {
        /// The service.
        id: ServiceId,
        /// Its new generation.
        generation: Generation,
        /// The rollout for which it is waiting.
        behind: RolloutId,
        /// The ID that its own rollout will have.
        rollout: RolloutId,
    },
    /// A transfer was started or changed.
    Transfer(CopyId),
    /// A run was created.
    Run {
        /// Its service.
        service: ServiceId,
        /// Its number.
        number: u32,
    },
    /// An app has the release that was asked for.
    Release {
        /// Its number.
        number: u32,
        /// Whether it's new.
        changed: bool,
    },
    /// A rollout was started or changed by a person.
    Rollout {
        /// Its ID.
        id: RolloutId,
        /// The service.
        service: ServiceId,
        /// The new generation of the service.
        generation: Generation,
        /// The author of a queued update that was dropped because of this.
        dropped: Option<Actor>,
    },
}

impl Applied {
    /// The changed service, with its generation right after the change.
    #[must_use]
    pub fn service(&self) -> Option<(ServiceId, Generation)> {
        match self {
            Self::Service { id, generation, .. }
            | Self::Queued { id, generation, .. }
            | Self::Rollout { service: id, generation, .. } => Some((*id, *generation)),
            Self::Done
            | Self::Node { .. }
            | Self::File { .. }
            | Self::Freeze { .. }
            | Self::Revoked(_)
            | Self::Transfer(_)
            | Self::Run { .. }
            | Self::Release { .. }
            | Self::Tasks(_) => None,
        }
    }
}

/// What a command changed, as it was right after the command. It does not include later changes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Record {
    /// A service.
    Service(Arc<Service>),
    /// A node.
    Node(Arc<Node>),
    /// A secret or a config.
    File(Arc<StoredFile>),
}
