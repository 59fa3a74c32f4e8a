//! Calls that show, create, copy and delete volumes.

use super::transfers;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot, lookup};
use crate::access::Permission;
use crate::wall_clock::wall_now;
use tonic::Request;
use v1::volumes_server::Volumes;
use warren_core::command::{Command, Rejection};
use warren_core::objects::backup::BackupChange;
use warren_core::objects::volume::VolumeChange;
use warren_core::objects::volume_copy::CopyChange;
use warren_core::spec::VolumeName;
use warren_wire::convert::text;
use warren_wire::pages::PageRequest;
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
                (false, None) => VolumeChange::Created(None),
                (false, Some(node)) => {
                    self.may_recreate_volume(&author.principal, &name, node).await?;
                    VolumeChange::Created(Some(node))
                }
                (true, None) => {
                    return Err(ApiError::field("adopt", "needs the node that has the volume"));
                }
                (true, Some(node)) if author.principal.may(Permission::Host) => {
                    self.adoption_of(&name, node).await?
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
        self.read("ListVolumes", request, |snapshot, request| {
            let sources = snapshot.sources();
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                snapshot.state.volumes(),
                |volume| volume.name.to_string(),
                |volume| sources.volume(volume, wall_now()),
            );
            Ok(v1::ListVolumesResponse {
                volumes: page.items,
                next_page_token: page.next_page_token,
            })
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
            self.linearizable_read().await?.state.deletable_volume(&name)?;
            // Check again in the unscoped state, because services that the caller can't see may use
            // the volume too.
            let state = self.state();
            let volume = state.deletable_volume(&name)?;
            self.may_change_volume(&author.principal, &state, &name)?;

            let Some(node) = volume.node else {
                let message = format!("volume {name} is on all nodes: delete its data yourself");
                let hint = format!("then {}", forget_hint(&name));
                return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
            };

            // Delete the record last, so that the call can be retried if the node's response is
            // lost.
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

    async fn list_copies(
        &self,
        request: Request<v1::ListCopiesRequest>,
    ) -> RpcResult<v1::ListCopiesResponse> {
        self.read("ListCopies", request, |snapshot, request| {
            let sources = snapshot.sources();
            let kept = snapshot.state.copies().filter(|copy| copy.is_kept());
            let backups = snapshot
                .state
                .backups()
                .map(|(name, backup)| v1::VolumeCopy::of_backup(&snapshot.state, name, backup));

            let mut copies: Vec<_> =
                kept.map(|copy| sources.volume_copy(copy)).chain(backups).collect();
            copies.retain(|copy| request.name.is_empty() || copy.volume == request.name);

            // A mistyped name shouldn't look like a volume without copies.
            if copies.is_empty() && !request.name.is_empty() {
                snapshot.volume(&text("name", &request.name)?)?;
            }

            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                copies,
                |copy| {
                    format!(
                        "{} {:020} {} {}",
                        copy.volume, copy.taken_unix_ms, copy.id, copy.restic_snapshot
                    )
                },
                |copy| copy,
            );
            Ok(v1::ListCopiesResponse { copies: page.items, next_page_token: page.next_page_token })
        })
        .await
    }

    async fn delete_copy(
        &self,
        request: Request<v1::DeleteCopyRequest>,
    ) -> RpcResult<v1::DeleteCopyResponse> {
        let apply = |request: v1::DeleteCopyRequest, author: Author| async move {
            let volume = text("name", &request.name)?;
            let id = text("copy_id", &request.copy_id)?;
            let state = self.linearizable_read().await?.state;
            self.may_use_copy(&author.principal, &state, &volume, id)?;

            if state.backup(&volume, id).is_some() {
                if !author.principal.may(Permission::Admin) {
                    return Err(ApiError::new(
                        Code::PermissionDenied,
                        "removing a backup needs the role `admin`",
                    ));
                }
                return self.change_backups(author, BackupChange::Remove { volume, id }).await;
            }

            let by = author.by.clone();
            self.commit_as(
                &author,
                Command::ChangeCopy { volume, id, change: CopyChange::Remove, by },
            )
            .await
        };
        let respond = |_: &Written| Ok(v1::DeleteCopyResponse {});
        self.write("DeleteCopy", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn snapshot_volumes(
        &self,
        request: Request<v1::SnapshotVolumesRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("SnapshotVolumes", request, transfers::snapshot).await
    }

    async fn restore_volume(
        &self,
        request: Request<v1::RestoreVolumeRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        let consent = super::actor::principal(&request).consent(&request.get_ref().accept)?;
        self.change_transfer_accepting("RestoreVolume", request, transfers::restore, consent).await
    }

    async fn import_volume(
        &self,
        request: Request<v1::ImportVolumeRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("ImportVolume", request, transfers::import).await
    }

    async fn move_volume(
        &self,
        request: Request<v1::MoveVolumeRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("MoveVolume", request, transfers::relocate).await
    }

    async fn cancel_transfer(
        &self,
        request: Request<v1::CancelTransferRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("CancelTransfer", request, transfers::cancel).await
    }

    async fn get_transfer(
        &self,
        request: Request<v1::GetTransferRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.read("GetTransfer", request, |snapshot, request| {
            let id = text("id", &request.id)?;
            let copied_bytes = self.manager.transfer_progress.copied_bytes(id);
            let transfer = v1::Transfer { copied_bytes, ..snapshot.transfer(id)? };
            Ok(v1::TransferResponse { transfer: Some(transfer) })
        })
        .await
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
        Ok(self.sources().volume(volume, wall_now()))
    }
}

/// What to do about data that Warren cannot delete.
fn forget_hint(name: &VolumeName) -> String {
    format!("run `warren volume forget {name}`")
}
