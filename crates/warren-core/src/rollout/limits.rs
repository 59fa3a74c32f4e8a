//! How many tasks a rollout may replace at once.

use crate::spec::{Order, Template, UpdateSettings, VolumeName};
use std::time::Duration;

/// How long a rollout waits for an unready task of the old revision to recover. This is about the
/// time that a node needs to restart a task whose health check fails.
pub(crate) const RECOVERY: Duration = Duration::from_secs(30);

/// The limits for replacing the tasks of one service, as numbers of tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplacementLimits {
    /// The maximum number of concurrent replacements.
    pub parallelism: u32,
    /// The maximum number of tasks above the wanted number.
    pub surge: u32,
    /// The maximum number of tasks below the wanted number.
    pub unavailable: u32,
    /// Whether the new task starts first or the old one stops first.
    pub order: Order,
}

impl ReplacementLimits {
    /// The limits of `settings` for `replicas` tasks of `template`. Two tasks cannot share a host
    /// port on one node or write to the same volume, so the old task must stop first. Then at least
    /// one task may be missing.
    #[must_use]
    pub fn new(settings: &UpdateSettings, template: &Template, replicas: u32) -> Self {
        let surge = settings.max_surge.ceil_of(replicas);
        let exclusive = template.ports.iter().any(|port| port.host.is_some())
            || settings.exclusive_volume(template, replicas).is_some();
        let order = if exclusive || surge == 0 { Order::StopFirst } else { settings.order };
        let unavailable = settings.max_unavailable.floor_of(replicas);
        Self {
            parallelism: if settings.parallelism == 0 { u32::MAX } else { settings.parallelism },
            surge,
            unavailable: if order == Order::StopFirst { unavailable.max(1) } else { unavailable },
            order,
        }
    }
}

impl UpdateSettings {
    /// A volume that an old task has to leave before its replacement may mount it.
    #[must_use]
    pub fn exclusive_volume<'t>(
        &self,
        template: &'t Template,
        replicas: u32,
    ) -> Option<&'t VolumeName> {
        // Old and new tasks then share volumes just as several replicas do.
        template.exclusive_volume(if self.share_volumes { replicas.max(2) } else { replicas })
    }
}
