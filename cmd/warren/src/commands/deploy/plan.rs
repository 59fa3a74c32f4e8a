//! Formats the plan of a release, for `warren deploy` and for sources.

use crate::client::read_spec;
use crate::commands::service::diff;
use crate::error::Result;
use warren_core::id::Slot;
use warren_core::spec::{ALL_VARIABLES, FileRef, Mode, Order, ServiceSpec};
use warren_wire::v1::{self, PlannedAction};

const DATA_GUARD_NOTE: &str = "only rolls back by itself while its data is unchanged";
const DATA_RESTORE_NOTE: &str =
    "gets its data back if it fails before it serves, unless that could lose a write";

/// One service in the plan.
struct Entry {
    sign: char,
    summary: String,
    /// Indented lines below the summary.
    details: Vec<String>,
}

impl Entry {
    fn new(sign: char, summary: impl Into<String>) -> Self {
        Self { sign, summary: summary.into(), details: Vec::new() }
    }
}

/// Formats the plan of a release as text.
///
/// # Errors
/// This version of Warren can't read a spec in it.
pub fn page(app: &str, plan: &v1::PlanReleaseResponse) -> Result<String> {
    if !plan.changed && !plan.newer_images.is_empty() {
        return Ok(format!("No changes to {app} (release {})\n", plan.number));
    }
    if !plan.changed {
        return Ok(format!("{app} is up to date (release {})\n", plan.number));
    }

    let mut page = format!("Plan for {app}, release {}\n", plan.number);
    let width = plan.services.iter().map(|service| service.name.len()).max().unwrap_or(0);
    for service in plan.services.iter().filter(|service| service.action() != PlannedAction::None) {
        let Entry { sign, summary, details } = describe_service(service)?;
        page += &format!("  {sign} {:width$}  {summary}\n", service.name);
        for line in details {
            page += &format!("      {line}\n");
        }
    }

    if plan.services.iter().all(|service| service.action() == PlannedAction::None) {
        page += "  no service changes: the release only records what's running\n";
    }

    if !plan.snapshots.is_empty() {
        page += &format!("  + snapshot of {}, first\n", plan.snapshots.join(", "));
    }
    for (volume, node) in &plan.new_volumes {
        page += &format!("  + volume {volume} on {node}\n");
    }
    for (volume, path) in &plan.new_paths {
        page += &format!("  + volume {volume} for {path}\n");
    }
    for sentence in &plan.unprotected {
        page += &format!("  ! {sentence}\n");
    }
    Ok(page)
}

fn describe_service(service: &v1::PlannedService) -> Result<Entry> {
    let old = read_optional_spec(service.old.as_ref())?;
    let new = read_optional_spec(service.new.as_ref())?;

    Ok(match (service.action(), old, new) {
        (PlannedAction::Run, _, _) => Entry::new('~', "runs again"),
        (PlannedAction::Restart, _, _) => Entry::new('~', "starts again"),
        (PlannedAction::Orphan, _, _) => {
            Entry::new('!', "is no longer in the files, but keeps running")
        }
        (PlannedAction::Create, _, Some(new)) => Entry::new('+', creation_summary(&new)),
        (_, Some(old), Some(new)) => {
            let mut details = update_details(&old, &new, service.restores_data)?;
            if service.action() == PlannedAction::AdvanceLater {
                details.push(crate::flags::ACCEPTED.to_owned());
            }
            Entry { sign: '~', summary: update_summary(&old, &new), details }
        }
        _ => Entry::new('-', "is removed; its volumes stay"),
    })
}

fn read_optional_spec(spec: Option<&v1::ServiceSpec>) -> Result<Option<ServiceSpec>> {
    spec.map(|spec| read_spec(Some(spec.clone()))).transpose()
}

/// The image of a new service, and where clients can reach it.
fn creation_summary(spec: &ServiceSpec) -> String {
    let mut summary = spec.template.image.to_string();
    for port in &spec.publish {
        summary += &format!(", publishes {port}");
    }
    for route in &spec.routes {
        summary += &format!(", {}", route.host_and_path());
    }
    summary
}

/// The settings that an update changes, followed by the effects that a diff doesn't show.
fn update_details(
    old: &ServiceSpec,
    new: &ServiceSpec,
    restores_data: bool,
) -> Result<Vec<String>> {
    let mut details = changed_settings(old, new)?;

    for mount in &old.template.mounts {
        let Some(volume) = mount.volume(Slot(1)) else { continue };
        if !new.template.may_mount(&volume) {
            let volume = mount.app_path().unwrap_or_else(|| volume.to_string());
            details.push(format!("no longer sees the data in {volume}, which stays there"));
        }
    }

    if !old.template.has_image_of(&new.template) {
        // The same tag now points to another image.
        if old.template.image == new.template.image {
            details.push(format!("new image for {}", new.template.image));
        }
        if restores_data {
            details.push(DATA_RESTORE_NOTE.to_owned());
        } else if new.mode != Mode::Job && new.guards_mounts() {
            details.push(DATA_GUARD_NOTE.to_owned());
        }
    }
    Ok(details)
}

/// The lines that say what differs. Users edit files, so a file's version number would mean nothing
/// to them.
fn changed_settings(old: &ServiceSpec, new: &ServiceSpec) -> Result<Vec<String>> {
    let mut old = old.clone();
    let mut lines = Vec::new();
    for file in &mut old.template.files {
        let is_same = |other: &&FileRef| other.name == file.name && other.target == file.target;
        let Some(next) = new.template.files.iter().find(is_same) else { continue };
        if next.version == file.version {
            continue;
        }

        file.version = next.version;
        if file.env.as_deref() == Some(ALL_VARIABLES) {
            lines.push("variables from .env, env_file or the shell have changed".to_owned());
        } else {
            lines.push(format!("new content for {}", file.target));
        }
    }

    let difference = diff::text(&diff::changes(Some(&old), new)?);
    lines.extend(difference.lines().map(str::to_owned));
    Ok(lines)
}

/// How an update affects clients, and how it's judged.
fn update_summary(old: &ServiceSpec, new: &ServiceSpec) -> String {
    if old.template == new.template {
        return if old == new { "tries again" } else { "new settings, same tasks" }.to_owned();
    }
    if new.mode == Mode::Job {
        return "new version of the job".to_owned();
    }

    let order = if new.stops_first() { Order::StopFirst } else { new.update.order };
    let checks = if new.is_analysed() {
        "checked at startup and by its traffic"
    } else {
        "checked at startup"
    };
    format!("{} update, {order}, {checks}", new.update.strategy)
}
