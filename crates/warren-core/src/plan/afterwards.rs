//! Looks at an app after a rollback, a restart or a restore, which has only succeeded if the pages
//! that worked before work again (ADR-057).

use super::task_view::TaskView;
use super::{Planner, baseline};
use crate::command::Command;
use crate::objects::app::{self, App, Outcome, Release};
use crate::objects::baseline::BaselineChange;
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::rollout::{Next, Rollout, RolloutWait, Transition};
use crate::spec::ServiceName;
use crate::time::ClusterTime;
use std::time::Duration;

/// How long the pages are watched after a restart. If they fail for longer, that's probably how the
/// app is meant to be.
const RESTART_WATCHED_FOR: Duration = Duration::from_hours(1);

/// How an app does after a change.
enum SiteHealth {
    /// Its pages work, or it has none that Warren knows.
    Works,
    /// The pages of this service may yet work. The text says what's wrong.
    Waiting(ServiceName, String),
    /// They don't, for this reason.
    Down(String),
}

/// The transitions that end a release which has gone back with this `outcome`. There are none while
/// its app may yet work.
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

/// Holds back the end of a rollback in `next` until its app has been looked at. A release does that
/// for its own.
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

    // The pages that are requested are those of the stable revision, so its acceptance has to come
    // first.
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

/// Looks at the app of a service that a user has restarted, restored or moved, once its tasks are
/// back.
pub(super) fn check_restart(planner: &mut Planner<'_>, service: &Service) {
    let Some(since) = service.unchecked_since else { return };
    let end =
        Command::ChangeBaseline { service: service.id, since, change: BaselineChange::EndCheck };

    // Without tasks there's nothing to check, and a rollout that may wait for days has a problem of
    // its own.
    let until = since.after(RESTART_WATCHED_FOR);
    let rollout = service.active_rollout().filter(|rollout| !rollout.phase.is_accepted());
    let is_parked = rollout.is_some_and(|live| !live.is_rollback() || live.is_stuck());
    let has_no_tasks = service.spec.is_one_off() || planner.wanted(service).count() == 0;
    if until <= planner.now || service.stopped || is_parked || has_no_tasks {
        planner.plan.commands.push(end);
        return;
    }
    planner.wake(until);

    let release = planner.state.last_release_of(service).filter(|release| release.end.is_none());
    let is_going_back = rollout.is_some() || release.is_some_and(|live| live.failure.is_some());
    if is_going_back {
        return;
    }
    let Some(back_at) = tasks_back_at(planner, service) else { return };

    // An app's volumes are restored one after another, and its pages may need all of them.
    let mut changed = since.max(back_at);
    let mut are_all_back = true;
    for sibling in planner.state.app_services(service) {
        let Some(since) = sibling.unchecked_since else { continue };
        match tasks_back_at(planner, sibling) {
            Some(back_at) => changed = changed.max(since).max(back_at),
            None => are_all_back = false,
        }
    }

    // Another service's rollout answers for that service's pages.
    let mut fronts = planner.state.app_services(service);
    fronts.retain(|front| front.active_rollout().is_none());
    match check_pages(planner, fronts, changed) {
        SiteHealth::Works => planner.plan.commands.push(end),
        SiteHealth::Waiting(..) => {}
        SiteHealth::Down(_) if !are_all_back => {}
        SiteHealth::Down(why) => {
            planner.plan.report.failing_pages.insert(service.id, why);
        }
    }
}

/// When the last of a service's new tasks became ready. `None` while none has, or old ones have yet
/// to be replaced.
fn tasks_back_at(planner: &Planner<'_>, service: &Service) -> Option<ClusterTime> {
    let tasks = planner.tasks_of(service);
    if tasks.iter().any(|task| task.is_wanted() && task.round != service.round) {
        return None;
    }
    tasks.iter().filter(|task| task.is_serving()).filter_map(TaskView::ready_since).max()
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

        // A page that says it isn't ready, or a task that hasn't reported, gets longer than an
        // error does.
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
