//! Says what a recovery will bring back, and what it can't.

use warren_view::backups::age;
use warren_wire::v1;

/// The plan as text. Data without a copy comes first, because it may be a reason not to go on.
pub(super) fn describe(plan: &v1::FindLostVolumesResponse) -> String {
    let mut text = String::new();
    for path in &plan.untracked_paths {
        text += &format!("! {path} has no backups, so it starts empty if its node was lost\n");
    }
    if plan.groups.is_empty() && plan.tied_apps.is_empty() {
        return text + "every volume has its data, so there is nothing to restore";
    }

    for group in &plan.groups {
        for volume in group.volumes.iter().filter(|volume| volume.copy.is_none()) {
            let fate =
                if volume.dispensable { "so it starts empty" } else { "so its tasks keep waiting" };
            text += &format!("! {} has no copy to rely on, {fate}\n", label(volume));
            text += &indented(&volume.passed_over);
        }
    }

    for group in
        plan.groups.iter().filter(|group| group.volumes.iter().any(|volume| volume.copy.is_some()))
    {
        let moves = !group.to_node.is_empty() && group.to_node != group.node;
        let place = if moves {
            format!("from {} to {}", group.node, group.to_node)
        } else {
            format!("on {}", group.node)
        };
        text += &format!("{}, {place}:\n", title(group));

        for volume in &group.volumes {
            let Some(copy) = &volume.copy else { continue };
            let kind = if copy.cause() == v1::CopyCause::Backup { "backup" } else { "copy" };
            text +=
                &format!("  {}: its {kind} from {} ago\n", label(volume), age(copy.taken_unix_ms));
            text += &indented(&volume.passed_over);
        }

        let copies: Vec<_> =
            group.volumes.iter().filter_map(|volume| volume.copy.as_ref()).collect();
        let differs = |copy: &&v1::VolumeCopy| {
            copy.id != copies[0].id && copy.taken_unix_ms != copies[0].taken_unix_ms
        };
        if copies.iter().any(differs) {
            text += "  ! these aren't from the same instant, so they may not match\n";
        }
    }

    for (app, node) in &plan.tied_apps {
        if plan.groups.iter().all(|group| group.app != *app) {
            text +=
                &format!("{app} has nothing to restore from {node}, and moves to another node\n");
        }
    }
    text
}

/// The name of a group's app, or else of its first volume.
pub(super) fn title(group: &v1::LostVolumes) -> String {
    let first = group.volumes.first().map(|volume| volume.name.clone()).unwrap_or_default();
    if group.app.is_empty() { first } else { group.app.clone() }
}

/// Why a group's tasks can't start even after its restores, if they can't.
pub(super) fn lack_of_copies(group: &v1::LostVolumes) -> Option<String> {
    let lacking =
        group.volumes.iter().filter(|volume| volume.copy.is_none() && !volume.dispensable);
    let sentences: Vec<_> = lacking
        .map(|volume| {
            format!(
                "{} has no copy to rely on. Choose one from `warren volume history {1}`, or give its data up with \
                 `warren volume forget {1}`, and then run this command again",
                label(volume),
                volume.name
            )
        })
        .collect();
    (!sentences.is_empty()).then(|| sentences.join("\n    "))
}

fn label(volume: &v1::LostVolume) -> &str {
    if volume.path.is_empty() { &volume.name } else { &volume.path }
}

fn indented(lines: &[String]) -> String {
    let mut text = String::new();
    for line in lines {
        text += &format!("    {line}\n");
    }
    text
}
