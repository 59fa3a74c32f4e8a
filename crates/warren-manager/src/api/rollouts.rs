//! Calls that show and control rollouts.

use super::actor::principal;
use super::trial::try_despite_hazards;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot, lookup, scoped};
use crate::access::Permission;
use crate::leader::freeze::is_window;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::{Code, Request, Status};
use v1::rollouts_server::Rollouts;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection, RolloutAction};
use warren_core::hazard::Consent;
use warren_core::id::{RevisionNumber, RolloutId, ServiceId};
use warren_core::objects::service::{Revision, Service};
use warren_core::rollout::{Back, Promotion, REASON_BYTES_MAX};
use warren_core::spec::ServiceSpec;
use warren_core::units::Weight;
use warren_wire::status::ApiError;
use warren_wire::{convert, render, v1};

type RolloutStream = BoxStream<'static, Result<v1::WatchRolloutResponse, Status>>;

impl Rollouts for Api {
    type WatchRolloutStream = RolloutStream;

    async fn get_rollout(
        &self,
        request: Request<v1::GetRolloutRequest>,
    ) -> RpcResult<v1::GetRolloutResponse> {
        self.read("GetRollout", request, |snapshot, request| {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            let rollout = snapshot.rollout(&service, rollout_id(&request.rollout_id)?)?;
            Ok(v1::GetRolloutResponse { rollout: Some(rollout) })
        })
        .await
    }

    async fn watch_rollout(
        &self,
        request: Request<v1::WatchRolloutRequest>,
    ) -> RpcResult<Self::WatchRolloutStream> {
        let may_deploy = principal(&request).may(Permission::Deploy);
        let request = request.into_inner();
        let work = Box::pin(async move {
            let named = rollout_id(&request.rollout_id)?;
            let snapshot = self.linearizable_read().await?;
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            let id = service.id;

            let changes = self.stream_changes(may_deploy, move |sources| {
                let service = sources.state.service(id)?;
                let rollout = match named {
                    Some(named) => Some(sources.named_rollout(service, named)?),
                    None => sources.live_or_last(service),
                };
                Some(v1::WatchRolloutResponse { index: sources.state.applied().0, rollout })
            });
            let Some(named) = named else { return Ok(changes) };

            snapshot.rollout(&service, Some(named))?;
            let unknown = Rejection::UnknownRollout(service.spec.name.clone(), named);
            Ok(until_outcome(changes, unknown.into()))
        });
        self.call("WatchRollout", CALL_TIMEOUT, work).await
    }

    async fn list_rollouts(
        &self,
        request: Request<v1::ListRolloutsRequest>,
    ) -> RpcResult<v1::ListRolloutsResponse> {
        self.read("ListRollouts", request, |snapshot, request| {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            Ok(v1::ListRolloutsResponse { rollouts: snapshot.sources().rollouts(&service) })
        })
        .await
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::PauseRolloutRequest>,
    ) -> RpcResult<v1::PauseRolloutResponse> {
        let apply = |request: v1::PauseRolloutRequest, author: Author| async move {
            check_reason("reason", &request.reason)?;
            let pause = RolloutAction::Pause { reason: request.reason };
            self.steer(&request.service_id, &request.rollout_id, pause, &[], author).await
        };
        let respond =
            |written: &Written| Ok(v1::PauseRolloutResponse { rollout: Some(written.rollout()?) });
        self.write("PauseRollout", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::ResumeRolloutRequest>,
    ) -> RpcResult<v1::ResumeRolloutResponse> {
        let apply = |request: v1::ResumeRolloutRequest, author: Author| async move {
            check_reason("reason", &request.reason)?;
            let steer = RolloutAction::Resume { reason: request.reason };
            self.steer(&request.service_id, &request.rollout_id, steer, &request.accept, author)
                .await
        };
        let respond =
            |written: &Written| Ok(v1::ResumeRolloutResponse { rollout: Some(written.rollout()?) });
        self.write("ResumeRollout", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn promote_rollout(
        &self,
        request: Request<v1::PromoteRolloutRequest>,
    ) -> RpcResult<v1::PromoteRolloutResponse> {
        let apply = |request: v1::PromoteRolloutRequest, author: Author| async move {
            check_reason("reason", &request.reason)?;
            let how = promotion(&request)?;
            let steer = RolloutAction::Promote { how, step: request.step, reason: request.reason };
            self.steer(&request.service_id, &request.rollout_id, steer, &request.accept, author)
                .await
        };
        let respond = |written: &Written| {
            Ok(v1::PromoteRolloutResponse { rollout: Some(written.rollout()?) })
        };
        self.write("PromoteRollout", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn rollback_service(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::RollbackServiceResponse> {
        let apply = |request, author| self.rollback(request, author);
        self.write("RollbackService", CALL_TIMEOUT, request, apply, rolled_back).await
    }

    async fn retry_rollout(
        &self,
        request: Request<v1::RetryRolloutRequest>,
    ) -> RpcResult<v1::RetryRolloutResponse> {
        let apply = |request: v1::RetryRolloutRequest, author: Author| async move {
            check_reason("reason", &request.reason)?;
            let steer = RolloutAction::Retry { reason: request.reason };
            self.steer(&request.service_id, &request.rollout_id, steer, &[], author).await
        };
        let respond =
            |written: &Written| Ok(v1::RetryRolloutResponse { rollout: Some(written.rollout()?) });
        self.write("RetryRollout", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn approve_rollout(
        &self,
        request: Request<v1::ApproveRolloutRequest>,
    ) -> RpcResult<v1::ApproveRolloutResponse> {
        let principal = principal(&request);
        let apply = |request: v1::ApproveRolloutRequest, author: Author| async move {
            check_reason("comment", &request.comment)?;
            if request.rollout_id.is_empty() {
                let problem = "is empty: name the rollout that you have reviewed, as in r7";
                return Err(ApiError::field("rollout_id", problem));
            }

            let state = self.linearizable_read().await?.state;
            let service = lookup::service(&state, &request.service_id)?;
            let wanted = service.rollout.as_ref().and_then(|live| live.approval_wanted());
            let roles = wanted.map_or_else(Vec::new, |(_, rule)| principal.roles(&rule.roles));
            let steer =
                RolloutAction::Approve { roles, comment: request.comment, step: request.step };
            self.steer(&request.service_id, &request.rollout_id, steer, &[], author).await
        };
        let respond = |written: &Written| {
            Ok(v1::ApproveRolloutResponse { rollout: Some(written.rollout()?) })
        };
        self.write("ApproveRollout", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn set_freeze(
        &self,
        request: Request<v1::SetFreezeRequest>,
    ) -> RpcResult<v1::SetFreezeResponse> {
        let name = request.get_ref().service_id.clone();
        let apply = |request, author| self.freeze(request, author);
        let respond =
            |written: &Written| Ok(v1::SetFreezeResponse { replaced: written.freeze(&name) });
        self.write("SetFreeze", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_freezes(
        &self,
        request: Request<v1::ListFreezesRequest>,
    ) -> RpcResult<v1::ListFreezesResponse> {
        self.read("ListFreezes", request, |snapshot, _| {
            let state = &snapshot.state;
            let mut services: Vec<_> = state.services().collect();
            services.sort_by_key(|service| &service.spec.name);
            let all = state.freeze().map(|freeze| render::freeze(freeze, ""));
            let own = services.into_iter().filter_map(|service| {
                Some(render::freeze(service.frozen.as_ref()?, service.spec.name.as_str()))
            });
            Ok(v1::ListFreezesResponse { freezes: all.into_iter().chain(own).collect() })
        })
        .await
    }
}

impl Api {
    /// Sends a command to the rollout of a service.
    async fn steer(
        &self,
        service: &str,
        rollout: &str,
        steer: RolloutAction,
        accept: &[String],
        author: Author,
    ) -> Result<Written, ApiError> {
        let rollout = rollout_id(rollout)?;
        let service = lookup::service(&self.linearizable_read().await?.state, service)?.id;
        let by = author.by.clone();
        let consent = author.principal.consent(accept)?;
        let command = Command::SteerRollout { service, rollout, steer, by };
        self.check_scoped_return(&author, service, &command, &consent)?;
        self.commit_as(&author, command.accepting(consent)).await
    }

    async fn rollback(
        &self,
        request: v1::RollbackServiceRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        check_reason("reason", &request.reason)?;
        if request.now && request.gradual {
            let problem = "conflicts with now: set only one of them";
            return Err(ApiError::field("gradual", problem));
        }

        let consent = author.principal.consent(&request.accept)?;
        let state = self.linearizable_read().await?.state;
        let service = lookup::service(&state, &request.service_id)?;
        let rollout = rollout_id(&request.rollout_id)?;
        let to = (request.to_version != 0).then_some(RevisionNumber(request.to_version));
        if let Some(revision) = to.and_then(|to| service.revisions.get(&to))
            && !service.has_accepted(revision.number)
        {
            if request.gradual {
                let problem = format!(
                    "{} was never accepted, so it's released by its strategy's steps",
                    revision.number
                );
                return Err(ApiError::field("gradual", problem));
            }
            // The update expects the generation that was read here, so this still holds when it's
            // applied.
            if let Some(named) = rollout {
                service.check_latest(named)?;
            }
            let update = self
                .update_to_revision(&state, &service, revision, request.reason, &author)
                .await?;
            return self.commit_as(&author, update.accepting(consent)).await;
        }

        // For a scoped token, an administrator's update after the check below must not change the
        // target.
        let latest = service.latest_rollout().map(|latest| latest.id);
        let command = Command::RollbackService {
            service: service.id,
            rollout: if author.principal.scope().is_some() { rollout.or(latest) } else { rollout },
            to,
            back: if request.gradual { Back::Gradual } else { Back::Immediate },
            by: author.by.clone(),
            reason: request.reason,
        };
        self.check_scoped_return(&author, service.id, &command, &consent)?;
        self.commit_as(&author, command.accepting(consent)).await
    }

    /// Keeps a scoped token from returning to a version with a port or a mount that an
    /// administrator has removed since.
    fn check_scoped_return(
        &self,
        author: &Author,
        id: ServiceId,
        command: &Command,
        consent: &Consent,
    ) -> Result<(), ApiError> {
        let Some(scope) = author.principal.scope() else { return Ok(()) };
        let before = self.state();
        let mut after = State::clone(&before);
        try_despite_hazards(&mut after, command, consent)?;

        let Some((old, new)) = before.service(id).zip(after.service(id)) else { return Ok(()) };
        scoped::check_exposure(&scope, &before, Some(&old.spec), &new.spec)?;
        scoped::check_host_access(&old.spec, &new.spec, &self.open_paths)
    }

    /// The command that releases a kept revision that was never accepted. That's no way back but an
    /// update, with its role and its gates.
    async fn update_to_revision(
        &self,
        state: &State,
        service: &Service,
        revision: &Revision,
        reason: String,
        author: &Author,
    ) -> Result<Command, ApiError> {
        // A token that's scoped to apps only changes them through releases.
        if !author.principal.may(Permission::Deploy) || author.principal.scope().is_some() {
            let why = format!(
                "{} was never accepted, so releasing it is an update, which needs the permission `deploy` for the whole cluster",
                revision.number
            );
            let hint = format!(
                "see the accepted versions with `warren service history {}`",
                service.spec.name
            );
            return Err(ApiError::new(Code::PermissionDenied, why).hint(hint));
        }

        let spec = ServiceSpec {
            template: revision.template.clone(),
            placement: revision.placement.clone(),
            ..service.spec.clone()
        };
        let spec = spec.checked()?;
        self.check_new_spec(&author.principal, state, service, &spec)?;
        self.check_policy(Some(service), &spec.template).await?;
        self.authorize_new_secrets(&author.principal, state, Some(&service.spec), &spec).await?;

        Ok(Command::UpdateService {
            service: service.id,
            expect: service.generation,
            spec: Box::new(spec),
            by: author.by.clone(),
            cause: reason,
        })
    }

    async fn freeze(
        &self,
        request: v1::SetFreezeRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        check_reason("reason", &request.reason)?;
        if request.frozen && request.reason.trim().is_empty() {
            let problem = "is empty: give a reason, so that others know why their rollouts wait";
            return Err(ApiError::field("reason", problem));
        }

        let state = self.linearizable_read().await?.state;
        let (service, current) = match request.service_id.as_str() {
            "" => (None, state.freeze().cloned()),
            text => {
                let service = lookup::service(&state, text)?;
                (Some(service.id), service.frozen.clone())
            }
        };

        let reason = request.frozen.then_some(request.reason);
        // A freeze by a person replaces one by a freeze window, but not one by another person.
        let seen = current.filter(|current| !request.frozen || is_window(current));
        let by = author.by.clone();
        self.commit_as(&author, Command::SetFreeze { service, reason, by, seen }).await
    }
}

impl Snapshot {
    /// Returns the rollout `id` of a service. Without an ID: the current rollout or, if there is
    /// none, the last one.
    pub(super) fn rollout(
        &self,
        service: &Service,
        id: Option<RolloutId>,
    ) -> Result<v1::Rollout, ApiError> {
        let missing = || Rejection::NoRollout {
            name: service.spec.name.clone(),
            last: String::new(),
            instead: "start one with `warren service update`".to_owned(),
        };
        let sources = self.sources();
        let found = match id {
            Some(id) => sources
                .named_rollout(service, id)
                .ok_or_else(|| Rejection::UnknownRollout(service.spec.name.clone(), id)),
            None => sources.live_or_last(service).ok_or_else(missing),
        };
        Ok(found?)
    }
}

fn rolled_back(written: &Written) -> Result<v1::RollbackServiceResponse, ApiError> {
    let dropped = match &written.applied {
        Applied::Rollout { dropped: Some(of), .. } => of.to_string(),
        _ => String::new(),
    };
    let changed = !matches!(written.applied, Applied::Service { changed: false, .. });
    Ok(v1::RollbackServiceResponse { rollout: Some(written.rollout()?), dropped, changed })
}

/// Parses the field `rollout_id`, which may be empty.
fn rollout_id(text: &str) -> Result<Option<RolloutId>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error| ApiError::field("rollout_id", error))
}

/// Ends the stream of one rollout after its outcome, or with `unknown` if it's gone before that.
fn until_outcome(changes: RolloutStream, unknown: ApiError) -> RolloutStream {
    let messages = stream::try_unfold(Some(changes), move |changes| {
        let unknown = unknown.clone();
        async move {
            let Some(mut changes) = changes else { return Ok::<_, Status>(None) };
            let message = changes.try_next().await?.unwrap_or_default();
            let has_ended = message.rollout.as_ref().ok_or(unknown)?.has_ended();
            Ok(Some((message, if has_ended { None } else { Some(changes) })))
        }
    });
    messages.boxed()
}

fn promotion(request: &v1::PromoteRolloutRequest) -> Result<Promotion, ApiError> {
    match (request.to_percent, request.full) {
        (Some(_), true) => {
            Err(ApiError::field("full", "conflicts with to_percent: set only one of them"))
        }
        (None, true) => Ok(Promotion::Full),
        (None, false) => Ok(Promotion::Next),
        (Some(percent), false) => {
            let weight = u16::try_from(percent).ok().and_then(|percent| percent.checked_mul(10));
            let weight = weight.and_then(Weight::from_per_mille);
            let problem = || format!("{percent} is not a percentage: write 1 to 100");
            let weight = weight.ok_or_else(|| ApiError::field("to_percent", problem()))?;
            Ok(Promotion::To(weight))
        }
    }
}

/// Checks the length of a string that's stored with a rollout.
pub(super) fn check_reason(field: &str, text: &str) -> Result<(), ApiError> {
    Ok(convert::validate_text(field, text, REASON_BYTES_MAX)?)
}
