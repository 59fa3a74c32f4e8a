//! Mutating calls. The response shows the object as it was right after the change. A request with
//! an ID is idempotent: it's applied once, and every retry gets the original result.

use super::actor::principal;
use super::{Api, RpcResult, Snapshot, dashboard, lookup, propose_error};
use crate::access::{Permission, Principal};
use std::cell::Cell;
use std::time::Duration;
use warren_core::command::request::Request;
use warren_core::command::{Applied, Command, Record, Rejection};
use warren_core::feature_level::FeatureLevel;
use warren_core::objects::secret::StoredFile;
use warren_core::objects::service::{Actor, Service};
use warren_wire::request::{InvalidRequestId, Message, REQUEST_ID, RequestId};
use warren_wire::status::{ApiError, Code};
use warren_wire::{convert, render, v1};

tokio::task_local! {
    /// How far the current mutating call has come.
    static STAGE: Cell<Stage>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Started,
    /// It has read the state without a barrier.
    Unconfirmed,
    Proposed,
}

/// Whether a read needs no barrier, because it prepares a change on a manager that `leads`. The
/// commit proves that it still did, so a barrier would only add a round trip to every write.
pub(super) fn defers_barrier(leads: bool) -> bool {
    if !leads {
        return false;
    }

    let deferred = STAGE.try_with(|stage| {
        if stage.get() == Stage::Proposed {
            return false;
        }
        stage.set(Stage::Unconfirmed);
        true
    });
    // Outside a mutating call, there is no stage.
    deferred.unwrap_or(false)
}

/// The author of a change.
#[derive(Clone, Debug)]
pub(super) struct Author {
    /// The caller with their permissions.
    pub(super) principal: Principal,
    /// The caller's name and address.
    pub(super) by: Actor,
    /// The request, if it has an id.
    request: Option<Request>,
}

impl Author {
    /// Reads the author of `request`, which calls `method`.
    ///
    /// # Errors
    /// The request id is invalid, or the request has more than one.
    fn of<M: Message>(method: &str, request: &tonic::Request<M>) -> Result<Self, ApiError> {
        let principal = principal(request);
        let by = principal.actor();

        let mut ids = request.metadata().get_all(REQUEST_ID).iter();
        let request = match (ids.next(), ids.next()) {
            (None, _) => None,
            (Some(id), None) => {
                let id = id.to_str().map_err(|_| InvalidRequestId);
                let id = id.and_then(str::parse::<RequestId>);
                let id = id.map_err(|error| ApiError::field(REQUEST_ID, error))?;
                Some(id.request(&by.name, method, request.get_ref()))
            }
            (Some(_), Some(_)) => {
                return Err(ApiError::field(REQUEST_ID, "is set twice: a request has one id"));
            }
        };
        Ok(Self { principal, by, request })
    }
}

/// A change that was committed.
pub(super) struct Written {
    /// The result of the command.
    pub(super) applied: Applied,
    /// The changed object, as it was right after the command.
    record: Option<Record>,
    /// The state right after the change, or a later one.
    pub(super) snapshot: Snapshot,
}

impl Written {
    /// The changed service.
    pub(super) fn service(&self) -> Result<v1::Service, ApiError> {
        Ok(self.snapshot.sources().service(self.service_record()?))
    }

    /// The rollout that was started or acted on. A retry returns the same one, even if it has since
    /// ended.
    pub(super) fn rollout(&self) -> Result<v1::Rollout, ApiError> {
        let id = match &self.applied {
            Applied::Rollout { id, .. } | Applied::Queued { rollout: id, .. } => Some(*id),
            Applied::Service { rollout, .. } => *rollout,
            _ => None,
        };
        self.snapshot.rollout(self.service_record()?, id)
    }

    fn service_record(&self) -> Result<&Service, ApiError> {
        match &self.record {
            Some(Record::Service(service)) => Ok(service),
            Some(Record::Node(_) | Record::File(_)) | None => Err(gone()),
        }
    }

    /// The previous freeze of `service` or, if `service` is empty, of all services.
    pub(super) fn freeze(&self, service: &str) -> Option<v1::Freeze> {
        match &self.applied {
            Applied::Freeze { replaced: Some(freeze) } => {
                let service = lookup::service(&self.snapshot.state, service).ok();
                let name = service.map(|service| service.spec.name.to_string());
                Some(render::freeze(freeze, &name.unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// The changed node.
    pub(super) fn node(&self) -> Result<v1::Node, ApiError> {
        match &self.record {
            Some(Record::Node(node)) => Ok(self.snapshot.node(node)),
            Some(Record::Service(_) | Record::File(_)) | None => Err(gone()),
        }
    }

    /// The changed secret or config.
    pub(super) fn file(&self) -> Result<v1::FileInfo, ApiError> {
        let file: &StoredFile = match &self.record {
            Some(Record::File(file)) => file,
            Some(Record::Service(_) | Record::Node(_)) | None => return Err(gone()),
        };
        Ok(convert::file::info(&self.snapshot.state, file))
    }
}

/// The error for a retried request whose object has since been deleted.
fn gone() -> ApiError {
    ApiError::new(Code::NotFound, "the request succeeded, but what it changed no longer exists")
}

impl Api {
    /// Handles a mutating call. `apply` applies the change, and `respond` builds the response, both
    /// for the original request and for retries. The retry of a committed request skips `apply`, so
    /// anything that `apply` leaves for `respond` in a `OnceLock` is then missing.
    pub(super) async fn write<M, W, T>(
        &self,
        method: &'static str,
        limit: Duration,
        request: tonic::Request<M>,
        apply: impl FnOnce(M, Author) -> W + Send,
        respond: impl FnOnce(&Written) -> Result<T, ApiError> + Send,
    ) -> RpcResult<T>
    where
        M: Message,
        W: Future<Output = Result<Written, ApiError>> + Send,
    {
        let work = Box::pin(async {
            let author = Author::of(method, &request)?;
            if let Some(earlier) = self.earlier_result(&author) {
                return respond(&earlier?);
            }

            let written =
                match self.with_leader_check(apply(request.into_inner(), author.clone())).await {
                    Ok(written) => written,
                    // A concurrent duplicate of the request may have succeeded in the meantime.
                    Err(error) => self.earlier_result(&author).unwrap_or(Err(error))?,
                };
            respond(&written)
        });
        self.call(method, limit, work).await
    }

    /// Runs a change. A refusal may rest on a stale read, so it only stands once a barrier has
    /// confirmed the leader.
    async fn with_leader_check(
        &self,
        change: impl Future<Output = Result<Written, ApiError>>,
    ) -> Result<Written, ApiError> {
        let change = async { (change.await, STAGE.with(Cell::get)) };
        let (result, stage) = STAGE.scope(Cell::new(Stage::Started), change).await;
        if stage == Stage::Unconfirmed {
            self.linearizable_read().await?;
        }
        result
    }

    /// Commits a command, at most once per request ID. Rejects it if the caller may not change the
    /// dashboard's service.
    pub(super) async fn commit_as(
        &self,
        author: &Author,
        command: Command,
    ) -> Result<Written, ApiError> {
        let state = self.state();
        dashboard::check(&author.principal, &state, &command)?;

        let level = state.cluster().map_or(FeatureLevel::FIRST, |cluster| cluster.level);
        if command.level() > level {
            let message = "some nodes run a version of Warren that doesn't support this yet";
            let hint = "upgrade them first: `warren cluster info` lists them";
            return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
        }

        let command = match author.request.clone() {
            Some(request) => Command::Once { request, command: Box::new(command) },
            None => command,
        };
        let _ = STAGE.try_with(|stage| stage.set(Stage::Proposed));
        let outcome = self.manager.raft.write(command).await.map_err(propose_error)?;
        let (applied, record) = outcome?;

        let snapshot =
            Snapshot { may_deploy: author.principal.may(Permission::Deploy), ..self.local_read() };
        Ok(Written { applied, record, snapshot })
    }

    /// Returns the result of an earlier request with the same id.
    fn earlier_result(&self, author: &Author) -> Option<Result<Written, ApiError>> {
        let snapshot =
            Snapshot { may_deploy: author.principal.may(Permission::Deploy), ..self.local_read() };
        let outcome = snapshot.state.outcome(author.request.as_ref()?)?;
        Some(outcome.map_err(Rejection::into).map(|applied| {
            let record = snapshot.state.record_of(&applied);
            Written { applied, record, snapshot }
        }))
    }
}
