//! The first page: everything in the cluster that needs attention.

use super::page::Page;
use super::rollouts::in_progress;
use super::sheet::{FAINT, PLAIN, STRONG, Sheet};
use ratatui::style::Color;
use warren_view::attention::{About, AttentionItem, ClusterData};
use warren_view::format::counted;

/// Renders the page.
pub fn write(sheet: &mut Sheet, data: &ClusterData) {
    let items = data.items();
    if items.is_empty() {
        sheet.text("", "Nothing needs your attention.", STRONG.fg(Color::Green));
        sheet.text("", &data.size(), PLAIN);
    } else {
        sheet.text("", &format!("{} to look at.", counted(items.len(), "thing")), PLAIN);
    }

    for AttentionItem { subject, about, text } in items {
        let (opens, command) = match about {
            About::Rollout(name) => (Some(Page::Rollout(name)), None),
            About::Service(name) => (None, Some(format!("warren why {name}"))),
            About::Job(name) => (None, Some(format!("warren job runs {name}"))),
            About::Node(id) => (None, Some(format!("warren node inspect {id}"))),
            About::Certificate => (None, Some("warren certificate ls".to_owned())),
        };
        sheet.gap();
        sheet.selectable(&subject, opens);
        sheet.text("  ", &text, PLAIN);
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
