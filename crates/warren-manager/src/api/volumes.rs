//! Calls that show, create and delete volumes.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot, lookup};
use crate::access::Permission;
use tonic::Request;
use v1::volumes_server::Volumes;
use warren_core::command::{Command, Rejection};
use warren_core::objects::volume::VolumeChange;
use warren_core::spec::VolumeName;
use warren_wire::convert::text;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Volumes for Api {
    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> RpcResult<v1::CreateVolumeResponse> {
        let name = request.get_ref().name.clone();
        let apply = |request: v1::CreateVolumeRequest, author: Author| async move {
            let name: VolumeName = text("name", &request.name)?;
            let state = self.linearizable_read().await?.state;
            let node = match (request.node_id.as_str(), request.all_nodes) {
                ("", true) => None,
                ("", false) => {
                    let problem = "is empty: name the node that has the data, or will have it";
                    return Err(ApiError::field("node_id", problem));
                }
                (_, true) => {
                    let problem = "is set as well: the volume is on one node, or on all";
                    return Err(ApiError::field("all_nodes", problem));
                }
                (node, false) => Some(lookup::node(&state, node)?.id),
            };

            self.may_change_volume(&author.principal, &state, &name)?;
            let change = match (request.adopt, node) {
                (false, node) => VolumeChange::Created(node),
                (true, None) => {
                    return Err(ApiError::field("adopt", "needs the node that has the volume"));
                }
                (true, Some(node)) if author.principal.may(Permission::Host) => {
                    VolumeChange::Adopted(node)
                }
                (true, Some(_)) => {
                    let why = "a volume that Warren didn't create may hold anything, so adopting it needs the permission `host`";
                    return Err(ApiError::new(Code::PermissionDenied, why));
                }
            };
            self.change_volume(&author, name, change).await
        };

        let respond = |written: &Written| {
            let volume = written.snapshot.volume(&text("name", &name)?)?;
            Ok(v1::CreateVolumeResponse { volume: Some(volume) })
        };
        self.write("CreateVolume", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> RpcResult<v1::ListVolumesResponse> {
        self.read("ListVolumes", request, |snapshot, _| {
            let sources = snapshot.sources();
            let volumes = snapshot.state.volumes().map(|volume| sources.volume(volume)).collect();
            Ok(v1::ListVolumesResponse { volumes })
        })
        .await
    }

    async fn get_volume(
        &self,
        request: Request<v1::GetVolumeRequest>,
    ) -> RpcResult<v1::GetVolumeResponse> {
        self.read("GetVolume", request, |snapshot, request| {
            let volume = snapshot.volume(&text("name", &request.name)?)?;
            Ok(v1::GetVolumeResponse { volume: Some(volume) })
        })
        .await
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> RpcResult<v1::DeleteVolumeResponse> {
        let apply = |request: v1::DeleteVolumeRequest, author: Author| async move {
            let name: VolumeName = text("name", &request.name)?;
            self.linearizable_read().await?.state.unused_volume(&name)?;
            // Check again in the unscoped state, because services that the caller can't see may use the volume too.
            let state = self.state();
            let volume = state.unused_volume(&name)?;
            self.may_change_volume(&author.principal, &state, &name)?;

            let Some(node) = volume.node else {
                let message = format!("volume {name} is on all nodes: delete its data yourself");
                let hint = format!("then {}", forget_hint(&name));
                return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
            };

            // Delete the record last, so that the call can be retried if the node's response is lost.
            let removed = self.node_access.remove_volume(node, &volume.location()).await;
            removed.map_err(|error| match error.code {
                Code::Unavailable => error.hint(format!(
                    "start the node and try again. If it is lost, {}",
                    forget_hint(&name)
                )),
                _ => error,
            })?;
            self.change_volume(&author, name, VolumeChange::Deleted).await
        };

        let respond = |_: &Written| Ok(v1::DeleteVolumeResponse {});
        self.write("DeleteVolume", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn forget_volume(
        &self,
        request: Request<v1::ForgetVolumeRequest>,
    ) -> RpcResult<v1::ForgetVolumeResponse> {
        let apply = |request: v1::ForgetVolumeRequest, author: Author| async move {
            let name: VolumeName = text("name", &request.name)?;
            self.linearizable_read().await?;
            self.may_change_volume(&author.principal, &self.state(), &name)?;
            self.change_volume(&author, name, VolumeChange::Forgotten).await
        };
        let respond = |_: &Written| Ok(v1::ForgetVolumeResponse {});
        self.write("ForgetVolume", CALL_TIMEOUT, request, apply, respond).await
    }
}

impl Api {
    async fn change_volume(
        &self,
        author: &Author,
        name: VolumeName,
        change: VolumeChange,
    ) -> Result<Written, ApiError> {
        let by = author.by.clone();
        self.commit_as(author, Command::ChangeVolume { name, change, by }).await
    }
}

impl Snapshot {
    /// Renders one volume.
    pub(super) fn volume(&self, name: &VolumeName) -> Result<v1::Volume, ApiError> {
        let volume = self.state.volume(name).ok_or_else(|| Rejection::NoVolume(name.clone()))?;
        Ok(self.sources().volume(volume))
    }
}

/// What to do about data that Warren cannot delete.
fn forget_hint(name: &VolumeName) -> String {
    format!("run `warren volume forget {name}`")
}
