//! Adopts Docker volumes, and whatever else a release takes over from a compose project.

use super::host::HOST_HINT;
use super::trial::try_on;
use super::{Api, lookup};
use crate::access::{Permission, Principal};
use crate::relay::FoundVolume;
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::id::NodeId;
use warren_core::objects::app::Member;
use warren_core::objects::volume::VolumeChange;
use warren_core::objects::volume_copy::{EngineVolume, Storage};
use warren_core::spec::{AppName, PinnedImage, VolumeName};
use warren_wire::convert::text;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// The maximum number of adopted volumes, each of which is a log entry.
const VOLUMES_MAX: usize = 256;

impl Api {
    /// The change that adopts a Docker volume. Only its node knows whether it's a bind, and so
    /// needs the permission `host`.
    pub(super) async fn adoption_of(
        &self,
        name: &VolumeName,
        node: NodeId,
    ) -> Result<VolumeChange, ApiError> {
        let state = self.state();
        // After a switch, the user means the current copy, and Warren only creates plain ones.
        if state.volume(name).is_some_and(|known| known.current.id().is_some()) {
            return Ok(VolumeChange::Adopted(node));
        }

        let location = EngineVolume { volume: name.clone(), storage: Storage::Adopted };
        match self.manager.relay().find_volume(node, &location).await? {
            FoundVolume::Plain => Ok(VolumeChange::Adopted(node)),
            FoundVolume::Other => Ok(VolumeChange::AdoptedMount(node)),
            FoundVolume::Missing => {
                let why = format!("{} has no Docker volume {name} to adopt", state.host(node));
                let hint = "check the name with `docker volume ls` there";
                Err(ApiError::new(Code::FailedPrecondition, why).hint(hint))
            }
        }
    }

    /// Refuses to point a volume that has had data at something on `node` that isn't a plain
    /// volume, unless the caller has the permission `host`. Nodes mount such a volume without
    /// checking its label, in case it was adopted.
    pub(super) async fn may_recreate_volume(
        &self,
        principal: &Principal,
        name: &VolumeName,
        node: NodeId,
    ) -> Result<(), ApiError> {
        let state = self.state();
        let Some(known) = state.volume(name) else { return Ok(()) };
        if known.used.is_none() || principal.may(Permission::Host) {
            return Ok(());
        }

        let mut location = known.location();
        // An adoption only holds on its own node.
        if location.storage.is_adopted() && known.node != Some(node) {
            location.storage = Storage::Named;
        }
        if self.manager.relay().find_volume(node, &location).await? != FoundVolume::Other {
            return Ok(());
        }

        let why = format!(
            "the Docker volume {name} on {} may be a bind, or another application's, so using it needs the permission \
             `host`",
            state.host(node)
        );
        Err(ApiError::new(Code::PermissionDenied, why).hint(HOST_HINT))
    }
}

/// Adopts the volumes in a copy of the state, and returns the commands that do.
pub(super) async fn stage_volumes(
    api: &Api,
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
            let change = api.adoption_of(&name, node).await?;
            let command = Command::ChangeVolume { name, change, by: principal.actor() };
            try_on(state, command.clone())?;
            commands.push(command);
        }
    }
    Ok(commands)
}

/// Gives the members the hostnames that they had under Compose and, in the adoption itself, its
/// images.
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
