//! Parses and authorizes the calls that start or cancel a transfer. Core checks whether it's
//! possible.

use super::host::HOST_HINT;
use super::trial::try_on;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot, lookup, scoped};
use crate::access::{Permission, Principal, scope};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::Request;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::hazard::Consent;
use warren_core::id::{CopyId, NodeId};
use warren_core::objects::app::Release;
use warren_core::objects::transfer::{DataSource, ITEMS_MAX, TransferChange, TransferRequest};
use warren_core::scheduler::rank_new_homes;
use warren_core::spec::{PAUSE_DEFAULT, PAUSE_MAX, VolumeName};
use warren_core::units::Span;
use warren_wire::convert::text;
use warren_wire::request::Message;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// Enough for a database to shut down cleanly.
const DOWNTIME_DEFAULT: Duration = Duration::from_mins(2);
const DOWNTIME_MAX: Duration = Duration::from_hours(1);
/// How many nodes are tried for a move that names none. Each costs a dry run.
const NODES_TRIED: usize = 32;
/// Linux's `PATH_MAX`.
const SOURCE_BYTES_MAX: usize = 4096;

/// Who makes a call.
pub(super) struct Caller<'a> {
    api: &'a Api,
    principal: &'a Principal,
    /// The part of the state that they may see.
    visible: &'a State,
}

impl Api {
    /// Refuses a rollback with data that the caller couldn't restore by hand.
    pub(super) fn may_restore_data(
        &self,
        principal: &Principal,
        state: &Arc<State>,
        rollback: &Release,
    ) -> Result<(), ApiError> {
        if !principal.may(Permission::Deploy) {
            return Err(ApiError::new(
                Code::PermissionDenied,
                "rolling back data needs the role `deployer`",
            ));
        }

        let visible = scope::restrict(scope::current().as_deref(), Arc::clone(state));
        let caller = Caller { api: self, principal, visible: &visible };
        for (name, step) in rollback.data.iter().filter(|(_, step)| step.is_required) {
            if let Some(id) = step.snapshot {
                caller.may_restore(name, id)?;
            }
        }
        Ok(())
    }

    /// Commits the change that `parse` makes of a request.
    pub(super) async fn change_transfer<M: Message + Send>(
        &self,
        method: &'static str,
        request: Request<M>,
        parse: fn(&Caller<'_>, M) -> Result<TransferChange, ApiError>,
    ) -> RpcResult<v1::TransferResponse> {
        self.change_transfer_accepting(method, request, parse, Consent::default()).await
    }

    /// The same for a change that can have hazards.
    pub(super) async fn change_transfer_accepting<M: Message + Send>(
        &self,
        method: &'static str,
        request: Request<M>,
        parse: fn(&Caller<'_>, M) -> Result<TransferChange, ApiError>,
        consent: Consent,
    ) -> RpcResult<v1::TransferResponse> {
        let apply = |request: M, author: Author| async move {
            let state = self.linearizable_read().await?.state;
            let change = parse(
                &Caller { api: self, principal: &author.principal, visible: &state },
                request,
            )?;
            let command = Command::ChangeTransfer { change, by: author.by.clone() };
            self.commit_as(&author, command.accepting(consent)).await
        };

        let respond = |written: &Written| {
            let Applied::Transfer(id) = written.applied else {
                return Err(ApiError::new(Code::Internal, "the command changed no transfer"));
            };
            Ok(v1::TransferResponse { transfer: Some(written.snapshot.transfer(id)?) })
        };
        self.write(method, CALL_TIMEOUT, request, apply, respond).await
    }
}

impl Snapshot {
    /// Renders one transfer.
    pub(super) fn transfer(&self, id: CopyId) -> Result<v1::Transfer, ApiError> {
        match self.state.transfer(id) {
            Some(transfer) => Ok(self.sources().transfer(transfer)),
            None => Err(ApiError::new(Code::NotFound, format!("there is no transfer {id}"))
                .hint("if it has ended, `warren events` says how")),
        }
    }
}

pub(super) fn snapshot(
    caller: &Caller<'_>,
    request: v1::SnapshotVolumesRequest,
) -> Result<TransferChange, ApiError> {
    let to = caller.target_node(&request.node_id)?;
    let limit = if caller.is_scoped() { PAUSE_DEFAULT } else { PAUSE_MAX };
    let max_pause = duration("max_pause_ms", request.max_pause_ms, limit)?;

    let mut volumes = BTreeSet::new();
    for name in &request.names {
        volumes.insert(caller.existing_volume(name)?);
    }
    Rejection::limit("volumes in a transfer", volumes.len(), ITEMS_MAX)?;

    // Another node may be less trusted, and a path may be large enough to fill Docker's disk.
    for name in &volumes {
        if to.is_some() || caller.visible.volume(name).is_some_and(|volume| volume.path().is_some())
        {
            caller.may_change(name)?;
        }
    }

    let max_pause = max_pause.unwrap_or_else(|| caller.visible.max_pause(&volumes));
    Ok(TransferChange::Start(TransferRequest::Snapshot { volumes, to, max_pause }))
}

pub(super) fn back_up(
    caller: &Caller<'_>,
    request: v1::BackUpVolumeRequest,
) -> Result<TransferChange, ApiError> {
    let volume = caller.existing_volume(&request.name)?;

    // It pauses the writers of the whole group.
    let state = caller.api.state();
    for member in state.volume(&volume).into_iter().flat_map(|first| state.backup_group(first)) {
        caller.existing_volume(member.name.as_str())?;
    }
    Ok(TransferChange::Start(TransferRequest::Backup(volume)))
}

pub(super) fn verify(
    caller: &Caller<'_>,
    request: v1::VerifyBackupRequest,
) -> Result<TransferChange, ApiError> {
    Ok(TransferChange::Start(TransferRequest::Verification(caller.existing_volume(&request.name)?)))
}

pub(super) fn restore(
    caller: &Caller<'_>,
    request: v1::RestoreVolumeRequest,
) -> Result<TransferChange, ApiError> {
    let to = caller.target_node(&request.node_id)?;
    Rejection::limit("volumes in a transfer", request.copy_ids.len(), ITEMS_MAX)?;

    let mut copies = BTreeMap::new();
    for (name, id) in &request.copy_ids {
        let volume = text("copy_ids", name)?;
        let id = text("copy_ids", id)?;
        caller.may_restore(&volume, id)?;
        copies.insert(volume, id);
    }

    let mut new_name = None;
    if !request.new_name.is_empty() {
        scoped::require(!caller.is_scoped(), "create volumes")?;
        let name = text("new_name", &request.new_name)?;
        caller.may_change(&name)?;
        new_name = Some(name);
    }

    let accepts_loss = request.accept_loss;
    if new_name.is_none() && (to.is_some() || accepts_loss) {
        caller.may_move_apps(&copies.keys().collect::<Vec<_>>())?;
    }
    Ok(TransferChange::Start(TransferRequest::Restore { copies, new_name, to, accepts_loss }))
}

pub(super) fn import(
    caller: &Caller<'_>,
    request: v1::ImportVolumeRequest,
) -> Result<TransferChange, ApiError> {
    let volume = text("name", &request.name)?;
    if !caller.principal.may(Permission::Host) {
        let why = "an import can read anything on a node, so it needs the permission `host`";
        return Err(ApiError::new(Code::PermissionDenied, why).hint(HOST_HINT));
    }

    let from = lookup::node(caller.visible, &request.node_id)?.id;
    let source = parse_source(request.data_source)?;
    Ok(TransferChange::Start(TransferRequest::Import {
        volume,
        from,
        source,
        accepts_loss: request.accept_loss,
    }))
}

pub(super) fn relocate(
    caller: &Caller<'_>,
    request: v1::MoveVolumeRequest,
) -> Result<TransferChange, ApiError> {
    let volume = caller.existing_volume(&request.name)?;
    let max_downtime = duration("max_downtime_ms", request.max_downtime_ms, DOWNTIME_MAX)?
        .unwrap_or(DOWNTIME_DEFAULT);

    let linked = caller.visible.volumes_moving_with(&volume);
    Rejection::limit("volumes in a transfer", linked.len(), ITEMS_MAX)?;
    for moving in &linked {
        caller.may_change(&moving.name)?;
    }
    caller.may_move_apps(&linked.iter().map(|moving| &moving.name).collect::<Vec<_>>())?;

    let move_to = |to| {
        TransferChange::Start(TransferRequest::Move { volume: volume.clone(), to, max_downtime })
    };
    if let Some(to) = caller.target_node(&request.node_id)? {
        return Ok(move_to(to));
    }

    let mut first_error = None;
    for to in rank_new_homes(caller.visible, &volume).into_iter().take(NODES_TRIED) {
        let trial = Command::ChangeTransfer { change: move_to(to), by: caller.principal.actor() };
        match try_on(&mut caller.visible.clone(), trial) {
            Ok(_) => return Ok(move_to(to)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    if let Some(error) = first_error {
        return Err(error.into());
    }
    let no_node = "no other node is up and active: see `warren node ls`";
    Err(ApiError::new(Code::FailedPrecondition, no_node))
}

pub(super) fn cancel(
    caller: &Caller<'_>,
    request: v1::CancelTransferRequest,
) -> Result<TransferChange, ApiError> {
    let volume = text("name", &request.name)?;
    let Some(transfer) = caller.visible.any_transfer_of(&volume) else {
        return Err(ApiError::new(
            Code::FailedPrecondition,
            format!("nothing is copying volume {volume}"),
        ));
    };

    if transfer.by.name != caller.principal.actor().name {
        scoped::require(!caller.is_scoped(), "cancel what somebody else has started")?;
        if transfer.switches() {
            if !caller.principal.may(Permission::Deploy) {
                let why = format!("cancelling this {} needs the role `deployer`", transfer.kind);
                return Err(ApiError::new(Code::PermissionDenied, why));
            }
            caller.may_change(&volume)?;
        }
    }
    Ok(TransferChange::Cancel(volume))
}

impl Caller<'_> {
    fn is_scoped(&self) -> bool {
        self.principal.scope().is_some()
    }

    fn existing_volume(&self, name: &str) -> Result<VolumeName, ApiError> {
        let name = text("name", name)?;
        let Some(volume) = self.visible.volume(&name) else {
            return Err(Rejection::NoVolume(name).into());
        };

        // A transfer would pause or stop the other app's tasks.
        if self.is_scoped()
            && let Some(app) = &volume.app
        {
            let is_shared = self.api.state().is_mounted_outside(app, &name);
            scoped::require(!is_shared, format_args!("copy {name}, which another app mounts"))?;
        }
        Ok(name)
    }

    fn may_restore(&self, volume: &VolumeName, id: CopyId) -> Result<(), ApiError> {
        self.api.may_use_copy(self.principal, self.visible, volume, id)?;

        // Another app may have taken over the name since the copy was made.
        if self.is_scoped() {
            self.existing_volume(volume.as_str())?;
        }
        Ok(())
    }

    fn target_node(&self, name: &str) -> Result<Option<NodeId>, ApiError> {
        if name.is_empty() {
            return Ok(None);
        }
        scoped::require(!self.is_scoped(), "choose the node for a copy")?;
        Ok(Some(lookup::node(self.visible, name)?.id))
    }

    /// An app that's tied to a node follows its volumes with all of its services, even those that
    /// mount none.
    fn may_move_apps(&self, volumes: &[&VolumeName]) -> Result<(), ApiError> {
        let state = self.api.state();
        for app in state.tied_apps_with(volumes) {
            for service in state.services_of(app) {
                self.api.may_place(self.principal, service)?;
            }
        }
        Ok(())
    }

    fn may_change(&self, volume: &VolumeName) -> Result<(), ApiError> {
        self.api.may_change_volume(self.principal, &self.api.state(), volume)
    }
}

fn duration(field: &str, ms: Option<u64>, limit: Duration) -> Result<Option<Duration>, ApiError> {
    let duration = ms.map(Duration::from_millis);
    if duration.is_some_and(|duration| duration.is_zero() || duration > limit) {
        return Err(ApiError::field(
            field,
            format!("must be more than 0s, and at most {}", Span(limit)),
        ));
    }
    Ok(duration)
}

fn parse_source(source: String) -> Result<DataSource, ApiError> {
    if source.len() > SOURCE_BYTES_MAX || source.contains(char::is_control) {
        return Err(ApiError::field("data_source", "is too long, or has control characters"));
    }
    if source.starts_with('/') {
        return Ok(DataSource::Directory(source));
    }

    // The name becomes part of a URL of the engine's API.
    let is_name = source.starts_with(|first: char| first.is_ascii_alphanumeric())
        && source.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter));
    if !is_name {
        return Err(ApiError::field(
            "data_source",
            "write an absolute path on the node, or the name of a Docker volume",
        ));
    }
    Ok(DataSource::ForeignVolume(source))
}
