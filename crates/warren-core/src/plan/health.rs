//! Decides which tasks of a rollout's new revision have failed.

use super::Planner;
use super::prefetch::Prefetches;
use super::task_view::TaskView;
use crate::failure_cause;
use crate::id::Slot;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::outside_faults;
use crate::rollout::{Kind, Migration, Phase, Rollout, Trigger};
use crate::smoke::Verdict;
use crate::spec::RestartCondition;
use crate::time::ClusterTime;

/// A new task that loses its readiness this often has failed. Warren refuses requests while none is
/// ready, and no task's counts show that.
const LAPSES_MAX: usize = 3;

/// How the tasks of the new revision are doing.
#[derive(Default)]
pub(super) struct Health {
    /// The slots that currently fail, each with the reason.
    pub(super) failing: Vec<(Slot, String)>,
    /// When the next task exceeds its deadline.
    pub(super) until: Option<ClusterTime>,
    pub(super) migration: Option<Migration>,
    /// Whether a task has exited so recently that a disturbance may yet explain it.
    pub(super) has_unexplained_exit: bool,
    /// Why the task in the last of the failing slots has failed.
    pub(super) trigger: Option<Trigger>,
    /// The progress of a node that's still fetching the new image, if old tasks wait for one.
    pub(super) pending_image: Option<String>,
}

impl Health {
    fn add_prefetches(&mut self, prefetches: Prefetches) {
        if !prefetches.failed.is_empty() {
            self.trigger = Some(Trigger::StartFailed);
        }
        self.failing.extend(prefetches.failed);
        self.pending_image = prefetches.pending;
    }

    fn check_again_at(&mut self, at: ClusterTime) {
        self.until = Some(self.until.map_or(at, |until| until.min(at)));
    }
}

pub(super) fn health(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Health {
    // Don't count a failed one-off command: rolling it back would run the previous one a second
    // time.
    let has_run =
        |task: &TaskView<'_>| task.phase == TaskPhase::Failed && service.spec.is_one_off();

    let flaps = |task: &TaskView<'_>| lapses(rollout, task) >= LAPSES_MAX;
    // Ignore flapping if old tasks flap too, because the cause is then probably a dependency.
    let old_tasks_flap =
        tasks.iter().any(|task| task.revision != rollout.to && lapses(rollout, task) > 0);

    // A rollback tolerates one unready task while others are ready, so don't count it as a failure.
    let wanted = tasks.iter().filter(|task| task.revision == rollout.to && task.is_wanted());
    let (ready, unready): (Vec<&TaskView<'_>>, Vec<_>) = wanted.partition(|task| task.is_ready());
    let tolerated = match unready[..] {
        [task] if rollout.kind == Kind::Rollback && !ready.is_empty() => Some(task.id),
        _ => None,
    };
    let is_judged = |task: &&TaskView<'_>| {
        task.revision == rollout.to && !has_run(task) && Some(task.id) != tolerated
    };

    let old_tasks = OldTasks::of(rollout, tasks);
    let mut health = Health::default();
    for task in tasks.iter().filter(is_judged) {
        let deadline = match task_health(planner, service, rollout, task) {
            TaskHealth::Failed(why) => {
                health.failing.push((task.slot, why));
                continue;
            }
            TaskHealth::Unexplained(until) => {
                health.has_unexplained_exit = true;
                health.check_again_at(until);
                continue;
            }
            _ if flaps(task) && !old_tasks_flap => {
                let what = format!("its task lost readiness {LAPSES_MAX} times");
                health.failing.push((task.slot, with_detail(&what, &task.lasting_detail())));
                continue;
            }
            TaskHealth::Healthy => continue,
            TaskHealth::Until(deadline) => match old_tasks {
                OldTasks::Irrelevant => deadline,
                OldTasks::Unready => continue,
                OldTasks::ReadySince(since) => {
                    deadline.max(since.after(rollout.settings.healthy_deadline))
                }
            },
        };

        let is_overdue = deadline <= planner.now;
        if !is_overdue {
            health.check_again_at(deadline);
        }

        let within = rollout.settings.healthy_deadline.as_secs();
        let detail = with_detail(&format!("not ready within {within}s"), &task.lasting_detail());
        let is_starting = task.is_routable()
            && rollout.smoke_summary.is_none()
            && !rollout.failed_slots.contains_key(&task.slot);
        if is_starting && rollout.data.forbids_interruption() {
            // Keep the migration of the oldest task, which comes first in `tasks`.
            health.migration.get_or_insert(Migration { detail, is_overdue });
        } else if is_overdue {
            health.failing.push((task.slot, detail));
        }
    }

    // The reason of a rollback names the highest slot, so its trigger comes from that one too.
    let last_slot = health.failing.iter().map(|(slot, _)| *slot).max();
    let in_slot = tasks.iter().filter(is_judged).filter(|task| Some(task.slot) == last_slot);
    let is_replacement = |task: &&TaskView<'_>| task.phase < TaskPhase::Running;
    health.trigger = in_slot.min_by_key(is_replacement).map(|task| trigger(service, rollout, task));
    health.add_prefetches(Prefetches::of(planner.state, service, tasks));
    health
}

/// Why a failing task has failed.
fn trigger(service: &Service, rollout: &Rollout, task: &TaskView<'_>) -> Trigger {
    if let Some(trigger) = failure_cause::of_task(task, task.status) {
        return trigger;
    }
    let Some(status) = task.status else { return Trigger::HealthCheck };

    // The smoke test can't pass before a readiness check does, so with one, only its own verdict
    // says anything.
    let has_readiness_check = service.spec.template.readiness.is_some();
    if status.smoke.is_clear() || (has_readiness_check && status.smoke.verdict != Verdict::Failed) {
        Trigger::HealthCheck
    } else if status.smoke.awaits_port && rollout.from.is_some() {
        // Even with `--analysis off`, an update has to keep its ports open.
        Trigger::ClosedPort
    } else {
        Trigger::SmokeTest
    }
}

/// How often a task has lost its readiness in this attempt, without a disturbance to explain that.
fn lapses(rollout: &Rollout, task: &TaskView<'_>) -> usize {
    let is_recent = task.is_wanted() && task.ready_since().is_none_or(|at| at > rollout.attempt_at);
    match task.status {
        Some(status) if is_recent => {
            status.lapses.times().filter(|at| !rollout.excuses(*at)).count()
        }
        Some(_) | None => 0,
    }
}

/// What the old tasks say about new ones that have lost their readiness beside them. While both are
/// unready, the cause is probably a dependency, so that time doesn't count towards the healthy
/// deadline. The progress deadline still runs.
#[derive(Clone, Copy)]
enum OldTasks {
    /// There are none, or the new tasks have yet to start.
    Irrelevant,
    Unready,
    ReadySince(ClusterTime),
}

impl OldTasks {
    fn of(rollout: &Rollout, tasks: &[TaskView<'_>]) -> Self {
        let old = || {
            tasks.iter().filter(|task| Some(task.revision) == rollout.from && task.is_routable())
        };
        let have_started = rollout.is_beside() && rollout.phase >= Phase::Shifting;
        if !have_started || old().next().is_none() {
            return Self::Irrelevant;
        }
        old().filter_map(TaskView::ready_since).min().map_or(Self::Unready, Self::ReadySince)
    }
}

/// How a task of the new revision is doing.
enum TaskHealth {
    Healthy,
    /// It is not ready, and has to be by this time, which may be past.
    Until(ClusterTime),
    /// It has exited, and fails at this time unless a disturbance has turned up by then.
    Unexplained(ClusterTime),
    Failed(String),
}

/// Whether a task of the new revision counts as failed: it exited on its own, was restarted in
/// place, or failed its smoke test. Lost nodes, disturbances and failures from before this attempt
/// do not count.
fn task_health(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    task: &TaskView<'_>,
) -> TaskHealth {
    let has_failed = matches!(task.phase, TaskPhase::Failed | TaskPhase::Rejected);
    let is_of_attempt = task.changed >= rollout.attempt_at && task.created >= rollout.started;
    // Nothing excuses a task that won't be replaced, or its version would be accepted without
    // running.
    let is_excused =
        rollout.excuses(task.changed) && service.spec.restart.condition != RestartCondition::Never;
    if has_failed && is_of_attempt && !is_excused {
        let message = task.end.as_ref().map(|end| end.message.as_str()).unwrap_or_default();
        let was_rejected = task.phase == TaskPhase::Rejected;
        let what = if was_rejected { "its task could not be started" } else { "its task failed" };
        return TaskHealth::Failed(with_detail(what, message));
    }
    if !task.is_wanted() || !planner.node(task.node).is_some_and(|node| node.up) {
        return TaskHealth::Healthy;
    }
    // An unresponsive runtime does not count either. The task may be healthy.
    if task.status.is_some_and(|status| status.unseen) {
        return TaskHealth::Healthy;
    }

    let smoke = task
        .status
        .map(|status| &status.smoke)
        .filter(|smoke| smoke.report_for(rollout.id).is_some());
    let heeds_smoke_test = rollout.heeds_smoke_test() && !rollout.excuses(planner.now);
    if smoke.is_some_and(|smoke| smoke.verdict == Verdict::Failed) && heeds_smoke_test {
        return TaskHealth::Failed(task.lasting_detail());
    }

    match (task.proven_since(), first_own_exit(rollout, task)) {
        (Some(since), Some(_)) if since < rollout.attempt_at => TaskHealth::Healthy,
        (Some(_), None) => TaskHealth::Healthy,
        (None, Some(_)) if failed_before_retry(rollout, task) => TaskHealth::Healthy,
        (_, Some(exited_at)) => judge_exit(planner, service, rollout, task, exited_at),
        (None, None) => {
            let unready_since = task.status.and_then(|status| status.unready_since);
            let since = unready_since
                .unwrap_or(planner.observed.since)
                .max(task.created)
                .max(rollout.attempt_at)
                .max(rollout.undisturbed_since(planner.now));
            TaskHealth::Until(since.after(rollout.settings.healthy_deadline))
        }
    }
}

/// When a task that was recently restarted first exited without a disturbance to explain that.
fn first_own_exit(rollout: &Rollout, task: &TaskView<'_>) -> Option<ClusterTime> {
    let status = task.status.filter(|status| status.restarts > 0)?;
    status.exits.times().find(|at| !rollout.excuses(*at))
}

/// Many servers exit when they lose their database, and the leader hears of that first. So a task
/// that has worked gets some time for such a cause to be reported. One that has never been ready
/// fails at once.
fn judge_exit(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    task: &TaskView<'_>,
    exited_at: ClusterTime,
) -> TaskHealth {
    // A new leader can't know whether it has worked, and the old one may have gone down with the
    // database.
    let leads_since = planner.observed.since;
    let may_have_worked =
        task.created < leads_since || task.status.is_some_and(|status| status.lapses.total() > 0);
    let until = exited_at.max(leads_since).after(planner.state.timings().recovery());

    let may_wait = may_have_worked && until > planner.now && rollout.waits_for_judges();
    if may_wait && outside_faults::has_dependency(planner.view(), service) {
        return TaskHealth::Unexplained(until);
    }
    TaskHealth::Failed(restarted(task))
}

/// Whether a task of an earlier attempt or rollout was restarted and is still not ready.
pub(super) fn failed_before_retry(rollout: &Rollout, task: &TaskView<'_>) -> bool {
    let before = task.revision == rollout.to && task.created < rollout.attempt_at;
    before
        && (rollout.attempt > 1 || rollout.kind != Kind::Rollback)
        && task.restarts() > 0
        && !task.is_ready()
}

fn restarted(task: &TaskView<'_>) -> String {
    let ended = match task.restarts() {
        1 => "its task exited".to_owned(),
        restarts => format!("its task exited {restarts} times"),
    };
    with_detail(&ended, &task.lasting_detail())
}

fn with_detail(what: &str, detail: &str) -> String {
    if detail.is_empty() { what.to_owned() } else { format!("{what}: {detail}") }
}
