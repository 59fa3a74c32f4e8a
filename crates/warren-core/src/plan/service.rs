//! Plans one service, depending on what happens to it: a rollout, its deletion, or neither.

use super::idle::Activity;
use super::slots::{Goal, SlotPlanner, count};
use super::task_view::TaskView;
use super::{Planner, rollout, transitions};
use crate::command::Command;
use crate::objects::service::{Actor, Service};
use crate::objects::task::{StopReason, TaskPhase};
use crate::report::{ServiceReport, ServiceStatus, Wait, WaitReason};
use crate::rollout::Transition;
use crate::spec::Mode;
use crate::time::ClusterTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of restarts in place after which a service is reported as crash-looping instead of
/// starting.
const CRASH_LOOP_RESTARTS: u32 = 2;

/// A crash loop is over once a task has stayed up this many times as long as it did between its
/// crashes.
const RECOVERY_FACTOR: u32 = 2;

/// How long a new leader waits for reports about running tasks: the longest lease, or until silent
/// nodes are down if the cluster's timings are relaxed.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Plans one service. `tasks` contains all of its tasks.
pub(super) fn plan<'a>(planner: &mut Planner<'a>, service: &'a Service, tasks: &[TaskView<'a>]) {
    let mut report = if service.deleting {
        delete(planner, service, tasks)
    } else if service.stopped {
        stop(planner, service, tasks)
    } else if let Some(until) = awaits_reports_until(planner, tasks) {
        await_reports(planner, service, tasks, until)
    } else if let Some(rollout) = service.active_rollout() {
        if service.queued.is_some() && rollout.is_stuck() {
            start_queued(planner, service);
        }
        rollout::plan(planner, service, rollout, tasks)
    } else if service.is_held_back() {
        unprepared(planner, service)
    } else {
        let mut report = steady_state(planner, service, tasks);
        super::probation::plan(planner, service, tasks, &mut report);
        report
    };

    super::baseline::plan(planner, service, tasks);
    super::runs::plan(planner, service, &mut report);
    super::autoscale::plan(planner, service, tasks, &mut report);

    complete_report(planner, service, tasks, &mut report);
    planner.plan.report.services.insert(service.id, report);
}

fn start_queued(planner: &mut Planner<'_>, service: &Service) {
    let command = Command::StartQueued { service: service.id, expect: service.generation };
    planner.plan.commands.push(command);
}

/// Adds what every service reports: a queued update, its task counts and its status.
fn complete_report(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &mut ServiceReport,
) {
    if let Some(queued) = &service.queued
        && let Some(rollout) = &service.rollout
    {
        let reason = WaitReason::Queued {
            rollout: queued.id,
            by: queued.by.clone(),
            image: queued.spec.template.image.clone(),
            behind: rollout.id,
        };
        report.wait(Wait { slot: None, reason, since: Some(queued.since), until: None });
    }

    report.running = count(tasks, |task| task.is_live() && task.phase == TaskPhase::Running);
    let activity = Activity::of(service, tasks);
    report.ready = count(tasks, |task| task.is_serving() && activity.has_traffic(task.revision));

    let recovery = last_recovery(service, tasks).filter(|recovery| recovery.at > planner.now);
    let is_recovering = recovery.is_some();
    if let Some(Recovery { at, detail }) = recovery {
        planner.wake(at);
        if report.waits.is_empty() {
            report.wait(Wait {
                slot: None,
                reason: WaitReason::Recovering { detail },
                since: None,
                until: Some(at),
            });
        }
    }

    report.status = status(service, tasks, report, is_recovering);
    report.generation = service.generation;
}

/// Until when a new leader waits for reports about running tasks before it plans their service.
/// Absent if it has all reports. A task without a report may well be ready.
fn awaits_reports_until(planner: &Planner<'_>, tasks: &[TaskView<'_>]) -> Option<ClusterTime> {
    let timeout = REPORT_TIMEOUT.max(planner.state.timings().leases.down_after());
    let until = planner.observed.since.after(timeout);
    let up = |node| planner.node(node).is_some_and(|node| node.up);
    let is_unreported =
        |task: &TaskView<'_>| task.is_routable() && task.status.is_none() && up(task.node);
    (until > planner.now && tasks.iter().any(is_unreported)).then_some(until)
}

fn await_reports(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    until: ClusterTime,
) -> ServiceReport {
    // It's unknown whether the hold's conditions are met now, so stop its clock.
    if let Some(rollout) =
        service.rollout.as_ref().filter(|rollout| rollout.eligible_since.is_some())
    {
        transitions::propose(planner, service, rollout, [Transition::Clock { running: false }]);
    }

    let desired = planner.wanted(service).count();
    let mut report = ServiceReport { desired, ..ServiceReport::default() };
    planner.wake(until);
    report.wait(Wait {
        slot: None,
        reason: WaitReason::Listening,
        since: Some(planner.observed.since),
        until: Some(until),
    });

    planner.stop_drained(tasks, &mut report);
    report
}

/// Reports a new service whose hook or `pre_start` step has failed. It must not start this version.
fn unprepared(planner: &Planner<'_>, service: &Service) -> ServiceReport {
    let desired = planner.wanted(service).count();
    let mut report = ServiceReport { desired, failed: desired.max(1), ..ServiceReport::default() };
    let end = service.latest_rollout().and_then(|rollout| rollout.end.as_ref());
    let reason =
        WaitReason::Unprepared { why: end.map(|end| end.reason.clone()).unwrap_or_default() };
    report.wait(Wait { slot: None, reason, since: end.map(|end| end.at), until: None });
    report
}

/// Plans a service whose tasks no rollout controls.
fn steady_state<'a>(
    planner: &mut Planner<'a>,
    service: &'a Service,
    tasks: &[TaskView<'a>],
) -> ServiceReport {
    if let Some(replicas) = service.replicas_to_restore() {
        planner.plan.commands.push(Command::ScaleService {
            service: service.id,
            expect: Some(service.generation),
            replicas,
            by: Actor::warren(),
        });
    } else if service.queued.is_some() {
        start_queued(planner, service);
    }

    let goal = Goal {
        revision: service.current,
        settings: &service.spec.update,
        min_ready: service.spec.update.min_ready,
        fast: false,
        since: service.changed,
        fresh: 0,
        room: u32::MAX,
        unavailable_max: u32::MAX,
    };

    let wanted = planner.wanted(service);
    let mut slots = SlotPlanner::new(planner, service, goal, tasks, ServiceReport::default());
    slots.reconcile(&wanted);
    slots.accept();
    let mut report = slots.report;
    report.desired = wanted.count();

    super::runtime_outage::move_tasks(planner, service, tasks);
    planner.stop_drained(tasks, &mut report);
    report
}

fn stop(planner: &mut Planner<'_>, service: &Service, tasks: &[TaskView<'_>]) -> ServiceReport {
    let mut report = ServiceReport::default();
    let wanted = tasks.iter().filter(|task| task.is_wanted()).map(|task| task.id).collect();
    planner.drain(service, wanted, StopReason::Requested);
    planner.stop_drained(tasks, &mut report);
    report
}

fn delete(planner: &mut Planner<'_>, service: &Service, tasks: &[TaskView<'_>]) -> ServiceReport {
    let mut report = ServiceReport::default();
    let wanted = tasks.iter().filter(|task| task.is_wanted()).map(|task| task.id).collect();
    planner.drain(service, wanted, StopReason::Deleted);
    planner.stop_drained(tasks, &mut report);
    if !tasks.iter().any(|task| task.is_live()) && service.runs.live().next().is_none() {
        planner.plan.commands.push(Command::ForgetService { service: service.id });
    }
    report
}

/// A task that's up again after several crashes.
struct Recovery {
    /// When it will count as recovered.
    at: ClusterTime,
    /// How its last run ended.
    detail: String,
}

/// When the tasks that are up again after several crashes will count as recovered. Without a health
/// check, a task is ready as soon as it starts, so a crash loop would otherwise show as running
/// between its crashes.
fn last_recovery(service: &Service, tasks: &[TaskView<'_>]) -> Option<Recovery> {
    let has_failed = |task: &&TaskView<'_>| {
        task.phase == TaskPhase::Failed
            && task.revision == service.current
            && task.round == service.round
    };
    let failed: BTreeMap<_, _> =
        tasks.iter().filter(has_failed).map(|task| (task.slot, task)).collect();

    let wanted = tasks.iter().filter(|task| task.is_wanted());
    let recoveries = wanted.filter_map(|task| {
        if let Some(at) = recovery_after_restarts(service, task) {
            return Some(Recovery { at, detail: task.status?.detail.clone() });
        }

        let predecessor = failed.get(&task.slot)?;
        let at = recovery_after_replacement(service, task, predecessor)?;
        Some(Recovery { at, detail: predecessor.end.as_ref()?.message.clone() })
    });
    recoveries.max_by_key(|recovery| recovery.at)
}

/// Whether a task has restarted often enough for a crash loop.
fn keeps_restarting(task: &TaskView<'_>) -> bool {
    task.restarts() >= CRASH_LOOP_RESTARTS
}

fn recovery_after_restarts(service: &Service, task: &TaskView<'_>) -> Option<ClusterTime> {
    if !keeps_restarting(task) {
        return None;
    }

    let status = task.status?;
    let uptime = if status.crashes > 0 { status.last_uptime } else { Duration::ZERO };
    Some(status.ready_since?.after(service.spec.update.min_ready.max(uptime * RECOVERY_FACTOR)))
}

/// A task that's replaced after a crash has used up its restarts within the window, which bounds
/// its average uptime.
fn recovery_after_replacement(
    service: &Service,
    task: &TaskView<'_>,
    predecessor: &TaskView<'_>,
) -> Option<ClusterTime> {
    // Without an exit code, its node has failed to start it.
    if matches!(predecessor.end.as_ref()?.code, None | Some(0)) {
        return None;
    }

    let policy = &service.spec.restart;
    let span = predecessor.changed.since(predecessor.created).min(policy.window);
    let uptime = span.checked_div(policy.attempts)?;
    let forgotten = predecessor.changed.after(policy.window);
    Some(task.ready_since()?.after(uptime * RECOVERY_FACTOR).min(forgotten))
}

fn status(
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &ServiceReport,
    is_recovering: bool,
) -> ServiceStatus {
    let is_crashing = |task: &TaskView<'_>| {
        task.is_wanted() && keeps_restarting(task) && task.ready_since().is_none()
    };
    let is_outdated = |task: &TaskView<'_>| {
        task.is_wanted() && (task.revision != service.current || task.round != service.round)
    };
    let is_updating = service.active_rollout().is_some_and(|rollout| rollout.from.is_some());

    let done_count = report.completed + report.failed;
    let activity = Activity::of(service, tasks);
    let proven_count = count(tasks, |task| {
        task.is_routable() && task.proven_since().is_some() && activity.has_traffic(task.revision)
    });
    let lacks_tasks = proven_count + done_count < report.desired;
    let has_no_node = report.desired == 0 && service.spec.mode == Mode::Global;

    // Count only the failures of slots that are still down, because a slot keeps them after it has
    // recovered.
    let is_down =
        |(_, slot): &(_, _)| !tasks.iter().any(|task| task.slot == *slot && task.is_serving());
    let is_failing =
        lacks_tasks && (tasks.iter().any(is_crashing) || service.failures.keys().any(is_down));

    // A rollout that's about to end doesn't count failed slots, but a one-off task is never started
    // again.
    let has_failed = |task: &TaskView<'_>| {
        task.phase == TaskPhase::Failed
            && task.revision == service.current
            && task.round == service.round
    };
    let is_final = service.spec.is_one_off() && tasks.iter().any(has_failed);

    if service.deleting {
        ServiceStatus::Deleting
    } else if service.stopped {
        ServiceStatus::Stopped
    } else if is_failing && is_final {
        ServiceStatus::Failed
    } else if is_failing || is_recovering {
        ServiceStatus::CrashLooping
    } else if is_updating || tasks.iter().any(is_outdated) {
        ServiceStatus::Updating
    } else if lacks_tasks || has_no_node {
        ServiceStatus::Pending
    } else if report.failed > 0 {
        ServiceStatus::Failed
    } else if done_count > 0 && done_count == report.desired {
        ServiceStatus::Completed
    } else {
        ServiceStatus::Running
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::TaskEdge;
    use crate::objects::task::{TaskEnd, TaskPhase};
    use crate::observed::TaskObserved;
    use crate::plan::tests::World;

    #[test]
    fn scaling_out_after_an_old_failure_is_no_crash_loop() {
        let mut world = World::with_nodes(&["a"]);
        let web = world.feed.create("web", 1);
        let status = |world: &World| {
            let plan = crate::plan::plan(&world.feed.state, &world.observed, world.now);
            plan.report.services[&web].status
        };
        world.settle();
        let task = world.feed.state.tasks_of(web).next().unwrap().id;
        let edge = TaskEdge { task, phase: TaskPhase::Failed, end: Some(TaskEnd::default()) };
        world.apply(Command::ReportTasks { node: world.nodes[0], edges: vec![edge] });
        assert_eq!(status(&world), ServiceStatus::CrashLooping);
        world.settle();
        let by = Actor::warren();
        world.apply(Command::ScaleService { service: web, expect: None, replicas: 2, by });
        assert_eq!(status(&world), ServiceStatus::Pending);
    }

    #[test]
    fn failed_one_off_service_is_never_a_crash_loop() {
        let mut world = World::with_nodes(&["a"]);
        let once = world.feed.create("once", 1);
        world.settle();
        world.change(once, |spec| {
            spec.restart.condition = crate::spec::RestartCondition::Never;
            spec.template.ports.clear();
            spec.template.image = crate::spec::Image::parse("once:2").unwrap();
        });

        let task = loop {
            world.round();
            let current = world.feed.state.service(once).unwrap().current;
            if let Some(task) =
                world.feed.state.tasks_of(once).find(|task| task.revision == current)
            {
                break task.id;
            }
        };
        let end = Some(TaskEnd { code: Some(4), ..TaskEnd::default() });
        let edge = TaskEdge { task, phase: TaskPhase::Failed, end };
        world.apply(Command::ReportTasks { node: world.nodes[0], edges: vec![edge] });

        for _ in 0..100 {
            let plan = crate::plan::plan(&world.feed.state, &world.observed, world.now);
            assert_ne!(plan.report.services[&once].status, ServiceStatus::CrashLooping);
            world.round();
        }
    }

    #[test]
    fn crash_loop_lasts_until_the_task_has_stayed_ready() {
        let mut world = World::with_nodes(&["a"]);
        let web = world.feed.create("web", 1);
        world.settle();
        let (state, now) = (&world.feed.state, world.now);
        let task = state.tasks_of(web).next().unwrap().id;
        let recovered = now.after(state.service(web).unwrap().spec.update.min_ready);
        let mut status = |restarts, at| {
            let heard = TaskObserved { restarts, ..TaskObserved::running(Some(now)) };
            world.observed.tasks.insert(task, heard);
            let plan = crate::plan::plan(state, &world.observed, at);
            (plan.report.services[&web].status, plan.wake_at)
        };
        assert_eq!(status(1, now), (ServiceStatus::Running, None));
        assert_eq!(status(2, now), (ServiceStatus::CrashLooping, Some(recovered)));
        assert_eq!(status(2, recovered), (ServiceStatus::Running, None));
    }
}
