//! Drafts a release: checks its members, and works out a step for each. Nothing here changes the
//! state.

use super::handover::check_distinct_ports;
use crate::command::Rejection;
use crate::hazard::Consent;
use crate::objects::app::{Condition, MEMBERS_MAX, Member, Progress, Release, Step};
use crate::objects::service::{Actor, Service};
use crate::spec::{AppName, Mode, ServiceName, ServiceSpec};
use crate::state::ports::check_new_targets;
use crate::state::{Now, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// Checks the members, and works out what a release has to do for each.
    pub(in crate::state) fn draft_release(
        &self,
        now: Now,
        name: &AppName,
        members: Vec<Member>,
        restores: Option<u32>,
        by: Actor,
    ) -> Result<Release, Rejection> {
        Rejection::limit("services in an app", members.len(), MEMBERS_MAX)?;
        let last = self.app(name).ok().and_then(|app| app.releases.last());
        check_distinct_ports(&members)?;
        if restores.is_none() {
            self.check_holders_not_frozen(name, &members)?;
        }
        let moved_ports = self.moved_ports(name, &members);

        // Each member is tried on a copy of the state that already has the members before it.
        let mut trial = self.clone();
        let mut steps = Vec::new();
        for mut member in sort_by_dependencies(members)? {
            self.pin_files(&mut member.spec.template)?;
            if let Some(service) = self.own_service(name, &member.spec.name) {
                match restores {
                    Some(_) => keep_gates(&mut member.spec, &service.spec),
                    None => check_new_targets(&service, &member.spec)?,
                }
            }

            let mut step = self.draft_step(now, name, member, last.map(Arc::as_ref))?;
            if follows_restart(&step, &steps) {
                step.is_restart = true;
                step.progress = Progress::Pending;
            }

            let spec = &step.member.spec;
            let tried = trial.with_handover(now, name, spec, |trial| trial.try_member(now, spec));
            tried.map_err(|why| Rejection::InMember {
                service: spec.name.clone(),
                why: Box::new(why),
            })?;
            steps.push(step);
        }

        // A rollback runs no jobs, and restored data needs all that a deploy can run.
        let has_outdated_data = self.has_outdated_data(name);
        let is_due = |step: &Step| {
            restores.is_none()
                && step.member.runs
                && (has_outdated_data || self.is_due(step, &steps))
        };
        let due: Vec<bool> = steps.iter().map(is_due).collect();
        for (step, is_due) in steps.iter_mut().zip(due) {
            if is_due {
                step.progress = Progress::Pending;
            } else {
                step.member.runs = false;
            }
        }

        let removed = self
            .services_of(name)
            .filter(|service| !service.deleting)
            .map(|service| service.spec.name.clone())
            .filter(|service| steps.iter().all(|step| step.member.spec.name != *service))
            .collect();

        let data =
            if restores.is_none() { self.draft_snapshots(name, &steps) } else { BTreeMap::new() };
        Ok(Release {
            number: last.map_or(1, |last| last.number + 1),
            by,
            reason: String::new(),
            restores,
            steps,
            removed,
            moved_ports,
            data,
            consent: Consent::default(),
            failure: None,
            has_failed_smoke_test: false,
            outage: None,
            seq: 0,
            changed: now.at,
            started: now.wall,
            end: None,
        })
    }

    fn draft_step(
        &self,
        now: Now,
        app: &AppName,
        mut member: Member,
        last_release: Option<&Release>,
    ) -> Result<Step, Rejection> {
        let name = member.spec.name.clone();
        let once = member.spec.update.once.take();

        let service = self.service_named(&name).filter(|service| !service.deleting);
        if let Some(other) = service
            && other.app.as_ref() != Some(app)
        {
            let owner = other.app.as_ref().map_or("no app", AppName::as_str);
            return Err(Rejection::NotNow(format!(
                "service {name} exists already, and belongs to {owner}: rename it, or delete the other one"
            )));
        }

        // A rollback must not return to what an unfinished release has changed, so inherit that
        // release's `before`.
        let unfinished = last_release.and_then(|last_release| unfinished_step(last_release, &name));
        let before = match unfinished {
            Some(step) => step.before.clone(),
            None => service.map(|service| stable_spec(service)),
        };

        if member.keeps_replicas
            && matches!(member.spec.mode, Mode::Replicated { .. })
            && let Some(before) = &before
            && matches!(before.mode, Mode::Replicated { .. })
        {
            member.spec.mode = before.mode;
        }
        if let Some(service) = service {
            service.adapt(&mut member.spec);
        }

        // A change of `advance` alone needs no step: it's applied when the release begins.
        let is_unchanged = service.is_some_and(|service| {
            let desired = ServiceSpec { advance: service.spec.advance, ..member.spec.clone() };
            service.spec == desired && service.is_settled() && !service.stopped
        });
        let is_restart = service.is_some_and(|service| {
            service.stopped && service.spec.template == member.spec.template
        });

        Ok(Step {
            member,
            once,
            before,
            is_restart,
            is_applied: unfinished.is_some(),
            progress: if is_unchanged { Progress::Unchanged } else { Progress::Pending },
            since: now.at,
            revision: None,
            rollout: None,
            run: None,
            detail: String::new(),
        })
    }

    /// Checks a spec and reserves its ports, in a copy of the state.
    fn try_member(&mut self, now: Now, spec: &ServiceSpec) -> Result<(), Rejection> {
        let Some(service) = self.service_named(&spec.name).cloned() else {
            return self.create_service(now, spec.clone(), Actor::warren()).map(drop);
        };
        if !service.deleting {
            self.check_update(&service.spec, spec)?;
        }
        self.set_spec(now, service.id, spec.clone()).map(drop)
    }

    /// Whether a job has to run: it or a dependent changes, or its last run didn't succeed. A
    /// version that came while the job was switched off hasn't succeeded yet.
    fn is_due(&self, job: &Step, steps: &[Step]) -> bool {
        let name = &job.member.spec.name;
        let is_changed = |step: &Step| {
            let service = self.service_named(&step.member.spec.name);
            service.is_none_or(|service| service.spec.template != step.member.spec.template)
        };
        let has_succeeded = self.service_named(name).is_some_and(|service| {
            let last = service.runs.kept.iter().rev().find(|run| run.cause.is_job());
            last.is_some_and(|run| {
                Some(run) == service.runs.last_success() && run.revision >= service.current
            })
        });

        let mut dependents = steps.iter().filter(|step| step.member.depends_on(name));
        is_changed(job) || !has_succeeded || dependents.any(is_changed)
    }
}

/// Gives the `old` spec of a rollback the gates of the `current` one. An operator may roll back,
/// but not remove a gate from later updates.
fn keep_gates(old: &mut ServiceSpec, current: &ServiceSpec) {
    if !current.update.has_gates() {
        return;
    }

    // Steps and metrics may not suit the old template, but an approval before the start always
    // does.
    let combined = ServiceSpec { update: current.update.clone(), ..old.clone() };
    if let Ok(combined) = combined.checked() {
        *old = combined;
        return;
    }
    let of_steps = current.update.steps.iter().find_map(|step| step.approve.as_ref());
    if let Some(rule) = current.update.approve.as_ref().or(of_steps) {
        old.update.approve = Some(rule.clone());
    }
}

/// Whether a service that would keep its tasks must restart, because one of the `earlier` steps
/// replaces a dependency.
fn follows_restart(step: &Step, earlier: &[Step]) -> bool {
    let mut dependencies =
        earlier.iter().filter(|other| step.member.restarts_with.contains(&other.member.spec.name));
    !step.changes_template()
        && step.member.spec.mode != Mode::Job
        && dependencies.any(|other| other.changes_template() || other.is_restart)
}

/// The step of a service that `release` has changed without bringing it to a final state.
fn unfinished_step<'a>(release: &'a Release, service: &ServiceName) -> Option<&'a Step> {
    let (_, step) = release.step(service)?;
    let is_open = release.end.is_none() && step.is_applied && step.progress != Progress::Kept;
    (is_open || step.progress == Progress::Stopped).then_some(step)
}

/// The spec of a service, without the rollout that's in progress.
fn stable_spec(service: &Service) -> ServiceSpec {
    // A release takes back the acceptance of a revision that's down, so that's not the one to
    // return to.
    let stable = service.accepted_but_down().map_or(service.stable, |rollout| rollout.from);
    let stable = stable.and_then(|stable| service.revisions.get(&stable));
    let mut spec = service.spec.clone();
    if let Some(stable) = stable {
        spec.template = stable.template.clone();
        // Keep the current `max_per_node`: the old limit might leave no node for the way back.
        spec.placement.constraints.clone_from(&stable.placement.constraints);
        spec.placement.spread.clone_from(&stable.placement.spread);
    }
    spec
}

/// Sorts members topologically, and otherwise by name.
fn sort_by_dependencies(mut unsorted: Vec<Member>) -> Result<Vec<Member>, Rejection> {
    unsorted.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    if let Some(pair) = unsorted.windows(2).find(|pair| pair[0].spec.name == pair[1].spec.name) {
        return Err(Rejection::Unfit(format!("{} is listed twice", pair[0].spec.name)));
    }

    let mut sorted: Vec<Member> = Vec::with_capacity(unsorted.len());
    while let Some(first) = unsorted.first() {
        let is_met = |(name, condition): &(_, Condition)| {
            let dependency = sorted.iter().find(|member| member.spec.name == *name);
            dependency.is_some_and(|dependency| {
                *condition != Condition::Completed || dependency.spec.mode == Mode::Job
            })
        };
        let Some(next) = unsorted.iter().position(|member| member.after.iter().all(is_met)) else {
            return Err(Rejection::Unfit(format!(
                "{} can never start: its dependencies form a cycle, aren't in the release, or must complete but \
                 aren't jobs",
                first.spec.name
            )));
        };
        sorted.push(unsorted.remove(next));
    }
    Ok(sorted)
}
