//! Watches a service until it has reached the requested state, and shows which tasks are pending
//! and why.

mod args;
mod display;
mod working;

pub use args::{WAIT_TIMEOUT, WaitArgs};
pub use display::ProgressLines;
pub use working::{await_working, check_app, check_unchanged, check_working, warn_of};

use crate::client::{Client, Update, read_spec};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::rollout::explain::last_output;
use crate::task_output;
use std::collections::BTreeSet;
use warren_core::units::counted;
use warren_view::format::image;
use warren_wire::v1::{self, DesiredState, RollbackCause, ServiceStatus, TaskPhase};

/// The state that a command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The service is as the spec of this generation says, with only tasks of the newest version.
    Settled {
        /// The generation of the spec after the change.
        generation: u64,
    },
    /// The service has as many serving tasks as the spec of this generation says, whatever their
    /// version.
    Serving {
        /// The generation of the spec after the change.
        generation: u64,
    },
    /// The service is deleted.
    Gone,
}

impl Goal {
    /// What to wait for after a change of `service` that started no rollout. If one is in progress,
    /// it decides about the versions.
    pub fn of(service: &v1::Service) -> Self {
        let generation = service.generation;
        match service.active_rollout() {
            Some(rollout) if rollout.from_version != 0 => Self::Serving { generation },
            Some(_) | None => Self::Settled { generation },
        }
    }
}

/// Whether a service has reached the goal, or still can.
#[derive(Clone, PartialEq, Eq, Debug)]
enum GoalStatus {
    Reached,
    InProgress,
    /// The service cannot reach the goal without help.
    Stuck(String),
}

/// Waits until the service has reached `goal`. If waiting ends first, the error says how far it is.
///
/// # Errors
/// The wait timed out or Ctrl-C was pressed (the work continues), the tasks fail, or no manager is
/// reachable.
pub async fn wait(client: &Client, name: &str, goal: Goal, wait: &WaitArgs) -> Result {
    if wait.detach {
        output::say(format_args!("{name}: accepted; {}", continue_hint(name)));
        return Ok(());
    }

    let shared_wait = wait.with_shared_timeout();
    let line = reach(client, name, goal, wait).await?;
    if goal != Goal::Gone {
        check_working(client, name, &shared_wait).await?;
    }
    output::say(line);
    Ok(())
}

/// Waits for a service's tasks like [`wait`], but doesn't check its problems. Returns the line that
/// reports success.
///
/// # Errors
/// As for [`wait`].
pub async fn reach(client: &Client, name: &str, goal: Goal, wait: &WaitArgs) -> Result<String> {
    let timeout = wait.wait_timeout.unwrap_or(WAIT_TIMEOUT);
    let mut display = ProgressLines::new();
    let mut last_snapshot = v1::WatchServiceResponse::default();
    let watching = Box::pin(until_reached(client, name, goal, &mut display, &mut last_snapshot));
    let result = tokio::select! {
        result = crate::runs::with_steps(client, name, None, wait.started_at, watching) => result,
        () = tokio::time::sleep(wait.left().unwrap_or(timeout)) => {
            let time = output::duration(timeout);
            Err(stopped_waiting(name, goal, &last_snapshot, &format!("not done after {time}")))
        }
        _ = tokio::signal::ctrl_c() => {
            Err(stopped_waiting(name, goal, &last_snapshot, "stopped watching"))
        }
    };
    display.end();

    if last_snapshot.service.as_ref().is_some_and(is_one_off) {
        task_output::show(client, &last_snapshot).await;
    }
    result
}

fn continue_hint(name: &str) -> String {
    format!("the work continues: see `warren service ps {name}` and `warren why {name}`")
}

fn stopped_waiting(name: &str, goal: Goal, last: &v1::WatchServiceResponse, why: &str) -> Error {
    let progress = summary(last, goal);
    Error::new(Exit::Unfinished, format!("{name}: {why}; {progress}")).hint(continue_hint(name))
}

/// Watches the service until it has reached the goal. Returns what to tell the user.
async fn until_reached(
    client: &Client,
    name: &str,
    goal: Goal,
    display: &mut ProgressLines,
    last_snapshot: &mut v1::WatchServiceResponse,
) -> Result<String> {
    let mut watch = client.watch(v1::WatchServiceRequest { service_id: name.to_owned() });
    loop {
        let snapshot = match watch.next().await {
            Ok(Update::Seen(snapshot)) => snapshot,
            Ok(Update::Lost(why)) => {
                display.show(vec![format!("{name}: {why}")]);
                continue;
            }
            // The service was deleted while nobody watched it.
            Err(failure) if failure.exit == Exit::NotFound as u8 => {
                v1::WatchServiceResponse::default()
            }
            Err(failure) if failure.exit == Exit::Unreachable as u8 => {
                let message = format!("{name}: {}", failure.message);
                return Err(Error { message, ..failure }.hint(continue_hint(name)));
            }
            Err(failure) => return Err(failure),
        };

        *last_snapshot = snapshot;
        let snapshot = &*last_snapshot;
        match goal_status(snapshot, goal) {
            GoalStatus::Reached => return Ok(success_message(name, snapshot, goal)),
            GoalStatus::Stuck(why) => {
                let mut message = format!("{name}: {why}");
                let since_unix_ms = 0;
                // Skip this for a one-off service, because `wait` shows its whole output.
                if let Some(service) = &snapshot.service
                    && !is_one_off(service)
                    && let Some(output) =
                        last_output(client, name, service.version, since_unix_ms).await
                {
                    message += &format!("\n{output}");
                }
                return Err(Error::new(Exit::Failed, message).hint(stuck_hint(name, snapshot)));
            }
            GoalStatus::InProgress => {
                if let (Goal::Settled { .. }, Some(service)) = (goal, &snapshot.service) {
                    check_not_refused(client, name, service).await?;
                }
                display.show(lines(name, snapshot, goal, output::is_verbose()));
            }
        }
    }
}

/// Fails if a hook has refused the service's first version. Its tasks keep running, but it will
/// never be accepted.
async fn check_not_refused(client: &Client, name: &str, service: &v1::Service) -> Result {
    if service.stable_version != 0 || service.rollout.is_some() {
        return Ok(());
    }

    // The watch reports it if the cluster can't be reached.
    let Ok(last) = crate::rollout::latest(client, name).await else { return Ok(()) };
    if !last.has_ended() || last.failure() != RollbackCause::Hook {
        return Ok(());
    }

    let hint = format!(
        "it keeps running, since it has no earlier version; see `warren rollout status {name}`"
    );
    Err(Error::new(Exit::Failed, format!("{name}: {}", last.reason)).hint(hint))
}

fn success_message(name: &str, snapshot: &v1::WatchServiceResponse, goal: Goal) -> String {
    match &snapshot.service {
        None => format!("{name} is deleted"),
        Some(service) if service.status() == ServiceStatus::Completed => {
            format!("{name} has completed: {} succeeded", counted(service.desired, "task"))
        }
        Some(service) if is_job(service) => {
            format!("job {name} is ready; `warren job ls` shows when it runs")
        }
        Some(service) if service.desired == 0 => format!("{name} has no tasks"),
        Some(_) => format!("{name} is up: {}", summary(snapshot, goal)),
    }
}

/// The hint for failing tasks. It names the logs if any task has run.
fn stuck_hint(name: &str, snapshot: &v1::WatchServiceResponse) -> String {
    if let Some(service) = &snapshot.service
        && service.status() == ServiceStatus::Failed
    {
        return if is_unprepared(service) {
            retry_steps(name)
        } else {
            working::failure_hint(name)
        };
    }

    let rejected = |task: &v1::Task| task.phase() == TaskPhase::Rejected;
    let mut others = snapshot.tasks.iter().filter(|task| !rejected(task));
    if snapshot.tasks.iter().any(rejected)
        && others.all(|task| task.phase() != TaskPhase::Running && !task.has_ended())
    {
        return format!(
            "no task could start; Warren keeps trying, and `warren why {name}` shows when"
        );
    }
    format!("Warren keeps trying; see the output of the tasks with `warren service logs {name}`")
}

fn goal_status(snapshot: &v1::WatchServiceResponse, goal: Goal) -> GoalStatus {
    let (generation, service) = match (goal, &snapshot.service) {
        (Goal::Gone, None) => return GoalStatus::Reached,
        (Goal::Gone, Some(_)) => return GoalStatus::InProgress,
        (Goal::Settled { .. } | Goal::Serving { .. }, None) => {
            return GoalStatus::Stuck("it was deleted in the meantime".into());
        }
        (Goal::Settled { generation } | Goal::Serving { generation }, Some(service)) => {
            (generation, service)
        }
    };
    if service.generation < generation {
        return GoalStatus::InProgress;
    }

    let restarted_tasks =
        || snapshot.tasks.iter().filter(|task| task.restarts() > 1 && !task.has_ended());
    let is_up_again = restarted_tasks().next().is_some() && restarted_tasks().all(v1::Task::ready);
    match service.status() {
        ServiceStatus::Completed => GoalStatus::Reached,
        ServiceStatus::Stopped => GoalStatus::Stuck("its app was stopped".into()),
        _ if is_job(service) => GoalStatus::Reached,
        ServiceStatus::Failed => GoalStatus::Stuck(format!(
            "it failed and will not restart: {}",
            failure_reason(snapshot)
        )),
        // Tasks that crashed until their database was up may stay ready this time.
        ServiceStatus::CrashLooping if is_up_again || service.ready() >= service.desired => {
            GoalStatus::InProgress
        }
        ServiceStatus::CrashLooping => {
            GoalStatus::Stuck(format!("its tasks keep failing: {}", failure_reason(snapshot)))
        }
        ServiceStatus::Deleting => GoalStatus::Stuck("it is being deleted".into()),
        _ if is_one_off(service) => GoalStatus::InProgress,
        _ if has_converged(service, &snapshot.tasks, goal) => GoalStatus::Reached,
        _ => GoalStatus::InProgress,
    }
}

/// Whether a new service has failed in its `pre_start` steps.
pub fn is_unprepared(service: &v1::Service) -> bool {
    let has_steps = service.spec.as_ref().is_some_and(|spec| !spec.pre_start.is_empty());
    has_steps && service.status() == ServiceStatus::Failed && service.stable_version == 0
}

/// The hint for a failed `pre_start` step.
pub fn retry_steps(name: &str) -> String {
    format!("`warren job logs {name}` shows why; `warren rollout retry {name}` runs it again")
}

/// Whether the service is a job that isn't being deleted.
pub fn is_job(service: &v1::Service) -> bool {
    service.status() != ServiceStatus::Deleting
        && service.spec.as_ref().is_some_and(|spec| spec.mode == "job")
}

/// Whether the service has tasks that run a command to completion, like a migration.
pub fn is_one_off(service: &v1::Service) -> bool {
    service.desired > 0 && read_spec(service.spec.clone()).is_ok_and(|spec| spec.is_one_off())
}

/// Whether every desired slot is filled, and there are no other tasks.
fn has_converged(service: &v1::Service, tasks: &[v1::Task], goal: Goal) -> bool {
    if filled_slots(service, tasks, goal) != service.desired {
        return false;
    }

    match goal {
        // The tasks must have been ready for `min_ready`, so that a later rollback returns to this
        // version.
        Goal::Settled { .. } => {
            let is_proven = service.stable_version == service.version;
            let is_alone =
                tasks.iter().all(|task| task.has_ended() || fills_slot(service, task, goal));
            service.status() == ServiceStatus::Running && is_proven && is_alone
        }
        Goal::Serving { .. } => {
            let is_global = service.spec.as_ref().is_some_and(|spec| spec.mode == "global");
            let is_surplus = |task: &v1::Task| !task.has_ended() && task.slot > service.desired;
            is_global || !tasks.iter().any(is_surplus)
        }
        Goal::Gone => false,
    }
}

/// The number of slots that are filled.
fn filled_slots(service: &v1::Service, tasks: &[v1::Task], goal: Goal) -> u32 {
    let counted = tasks.iter().filter(|task| fills_slot(service, task, goal));
    let slots: BTreeSet<u32> = counted.map(|task| task.slot).collect();
    u32::try_from(slots.len()).unwrap_or(u32::MAX)
}

/// Whether a task fills its slot: it serves, or has done its work.
fn fills_slot(service: &v1::Service, task: &v1::Task, goal: Goal) -> bool {
    let serves = task.ready() && task.desired() == DesiredState::Run;
    let accepts_any_version = matches!(goal, Goal::Serving { .. });
    (serves || task.phase() == TaskPhase::Completed)
        && (accepts_any_version || task.version == service.version)
}

/// The newest reason why a task failed.
fn failure_reason(snapshot: &v1::WatchServiceResponse) -> String {
    let has_failed =
        |task: &&v1::Task| matches!(task.phase(), TaskPhase::Failed | TaskPhase::Rejected);
    let has_detail = |task: &&v1::Task| !task.detail.is_empty();
    let newest = |task: &&v1::Task| std::cmp::Reverse(task.phase_age_ms);
    let tasks = || snapshot.tasks.iter().filter(has_detail);
    let task = tasks().filter(has_failed).max_by_key(newest).or_else(|| tasks().max_by_key(newest));

    match (task, snapshot.waits.first()) {
        (Some(task), _) => format!("{}.{}: {}", task.service, task.slot, task.detail),
        (None, Some(wait)) => wait.reason.clone(),
        (None, None) => "no reason was reported".into(),
    }
}

fn summary(snapshot: &v1::WatchServiceResponse, goal: Goal) -> String {
    match &snapshot.service {
        None => "the cluster has not responded yet".into(),
        Some(service) if goal == Goal::Gone || service.status() == ServiceStatus::Deleting => {
            let live_count = snapshot.tasks.iter().filter(|task| !task.has_ended()).count();
            let live_count = u32::try_from(live_count).unwrap_or(u32::MAX);
            format!("{} to stop", counted(live_count, "task"))
        }
        Some(service) if is_one_off(service) => {
            format!("waiting for {} to finish", counted(service.desired, "task"))
        }
        Some(service) => {
            // Cap the count, because there are extra tasks for a moment while they are replaced.
            let ready_count = filled_slots(service, &snapshot.tasks, goal).min(service.desired);
            let ready = format!("{ready_count} of {} ready", counted(service.desired, "task"));
            if matches!(goal, Goal::Serving { .. }) {
                return ready;
            }

            let image = service.spec.as_ref().map(|spec| format!(" ({})", image(&spec.image)));
            format!("{ready} on v{}{}", service.version, image.unwrap_or_default())
        }
    }
}

/// The maximum number of tasks and waits that are shown, so that they fit a small terminal.
const LINES_MAX: usize = 8;

/// The summary, followed by whatever is in the way. Tasks that simply start or stop only appear if
/// `is_verbose`.
fn lines(
    name: &str,
    snapshot: &v1::WatchServiceResponse,
    goal: Goal,
    is_verbose: bool,
) -> Vec<String> {
    let Some(service) = &snapshot.service else {
        return vec![format!("{name}: waiting for the cluster")];
    };
    let is_hidden = |task: &v1::Task| !is_verbose && is_routine(task);

    let mut listed = Vec::new();
    for task in &snapshot.tasks {
        let is_pending = !task.has_ended() && !fills_slot(service, task, goal);
        if is_pending && !is_hidden(task) && !is_explained(task, &snapshot.waits) {
            listed.push(task);
        }
    }

    // Nothing is shown twice: a task shows its own reason, and the summary shows how many tasks are
    // ready.
    let is_redundant = |wait: &v1::Wait| {
        let is_about = |task: &v1::Task| wait.task_id == task.id && !task.id.is_empty();
        listed.iter().any(|task| wait.subject == format!("{name}.{}", task.slot))
            || snapshot.tasks.iter().any(|task| is_about(task) && is_hidden(task))
            || (service.stable_version == 0 && wait.kind() == v1::WaitKind::NewTasks)
    };
    let waits = snapshot.waits.iter().filter(|wait| !is_redundant(wait));
    let mut lines: Vec<_> =
        waits.map(|wait| format!("{}: {}", wait.subject, wait.reason)).collect();
    lines.extend(listed.iter().map(|task| task_line(name, task)));

    if lines.len() > LINES_MAX {
        let omitted_count = lines.len() - LINES_MAX;
        lines.truncate(LINES_MAX);
        lines.push(format!("and {omitted_count} more"));
    }
    lines.insert(0, format!("{name}: {}", summary(snapshot, goal)));
    lines
}

/// Whether a task is starting or stopping without any sign of trouble.
fn is_routine(task: &v1::Task) -> bool {
    !task.has_ended() && !task.node.is_empty() && !task.restarting && task.detail.is_empty()
}

/// Whether one of the cluster's `waits` says more about a task than its own state does.
fn is_explained(task: &v1::Task, waits: &[v1::Wait]) -> bool {
    let name = format!("{}.{}", task.service, task.slot);
    task.detail.is_empty() && waits.iter().any(|wait| wait.subject == name)
}

fn task_line(service: &str, task: &v1::Task) -> String {
    let state = match (task.phase(), task.desired()) {
        (_, DesiredState::Run) if task.restarting => "waiting to restart".to_owned(),
        (TaskPhase::Running, DesiredState::Run) => "running, not ready yet".to_owned(),
        (TaskPhase::Running, _) => "stopping".to_owned(),
        (phase, _) => phase.to_string(),
    };
    let separator = if task.detail.is_empty() { "" } else { ": " };
    format!("{service}.{} on {}: {state}{separator}{}", task.slot, task.node, task.detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::v1::TaskPhase::{
        Assigned, Completed, Failed, Rejected, Running, Starting, Stopped,
    };

    fn task(slot: u32, version: u32, phase: TaskPhase, ready: bool) -> v1::Task {
        v1::Task {
            service: "web".into(),
            slot,
            version,
            phase: phase.into(),
            desired: DesiredState::Run.into(),
            ready: Some(ready),
            node: "host".into(),
            ..v1::Task::default()
        }
    }

    fn seen(status: ServiceStatus, tasks: Vec<v1::Task>) -> v1::WatchServiceResponse {
        let service = v1::Service {
            generation: 2,
            version: 2,
            stable_version: 2,
            desired: 2,
            status: status.into(),
            ..v1::Service::default()
        };
        v1::WatchServiceResponse { service: Some(service), tasks, ..Default::default() }
    }

    const GOAL: Goal = Goal::Settled { generation: 2 };

    #[test]
    fn service_settles_when_only_new_tasks_remain_and_all_serve() {
        let both = vec![task(1, 2, Running, true), task(2, 2, Running, true)];
        assert_eq!(
            goal_status(&seen(ServiceStatus::Running, both.clone()), GOAL),
            GoalStatus::Reached
        );
        let later = Goal::Settled { generation: 3 };
        assert_eq!(
            goal_status(&seen(ServiceStatus::Running, both.clone()), later),
            GoalStatus::InProgress
        );
        let mut old_still_lives = both.clone();
        old_still_lives.push(task(1, 1, Running, false));
        assert_eq!(
            goal_status(&seen(ServiceStatus::Running, old_still_lives), GOAL),
            GoalStatus::InProgress
        );
        let mut old_has_ended = both;
        old_has_ended.push(task(1, 1, Stopped, false));
        assert_eq!(
            goal_status(&seen(ServiceStatus::Running, old_has_ended), GOAL),
            GoalStatus::Reached
        );
    }

    #[test]
    fn scaling_is_done_when_enough_tasks_of_any_version_serve() {
        let goal = Goal::Serving { generation: 2 };
        // The update to v2 waits for the end of a freeze.
        let waits = |tasks| {
            let mut seen = seen(ServiceStatus::Updating, tasks);
            seen.service.as_mut().unwrap().stable_version = 1;
            seen
        };
        let one = waits(vec![task(1, 1, Running, true), task(2, 1, Starting, false)]);
        assert_eq!(goal_status(&one, goal), GoalStatus::InProgress);
        assert_eq!(summary(&one, goal), "1 of 2 tasks ready");
        let both = vec![task(1, 1, Running, true), task(2, 1, Running, true)];
        assert_eq!(goal_status(&waits(both.clone()), goal), GoalStatus::Reached);
        let mut too_many = both.clone();
        too_many.push(task(3, 1, Running, false));
        assert_eq!(goal_status(&waits(too_many), goal), GoalStatus::InProgress, "scaled in");
        let mut canary = both;
        canary.push(task(1, 2, Starting, false));
        assert_eq!(goal_status(&waits(canary), goal), GoalStatus::Reached);
    }

    #[test]
    fn one_off_task_exit_ends_the_wait_with_its_result() {
        let mut done = seen(ServiceStatus::Completed, vec![task(1, 2, Completed, false)]);
        done.service.as_mut().unwrap().desired = 1;
        assert_eq!(goal_status(&done, GOAL), GoalStatus::Reached);
        assert_eq!(success_message("job", &done, GOAL), "job has completed: 1 task succeeded");
        let mut failed = task(1, 2, Failed, false);
        failed.detail = "exit code 3".into();
        let GoalStatus::Stuck(why) = goal_status(&seen(ServiceStatus::Failed, vec![failed]), GOAL)
        else {
            panic!("a failure is no success");
        };
        assert!(why.contains("exit code 3"), "{why}");
        // One of two is done, and the other one is meant to stay.
        let mixed = vec![task(1, 2, Completed, false), task(2, 2, Running, true)];
        assert_eq!(goal_status(&seen(ServiceStatus::Running, mixed), GOAL), GoalStatus::Reached);
    }

    #[test]
    fn service_without_tasks_is_not_reported_as_up() {
        let mut none = seen(ServiceStatus::Running, Vec::new());
        none.service.as_mut().unwrap().desired = 0;
        assert_eq!(goal_status(&none, GOAL), GoalStatus::Reached);
        assert_eq!(success_message("web", &none, GOAL), "web has no tasks");
    }

    #[test]
    fn ready_tasks_have_to_stay_ready_until_their_version_is_accepted() {
        let both = vec![task(1, 2, Running, true), task(2, 2, Running, true)];
        let mut young = seen(ServiceStatus::Running, both);
        young.service.as_mut().unwrap().stable_version = 0;
        assert_eq!(goal_status(&young, GOAL), GoalStatus::InProgress);
        let health = Some(v1::HealthCheck::default());
        let spec = v1::ServiceSpec { health, ..v1::ServiceSpec::default() };
        young.service.as_mut().unwrap().spec = Some(spec);
        assert_eq!(
            goal_status(&young, GOAL),
            GoalStatus::InProgress,
            "a check alone proves nothing"
        );
        young.service.as_mut().unwrap().stable_version = 2;
        assert_eq!(goal_status(&young, GOAL), GoalStatus::Reached);
    }

    #[test]
    fn crash_loop_reports_the_task_failure_reason() {
        let mut failed = task(1, 2, Failed, false);
        failed.detail = "exited with 1".into();
        let GoalStatus::Stuck(why) =
            goal_status(&seen(ServiceStatus::CrashLooping, vec![failed]), GOAL)
        else {
            panic!("not stuck");
        };
        assert!(why.contains("web.1: exited with 1"), "{why}");
    }

    #[test]
    fn task_that_is_up_again_gets_a_chance_to_recover() {
        let status = |ready| {
            let task = v1::Task { restarts: Some(2), ..task(1, 2, Running, ready) };
            goal_status(&seen(ServiceStatus::CrashLooping, vec![task]), GOAL)
        };
        assert_eq!(status(true), GoalStatus::InProgress);
        assert!(matches!(status(false), GoalStatus::Stuck(_)));
    }

    #[test]
    fn logs_hint_appears_only_if_a_task_has_run() {
        let hint = |phases: &[TaskPhase]| {
            let tasks = phases.iter().map(|phase| task(1, 2, *phase, false)).collect();
            stuck_hint("web", &seen(ServiceStatus::CrashLooping, tasks))
        };
        assert!(hint(&[Rejected, Assigned]).contains("warren why web"));
        for ran in [&[Running][..], &[Failed, Rejected], &[Running, Rejected]] {
            assert!(hint(ran).contains("warren service logs web"), "{ran:?}");
        }
    }

    #[test]
    fn a_deleted_service_is_gone_or_lost() {
        let gone = v1::WatchServiceResponse::default();
        assert_eq!(goal_status(&gone, Goal::Gone), GoalStatus::Reached);
        assert!(matches!(goal_status(&gone, GOAL), GoalStatus::Stuck(_)));
    }

    #[test]
    fn pending_tasks_are_listed_with_their_state() {
        let mut seen = seen(
            ServiceStatus::Pending,
            vec![task(1, 2, Running, true), task(2, 2, Starting, false)],
        );
        seen.waits.push(v1::Wait {
            subject: "web.3".into(),
            reason: "0/1 nodes: 1 insufficient memory".into(),
            ..Default::default()
        });
        assert_eq!(
            lines("web", &seen, GOAL, true),
            [
                "web: 1 of 2 tasks ready on v2",
                "web.3: 0/1 nodes: 1 insufficient memory",
                "web.2 on host: starting",
            ]
        );
        assert_eq!(lines("web", &seen, GOAL, false).len(), 2, "starting is routine");
        assert_eq!(lines("web", &seen, Goal::Gone, true)[0], "web: 2 tasks to stop");
        // A reason that a task already shows isn't repeated from the plan.
        seen.service.as_mut().unwrap().stable_version = 0;
        seen.tasks[1].detail = "pulling 40 %".into();
        let wait = |subject: &str, reason: &str| v1::Wait {
            subject: subject.into(),
            reason: reason.into(),
            ..Default::default()
        };
        seen.waits = vec![
            v1::Wait {
                kind: v1::WaitKind::NewTasks.into(),
                ..wait("web", "rollout: 1 of 2 tasks")
            },
            wait("web.2", "t2 is starting on n1: pulling 40 %"),
        ];
        assert_eq!(
            lines("web", &seen, GOAL, true),
            ["web: 1 of 2 tasks ready on v2", "web.2 on host: starting: pulling 40 %"]
        );
    }
}
