//! Looks at an app after a rollback, which has only succeeded if the pages that worked before work again (ADR-057).

use super::{Planner, baseline};
use crate::objects::app::{self, App, Outcome, Release};
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::rollout::{Next, Rollout, RolloutWait, Transition};
use crate::spec::ServiceName;
use crate::time::ClusterTime;

/// How an app does after a change.
enum SiteHealth {
    /// Its pages work, or it has none that Warren knows.
    Works,
    /// The pages of this service may yet work. The text says what's wrong.
    Waiting(ServiceName, String),
    /// They don't, for this reason.
    Down(String),
}

/// The transitions that end a release which has gone back with this `outcome`. There are none while its app may yet
/// work.
pub(super) fn end_release(
    planner: &mut Planner<'_>,
    app: &App,
    release: &Release,
    outcome: Outcome,
) -> Vec<app::Transition> {
    let services = planner.state.services_of(&app.name).map(AsRef::as_ref);
    match check_pages(planner, services, release.changed) {
        SiteHealth::Works => vec![app::Transition::End(outcome)],
        SiteHealth::Waiting(name, why) => {
            planner.plan.report.releases.insert(name, why);
            Vec::new()
        }
        SiteHealth::Down(why) => {
            let outcome = if outcome == Outcome::Succeeded { Outcome::Failed } else { outcome };
            vec![app::Transition::NoteOutage(why), app::Transition::End(outcome)]
        }
    }
}

/// Holds back the end of a rollback in `next` until its app has been looked at. A release does that for its own.
pub(super) fn check_rollback(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    mut next: Next,
) -> Next {
    let is_ending = next.transitions.last() == Some(&Transition::Finish);
    if !is_ending || !rollout.is_rollback() || planner.state.is_releasing(service) {
        return next;
    }

    // Another service's rollout answers for that service's pages.
    let mut services = planner.state.app_services(service);
    services.retain(|sibling| sibling.id == service.id || sibling.active_rollout().is_none());
    if !services.iter().any(|sibling| sibling.has_working_baseline()) {
        return next;
    }

    // The pages that are requested are those of the stable revision, so its acceptance has to come first.
    next.transitions.pop();
    if !next.transitions.is_empty() {
        return next;
    }
    match check_pages(planner, services, rollout.progress_at) {
        SiteHealth::Works => Next::one(Transition::Finish),
        SiteHealth::Waiting(_, why) => next.wait(RolloutWait::Pages { why }),
        SiteHealth::Down(why) => Next::one(Transition::FinishDown { why }),
    }
}

/// Rechecks the pages of `services`, as of the time when they last `changed`.
fn check_pages<'s>(
    planner: &mut Planner<'_>,
    services: impl IntoIterator<Item = &'s Service>,
    changed: ClusterTime,
) -> SiteHealth {
    let mut health = SiteHealth::Works;
    for front in services.into_iter().filter(|front| front.has_working_baseline()) {
        if has_stayed(planner, front) {
            continue;
        }

        let since = baseline::recheck(planner, front, changed);
        let recheck =
            if since.is_some() { Recheck::of(planner.view(), front) } else { Recheck::Unknown };

        // A page that says it isn't ready, or a task that hasn't reported, gets longer than an error does.
        let timeout = planner.state.timings().smoke;
        let timeout = match recheck {
            Recheck::Passed | Recheck::Slow(_) => continue,
            Recheck::Failing(_) => timeout / 2,
            Recheck::Unavailable(_) | Recheck::Unknown => timeout,
        };
        let why = recheck.problem(front).unwrap_or_default();

        let deadline = since.unwrap_or(planner.now).max(planner.observed.since).after(timeout);
        if deadline > planner.now {
            planner.wake(deadline);
            health = SiteHealth::Waiting(front.spec.name.clone(), why);
        } else if recheck == Recheck::Unknown {
            return SiteHealth::Down(format!("no task of {} responds", front.spec.name));
        } else {
            return SiteHealth::Down(why);
        }
    }
    health
}

/// Whether a service hasn't gone back after all. Its old tasks then say nothing about the site.
fn has_stayed(planner: &Planner<'_>, service: &Service) -> bool {
    let Some(rollout) = service.active_rollout() else { return false };
    let mut newer =
        planner.tasks_of(service).iter().filter(|task| Some(task.revision) != service.stable);
    rollout.is_held_for_data() || newer.any(|task| task.is_serving())
}
