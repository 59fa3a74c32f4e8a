//! Calls that create, update, delete and show services.

use super::actor::{actor, principal};
use super::admission::Origin;
use super::feasibility::{check_capabilities, check_constraints};
use super::resolve::Lookup;
use super::rollouts::check_reason;
use super::update::Resolved;
use super::write::{Author, Written};
use super::{
    Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, files, lookup, plan, routes, update,
    versions,
};
use crate::access::{Permission, Principal};
use futures::TryFutureExt as _;
use futures::stream::BoxStream;
use std::sync::OnceLock;
use std::time::Duration;
use tonic::{Request, Status};
use v1::services_server::Services;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::hazard::HazardKind;
use warren_core::id::Generation;
use warren_core::objects::scaling::ScaleChange;
use warren_core::objects::service::Service;
use warren_core::rollout::{later_gates_warning, preview};
use warren_core::spec::{Mode, REPLICAS_MAX, SPAN_MAX, ServiceSpec};
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// Maximum attempts to apply an update under concurrent writes to the same service. Each failed
/// attempt means that one other writer succeeded.
const CONFLICTS_MAX: u32 = 8;

impl Services for Api {
    type WatchServiceStream = BoxStream<'static, Result<v1::WatchServiceResponse, Status>>;
    type WatchTrafficStream = BoxStream<'static, Result<v1::WatchTrafficResponse, Status>>;

    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        let apply = |request, author| self.create(request, author);
        let respond =
            |written: &Written| Ok(v1::CreateServiceResponse { service: Some(written.service()?) });
        self.write("CreateService", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let planned = &OnceLock::new();
        let apply = |request, author| self.update(request, author, planned);
        let respond = |written: &Written| update_response(written, planned.get().cloned());
        self.write("UpdateService", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn scale_service(
        &self,
        request: Request<v1::ScaleServiceRequest>,
    ) -> RpcResult<v1::ScaleServiceResponse> {
        let apply = |request, author| self.scale(request, author);
        let respond =
            |written: &Written| Ok(v1::ScaleServiceResponse { service: Some(written.service()?) });
        self.write("ScaleService", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn restart_service(
        &self,
        request: Request<v1::RestartServiceRequest>,
    ) -> RpcResult<v1::RestartServiceResponse> {
        let apply = |request: v1::RestartServiceRequest, author: Author| async move {
            let service =
                lookup::service(&self.linearizable_read().await?.state, &request.service_id)?.id;
            let by = author.by.clone();
            let consent = author.principal.consent(&request.accept)?;
            self.commit_as(&author, Command::RestartService { service, by }.accepting(consent))
                .await
        };
        let respond = |written: &Written| {
            Ok(v1::RestartServiceResponse { service: Some(written.service()?) })
        };
        self.write("RestartService", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn delete_service(
        &self,
        request: Request<v1::DeleteServiceRequest>,
    ) -> RpcResult<v1::DeleteServiceResponse> {
        let apply = |request: v1::DeleteServiceRequest, author: Author| async move {
            let service =
                lookup::service(&self.linearizable_read().await?.state, &request.service_id)?;
            self.may_change(&author.principal, &service)?;
            let removal = Command::DeleteService { service: service.id, by: author.by.clone() };
            self.commit_as(&author, removal.accepting(author.principal.consent(&request.accept)?))
                .await
        };
        let respond = |_: &Written| Ok(v1::DeleteServiceResponse {});
        self.write("DeleteService", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        self.read("GetService", request, |snapshot, request| {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            let sources = snapshot.sources();
            Ok(v1::GetServiceResponse {
                service: Some(snapshot.with_traffic(service.id, sources.service(&service))),
                tasks: sources.tasks_of(&service),
                waits: sources.waits(&service),
            })
        })
        .await
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        self.read("ListServices", request, |snapshot, request| {
            let sources = snapshot.sources();
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                snapshot.state.services(),
                |service| service.spec.name.to_string(),
                |service| snapshot.with_traffic(service.id, sources.service(service)),
            );
            Ok(v1::ListServicesResponse {
                services: page.items,
                next_page_token: page.next_page_token,
            })
        })
        .await
    }

    async fn watch_service(
        &self,
        request: Request<v1::WatchServiceRequest>,
    ) -> RpcResult<Self::WatchServiceStream> {
        let may_deploy = principal(&request).may(Permission::Deploy);
        let text = request.into_inner().service_id;
        let work = Box::pin(async move {
            let service = lookup::service(&self.linearizable_read().await?.state, &text)?;
            let id = service.id;

            Ok(self.stream_changes(may_deploy, move |sources| {
                let service = sources.state.service(id)?;
                Some(v1::WatchServiceResponse {
                    index: sources.state.applied().0,
                    service: Some(sources.service(service)),
                    tasks: sources.tasks_of(service),
                    waits: sources.waits(service),
                })
            }))
        });
        self.call("WatchService", CALL_TIMEOUT, work).await
    }

    async fn watch_traffic(
        &self,
        request: Request<v1::WatchTrafficRequest>,
    ) -> RpcResult<Self::WatchTrafficStream> {
        let text = request.into_inner().service_id;
        let work = Box::pin(async move { self.live_traffic(&text).await });
        self.call("WatchTraffic", CALL_TIMEOUT, work).await
    }

    async fn get_service_history(
        &self,
        request: Request<v1::GetServiceHistoryRequest>,
    ) -> RpcResult<v1::GetServiceHistoryResponse> {
        let principal = principal(&request);
        let work = Box::pin(self.service_history(request.into_inner(), principal));
        self.call("GetServiceHistory", CALL_TIMEOUT, work).await
    }

    async fn get_traffic_history(
        &self,
        request: Request<v1::GetTrafficHistoryRequest>,
    ) -> RpcResult<v1::GetTrafficHistoryResponse> {
        let text = request.into_inner().service_id;
        let work = Box::pin(async move { self.traffic_history(&text).await });
        self.call("GetTrafficHistory", CALL_TIMEOUT, work).await
    }

    async fn plan_rebalance(
        &self,
        request: Request<v1::PlanRebalanceRequest>,
    ) -> RpcResult<v1::RebalancePlan> {
        let service = request.into_inner().service_id;
        let work = Box::pin(async move { self.preview_rebalance(&service).await });
        self.call("PlanRebalance", CALL_TIMEOUT, work).await
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> RpcResult<v1::RebalancePlan> {
        let by = actor(&request);
        let service = request.into_inner().service_id;
        let work = Box::pin(async move { self.apply_rebalance(&service, &by).await });
        self.call("Rebalance", CALL_TIMEOUT, work).await
    }

    async fn get_service_version(
        &self,
        request: Request<v1::GetServiceVersionRequest>,
    ) -> RpcResult<v1::GetServiceVersionResponse> {
        self.read("GetServiceVersion", request, versions::one).await
    }

    async fn list_versions(
        &self,
        request: Request<v1::ListVersionsRequest>,
    ) -> RpcResult<v1::ListVersionsResponse> {
        self.read("ListVersions", request, versions::all).await
    }

    async fn plan_update(
        &self,
        request: Request<v1::PlanUpdateRequest>,
    ) -> RpcResult<v1::PlanUpdateResponse> {
        let principal = principal(&request);
        let plan = self.plan(request.into_inner(), principal);
        let work = Box::pin(plan.map_err(|error| error.below("update")));
        self.call("PlanUpdate", CALL_TIMEOUT, work).await
    }

    async fn validate_services(
        &self,
        request: Request<v1::ValidateServicesRequest>,
    ) -> RpcResult<v1::ValidateServicesResponse> {
        let principal = principal(&request);
        let mut last = String::new();
        let work = Box::pin(self.validate(request.into_inner(), &principal, &mut last));
        self.call("ValidateServices", RESOLVE_CALL_TIMEOUT, work).await.map_err(|status| {
            if last.is_empty() { status } else { warren_wire::status::with_service(&status, &last) }
        })
    }

    async fn list_profiles(
        &self,
        _request: Request<v1::ListProfilesRequest>,
    ) -> RpcResult<v1::ListProfilesResponse> {
        let work = std::future::ready(Ok(Self::profiles()));
        self.call("ListProfiles", CALL_TIMEOUT, work).await
    }

    async fn explain_route(
        &self,
        request: Request<v1::ExplainRouteRequest>,
    ) -> RpcResult<v1::ExplainRouteResponse> {
        self.read("ExplainRoute", request, routes::explain).await
    }

    async fn explain_service(
        &self,
        request: Request<v1::ExplainServiceRequest>,
    ) -> RpcResult<v1::ExplainServiceResponse> {
        self.read("ExplainService", request, |snapshot, request| {
            self.explain(snapshot, &request.service_id)
        })
        .await
    }
}

impl Api {
    async fn create(
        &self,
        request: v1::CreateServiceRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let consent = author.principal.consent(&request.accept)?;
        let state = self.linearizable_read().await?.state;
        let spec = self.new_spec(&author.principal, &state, request).await?;
        self.check_policy(None, &spec.template).await?;
        self.record_platforms(&spec.template).await?;
        self.authorize_new_secrets(&author.principal, &state, None, &spec).await?;
        let command = Command::CreateService { spec: Box::new(spec), by: author.by.clone() };
        self.commit_as(&author, command.accepting(consent)).await
    }

    /// Returns the spec of a new service, with its image resolved.
    pub(super) async fn new_spec(
        &self,
        principal: &Principal,
        state: &State,
        request: v1::CreateServiceRequest,
    ) -> Result<ServiceSpec, ApiError> {
        let mut spec = update::parse(&request.spec.unwrap_or_default())
            .map_err(|error| error.within("spec"))?;
        // Check the name early, so that no node resolves an image that won't be used.
        if let Some(service) = state.service_named(&spec.name) {
            return Err(name_taken(service));
        }

        self.admit(principal, state, Origin::Service, None, &spec)?;
        check_capabilities(state, &spec)?;
        state.check_mounts(&spec).map_err(|error| error.within("spec"))?;
        state.check_ports(&spec)?;
        self.check_route_secrets(state, &spec)?;
        files::pin(state, &mut spec.template)?;

        if !request.skip_resolve {
            let image = spec.template.image.clone();
            let pull = spec.template.pull;
            let field = "spec.image";
            spec.template.pinned = Some(self.resolve(field, &image, pull).await?);
            self.resolve_steps(&mut spec.template).await?;
        }
        Ok(spec)
    }

    /// Updates a service, and stores in `planned` what the update does.
    async fn update(
        &self,
        request: v1::UpdateServiceRequest,
        author: Author,
        planned: &OnceLock<v1::PlanUpdateResponse>,
    ) -> Result<Written, ApiError> {
        check_reason("reason", &request.reason)?;
        let consent = author.principal.consent(&request.accept)?;
        let id = lookup::service(&self.linearizable_read().await?.state, &request.service_id)?.id;

        // Unless the caller expects a generation, a conflict is retried on top of the other
        // writer's change.
        let is_unconditional = request.expect_generation == 0;
        let mut resolved = None;
        let mut attempt = 1;
        loop {
            let state = self.state();
            let service = state.service(id).ok_or(Rejection::NoService(id))?;
            let spec = self
                .resolved_spec(&author.principal, &state, service, &request, &mut resolved)
                .await?;
            self.check_policy(Some(service), &spec.template).await?;
            if attempt == 1 {
                self.authorize_new_secrets(&author.principal, &state, Some(&service.spec), &spec)
                    .await?;
                self.record_platforms(&spec.template).await?;
                self.try_new_metrics(&state, service, &spec).await?;
            }

            let expect = if is_unconditional {
                service.generation
            } else {
                Generation(request.expect_generation)
            };
            let ignores_freeze = consent.covers(HazardKind::IgnoresFreeze, spec.name.as_str());
            let per_second = None;
            let preview =
                preview(&state, service, &update::as_rolled_out(&spec), ignores_freeze, per_second);

            let warning = later_gates_warning(service, &spec).unwrap_or_default();

            let command = Command::UpdateService {
                service: id,
                expect,
                spec: Box::new(spec),
                by: author.by.clone(),
                cause: request.reason.clone(),
            };
            let may_retry = is_unconditional && attempt < CONFLICTS_MAX;
            match self.commit_as(&author, command.accepting(consent.clone())).await {
                Err(error) if error.code == Code::Aborted && may_retry => {
                    attempt += 1;
                }
                outcome => {
                    if let Ok(preview) = preview {
                        planned.get_or_init(|| v1::PlanUpdateResponse {
                            warning,
                            ..plan::render(&preview)
                        });
                    }
                    return outcome;
                }
            }
        }
    }

    /// Returns the spec that an update asks for, with its image resolved.
    pub(super) async fn resolved_spec(
        &self,
        principal: &Principal,
        state: &State,
        service: &Service,
        request: &v1::UpdateServiceRequest,
        resolved: &mut Option<Resolved>,
    ) -> Result<ServiceSpec, ApiError> {
        let names_image = !request.image.is_empty();
        let field = if names_image { "image" } else { "spec.image" };
        let mut spec = self.draft_spec(principal, state, service, request)?;
        if let Some((image, pull)) = update::resolution(&service.spec, &spec, names_image) {
            // Unpin the steps too, or a new version would run the old version's migration under the
            // same tag.
            for step in &mut spec.template.pre_start {
                step.pinned = None;
            }

            if request.skip_resolve {
                spec.template.pinned = None;
            } else if let Some(cached) = resolved.as_ref()
                && cached.image == image
                && cached.pull == pull
            {
                spec.template.pinned = Some(cached.pinned.clone());
            } else {
                let current = &service.spec.template;
                let pinned = if current.image.is_same_reference(&image) {
                    let running = current.pinned.as_ref();
                    self.resolve_again(field, &image, pull, running, Lookup::Refresh).await?
                } else {
                    self.resolve(field, &image, pull).await?
                };
                spec.template.pinned = Some(pinned.clone());
                *resolved = Some(Resolved { image, pull, pinned });
            }
        }
        if spec.template != service.spec.template && !request.skip_resolve {
            self.resolve_steps(&mut spec.template).await?;
        }

        // Without a rollout, one-off checks would make an unchanged spec look changed.
        if spec.template == service.spec.template {
            spec.update.once = None;
        }
        Ok(spec)
    }

    /// Returns the spec that an update asks for. Its image keeps the digest of the current one.
    pub(super) fn draft_spec(
        &self,
        principal: &Principal,
        state: &State,
        service: &Service,
        request: &v1::UpdateServiceRequest,
    ) -> Result<ServiceSpec, ApiError> {
        let mut spec = update::overlay(&service.spec, request)?;
        service.adapt(&mut spec);

        // Skip the check for a spec that was read at another generation: the command reports that
        // as a conflict.
        let is_unconditional = request.expect_generation == 0;
        let is_fresh = is_unconditional || request.expect_generation == service.generation.0;
        if let Some(seen) = &request.seen
            && is_fresh
        {
            update::check_seen(&service.spec, seen, &spec)?;
        }

        self.check_new_spec(principal, state, service, &spec)?;
        files::pin(state, &mut spec.template)?;
        Ok(spec)
    }

    /// Checks that the caller may give `service` this spec, and that the cluster can run it.
    pub(super) fn check_new_spec(
        &self,
        principal: &Principal,
        state: &State,
        service: &Service,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        self.admit(principal, state, Origin::Service, Some(service), spec)?;
        check_capabilities(state, spec)?;
        check_constraints(state, service, spec)?;
        state.check_mounts(spec).map_err(|error| error.within("spec"))?;
        state.check_ports(spec)?;
        if spec.routes != service.spec.routes {
            self.check_route_secrets(state, spec)?;
        }
        Ok(())
    }

    async fn scale(
        &self,
        request: v1::ScaleServiceRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let replicas = request.replicas;
        if replicas > REPLICAS_MAX {
            let problem =
                format!("{replicas} is above the limit of {REPLICAS_MAX} for one service");
            return Err(ApiError::field("replicas", problem));
        }

        let service = lookup::service(&self.linearizable_read().await?.state, &request.service_id)?;
        if !matches!(service.spec.mode, Mode::Replicated { .. }) {
            return Err(Rejection::NotScalable(service.spec.name.clone()).into());
        }
        // Check the writers again: a single task has exclusive access to its volume, which not
        // every strategy allows.
        let scaled = ServiceSpec { mode: Mode::Replicated { replicas }, ..service.spec.clone() };
        scaled.check_writers()?;

        let expect = (request.expect_generation != 0).then_some(request.expect_generation);
        let expect = expect.map(Generation);
        let service = service.id;
        let by = author.by.clone();
        let command = if request.for_ms > 0 {
            let span = Duration::from_millis(request.for_ms).min(SPAN_MAX);
            Command::Autoscale { service, change: ScaleChange::Fixed { replicas, span, by } }
        } else {
            Command::ScaleService { service, expect, replicas, by }
        };
        self.commit_as(&author, command.accepting(author.principal.consent(&request.accept)?)).await
    }
}

fn update_response(
    written: &Written,
    plan: Option<v1::PlanUpdateResponse>,
) -> Result<v1::UpdateServiceResponse, ApiError> {
    let mut response = v1::UpdateServiceResponse {
        service: Some(written.service()?),
        changed: true,
        plan,
        ..v1::UpdateServiceResponse::default()
    };

    match &written.applied {
        Applied::Service { changed, revision, rollout, .. } => {
            response.changed = *changed;
            response.version = revision.0;
            response.rollout_id = rollout.map(|id| id.to_string()).unwrap_or_default();
        }
        Applied::Queued { rollout, .. } => {
            response.queued = true;
            response.rollout_id = rollout.to_string();
        }
        Applied::Done
        | Applied::Node { .. }
        | Applied::File { .. }
        | Applied::Freeze { .. }
        | Applied::Revoked(_)
        | Applied::Transfer(_)
        | Applied::Run { .. }
        | Applied::Release { .. }
        | Applied::Tasks(_)
        | Applied::Rollout { .. } => {}
    }
    Ok(response)
}

fn name_taken(service: &Service) -> ApiError {
    let name = service.spec.name.clone();
    if service.deleting {
        Rejection::Deleting(name).into()
    } else {
        Rejection::NameTaken { name, id: service.id }.into()
    }
}
