//! The outbox: webhooks to call, and their results.

use super::{Now, State};
use crate::command::Applied;
use crate::id::{HookCallId, ServiceId};
use crate::objects::event::EventKind;
use crate::objects::hook_call::{HookCall, NOTICES_MAX};
use crate::objects::service::{Actor, Service};
use crate::rollout::{HOOK_RESPONSES_KEPT, Rollout, RolloutEvent, TimelineEntry};
use crate::spec::{Hook, HookPoint};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// Webhook calls that still have to be made, oldest first.
    pub fn hook_calls(&self) -> impl ExactSizeIterator<Item = &Arc<HookCall>> {
        self.stored.outbox.values()
    }

    /// Records an entry of a rollout's timeline as an event, and calls the hooks for events.
    pub(super) fn announce(
        &mut self,
        now: Now,
        service: &Service,
        rollout: &Rollout,
        entry: TimelineEntry,
    ) {
        self.enqueue_hook_calls(service, rollout, HookPoint::Event, &entry);

        let TimelineEntry { by, what, .. } = entry;
        let kind = EventKind::Rollout {
            id: rollout.id,
            service: service.id,
            name: service.spec.name.clone(),
            from: rollout.from,
            to: rollout.to,
            strategy: rollout.strategy,
            by,
            what,
        };
        self.record(now, kind);
    }

    /// Adds a call to the outbox for every hook of `on`.
    pub(super) fn enqueue_hook_calls(
        &mut self,
        service: &Service,
        rollout: &Rollout,
        on: HookPoint,
        moment: &TimelineEntry,
    ) -> BTreeSet<HookCallId> {
        let mut hooks: Vec<Hook> =
            rollout.settings.hooks.iter().filter(|hook| hook.on == on).cloned().collect();
        if on == HookPoint::PerStep
            && let Some(url) = rollout.current_step().and_then(|step| step.run.clone())
        {
            hooks.push(Hook::new(on, url));
        }

        let Some(revision) = service.revisions.get(&rollout.to).cloned() else {
            return BTreeSet::new();
        };
        let mut ids = BTreeSet::new();
        for hook in hooks {
            let id = HookCallId(self.next_id());
            let has_step = !rollout.steps.is_empty();
            let hook_call = HookCall {
                id,
                hook,
                service: service.id,
                name: service.spec.name.clone(),
                rollout: rollout.id,
                attempt: rollout.attempt,
                strategy: rollout.strategy,
                phase: rollout.phase,
                step: if has_step { rollout.step + 1 } else { 0 },
                weight: rollout.weight,
                from: rollout.from,
                to: rollout.to,
                image: revision.template.image.clone(),
                pinned: revision.template.pinned.clone(),
                moment: moment.clone(),
            };
            self.stored.outbox.insert(id, Arc::new(hook_call));
            ids.insert(id);
        }

        self.trim_outbox();
        ids
    }

    /// Forgets the hooks of the current gate, and drops the calls that are still open. The next
    /// call to the same URL would otherwise wait for a response that nobody needs.
    pub(super) fn drop_gate_calls(&mut self, id: ServiceId) {
        let mut called = None;
        self.edit_rollout(id, |rollout| called = rollout.called.take());
        for call in called.into_iter().flat_map(|called| called.pending) {
            self.stored.outbox.remove(&call);
        }
    }

    fn trim_outbox(&mut self) {
        while self.stored.outbox.len() > NOTICES_MAX {
            let outbox = &self.stored.outbox;
            let mut notifications =
                outbox.values().filter(|hook_call| !hook_call.hook.on.is_gate());
            let Some(oldest) = notifications.next().map(|hook_call| hook_call.id) else { return };
            self.stored.outbox.remove(&oldest);
        }
    }

    pub(super) fn settle_hook_calls(
        &mut self,
        now: Now,
        results: Vec<(HookCallId, Option<String>)>,
        responses: &BTreeMap<HookCallId, String>,
    ) -> Applied {
        for (id, failure) in results {
            let Some(hook_call) = self.stored.outbox.remove(&id) else { continue };

            let mut failed_gate = None;
            self.edit_rollout(hook_call.service, |rollout| {
                if rollout.id != hook_call.rollout {
                    return;
                }
                let Some(called) = &mut rollout.called else { return };

                let was_pending = called.pending.remove(&id);
                if was_pending && let Some(why) = &failure {
                    called.failed.get_or_insert_with(|| why.clone());
                    failed_gate = Some(called.on);
                    if rollout.hook_responses.len() < HOOK_RESPONSES_KEPT
                        && let Some(response) = responses.get(&id)
                    {
                        rollout.hook_responses.push(response.clone());
                    }
                }

                rollout.progress_at = now.at;
                rollout.seq += 1;
            });

            if let (Some(on), Some(why)) = (failed_gate, failure) {
                let what = RolloutEvent::HookFailed { on, why };
                self.record_rollout(now, hook_call.service, Actor::warren(), what);
            }
        }
        Applied::Done
    }
}
