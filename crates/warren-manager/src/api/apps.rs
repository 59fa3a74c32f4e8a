//! Calls that release, roll back, show and delete apps.

use super::actor::principal;
use super::problems::problems_of_app;
use super::release::{Prepared, parse_list, response};
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot};
use futures::TryFutureExt as _;
use futures::stream::BoxStream;
use std::collections::BTreeMap;
use tonic::{Request, Status};
use v1::apps_server::Apps;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::app::{App, AppChange, MEMBERS_MAX, Progress, Step};
use warren_core::objects::data_step::DataProgress;
use warren_core::objects::service::Actor;
use warren_core::rollout::later_gates_warning;
use warren_core::spec::{Advance, AppName, Protocol, ProxyProtocol, ServiceName, ServiceSpec};
use warren_wire::convert::{hazard, spec, text};
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, PlannedAction};

impl Apps for Api {
    type WatchReleaseStream = BoxStream<'static, Result<v1::WatchReleaseResponse, Status>>;

    async fn plan_release(
        &self,
        request: Request<v1::PlanReleaseRequest>,
    ) -> RpcResult<v1::PlanReleaseResponse> {
        let principal = principal(&request);
        let work = Box::pin(async move {
            let release = request.into_inner().release.unwrap_or_default();
            let prepared = self.prepare_release(release, &principal, None).await;
            let mut prepared = prepared.map_err(|error| error.below("release"))?;
            let kept_images = std::mem::take(&mut prepared.kept_images);

            let mut plan = plan(prepared)?;
            self.report_newer_images(&kept_images, &mut plan).await;
            Ok(plan)
        });
        self.call("PlanRelease", RESOLVE_CALL_TIMEOUT, work).await
    }

    async fn apply_release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> RpcResult<v1::ReleaseResponse> {
        let apply = |request, author: Author| async move {
            let prepared = Box::pin(self.prepare_release(request, &author.principal, None)).await?;
            let release = self.store_uploads(prepared, &author.principal).await?;
            self.commit_as(&author, release).await
        };
        let respond = |written: &Written| Ok(response(&written.applied));
        self.write("ApplyRelease", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn rollback_app(
        &self,
        request: Request<v1::RollbackAppRequest>,
    ) -> RpcResult<v1::ReleaseResponse> {
        let apply = |request: v1::RollbackAppRequest, author: Author| async move {
            let name = self.app_named(&request.app).await?;
            let command = rollback_command(&name, &request, author.by.clone());
            let consent = author.principal.consent(&request.accept)?;
            self.check_rollback(&author.principal, &name, &command, &consent)?;
            self.commit_as(&author, command.accepting(consent)).await
        };
        let respond = |written: &Written| Ok(response(&written.applied));
        self.write("RollbackApp", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn plan_rollback(
        &self,
        request: Request<v1::PlanRollbackRequest>,
    ) -> RpcResult<v1::PlanRollbackResponse> {
        let principal = principal(&request);
        let request = request.into_inner().rollback.unwrap_or_default();
        let work = Box::pin(async move {
            let snapshot = self.linearizable_read().await?;
            let name = &snapshot.state.app(&text("app", &request.app)?)?.name;
            let command = rollback_command(name, &request, principal.actor());
            let consent = principal.consent(&request.accept)?;
            let plan = self.check_rollback(&principal, name, &command, &consent)?;
            Ok(v1::PlanRollbackResponse {
                release: plan.release.map(|release| snapshot.sources().release(&release, &[])),
                hazards: hazard::render(&plan.hazards),
                last_release: snapshot.state.last_release_number(name),
            })
        });
        let work = work.map_err(|error: ApiError| error.below("rollback"));
        self.call("PlanRollback", CALL_TIMEOUT, work).await
    }

    async fn move_app(
        &self,
        request: Request<v1::MoveAppRequest>,
    ) -> RpcResult<v1::MoveAppResponse> {
        let apply = |request: v1::MoveAppRequest, author: Author| async move {
            let name = self.app_named(&request.app).await?;
            let change = AppChange::Move(super::lookup::node(&self.state(), &request.node_id)?.id);
            self.commit_as(&author, Command::ChangeApp { name, change, by: author.by.clone() })
                .await
        };
        let respond = |_: &Written| Ok(v1::MoveAppResponse {});
        self.write("MoveApp", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn set_stopped(
        &self,
        request: Request<v1::SetStoppedRequest>,
    ) -> RpcResult<v1::SetStoppedResponse> {
        let apply = |request: v1::SetStoppedRequest, author: Author| async move {
            let name = self.app_named(&request.app).await?;
            let services = parse_list("services", &request.services, MEMBERS_MAX)?;
            for service in self.state().services_of(&name) {
                self.may_change(&author.principal, service)?;
            }

            let change = AppChange::SetStopped { services, stopped: request.stopped };
            self.commit_as(&author, Command::ChangeApp { name, change, by: author.by.clone() })
                .await
        };
        let respond = |_: &Written| Ok(v1::SetStoppedResponse {});
        self.write("SetStopped", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn delete_app(
        &self,
        request: Request<v1::DeleteAppRequest>,
    ) -> RpcResult<v1::DeleteAppResponse> {
        let apply = |request: v1::DeleteAppRequest, author: Author| async move {
            let name = self.app_named(&request.app).await?;
            let by = author.by.clone();
            for service in self.state().services_of(&name) {
                self.may_change(&author.principal, service)?;
            }
            let removal = Command::ChangeApp { name, change: AppChange::Remove, by };
            self.commit_as(&author, removal.accepting(author.principal.consent(&request.accept)?))
                .await
        };
        let respond = |_: &Written| Ok(v1::DeleteAppResponse {});
        self.write("DeleteApp", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn get_app(&self, request: Request<v1::GetAppRequest>) -> RpcResult<v1::GetAppResponse> {
        self.read("GetApp", request, |snapshot, request| {
            let app = snapshot.state.app(&text("app", &request.app)?)?;
            Ok(v1::GetAppResponse { app: Some(self.render_app(snapshot, app, usize::MAX)) })
        })
        .await
    }

    async fn watch_release(
        &self,
        request: Request<v1::WatchReleaseRequest>,
    ) -> RpcResult<Self::WatchReleaseStream> {
        let v1::WatchReleaseRequest { app, number } = request.into_inner();
        let work = Box::pin(async move {
            let snapshot = self.linearizable_read().await?;
            let app = snapshot.state.app(&text("app", &app)?)?;
            let name = app.name.clone();
            if app.releases.last().is_none_or(|newest| newest.number < number) {
                return Err(ApiError::new(
                    Code::NotFound,
                    format!("{name} has no release {number}"),
                ));
            }

            // A release has nothing that only deployers may see.
            let may_deploy = false;
            let known = self.manager.known_certificates.clone();
            Ok(self.stream_changes(may_deploy, move |sources| {
                let releases = &sources.state.app(&name).ok()?.releases;
                // The number 0 selects the newest release.
                let index = releases.iter().rposition(|one| number == 0 || one.number == number)?;

                let is_last = index + 1 == releases.len();
                let problems =
                    if is_last { problems_of_app(sources, &known, &name) } else { Vec::new() };
                let release = sources.release(&releases[index], &problems);
                Some(v1::WatchReleaseResponse { release: Some(release) })
            }))
        });
        self.call("WatchRelease", CALL_TIMEOUT, work).await
    }

    async fn list_apps(
        &self,
        request: Request<v1::ListAppsRequest>,
    ) -> RpcResult<v1::ListAppsResponse> {
        self.read("ListApps", request, |snapshot, request| {
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                snapshot.state.apps(),
                |app| app.name.to_string(),
                |app| self.render_app(snapshot, app, 1),
            );
            Ok(v1::ListAppsResponse { apps: page.items, next_page_token: page.next_page_token })
        })
        .await
    }
}

impl Api {
    fn render_app(&self, snapshot: &Snapshot, app: &App, release_count: usize) -> v1::App {
        let sources = snapshot.sources();
        let problems = problems_of_app(&sources, &self.manager.known_certificates, &app.name);
        sources.app(app, release_count, &problems)
    }

    /// The name of an app that the caller can see.
    async fn app_named(&self, name: &str) -> Result<AppName, ApiError> {
        Ok(self.linearizable_read().await?.state.app(&text("app", name)?)?.name.clone())
    }
}

fn rollback_command(app: &AppName, request: &v1::RollbackAppRequest, by: Actor) -> Command {
    let v1::RollbackAppRequest { expect_release: expect, to, with_data, .. } = *request;
    Command::ChangeApp {
        name: app.clone(),
        change: AppChange::Rollback { expect, to, with_data },
        by,
    }
}

/// Compares a release with the services as they are. Starting it has changed nothing but their
/// `advance`.
pub(super) fn plan(prepared: Prepared) -> Result<v1::PlanReleaseResponse, ApiError> {
    let Prepared { app, before, state, result, mut warnings, hazards, .. } = prepared;
    let may_deploy = true;
    let planned_service =
        |name: &ServiceName, action: PlannedAction, new: Option<&ServiceSpec>| v1::PlannedService {
            name: name.to_string(),
            action: action.into(),
            old: before
                .service_named(name)
                .map(|service| spec::redacted(&service.spec, may_deploy)),
            new: new.map(|new| spec::redacted(new, may_deploy)),
            restores_data: new.is_some_and(|new| before.would_restore(new)),
        };

    let mut services = Vec::new();
    let mut snapshots = Vec::new();
    if let Some(release) = state.app(&app)?.releases.last()
        && result.changed
    {
        let saved = release.data.iter().filter(|(_, step)| step.progress == DataProgress::Pending);
        snapshots.extend(saved.map(|(name, _)| name.to_string()));

        for step in &release.steps {
            let name = &step.member.spec.name;
            let has_begun = step.progress != Progress::Pending;
            let new = match state.service_named(name) {
                Some(service) if has_begun => &service.spec,
                _ => &step.member.spec,
            };
            let action = match before.service_named(name).filter(|service| !service.deleting) {
                None => PlannedAction::Create,
                Some(old) if old.spec == *new && has_begun => PlannedAction::None,
                Some(old) if old.spec == *new && step.member.runs => PlannedAction::Run,
                Some(old) if old.spec == *new && step.is_restart => PlannedAction::Restart,
                Some(old) if has_begun && old.is_settled() && new.advance != Advance::Finished => {
                    PlannedAction::AdvanceLater
                }
                Some(_) => PlannedAction::Update,
            };

            warnings
                .extend(before.service_named(name).and_then(|old| later_gates_warning(old, new)));
            warnings.extend(client_address_warning(step, state.nodes().count()));
            services.push(planned_service(name, action, Some(new)));
        }
        services.extend(
            release.removed.iter().map(|name| planned_service(name, PlannedAction::Remove, None)),
        );
    }

    let volumes = new_volumes(&before, &state);
    Ok(v1::PlanReleaseResponse {
        new_volumes: volumes.nodes.into_iter().collect(),
        new_paths: volumes.paths.into_iter().collect(),
        unprotected: state.unprotected_data(&app),
        snapshots,
        number: result.number,
        last_release: before.last_release_number(&app),
        changed: result.changed,
        services,
        warnings,
        newer_images: Vec::new(),
        hazards: hazard::render(&hazards),
    })
}

/// The volumes that a release creates, by name.
#[derive(Default)]
struct NewVolumes {
    /// The hostnames of those that start empty.
    nodes: BTreeMap<String, String>,
    /// The paths of those that stand for one.
    paths: BTreeMap<String, String>,
}

fn new_volumes(before: &State, after: &State) -> NewVolumes {
    let mut new = NewVolumes::default();
    for volume in after.volumes().filter(|volume| before.volume(&volume.name).is_none()) {
        let name = volume.name.to_string();
        if let Some(path) = volume.path() {
            new.paths.insert(name, path.to_owned());
        } else if let Some(node) = volume.node
            && volume.used.is_none()
        {
            new.nodes.insert(name, after.host(node));
        }
    }
    new
}

/// Warns about the first new plain port of a step, whose tasks may trust private addresses.
fn client_address_warning(step: &Step, nodes: usize) -> Option<String> {
    let spec = &step.member.spec;
    let port = spec.publish.iter().find(|port| {
        let is_new = step.before.as_ref().is_none_or(|old| !old.publish.contains(port));
        let is_plain = !port.app_in(&spec.template).has_requests()
            && port.options.proxy_protocol == ProxyProtocol::Off;
        is_new && is_plain && port.address.is_none_or(|address| !address.is_loopback())
    })?;

    let accepts_ipv6 = port.address.is_none_or(|address| address.is_ipv6());
    let is_tcp = port.app_in(&spec.template).transport() == Protocol::Tcp;
    let clients = match (nodes > 1, accepts_ipv6) {
        (true, true) if is_tcp => {
            "connect to another node or over IPv6. If it trusts such addresses, add `proxy-protocol=send` in \
             `x-warren.publish`; `mode: host` only helps over IPv4"
        }
        (true, true) => "connect to another node or over IPv6; `mode: host` only helps over IPv4",
        (true, false) => {
            "connect to another node. If it trusts such addresses, publish the port with `mode: host`"
        }
        (false, true) => "use IPv6, as under Compose",
        (false, false) => return None,
    };
    Some(format!(
        "{} sees a private address for clients of port {} that {clients}",
        spec.name, port.port
    ))
}
