//! The third page: how much traffic each version gets, whether the new one is healthy, what happens
//! next, and whether anybody has to act.

use super::rollouts::state_style;
use super::sheet::{Entry, FAINT, PLAIN, STRONG, Sheet};
use crate::rollout::{bar, span, timeline_entry};
use ratatui::text::Span;
use warren_view::comparison::{self, NOT_COUNTED};
use warren_view::format::{step, task_state, utc};
use warren_view::slots::{Slot, is_faulty, rest};
use warren_view::summary::Summary;
use warren_view::verdict::MetricVerdict;
use warren_wire::v1::{self, ActionNeeded};

/// How many of the last events the page shows, as in the dashboard.
const MOMENTS_SHOWN: usize = 8;
/// The maximum number of slots that the page shows. Those with problems come first, and the rest of
/// the page must stay in reach.
const SLOTS_SHOWN: usize = 10;

/// Renders the page. `passed_ms` is how long ago the cluster was read.
pub fn write(
    sheet: &mut Sheet,
    rollout: &v1::Rollout,
    samples: &[v1::TrafficSample],
    tasks: &[v1::Task],
    passed_ms: u64,
) {
    overview(sheet, rollout, samples, passed_ms);
    steps(sheet, rollout);
    slots(sheet, rollout, tasks);
    if !rollout.failures.is_empty() {
        sheet.heading("Failed tasks");
        for failure in &rollout.failures {
            sheet.text("  ", failure, PLAIN);
        }
    }
    compare(sheet, rollout, samples);
    verdicts(sheet, rollout);
    timeline(sheet, rollout);
}

/// The rollout's health, its traffic split, what happens next, and whether anybody has to act.
fn overview(
    sheet: &mut Sheet,
    rollout: &v1::Rollout,
    samples: &[v1::TrafficSample],
    passed_ms: u64,
) {
    let Summary { state, health, mut next, next_in_ms, to_do } = Summary::of(rollout);
    sheet.text(Span::styled(format!("{}  ", state.label()), state_style(state)), &health, PLAIN);
    sheet.gap();
    sheet.text("", &bar(rollout), PLAIN);
    sheet.gap();

    sheet.text("Traffic  ", &comparison::traffic(rollout, samples), PLAIN);
    if let Some(left) = next_in_ms {
        next.push_str(&format!(" in {}", span(left.saturating_sub(passed_ms))));
    }
    if !next.is_empty() {
        sheet.text("Next     ", &next, PLAIN);
    }

    if rollout.has_ended() {
        let now = format!("`warren why {}` says how the service is doing.", rollout.service);
        sheet.text("Now      ", &now, PLAIN);
    } else if to_do.is_empty() {
        sheet.text("To do    ", "No action needed.", PLAIN);
    } else {
        sheet.text("To do    ", &to_do, STRONG);
        sheet.text("         ", &commands(rollout), PLAIN);
    }
}

/// The commands for what a person has to do.
fn commands(rollout: &v1::Rollout) -> String {
    let name = &rollout.service;
    let back = format!("warren service rollback {name}");
    match rollout.action_needed() {
        ActionNeeded::Approve => format!("Type `warren rollout approve {name}` or `{back}`."),
        ActionNeeded::Resume => format!("Type `warren rollout resume {name}` or `{back}`."),
        ActionNeeded::Rollback => format!("To roll back, type `{back}`."),
        // Newer managers may know more.
        _ => format!("`warren why {name}` explains it."),
    }
}

/// The steps of the plan, with the current one marked.
fn steps(sheet: &mut Sheet, rollout: &v1::Rollout) {
    if rollout.plan.is_empty() {
        return;
    }

    sheet.heading("Steps");
    let current = usize::try_from(rollout.step).unwrap_or(usize::MAX);
    for (index, planned) in rollout.plan.iter().enumerate() {
        let text = step(planned);
        if index + 1 < current {
            sheet.text("  done  ", &text, FAINT);
        } else if index + 1 == current && !rollout.has_ended() {
            let held = match rollout.hold_ms {
                0 => String::new(),
                _ => format!(" ({} have passed)", span(rollout.held_ms)),
            };
            sheet.text("  now   ", &format!("{text}{held}"), STRONG);
        } else {
            sheet.text("        ", &text, PLAIN);
        }
    }
}

/// The old and the new task of each slot side by side.
fn slots(sheet: &mut Sheet, rollout: &v1::Rollout, tasks: &[v1::Task]) {
    let slots = Slot::all(tasks);
    if slots.is_empty() {
        return;
    }

    let (shown, hidden) = slots.split_at(slots.len().min(SLOTS_SHOWN));
    let entries = shown.iter().map(|slot| {
        let (old, new) = slot.pair(rollout);
        let old = states(&old, rollout.from_version);
        let new = states(&new, rollout.to_version);
        let faulty = slot.tasks.iter().filter(|task| is_faulty(task) && !task.detail.is_empty());
        let notes = faulty.map(|task| format!("v{}: {}", task.version, task.detail));
        let note = notes.collect::<Vec<_>>().join("; ");
        let cells = columns(rollout, slot.number.to_string(), old, new);
        Entry { cells, note, ..Entry::default() }
    });

    sheet.heading("Tasks");
    table(sheet, &header(rollout, "Slot"), entries.collect());
    if !hidden.is_empty() {
        sheet.text("", &rest(hidden), PLAIN);
    }
}

/// The states and nodes of tasks that belong to one column. `version` is the one in the header of
/// the column.
fn states(tasks: &[&v1::Task], version: u32) -> String {
    let states = tasks.iter().map(|task| {
        let is_other = task.version != version;
        let prefix = if is_other { format!("v{} ", task.version) } else { String::new() };
        let node = if task.node.is_empty() { String::new() } else { format!(" on {}", task.node) };
        format!("{prefix}{}{node}", task_state(task))
    });
    if tasks.is_empty() { "–".to_owned() } else { states.collect::<Vec<_>>().join(", ") }
}

/// The newest numbers of both versions side by side.
fn compare(sheet: &mut Sheet, rollout: &v1::Rollout, samples: &[v1::TrafficSample]) {
    let rows = comparison::rows(rollout, samples);
    let has_limits = rows.iter().any(|row| !row.limit.is_empty());
    let mut header = header(rollout, "");
    if has_limits {
        header.push("Limit".to_owned());
    }

    let entries = rows.into_iter().map(|row| {
        let mut cells = columns(rollout, row.name.to_owned(), row.old, row.new);
        if has_limits {
            cells.push(row.limit);
        }
        Entry { cells, ..Entry::default() }
    });

    sheet.heading("Old and new version");
    table(sheet, &header, entries.collect());
    if !comparison::has_requests(samples) {
        sheet.text("", NOT_COUNTED, FAINT);
    }
    if let Some(failed) = comparison::failed(rollout) {
        sheet.text("", &failed, PLAIN);
    }
}

/// The header of a table with a column for each version.
fn header(rollout: &v1::Rollout, first: &str) -> Vec<String> {
    let old = format!("v{}", rollout.from_version);
    let new = format!("v{} (new)", rollout.to_version);
    columns(rollout, first.to_owned(), old, new)
}

/// A row of such a table. A first deployment has no old version.
fn columns(rollout: &v1::Rollout, first: String, old: String, new: String) -> Vec<String> {
    if rollout.from_version == 0 { vec![first, new] } else { vec![first, old, new] }
}

fn table(sheet: &mut Sheet, header: &[String], entries: Vec<Entry>) {
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    sheet.table(&header, entries);
}

/// What the analysis says about the new version.
fn verdicts(sheet: &mut Sheet, rollout: &v1::Rollout) {
    let verdicts = MetricVerdict::all(rollout);
    if !verdicts.is_empty() {
        sheet.heading("Verdicts");
    }
    for MetricVerdict { metric, limit, result, measured, counted } in verdicts {
        sheet.text("  ", &format!("{metric}: {result}"), PLAIN);
        for details in [limit, measured, counted] {
            if !details.is_empty() {
                sheet.text("    ", &details, FAINT);
            }
        }
    }
}

/// Who has started the rollout and why, and what has happened since.
fn timeline(sheet: &mut Sheet, rollout: &v1::Rollout) {
    let v1::Rollout { id, started_by, cause, from_image, to_image, .. } = rollout;
    sheet.heading("Timeline");
    let mut opening = format!("{started_by} started {id} at {}", utc(rollout.started_unix_ms));
    if !cause.is_empty() {
        opening.push_str(&format!(": {cause}"));
    }
    sheet.text("", &opening, PLAIN);
    let is_same = from_image.is_empty() || from_image == to_image;
    let images = if is_same { to_image.clone() } else { format!("{from_image} → {to_image}") };
    sheet.text("", &images, PLAIN);
    for moment in rollout.timeline.iter().rev().take(MOMENTS_SHOWN) {
        sheet.text("  ", &timeline_entry(moment), PLAIN);
    }
}
