//! Checks the seven promises that open the guide to deployment strategies.
//!
//! They're stated from outside: by what a visitor gets, what really runs on the nodes, and what an
//! operator has typed and reads. They read a rollout's phase, pauses and data risk from the state,
//! but decide for themselves which version may serve and which task is idle.
//!
//! | file | content |
//! |---|---|
//! | `safety` | what no single log entry may do |
//! | `liveness` | what may be wrong for a moment, but not for long |
//! | `visits` | the visitors, by DNS and through the proxy |

mod liveness;
mod safety;
mod visits;

use crate::world::World;
use crate::world::state::{Checked, Ledger, ensure};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::objects::service::Service;
use warren_core::objects::task::Task;
use warren_core::report::Report;

/// The minimum time between two checks. Every unmet is tolerated for several times as long.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long a new leader may wait for the reports of nodes, in milliseconds.
const TAKEOVER_MS: u64 = 16_000;

impl World {
    /// For how long visitors of a service have found no ready task, since it first had one.
    pub(crate) fn downtime(&self, service: ServiceId) -> Duration {
        self.checker.ledgers.get(&service).and_then(|ledger| ledger.downtime).unwrap_or_default()
    }

    pub(super) fn note_reports(&mut self, report: &Report) {
        for (service, report) in &report.services {
            let ledger = self.checker.ledgers.entry(*service).or_default();
            if ledger.report != *report {
                ledger.report = report.clone();
            }
        }
    }

    /// Checks that no promise stays unmet for longer than its grace period. Nothing has changed for
    /// the last `passed`.
    pub(super) fn check_promises_over_time(&mut self, passed: Duration) -> Checked {
        let since_check = Duration::from_millis(self.now - self.checker.promises_checked_at);
        if since_check < CHECK_EVERY {
            return Ok(());
        }
        self.checker.promises_checked_at = self.now;

        let is_calm = self.is_calm();
        let delay = self.delayed - self.checker.delayed;
        self.checker.delayed = self.delayed;

        let mut old_ledgers = std::mem::take(&mut self.checker.ledgers);
        let mut ledgers = BTreeMap::new();
        let mut checked = Ok(());
        for service in self.state.services() {
            let mut ledger = old_ledgers.remove(&service.id).unwrap_or_default();
            self.count_downtime(service, &mut ledger, since_check);

            let unmet_before = std::mem::take(&mut ledger.unmet);
            if is_calm && !service.deleting && !service.stopped {
                for unmet in self.unmet_promises(service, &mut ledger) {
                    let earlier = unmet_before.get(unmet.promise);
                    let lasted = earlier.map_or(passed, |earlier| *earlier + since_check);
                    let lasted = lasted.saturating_sub(delay);
                    ledger.unmet.insert(unmet.promise, lasted);

                    let about = || format!("{} for {lasted:?}", unmet.about);
                    if checked.is_ok() {
                        checked = ensure(lasted <= unmet.grace, unmet.promise, about);
                    }
                }
            }
            ledgers.insert(service.id, ledger);
        }

        self.checker.ledgers = ledgers;
        checked
    }

    /// Whether a leader and the agents can act, and it knows which nodes are up. Only then does a
    /// grace period run.
    fn is_calm(&self) -> bool {
        let leader = &self.leader;
        if !leader.leads || leader.is_slowed || self.now < leader.since.at + TAKEOVER_MS {
            return false;
        }

        self.nodes.iter().all(|(id, node)| {
            let is_connected = node.up && node.session.is_some();
            !node.runtime_down && self.state.node(*id).is_none_or(|known| known.up == is_connected)
        })
    }

    fn count_downtime(&self, service: &Service, ledger: &mut Ledger, span: Duration) {
        if !self.serving_revisions(service.id).is_empty() {
            ledger.downtime.get_or_insert_default();
        } else if let Some(downtime) = &mut ledger.downtime
            && service.spec.mode.replicas() != Some(0)
        {
            *downtime += span;
        }
    }

    /// Whether a task really is ready, as `warren service ps` says, and isn't about to stop.
    fn is_ready(&self, task: &Task) -> bool {
        task.is_routable()
            && self.state.node(task.node).is_some_and(|node| node.up)
            && self.leader.observed.is_ready(task.id)
            && self.containers.get(&task.id).is_some_and(|container| container.ready)
    }

    fn ready_count(&self, service: &Service, revision: RevisionNumber) -> usize {
        let tasks = self.state.tasks_of(service.id);
        tasks.filter(|task| task.revision == revision && self.is_ready(task)).count()
    }
}

/// The image of a revision, which is what an operator means by a version.
fn image_of(service: &Service, revision: RevisionNumber) -> String {
    let kept = service.revisions.get(&revision);
    kept.map(|kept| kept.template.image.to_string()).unwrap_or_default()
}
