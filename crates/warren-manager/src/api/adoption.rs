//! What a release takes over from a compose project.

use super::host::HOST_HINT;
use super::lookup;
use super::trial::try_on;
use warren_wire::convert::text;

use crate::access::{Permission, Principal};
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::objects::app::Member;
use warren_core::objects::volume::VolumeChange;
use warren_core::spec::{AppName, PinnedImage, VolumeName};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// The maximum number of adopted volumes, each of which is a log entry.
const VOLUMES_MAX: usize = 256;

/// Adopts the volumes in a copy of the state, and returns the commands that do.
pub(super) fn stage_volumes(
    state: &mut State,
    principal: &Principal,
    app: &AppName,
    adoption: &v1::Adoption,
) -> Result<Vec<Command>, ApiError> {
    if !principal.may(Permission::Host) || principal.scope().is_some() {
        let why = "adopting a project needs the permission `host`";
        return Err(ApiError::new(Code::PermissionDenied, why).hint(HOST_HINT));
    }
    if state.app(app).is_ok() {
        let why = format!("the app {app} exists already");
        return Err(ApiError::new(Code::FailedPrecondition, why).hint("leave out --adopt"));
    }

    Rejection::limit("adopted volumes", adoption.volumes.len(), VOLUMES_MAX)?;
    let node = lookup::node(state, &adoption.node_id)?.id;
    let mut commands = Vec::new();
    for name in &adoption.volumes {
        let name: VolumeName = text("adoption.volumes", name)?;

        // An earlier attempt, or another project, may have adopted it.
        let is_adopted = state.volume(&name).is_some_and(|volume| {
            volume.node.is_none_or(|home| home == node)
                && volume.current.id().is_none()
                && volume.used.is_some()
        });
        if !is_adopted {
            let command = Command::ChangeVolume {
                name,
                change: VolumeChange::Adopted(node),
                by: principal.actor(),
            };
            try_on(state, command.clone())?;
            commands.push(command);
        }
    }
    Ok(commands)
}

/// Gives the members the hostnames that they had under Compose and, in the adoption itself, its images.
pub(super) fn carry_over(
    state: &State,
    app: &AppName,
    adoption: Option<&v1::Adoption>,
    members: &mut [Member],
) -> Result<(), ApiError> {
    let releases = state.app(app).map(|app| app.releases.as_slice()).unwrap_or_default();

    for Member { spec, adopted_hostname, .. } in members {
        if let Some(image) = adoption.and_then(|adoption| adoption.images.get(spec.name.as_str())) {
            let invalid = || ApiError::field("adoption.images", "write a digest or an ID");
            spec.template.pinned = Some(PinnedImage::parse(image).ok_or_else(invalid)?);
        }

        let earlier = releases.iter().rev().find_map(|release| release.step(&spec.name));
        *adopted_hostname = match adoption {
            Some(adoption) => adoption.hostnames.get(spec.name.as_str()).cloned(),
            None => earlier.and_then(|(_, step)| step.member.adopted_hostname.clone()),
        };

        // Replicas shouldn't share a name, and Docker refuses one in another's namespace.
        let is_single =
            spec.mode.replicas().is_some_and(|count| count <= 1) && spec.autoscale.is_none();
        let container = &mut spec.template.container;
        let has_own_namespaces = container.network_mode.is_none() && container.uts.is_none();

        if adopted_hostname.is_some()
            && container.hostname.is_none()
            && is_single
            && has_own_namespaces
        {
            container.hostname.clone_from(adopted_hostname);
            *spec = spec.clone().admitted()?;
        }
    }
    Ok(())
}
