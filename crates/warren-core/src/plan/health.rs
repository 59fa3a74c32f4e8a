//! Decides which tasks of a rollout's new revision have failed.

use super::Planner;
use super::task_view::TaskView;
use crate::id::Slot;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::rollout::Rollout;
use crate::smoke::Verdict;
use crate::time::ClusterTime;

/// A new task that loses its readiness this often has failed. Warren refuses requests while none is ready, and no
/// task's counts show that.
const LAPSES_MAX: u32 = 3;

/// The slots of the new revision that currently fail, and when the next one exceeds its deadline.
pub(super) fn failing(
    planner: &Planner<'_>,
    service: &Service,
    live: &Rollout,
    tasks: &[TaskView<'_>],
) -> (Vec<(Slot, String)>, Option<ClusterTime>) {
    let mut failing = Vec::new();
    let mut until = None;
    // A command that fails has still run. Rolling it back would run the previous one a second time.
    let has_run =
        |task: &TaskView<'_>| task.phase == TaskPhase::Failed && service.spec.is_one_off();
    let lapses = |task: &TaskView<'_>| {
        let is_recent =
            task.is_wanted() && task.ready_since().is_none_or(|at| at > live.attempt_at);
        task.heard.filter(|_| is_recent).map_or(0, |heard| heard.lapses)
    };
    let flaps = |task: &TaskView<'_>| lapses(task) >= LAPSES_MAX;
    // If old tasks flap too, the cause is probably a dependency.
    let is_general = tasks.iter().any(|task| task.revision != live.to && lapses(task) > 0);
    for task in tasks.iter().filter(|task| task.revision == live.to && !has_run(task)) {
        let why = match failure(planner, live, task) {
            TaskHealth::Well | TaskHealth::Until(_) if flaps(task) && !is_general => {
                with_detail(&format!("its task lost readiness {LAPSES_MAX} times"), &task.detail())
            }
            TaskHealth::Well => continue,
            TaskHealth::Until(at) => {
                until = until.into_iter().chain([at]).min();
                continue;
            }
            TaskHealth::Failed(why) => why,
        };
        failing.push((task.slot, why));
    }
    (failing, until)
}

/// How a task of the new revision is doing.
enum TaskHealth {
    Well,
    /// It is not ready yet, and fails at this time.
    Until(ClusterTime),
    Failed(String),
}

/// Whether a task of the new revision counts as failed: it exited on its own, was restarted in place, or was not ready
/// in time. Lost nodes and failures from before this attempt do not count.
fn failure(planner: &Planner<'_>, live: &Rollout, task: &TaskView<'_>) -> TaskHealth {
    let ended = matches!(task.phase, TaskPhase::Failed | TaskPhase::Rejected);
    if ended && task.changed >= live.attempt_at && task.created >= live.started {
        let message = task.end.as_ref().map(|end| end.message.as_str()).unwrap_or_default();
        let rejected = task.phase == TaskPhase::Rejected;
        let what = if rejected { "its task could not be started" } else { "its task failed" };
        return TaskHealth::Failed(with_detail(what, message));
    }
    if !task.is_wanted() || !planner.node(task.node).is_some_and(|node| node.up) {
        return TaskHealth::Well;
    }
    // An unresponsive runtime does not count either. The task may be healthy.
    if task.heard.is_some_and(|heard| heard.unseen) {
        return TaskHealth::Well;
    }

    let smoke =
        task.heard.map(|heard| &heard.smoke).filter(|smoke| smoke.report_for(live.id).is_some());
    if smoke.is_some_and(|smoke| smoke.verdict == Verdict::Failed) && live.heeds_smoke_test() {
        return TaskHealth::Failed(task.detail());
    }

    let again = task.restarts() > 0;
    match task.proven_since() {
        Some(since) if again && since >= live.attempt_at => TaskHealth::Failed(restarted(task)),
        Some(_) => TaskHealth::Well,
        None if again && failed_before_retry(live, task) => TaskHealth::Well,
        None if again => TaskHealth::Failed(restarted(task)),
        None => {
            let heard = task.heard.and_then(|heard| heard.unready_since);
            let since =
                heard.unwrap_or(planner.observed.since).max(task.created).max(live.attempt_at);
            let at = since.after(live.settings.healthy_deadline);
            if at > planner.now {
                return TaskHealth::Until(at);
            }
            let within = live.settings.healthy_deadline.as_secs();
            TaskHealth::Failed(with_detail(&format!("not ready within {within}s"), &task.detail()))
        }
    }
}

/// Whether a task of an earlier attempt was restarted and is still not ready.
pub(super) fn failed_before_retry(live: &Rollout, task: &TaskView<'_>) -> bool {
    let before = task.revision == live.to && task.created < live.attempt_at;
    before && live.attempt > 1 && task.restarts() > 0 && !task.is_ready()
}

fn restarted(task: &TaskView<'_>) -> String {
    let ended = match task.restarts() {
        1 => "its task exited".to_owned(),
        restarts => format!("its task exited {restarts} times"),
    };
    with_detail(&ended, &task.detail())
}

/// Describes a failure with the details from the node, but without the time of the next restart.
fn with_detail(what: &str, detail: &str) -> String {
    let detail = detail.split(": restart ").next().unwrap_or_default();
    if detail.is_empty() { what.to_owned() } else { format!("{what}: {detail}") }
}
