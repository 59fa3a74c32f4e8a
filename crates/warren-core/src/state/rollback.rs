//! Rollbacks that users request.

use super::rollout_actions::{not_kept, not_now};
use super::rollout_start::Begin;
use super::service_edit::touch;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::service::{Actor, Service};
use crate::rollout::{Back, Kind, Outcome, Rollout, Skip, Trigger, has_failed};
use crate::scheduler::wanted_tasks;
use crate::spec::{Analysis, Strategy};

impl State {
    /// Checks that an earlier revision could still run: its ports are free, and its image and
    /// external volumes exist.
    pub(super) fn check_return_to(
        &self,
        id: ServiceId,
        revision: RevisionNumber,
    ) -> Result<(), Rejection> {
        let service = self.service(id).ok_or(Rejection::NoService(id))?;
        let Some(revision) = service.revisions.get(&revision) else { return Ok(()) };

        self.check_image_is_kept(&revision.template)?;
        self.check_free(&service.spec, &revision.template)?;
        self.check_external_volumes_of(service, &revision.template)
    }

    pub(super) fn rollback_service(
        &mut self,
        now: Now,
        id: ServiceId,
        to: Option<RevisionNumber>,
        back: Back,
        by: Actor,
        reason: String,
    ) -> Result<Applied, Rejection> {
        let service = self.writable(id, None)?;
        if let Some(to) = to.filter(|to| !service.revisions.contains_key(to)) {
            return Err(not_kept(service, to));
        }

        // A rollback can skip the gates, so only a version that has passed them once may be its
        // target.
        if let Some(to) = to.filter(|to| !service.has_accepted(*to)) {
            return Err(Rejection::NotNow(format!(
                "{to} was never accepted, so it can't be rolled back to: release it with `warren service update`"
            )));
        }

        let old_revision = service.accepted_but_down().and_then(|rollout| rollout.from);
        if old_revision.is_some()
            && back == Back::Immediate
            && to.is_none_or(|to| Some(to) == old_revision)
        {
            self.revoke_if_stood_in(now, id);
        }

        // Read the author first, because `abort` drops the queued update.
        let service = self.service_mut(id)?;
        let queued_by = service.queued.as_ref().map(|queued| queued.by.clone());
        let rollout = service.rollout.clone().filter(|rollout| !rollout.phase.is_accepted());
        if back == Back::Gradual {
            check_gradual(rollout.as_deref(), to)?;
        }

        let mut applied = match rollout {
            None => self.rollback_accepted(now, id, to, by.clone(), reason)?,
            Some(rollout) => {
                self.rollback_unaccepted(now, id, &rollout, to, back, by.clone(), reason)?
            }
        };

        self.drop_queued(now, id, &by, Outcome::Cancelled, "the service was rolled back");
        if let Applied::Rollout { dropped, .. } = &mut applied {
            *dropped = queued_by;
        }
        Ok(applied)
    }

    #[expect(clippy::too_many_arguments, reason = "they are the fields of one command")]
    fn rollback_unaccepted(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        to: Option<RevisionNumber>,
        back: Back,
        by: Actor,
        reason: String,
    ) -> Result<Applied, Rejection> {
        let Some(from) = rollout.from else {
            return Err(Rejection::NothingBefore(format!("{} is the first version", rollout.to)));
        };

        // A rollback after acceptance is a rollout of its own. Another request for a rollback only
        // makes it faster. Two things reverse it: the user names the revision that it leaves, or it
        // has failed, even if its settings say to continue after failures.
        let has_failed = rollout.phase.is_back()
            || rollout.is_paused_by_failure()
            || self.service(id).is_some_and(|service| self.has_failed(now, service, rollout));
        if rollout.kind == Kind::Rollback && to.is_none() && !has_failed {
            return self.speed_up(id, back);
        }

        // Naming the revision that the rollout started from is the same as naming none.
        let other_target = to.filter(|to| *to != from);
        match other_target {
            Some(to) if to == rollout.to => {
                Err(not_now(rollout, "it is already rolling out that version"))
            }
            // A third revision needs a rollout of its own.
            Some(to) => {
                self.check_return_to(id, to)?;
                let begin = without_steps(self.writable(id, None)?, to, by.clone(), reason);
                touch(self.service_mut(id)?, now, &by);
                self.begin_rollout(now, id, begin);
                self.rollout_applied(id)
            }
            None if rollout.phase.is_back() => {
                if back == Back::Immediate {
                    self.edit_rollout(id, |rollout| {
                        rollout.seq += 1;
                        if let Some(abort) = rollout.abort.as_mut() {
                            abort.back = back;
                        }
                    });
                }
                self.rollout_applied(id)
            }
            None => {
                let reason = if reason.is_empty() { format!("{by} asked for it") } else { reason };
                self.abort(now, id, rollout, Trigger::Manual, reason, back, by)?;
                self.edit_rollout(id, |rollout| rollout.seq += 1);
                self.rollout_applied(id)
            }
        }
    }

    /// Whether the rollout has failed, according to its settings.
    fn has_failed(&self, now: Now, service: &Service, rollout: &Rollout) -> bool {
        let replicas = wanted_tasks(self, &service.spec);
        has_failed(rollout, replicas, self.freeze_holding(service, rollout).is_some(), now.at)
    }

    fn speed_up(&mut self, id: ServiceId, back: Back) -> Result<Applied, Rejection> {
        if back == Back::Immediate {
            self.edit_rollout(id, |rollout| {
                rollout.skip = Skip::Full;
                rollout.seq += 1;
            });
        }
        self.rollout_applied(id)
    }

    fn rollback_accepted(
        &mut self,
        now: Now,
        id: ServiceId,
        to: Option<RevisionNumber>,
        by: Actor,
        reason: String,
    ) -> Result<Applied, Rejection> {
        let service = self.service_mut(id)?;
        let Some(stable) = service.stable else {
            let why = format!("{} is the first version", service.current);
            return Err(Rejection::NothingBefore(why));
        };

        let previous = service.accepted.iter().rev().nth(1).copied();
        let Some(to) = to.or(previous) else {
            return Err(Rejection::NothingBefore(if stable.0 == 1 {
                format!("{stable} is the first version")
            } else {
                format!(
                    "no version before {stable} was ever accepted, or none is kept: see `warren \
                     service history {}`",
                    service.spec.name
                )
            }));
        };
        if to == stable {
            return Err(Rejection::NothingBefore(format!("{to} is already the stable version")));
        }
        self.check_return_to(id, to)?;

        let service = self.service_mut(id)?;
        let begin = without_steps(service, to, by.clone(), reason);
        touch(service, now, &by);
        self.begin_rollout(now, id, begin);
        self.rollout_applied(id)
    }
}

/// A rollback without steps. It uses a strategy of the same family, and depends only on health: the
/// requests to the old version are not analysed.
fn without_steps(service: &Service, to: RevisionNumber, by: Actor, cause: String) -> Begin {
    let mut settings = service.spec.update.clone();
    settings.parallelism = 0;
    settings.delay = std::time::Duration::ZERO;
    settings.approve = None;
    settings.analysis = Analysis::Off.into();
    settings.monitor = Some(std::time::Duration::ZERO);
    settings.hooks.retain(|hook| !hook.on.is_gate());
    settings.steps = Vec::new();
    if settings.strategy == Strategy::Canary {
        settings.strategy = Strategy::BlueGreen;
    }
    Begin { reserved: None, kind: Kind::Rollback, to, settings, by, cause }
}

/// Checks whether traffic can return gradually. This needs a rollout with a traffic split, and
/// works only towards the revision from which it started.
fn check_gradual(rollout: Option<&Rollout>, to: Option<RevisionNumber>) -> Result<(), Rejection> {
    let hint = "leave --gradual out";
    let Some(rollout) = rollout else {
        return Err(Rejection::NotNow(format!(
            "no rollout is in progress, so there is no traffic to move back gradually: {hint} to switch at once"
        )));
    };

    if rollout.phase.is_back() {
        return Err(not_now(rollout, &format!("{hint} to move all traffic back at once")));
    }
    if !rollout.is_beside() {
        let why = format!("it has no traffic weights to move back gradually: {hint}");
        return Err(not_now(rollout, &why));
    }
    if rollout.kind == Kind::Rollback || to.is_some_and(|to| Some(to) != rollout.from) {
        let why = format!(
            "only an update can be rolled back gradually, and only to the version before it: {hint}"
        );
        return Err(not_now(rollout, &why));
    }
    Ok(())
}
