//! The second page: all services, and the status of their rollouts.

use super::page::Page;
use super::sheet::{Entry, PLAIN, STRONG, Sheet};
use ratatui::style::{Color, Style};
use warren_view::format::{share, version_change};
use warren_view::summary::{RolloutState, Summary};
use warren_wire::v1;

/// Renders the page.
pub fn write(sheet: &mut Sheet, services: &[v1::Service]) {
    let rollouts: Vec<_> = services.iter().filter_map(|service| service.rollout.as_ref()).collect();
    if rollouts.is_empty() {
        sheet.text("", "No rollout is in progress.", PLAIN);
    } else {
        in_progress(sheet, &rollouts);
    }
    let others = services.iter().filter(|service| service.rollout.is_none());
    let others: Vec<Entry> = others.filter_map(idle).collect();
    if !others.is_empty() {
        sheet.heading("Other services");
        sheet.table(&["Service", "Version", "Tasks", "State"], others);
    }
}

/// Renders a table of rollouts in progress.
pub fn in_progress(sheet: &mut Sheet, rollouts: &[&v1::Rollout]) {
    let entries = rollouts.iter().map(|rollout| {
        let summary = Summary::of(rollout);
        let traffic = format!("v{} {}", rollout.to_version, share(rollout.weight_per_mille()));
        let state = summary.state.label().to_owned();
        Entry {
            cells: vec![rollout.service.clone(), version_change(rollout), traffic, state],
            style: state_style(summary.state),
            opens: Some(Page::Rollout(rollout.service.clone())),
            note: summary.health,
        }
    });
    sheet.table(&["Service", "Versions", "Traffic", "State"], entries.collect());
}

/// The row of a service without a rollout.
fn idle(service: &v1::Service) -> Option<Entry> {
    let name = service.spec.as_ref()?.name.clone();
    let version = format!("v{}", service.version);
    let tasks = format!("{} of {} ready", service.ready().min(service.desired), service.desired);
    Some(Entry {
        cells: vec![name.clone(), version, tasks, service.status().to_string()],
        opens: Some(Page::Rollout(name)),
        ..Entry::default()
    })
}

/// The style of a state. Its text conveys the same without colours.
pub const fn state_style(state: RolloutState) -> Style {
    match state {
        RolloutState::Fine | RolloutState::RolledBack | RolloutState::Dropped => STRONG,
        RolloutState::Suspicious | RolloutState::Waiting => STRONG.fg(Color::Yellow),
        RolloutState::Failed => STRONG.fg(Color::Red),
        RolloutState::Completed => STRONG.fg(Color::Green),
    }
}
