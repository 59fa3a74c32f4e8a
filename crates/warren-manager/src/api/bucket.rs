//! Calls that set up, start and show the backups in the cluster's bucket.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, transfers};
use crate::wall_clock::wall_now;
use tokio::sync::watch;
use tonic::Request;
use v1::backups_server::Backups;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::backup::{
    BackupChange, BackupTarget, RESTIC_IMAGE, Repository, Standing,
};
use warren_core::objects::restic::{ResticAction, ResticReport};
use warren_wire::backup::{BucketAccess, BucketSecrets};
use warren_wire::convert::text;
use warren_wire::pki::{hex, random};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Backups for Api {
    async fn set_up_backups(
        &self,
        request: Request<v1::SetUpBackupsRequest>,
    ) -> RpcResult<v1::SetUpBackupsResponse> {
        let apply = |request, author| Box::pin(self.set_up(request, author));
        let respond = |written: &Written| {
            let access = self.manager.secrets.bucket_access(&written.snapshot.state)?;
            Ok(v1::SetUpBackupsResponse { key: access.secrets.key().to_owned() })
        };
        self.write("SetUpBackups", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn get_backups(
        &self,
        request: Request<v1::GetBackupsRequest>,
    ) -> RpcResult<v1::GetBackupsResponse> {
        self.read("GetBackups", request, |snapshot, _| {
            let state = &snapshot.state;
            Ok(v1::GetBackupsResponse {
                bucket: state
                    .backup_target()
                    .map(|target| target.bucket.to_string())
                    .unwrap_or_default(),
                paused: state.are_backups_paused(),
                restored: state.backup_standing() != Standing::Owner,
                drill: state.backup_standing() == Standing::Drill,
                state: Some(state.state_backup_status(wall_now()).into()),
                state_pending: state.is_state_backup_requested(),
                unprotected_mounts: state.untracked_paths(),
            })
        })
        .await
    }

    async fn pause_backups(
        &self,
        request: Request<v1::PauseBackupsRequest>,
    ) -> RpcResult<v1::PauseBackupsResponse> {
        let apply = |request: v1::PauseBackupsRequest, author| {
            let change = if request.paused { BackupChange::Pause } else { BackupChange::Resume };
            self.change_backups(author, change)
        };
        let respond = |_: &Written| Ok(v1::PauseBackupsResponse {});
        self.write("PauseBackups", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn back_up_volume(
        &self,
        request: Request<v1::BackUpVolumeRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("BackUpVolume", request, transfers::back_up).await
    }

    async fn back_up_state(
        &self,
        request: Request<v1::BackUpStateRequest>,
    ) -> RpcResult<v1::BackUpStateResponse> {
        let apply = |request: v1::BackUpStateRequest, author| {
            self.change_backups(author, BackupChange::RequestState { verifies: request.verify })
        };
        let respond = |_: &Written| Ok(v1::BackUpStateResponse {});
        self.write("BackUpState", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer("VerifyBackup", request, transfers::verify).await
    }

    async fn find_lost_volumes(
        &self,
        request: Request<v1::FindLostVolumesRequest>,
    ) -> RpcResult<v1::FindLostVolumesResponse> {
        let work = Box::pin(self.plan_recovery(request.into_inner()));
        self.call("FindLostVolumes", RESOLVE_CALL_TIMEOUT, work).await
    }
}

impl Api {
    pub(super) async fn change_backups(
        &self,
        author: Author,
        change: BackupChange,
    ) -> Result<Written, ApiError> {
        let command = Command::ChangeBackups { change: Box::new(change), by: author.by.clone() };
        self.commit_as(&author, command).await
    }

    async fn set_up(
        &self,
        request: v1::SetUpBackupsRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let state = self.linearizable_read().await?.state;
        // Testing the bucket already writes to it.
        state.check_no_drill()?;
        let access = self.parse_access(&state, request)?;

        let cluster = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
        let order = access.order(Repository::Cluster, ResticAction::Claim { cluster });
        let node = self.manager.raft.status().node;
        let id = match self.manager.relay().restic(node, &order, &watch::Sender::new(0)).await {
            Ok(ResticReport::Done(id)) => id,
            Ok(_) => return Err(ApiError::new(Code::Internal, "restic's report is unexpected")),
            Err(error) => {
                let message = format!("on {}, {}", state.host(node), error.message);
                return Err(ApiError::new(Code::FailedPrecondition, message)
                    .hint("the cluster's settings weren't changed"));
            }
        };

        let secrets = self.manager.secrets.seal(BackupTarget::PURPOSE, &access.secrets.encode())?;
        let target = BackupTarget { bucket: access.bucket, id, image: access.image, secrets };
        self.change_backups(author, BackupChange::SetUp(target)).await
    }

    fn parse_access(
        &self,
        state: &State,
        request: v1::SetUpBackupsRequest,
    ) -> Result<BucketAccess, ApiError> {
        let current = state.backup_target();
        let image = match request.image.as_str() {
            "" => current.map_or(RESTIC_IMAGE, |target| target.image.as_str()),
            given => given,
        };

        let key = if !request.key.is_empty() {
            request.key
        } else if current.is_some() {
            self.manager.secrets.bucket_access(state)?.secrets.key().to_owned()
        } else {
            hex(&random::<32>()
                .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?)
        };

        Ok(BucketAccess {
            bucket: text("bucket", &request.bucket)?,
            image: text("image", image)?,
            secrets: BucketSecrets::new(key, request.env)?,
        })
    }
}
