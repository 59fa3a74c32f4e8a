//! Ties an app to one node.

use super::lookup;
use warren_core::State;
use warren_core::id::Slot;
use warren_core::objects::app::{App, Member};
use warren_core::spec::{
    AppName, HostName, Mode, Mount, MountKind, NetworkMode, ServiceSpec, Subject,
};
use warren_wire::status::{ApiError, Code};

/// Constrains all members to the app's node, if it has one. An app that uses a directory of a node
/// needs one, or the next task could start elsewhere without the data.
pub(super) fn pin_to_node(
    state: &State,
    app: &AppName,
    requested: &str,
    members: &mut [Member],
) -> Result<Option<HostName>, ApiError> {
    let mut node = match requested {
        "" => state.app(app).ok().and_then(|app| app.node.clone()),
        text => Some(lookup::node(state, text)?.facts.hostname.clone()),
    };

    if node.is_none()
        && let Some(member) = members.iter().find(|member| needs_fixed_node(&member.spec))
    {
        if state.nodes().len() != 1 {
            let message = format!(
                "{} uses files or a network that only one node has, so the app must stay on one",
                member.spec.name
            );
            let hint = "choose it with --on NODE; for a read-only path, a constraint in `deploy.placement` works too";
            return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
        }
        node = state.nodes().next().map(|only| only.facts.hostname.clone());
    }

    if let Some(node) = &node {
        check_move(state, app, node)?;
        for member in members {
            let constraint = App::constraint(node)?;
            member.spec.placement.constraints.push(constraint);
        }
    }
    Ok(node)
}

fn needs_fixed_node(spec: &ServiceSpec) -> bool {
    // Constraints say which nodes have the files that it reads.
    let is_placed = spec.placement.constraints.iter().any(|rule| rule.subject != Subject::Platform);
    let ties = |mount: &Mount| mount.ties_to_node() && !(is_placed && mount.read_only);

    let uses_network = matches!(
        spec.template.container.network_mode,
        Some(NetworkMode::Host | NetworkMode::Service(_))
    );
    spec.mode != Mode::Global && (uses_network || spec.template.mounts.iter().any(ties))
}

/// Refuses to move an app away from directories that no volume stands for. They would be created
/// anew, empty.
fn check_move(state: &State, app: &AppName, to: &HostName) -> Result<(), ApiError> {
    let Some(from) = state.app(app).ok().and_then(|app| app.node.as_ref()) else { return Ok(()) };

    // Skip an app with a volume on a node: it can't move at all, and the check of its mounts
    // reports that.
    let mut volumes =
        state.services_of(app).flat_map(|service| service.spec.template.volumes(Slot(1)));
    if from == to
        || volumes.any(|name| {
            state
                .volume(&name)
                .is_some_and(|volume| volume.node.is_some_and(|node| state.is_up(node)))
        })
    {
        return Ok(());
    }

    for mount in state.services_of(app).flat_map(|service| &service.spec.template.mounts) {
        if let MountKind::Bind(path) = &mount.kind
            && mount.holds_data()
            && mount.as_volume.is_none()
        {
            let message =
                format!("{app} keeps data in {path} on {from}, which doesn't move to {to}");
            let hint = format!(
                "run `warren app rm {app}`, which keeps the data, copy it to {to}, and deploy again, \
                 with any --route or --in-place of earlier deploys"
            );
            return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
        }
    }
    Ok(())
}
