//! The last stage of a release: once all its steps are done, the app as a whole has to work.

use super::{Planner, baseline};
use crate::objects::app::{App, Outcome, Progress, Release, Step, Transition};
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::spec::{Analysis, FailureAction, UpdateSettings};
use crate::time::ClusterTime;
use std::sync::Arc;

/// Something that keeps a release from succeeding.
struct Problem {
    why: String,
    /// The index of the step that's probably the cause.
    suspect: usize,
    /// When the release fails for it.
    deadline: ClusterTime,
    /// Whether the release is then rolled back, rather than left as it is.
    rolls_back: bool,
}

/// Returns the transitions that end the release. There are none while a problem may still go away.
pub(super) fn verify(planner: &mut Planner<'_>, app: &App, release: &Release) -> Vec<Transition> {
    let state = planner.state;
    let service_of = |step: &Step| state.own_service(&app.name, &step.member.spec.name);
    let services: Vec<Option<Arc<Service>>> = release.steps.iter().map(service_of).collect();

    let mut transitions = vec![Transition::End(Outcome::Succeeded)];
    for (index, service) in services.iter().enumerate() {
        let Some(service) = service else { continue };
        let problem = broken_page(planner, release, &services, index);
        let Some(problem) = problem else { continue };

        if problem.deadline <= planner.now {
            let mut failure = vec![Transition::Fail(problem.suspect, problem.why)];
            if !problem.rolls_back {
                failure.push(Transition::End(Outcome::Failed));
            }
            return failure;
        }

        planner.wake(problem.deadline);
        planner.plan.report.releases.insert(service.spec.name.clone(), problem.why);
        transitions.clear();
    }
    transitions
}

/// A page of the member at `index` that worked before the release, and hasn't since.
fn broken_page(
    planner: &mut Planner<'_>,
    release: &Release,
    services: &[Option<Arc<Service>>],
    index: usize,
) -> Option<Problem> {
    let front = services[index].as_ref().filter(|front| front.baseline.is_some())?;
    let suspect = release.suspect_for(&front.spec.name, |step| step.progress == Progress::Done)?;

    let step = &release.steps[suspect];
    let settings =
        UpdateSettings { once: step.once, ..step.member.spec.update.clone() }.for_rollout();
    let rollout = services[suspect].as_ref().and_then(|service| service.latest_rollout());
    let rollout = rollout.filter(|rollout| Some(rollout.id) == step.rollout);
    if settings.analysis.mode != Analysis::On
        || settings.failure_action == FailureAction::Continue
        || rollout.is_some_and(|rollout| rollout.is_overruled)
    {
        return None;
    }

    let since = baseline::recheck(planner, front, release.changed);
    let recheck =
        if since.is_some() { Recheck::of(planner.view(), front) } else { Recheck::Unknown };
    let why = recheck.problem(front)?;

    // A backend that listens but doesn't respond yet may be migrating, which must not be interrupted.
    let is_failing = matches!(recheck, Recheck::Failing(_));
    let may_migrate = !is_failing && rollout.is_some_and(|rollout| rollout.data.exists());
    let timeout =
        if is_failing { planner.state.timings().smoke } else { settings.healthy_deadline };
    Some(Problem {
        why,
        suspect,
        deadline: since.unwrap_or(planner.now).max(planner.observed.since).after(timeout),
        rolls_back: settings.failure_action == FailureAction::Rollback && !may_migrate,
    })
}
