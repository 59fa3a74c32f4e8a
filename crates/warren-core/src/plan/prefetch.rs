//! Follows the nodes that fetch the image of a stop-first update.

use super::task_view::TaskView;
use crate::id::Slot;
use crate::objects::service::Service;
use crate::prefetch::PrefetchOutcome;
use crate::state::State;

/// How far the nodes of the serving tasks are. A task that's down has no reason to wait.
#[derive(Default)]
pub(super) struct Prefetches {
    /// The progress of a node that's still fetching, if one is. The text may be empty.
    pub(super) pending: Option<String>,
    /// The slots whose node can't get the image, each with the reason.
    pub(super) failed: Vec<(Slot, String)>,
}

impl Prefetches {
    pub(super) fn of(state: &State, service: &Service, tasks: &[TaskView<'_>]) -> Self {
        let mut prefetches = Self::default();
        for task in tasks.iter().filter(|task| task.is_serving()) {
            let Some(next) = state.next_image(service, task.revision) else { continue };
            let reported = task.status.and_then(|status| status.prefetch.as_ref());
            let Some(prefetch) = reported.filter(|known| known.asked_at == next.asked_at) else {
                prefetches.pending.get_or_insert_default();
                continue;
            };

            match prefetch.outcome {
                PrefetchOutcome::Pending => prefetches.pending = Some(prefetch.detail.clone()),
                PrefetchOutcome::Fetched => {}
                PrefetchOutcome::Failed => {
                    let why = format!("its task could not be started: {}", prefetch.detail);
                    prefetches.failed.push((task.slot, why));
                }
            }
        }
        prefetches
    }
}
