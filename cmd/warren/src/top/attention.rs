//! The first page: everything in the cluster that needs attention.

use super::page::Page;
use super::rollouts::in_progress;
use super::sheet::{FAINT, PLAIN, STRONG, Sheet};
use ratatui::style::Color;
use warren_view::format::counted;
use warren_view::problems::{About, ClusterData};

/// Renders the page.
pub fn write(sheet: &mut Sheet, data: &ClusterData) {
    let items = data.items();
    if items.is_empty() {
        sheet.text("", "Nothing needs your attention.", STRONG.fg(Color::Green));
        sheet.text("", &data.size(), PLAIN);
    } else {
        sheet.text("", &format!("{} to look at.", counted(items.len(), "thing")), PLAIN);
    }

    for item in items {
        let (opens, command) = match &item.about {
            About::Rollout(name) => (Some(Page::Rollout(name.clone())), None),
            _ => (None, Some(item.command())),
        };

        sheet.gap();
        sheet.selectable(&item.subject, opens);
        sheet.text("  ", &item.full_text(), PLAIN);
        if let Some(command) = command {
            sheet.text("  ", &format!("More: {command}"), FAINT);
        }
    }

    let rollouts: Vec<_> = data.live().collect();
    if !rollouts.is_empty() {
        sheet.heading("Rollouts in progress");
        in_progress(sheet, &rollouts);
    }
}
