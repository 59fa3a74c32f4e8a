//! Formats the plan of a release, for `warren deploy` and for sources.

use crate::client::read_spec;
use crate::commands::service::diff;
use crate::error::Result;
use warren_core::id::Slot;
use warren_core::spec::{ALL_VARIABLES, FileRef, Mode, Order, ServiceSpec};
use warren_wire::v1;

const GUARDED: &str = "only rolls back by itself while its data is unchanged";

/// The plan of a release, for people.
///
/// # Errors
/// This version of Warren can't read a spec in it.
pub fn page(app: &str, plan: &v1::PlanReleaseResponse) -> Result<String> {
    if !plan.changed {
        return Ok(format!("{app} is up to date (release {})\n", plan.number));
    }
    let mut page = format!("Plan for {app}, release {}\n", plan.number);
    let width = plan.services.iter().map(|service| service.name.len()).max().unwrap_or(0);
    for service in plan.services.iter().filter(|service| service.action != "none") {
        let [old, new] = [&service.old, &service.new]
            .map(|spec| spec.clone().map(|it| read_spec(Some(it))).transpose());
        let (mut details, name) = (Vec::new(), &service.name);
        let (sign, what) = match (service.action.as_str(), old?, new?) {
            ("run", _, _) => ('~', "runs again".to_owned()),
            ("restart", _, _) => ('~', "starts again".to_owned()),
            ("orphan", _, _) => ('!', "is no longer in the files, but keeps running".to_owned()),
            ("create", _, Some(new)) => {
                let ports = new.publish.iter().map(|port| format!(", publishes {port}"));
                let routes = new.routes.iter().map(|route| format!(", {}", route.place()));
                ('+', format!("{}{}", new.template.image, ports.chain(routes).collect::<String>()))
            }
            (_, Some(old), Some(new)) => {
                details = changed_settings(&old, &new)?;
                let is_kept = |name: &_| new.template.volumes(Slot(1)).any(|kept| kept == *name);
                let left = old.template.volumes(Slot(1)).filter(|name| !is_kept(name));
                details.extend(
                    left.map(|name| {
                        format!("no longer sees the data in {name}, which stays there")
                    }),
                );
                let has_new_image = old.template.image == new.template.image
                    && !old.template.has_image_of(&new.template);
                details
                    .extend(has_new_image.then(|| format!("new image for {}", new.template.image)));
                if new.mode != Mode::Job
                    && new.guards_mounts()
                    && !old.template.has_image_of(&new.template)
                {
                    details.push(GUARDED.to_owned());
                }
                let is_late = service.action == "advance-later";
                details.extend(is_late.then(|| crate::flags::ACCEPTED.to_owned()));
                ('~', how(&old, &new))
            }
            _ => ('-', "is removed; its volumes stay".to_owned()),
        };
        page += &format!("  {sign} {name:width$}  {what}\n");
        page.extend(details.iter().map(|line| format!("      {line}\n")));
    }

    for (volume, node) in &plan.new_volumes {
        page += &format!("  + volume {volume} on {node}\n");
    }
    Ok(page)
}

/// The lines that say what differs. Users edit files, so a file's version number would mean nothing to them.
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
fn how(old: &ServiceSpec, new: &ServiceSpec) -> String {
    if old.template == new.template {
        return if old == new { "tries again" } else { "new settings, same tasks" }.to_owned();
    }
    if new.mode == Mode::Job {
        return "new version of the job".to_owned();
    }
    let is_exclusive = new.template.exclusive_volume(new.mode.replicas().unwrap_or(1)).is_some();
    let order = if is_exclusive { Order::StopFirst } else { new.update.order };
    let judge = if new.is_analysed() {
        "checked at startup and by its traffic"
    } else {
        "checked at startup"
    };
    format!("{} update, {order}, {judge}", new.update.strategy)
}
