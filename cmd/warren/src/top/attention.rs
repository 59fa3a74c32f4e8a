//! The first page: everything in the cluster that needs attention.

use super::page::Page;
use super::rollouts::in_progress;
use super::sheet::{FAINT, PLAIN, STRONG, Sheet};
use ratatui::style::Color;
use warren_view::format::counted;
use warren_view::overview::Overview;
use warren_wire::v1::ProblemKind;

/// Renders the page.
pub fn write(sheet: &mut Sheet, data: &Overview) {
    if data.problems.is_empty() {
        sheet.text("", "No problems.", STRONG.fg(Color::Green));
        sheet.text("", &data.size(), PLAIN);
    } else {
        let count = counted(data.problems.len(), "thing");
        sheet.text("", &format!("{count} to look at."), PLAIN);
    }

    for problem in &data.problems {
        let is_of_rollout =
            matches!(problem.kind(), ProblemKind::RolloutWaits | ProblemKind::RolloutWarning);
        let opens = is_of_rollout.then(|| Page::Rollout(problem.name.clone()));

        sheet.gap();
        sheet.selectable(&problem.subject, opens);
        sheet.text("  ", &problem.text, PLAIN);
        if !is_of_rollout {
            sheet.text("  ", &format!("More: {}", problem.command), FAINT);
        }
    }

    let rollouts: Vec<_> = data.live().collect();
    if !rollouts.is_empty() {
        sheet.heading("Rollouts in progress");
        in_progress(sheet, &rollouts);
    }
}
