//! Calls that set up, start and show the backups in the cluster's bucket.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot, transfers};
use crate::wall_clock::wall_now;
use std::collections::BTreeSet;
use tokio::sync::watch;
use tonic::Request;
use v1::backups_server::Backups;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::backup::{
    BackupChange, BackupTarget, RESTIC_IMAGE, Repository, Standing,
};
use warren_core::objects::restic::{ResticAction, ResticReport};
use warren_core::spec::VolumeName;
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
        _: Request<v1::FindLostVolumesRequest>,
    ) -> RpcResult<v1::FindLostVolumesResponse> {
        let work = Box::pin(async {
            let snapshot = self.linearizable_read().await?;
            let state = &snapshot.state;
            let mut response = undecided_nodes(&snapshot);
            if response.silent_nodes.is_empty() {
                response.groups = group_lost(state, self.lost_volumes(state).await?);
            }
            Ok(response)
        });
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

    /// This asks the nodes, because the state only knows that a volume is missing once a task has needed it.
    async fn lost_volumes(&self, state: &State) -> Result<BTreeSet<VolumeName>, ApiError> {
        let relay = self.manager.relay();
        let volumes: Vec<_> = state.volumes().filter(|volume| volume.used.is_some()).collect();

        let mut lost = BTreeSet::new();
        for volume in volumes {
            let Some(node) = volume.node else { continue };
            if !state.is_up(node)
                || state.is_missing(volume)
                || relay.lacks_volume(node, &volume.location()).await?
            {
                lost.insert(volume.name.clone());
            }
        }
        Ok(lost)
    }
}

fn undecided_nodes(snapshot: &Snapshot) -> v1::FindLostVolumesResponse {
    let observed = snapshot.sources().observed;
    let silent = snapshot
        .state
        .nodes()
        .filter(|node| node.up && observed.nodes.get(&node.id).is_none_or(|seen| !seen.connected));
    let held = snapshot
        .published
        .iter()
        .flat_map(|published| &published.held)
        .flat_map(|held| &held.nodes);

    v1::FindLostVolumesResponse {
        groups: Vec::new(),
        silent_nodes: silent.map(|node| node.facts.hostname.to_string()).collect(),
        held_node_ids: held.map(ToString::to_string).collect(),
    }
}

fn group_lost(state: &State, mut lost: BTreeSet<VolumeName>) -> Vec<v1::LostVolumes> {
    let mut groups = Vec::new();
    while let Some(first) = lost.pop_first() {
        let Some(node) = state.volume(&first).and_then(|volume| volume.node) else { continue };
        let mut group = v1::LostVolumes {
            node: state.host(node),
            node_up: state.is_up(node),
            ..Default::default()
        };

        let mut volumes = state.linked_volumes(&first);
        volumes.retain(|volume| volume.name == first || lost.contains(&volume.name));
        for volume in &volumes {
            lost.remove(&volume.name);
            group.names.push(volume.name.to_string());
        }
        for (name, backup) in state.matching_backups(&volumes) {
            group.backups.push(v1::VolumeCopy::of_backup(state, name, backup));
        }
        groups.push(group);
    }
    groups
}
