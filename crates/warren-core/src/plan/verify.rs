//! The last stage of a release: once all its steps are done, the app as a whole has to work.

use super::{Planner, afterwards, baseline};
use crate::closed_ports::closed_ports;
use crate::node_problem::NodeProblemKind;
use crate::objects::app::{App, Outcome, Progress, Release, Step, Transition};
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::recheck::Recheck;
use crate::rollout::Standing;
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
    /// Whether it's a page that fails the smoke test.
    is_page: bool,
}

/// Returns the transitions that end the release. There are none while a problem may still go away.
pub(super) fn verify(planner: &mut Planner<'_>, app: &App, release: &Release) -> Vec<Transition> {
    let state = planner.state;
    let service_of = |step: &Step| state.own_service(&app.name, &step.member.spec.name);
    let services: Vec<Option<Arc<Service>>> = release.steps.iter().map(service_of).collect();

    let mut is_waiting = false;
    for (index, service) in services.iter().enumerate() {
        let Some(service) = service else { continue };
        if let Some(until) = ports_reported_at(planner, &release.steps[index]) {
            planner.wake(until);
            let why = "waiting until nodes have opened its ports".to_owned();
            planner.plan.report.releases.insert(service.spec.name.clone(), why);
            is_waiting = true;
            continue;
        }

        // The probation decides this in a moment, and the command should know the result.
        if let Some(rollout) = service.on_probation()
            && let Some(pages) = planner.observed.pages.get(&rollout.id)
            && let Standing::Doubtful(why) | Standing::Failed(_, why) = &pages.standing
        {
            planner.plan.report.releases.insert(service.spec.name.clone(), why.clone());
            is_waiting = true;
        }

        let problem = closed_port(planner, release, index)
            .or_else(|| failed_command(planner, release, service, index))
            .or_else(|| broken_page(planner, release, &services, index));
        let Some(problem) = problem else { continue };

        if problem.deadline <= planner.now {
            let fail = if problem.is_page { Transition::FailSmokeTest } else { Transition::Fail };
            let mut failure = vec![fail(problem.suspect, problem.why)];
            if !problem.rolls_back {
                failure.push(Transition::End(Outcome::Failed));
            }
            return failure;
        }

        planner.wake(problem.deadline);
        planner.plan.report.releases.insert(service.spec.name.clone(), problem.why);
        is_waiting = true;
    }

    if is_waiting {
        Vec::new()
    } else if release.restores.is_some() {
        afterwards::end_release(planner, app, release, Outcome::Succeeded)
    } else {
        vec![Transition::End(Outcome::Succeeded)]
    }
}

/// When nodes will have reported a failure to open the step's new ports, if that's still ahead. A
/// rollout takes longer than this, but a step that only changes the ports has none.
fn ports_reported_at(planner: &Planner<'_>, step: &Step) -> Option<ClusterTime> {
    let until = step.since.after(planner.state.leases().lease);
    (step.changes_ports() && !step.changes_template() && until > planner.now).then_some(until)
}

/// A new port that no entry point can open.
fn closed_port(planner: &Planner<'_>, release: &Release, index: usize) -> Option<Problem> {
    let step = &release.steps[index];
    if !step.changes_ports() || release.restores.is_some() {
        return None;
    }

    // Check only the ports that this release adds, because a rollback wouldn't open the others.
    let mut added_spec = step.member.spec.clone();
    if let Some(old) = &step.before {
        added_spec.publish.retain(|port| !old.publish.contains(port));
        added_spec.routes.retain(|route| !old.routes.contains(route));
    }

    // Nothing is wrong with a release behind a firewall: it works as soon as the operator opens the
    // port.
    let mut port_problems = closed_ports(planner.state, planner.observed, &added_spec);
    port_problems.retain(|problem| problem.kind != NodeProblemKind::PortFirewalled);

    let entry_points =
        planner.observed.nodes.values().filter(|node| node.connected && node.ingress);
    if port_problems.len() < entry_points.count() {
        return None;
    }
    let why = port_problems.into_iter().next()?.text;
    Some(Problem { why, suspect: index, deadline: planner.now, rolls_back: true, is_page: false })
}

/// A one-off service whose command has failed. A rollback would run the previous command a second
/// time.
fn failed_command(
    planner: &Planner<'_>,
    release: &Release,
    service: &Service,
    index: usize,
) -> Option<Problem> {
    let has_run = release.steps[index].progress == Progress::Done;
    if !has_run || !service.spec.is_one_off() || release.restores.is_some() {
        return None;
    }

    let failed = planner.state.tasks_of(service.id).find(|task| {
        task.revision == service.current
            && task.round == service.round
            && task.phase == TaskPhase::Failed
    })?;
    let why = format!(
        "{}; `warren service restart {}` runs it again",
        failed.end.as_ref()?.message,
        service.spec.name
    );
    Some(Problem { why, suspect: index, deadline: planner.now, rolls_back: false, is_page: false })
}

/// A page of the member at `index` that worked before the release, and hasn't since.
fn broken_page(
    planner: &mut Planner<'_>,
    release: &Release,
    services: &[Option<Arc<Service>>],
    index: usize,
) -> Option<Problem> {
    let front = services[index].as_ref()?;
    if front.baseline.is_none() || release.restores.is_some() {
        return None;
    }

    // Blame this member if no step has changed anything, as when a failed release is repeated.
    let changed_step =
        release.suspect_for(&front.spec.name, |step| step.progress == Progress::Done);
    let suspect = changed_step.unwrap_or(index);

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

    // A backend that listens but doesn't respond yet may be migrating, which must not be
    // interrupted.
    let is_failing = matches!(recheck, Recheck::Failing(_) | Recheck::Slow(_));
    let may_migrate = !is_failing && rollout.is_some_and(|rollout| rollout.data.exists());

    let mut since = since.unwrap_or(planner.now).max(planner.observed.since);
    // The record of an ended rollout is no longer kept up to date.
    let ongoing = rollout.filter(|rollout| rollout.end.is_none());
    let disturbance = ongoing.and_then(|rollout| rollout.infrastructure_disturbance());
    if let Some(disturbance) = disturbance {
        let bound = disturbance.since.after(settings.progress_deadline);
        since = since.max(disturbance.until.unwrap_or(planner.now).min(bound));
    }
    let is_disturbed = disturbance.is_some_and(|disturbance| disturbance.excuses(planner.now));

    let timeout = planner.state.timings().smoke;
    let mut deadline = since.after(settings.healthy_deadline.max(timeout));
    if is_failing {
        // Tolerate failures for `timeout`, because a backend may return a 502 or two on its way up.
        let tasks = planner.state.tasks_of(front.id);
        let reports = tasks.filter_map(|task| planner.observed.tasks.get(&task.id));
        let failing_since = reports.map(|report| report.smoke_since).fold(since, ClusterTime::max);
        deadline = deadline.min(failing_since.after(timeout));
    }

    Some(Problem {
        why,
        suspect,
        deadline,
        rolls_back: settings.failure_action == FailureAction::Rollback
            && !may_migrate
            && !is_disturbed
            && changed_step.is_some(),
        is_page: true,
    })
}
