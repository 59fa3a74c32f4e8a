//! The tasks of a service during a rollout: one row for each slot, with the old and the new task
//! side by side.

use crate::pages::last_lines::LinesByTask;
use maud::{Html, html};
use warren_view::format::task_state;
use warren_view::slots::{Slot, is_faulty, is_unhealthy, rest};
use warren_wire::v1::{self, TaskPhase};

/// Maximum slots shown. Those with problems matter most, so they come first.
const SLOTS_SHOWN: usize = 50;
/// Maximum dead tasks whose last lines are shown. They usually die for the same reason.
const DEAD_SHOWN: usize = 5;

/// The tasks whose last lines help to find a fault: those that have died, and those of a version
/// that was rolled back. Warren stops these, even if they have crashed before. A rejected task has
/// never run, and the node of a lost one is gone.
pub(super) fn dead<'a>(tasks: &'a [v1::Task], rollout: &v1::Rollout) -> Vec<&'a v1::Task> {
    let is_rollback = rollout.has_trigger();
    let was_rolled_back = |task: &v1::Task| {
        let has_run = task.phase() == TaskPhase::Stopped && task.exit_code.is_some();
        is_rollback && has_run && task.version == rollout.to_version
    };

    let shown = Slot::all(tasks).into_iter().take(SLOTS_SHOWN).flat_map(|slot| slot.tasks);
    let dead = shown.filter(|task| {
        task.phase() == TaskPhase::Failed || is_unhealthy(task) || was_rolled_back(task)
    });
    dead.take(DEAD_SHOWN).collect()
}

/// All slots as a table. The last lines of a dead task are right below it.
pub(super) fn table(tasks: &[v1::Task], rollout: &v1::Rollout, lines: &LinesByTask) -> Html {
    let from = rollout.from_version;
    let to = rollout.to_version;
    let service = &rollout.service;
    let slots = Slot::all(tasks);
    let has_old = from != 0;
    let columns = if has_old { 3 } else { 2 };
    let (shown, hidden) = slots.split_at(slots.len().min(SLOTS_SHOWN));

    html! {
        h2 { "Tasks" }
        p {
            a href={ "logs/" (service) } data-row { "Logs of all tasks" }
            " · "
            a href={ "logs/" (service) "?version=" (to) } data-row { "Logs of v" (to) }
        }
        @if slots.is_empty() {
            p { "There are no tasks." }
        } @else {
            table {
                thead {
                    tr {
                        th { "Slot" }
                        @if has_old { th { "v" (from) } }
                        th { "v" (to) " (new)" }
                    }
                }
                tbody {
                    @for slot in shown { (row(slot, rollout)) (last_lines(slot, lines, columns)) }
                }
            }
        }
        @if !hidden.is_empty() { p { (rest(hidden)) } }
    }
}

fn row(slot: &Slot<'_>, rollout: &v1::Rollout) -> Html {
    let from = rollout.from_version;
    let to = rollout.to_version;
    let (old, new) = slot.pair(rollout);
    html! {
        tr {
            th scope="row" { (slot.number) }
            @if from != 0 { (cell(&old, from)) }
            (cell(&new, to))
        }
    }
}

/// One cell of a slot's row. `version` is the one in the column header.
fn cell(tasks: &[&v1::Task], version: u32) -> Html {
    html! {
        td {
            @if tasks.is_empty() { "–" }
            @for task in tasks {
                div {
                    @if task.version != version { "v" (task.version) " " }
                    @if is_faulty(task) { strong { (task_state(task)) } }
                    @else { (task_state(task)) }
                    @if !task.node.is_empty() {
                        " on " a href={ "nodes/" (task.node_id) } { (task.node) }
                    }
                    small { (task.detail) }
                }
            }
        }
    }
}

/// What the dead tasks of a slot have written last. `columns` is the width of the table.
fn last_lines(slot: &Slot<'_>, lines_by_task: &LinesByTask, columns: u8) -> Html {
    let tasks_with_lines =
        slot.tasks.iter().filter_map(|task| Some((task, lines_by_task.get(&task.id)?)));
    html! {
        @for (task, output) in tasks_with_lines {
            tr {
                td colspan=(columns) {
                    "Last lines of " (task.service) "." (task.slot) " v" (task.version) " · "
                    a href={ "logs/" (task.service) "?task=" (task.id) } data-row {
                        "All its lines"
                    }
                    @if !output.lines.is_empty() { pre.log { (output.lines.join("\n")) } }
                    @if !output.problem.is_empty() {
                        p { "Lines are missing: " (output.problem) "." }
                    } @else if output.lines.is_empty() {
                        p { "It has written nothing." }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::pages::last_lines::LastLines;
    use warren_wire::v1::DesiredState;

    fn task(id: &str, slot: u32, version: u32, phase: TaskPhase) -> v1::Task {
        v1::Task {
            id: id.into(),
            service: "web".into(),
            slot,
            version,
            node: "worker-1".into(),
            node_id: "n1".into(),
            phase: phase.into(),
            desired: DesiredState::Run.into(),
            ready: Some(phase == TaskPhase::Running),
            exit_code: (phase == TaskPhase::Stopped).then_some(70),
            ..Default::default()
        }
    }

    fn dead_ids<'a>(tasks: &'a [v1::Task], rollout: &v1::Rollout) -> Vec<&'a str> {
        dead(tasks, rollout).into_iter().map(|task| task.id.as_str()).collect()
    }

    // req: D32
    #[test]
    fn the_old_and_the_new_task_of_a_slot_stand_side_by_side() {
        let draining = v1::Task {
            desired: DesiredState::Drain.into(),
            detail: "replaced".into(),
            ..task("t1", 1, 1, TaskPhase::Running)
        };
        let tasks =
            [task("t3", 1, 2, TaskPhase::Running), draining, task("t2", 2, 1, TaskPhase::Running)];
        let text = table(&tasks, &canary(), &LinesByTask::new()).into_string();
        for part in [
            "<th>v1</th><th>v2 (new)</th>",
            r#"<th scope="row">1</th><td><div>draining on <a href="nodes/n1">worker-1</a><small>"#,
            "<small>replaced</small></div></td><td><div>ready on ",
            r#"<small></small></div></td></tr><tr><th scope="row">2</th>"#,
            "</div></td><td>–</td>",
            r#"<a href="logs/web?version=2" data-row>"#,
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let first = v1::Rollout { from_version: 0, ..canary() };
        let text = table(&tasks[..1], &first, &LinesByTask::new()).into_string();
        assert!(text.contains("<th>Slot</th><th>v2 (new)</th>"), "{text}");
        let none = table(&[], &canary(), &LinesByTask::new()).into_string();
        assert!(none.contains("There are no tasks."), "{none}");
    }

    #[test]
    fn a_dead_task_comes_first_and_has_its_last_lines() {
        let failed =
            v1::Task { detail: "exit code 1".into(), ..task("t9", 2, 2, TaskPhase::Failed) };
        let solved = [task("t8", 3, 2, TaskPhase::Running), task("t7", 3, 2, TaskPhase::Failed)];
        let mut tasks = vec![task("t1", 1, 1, TaskPhase::Running), failed];
        tasks.extend(solved);
        assert_eq!(dead_ids(&tasks, &canary()), ["t9", "t7"]);
        let lines = vec!["<b>disk full</b>".to_owned(), "bye".to_owned()];
        let problem = "worker-1 did not send them within 2s".to_owned();
        let silent = LastLines { problem, ..LastLines::default() };
        let wrote = LastLines { lines, ..LastLines::default() };
        let last = LinesByTask::from([("t9".to_owned(), wrote), ("t7".to_owned(), silent)]);
        let text = table(&tasks, &canary(), &last).into_string();
        let of = |part: &str| text.find(part).unwrap_or_else(|| panic!("{part}: {text}"));
        let failed = of("worker-1</a><small>exit code 1</small>");
        let lines = of("<pre class=\"log\">&lt;b&gt;disk full&lt;/b&gt;\nbye</pre>");
        let next = of(r#"<th scope="row">1</th>"#);
        assert!(failed < lines && lines < next, "{text}");
        of("Lines are missing: worker-1 did not send them within 2s.");
    }

    #[test]
    fn a_version_that_was_rolled_back_has_its_last_lines_too() {
        let tasks = [
            task("t3", 1, 2, TaskPhase::Stopped),
            task("t2", 1, 1, TaskPhase::Running),
            task("t1", 1, 1, TaskPhase::Stopped),
        ];
        assert!(dead_ids(&tasks, &canary()).is_empty(), "tasks that were replaced have no fault");
        let back = v1::Rollout { trigger: v1::RollbackCause::HealthCheck.into(), ..canary() };
        assert_eq!(dead_ids(&tasks, &back), ["t3"]);
    }

    #[test]
    fn a_large_service_shows_its_problems_and_counts_the_rest() {
        let phase = |slot: u32| if slot > 990 { TaskPhase::Failed } else { TaskPhase::Running };
        let tasks: Vec<v1::Task> =
            (1..=1_000).map(|slot| task(&format!("t{slot}"), slot, 2, phase(slot))).collect();
        let text = table(&tasks, &canary(), &LinesByTask::new()).into_string();
        assert_eq!(text.matches(r#"<th scope="row">"#).count(), SLOTS_SHOWN);
        assert_eq!(text.matches("<strong>failed</strong>").count(), 10);
        assert!(text.contains("<p>950 more slots without problems.</p>"), "{text}");
        assert_eq!(dead(&tasks, &canary()).len(), DEAD_SHOWN);
    }
}
