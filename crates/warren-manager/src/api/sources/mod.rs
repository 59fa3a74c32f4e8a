//! Calls that add, steer and show sources.

mod poll;

use super::actor::principal;
use super::rollouts::bounded;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, Look, RESOLVE_CALL_TIMEOUT, RpcResult, apps};
use crate::access::{Permission, Principal};
use poll::{POLL_TIMEOUT, failed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tonic::Request;
use warren_core::command::Command;
use warren_core::objects::secret::StoredContent;
use warren_core::objects::source::{Source, SourceChange, SourceSettings};
use warren_core::spec::{AppName, SPAN_MAX, ServiceName};
use warren_core::units::Span;
use warren_outbound::git::Repository;
use warren_wire::convert::{text, words};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;
use zeroize::Zeroizing;

impl v1::sources_server::Sources for Api {
    async fn add_source(
        &self,
        request: Request<v1::AddSourceRequest>,
    ) -> RpcResult<v1::AddSourceResponse> {
        let (name, fingerprints) = (request.get_ref().name.clone(), &OnceLock::new());
        let make = |asked: v1::AddSourceRequest, author: Author| async move {
            let (name, adopt) = (text("name", &asked.name)?, asked.adopt);
            let (settings, host_keys) = Box::pin(self.settings(&name, asked)).await?;
            fingerprints.get_or_init(|| host_keys);
            self.change_source(&author, name, SourceChange::Set { settings, adopt }).await
        };
        let show = |written: &Written| {
            let deploy_key =
                written.look.state.source(&text("name", &name)?)?.settings.deploy_key.clone();
            Ok(v1::AddSourceResponse {
                deploy_key,
                host_keys: fingerprints.get().cloned().unwrap_or_default(),
            })
        };
        self.write("AddSource", RESOLVE_CALL_TIMEOUT, request, make, show).await
    }

    async fn delete_source(
        &self,
        request: Request<v1::SourceRequest>,
    ) -> RpcResult<v1::DeleteSourceResponse> {
        let make = |asked: v1::SourceRequest, author: Author| async move {
            self.change_source(&author, text("name", &asked.name)?, SourceChange::Remove).await
        };
        self.write("DeleteSource", CALL_TIMEOUT, request, make, |_| Ok(v1::DeleteSourceResponse {}))
            .await
    }

    async fn list_sources(
        &self,
        request: Request<v1::ListSourcesRequest>,
    ) -> RpcResult<v1::ListSourcesResponse> {
        self.read("ListSources", request, |look, _| {
            Ok(v1::ListSourcesResponse {
                sources: look.state.sources().map(|it| self.show(look, it)).collect(),
            })
        })
        .await
    }

    async fn plan_source(
        &self,
        request: Request<v1::SourceRequest>,
    ) -> RpcResult<v1::PlanReleaseResponse> {
        let work = Box::pin(async move {
            let name = text("name", &request.get_ref().name)?;
            self.look().await?.state.source(&name)?;
            // Whatever its callers do, a source has one copy of its repository on the disk.
            let lock = self.manager.polls.lock(&name);
            let _held = lock.lock().await;
            let source = Arc::clone(self.state().source(&name)?);
            let prepared = self.prepare_head(&source).await?;
            let (state, mut plan) = (prepared.state.clone(), apps::plan(prepared)?);
            let (source, services) = (state.source(&name)?, state.services_of(&name));
            let left = services
                .map(|it| &it.spec.name)
                .filter(|it| !source.declares(it))
                .map(ToString::to_string);
            let left: Vec<_> =
                left.filter(|name| plan.services.iter().all(|it| it.name != *name)).collect();
            let orphan =
                |name| v1::PlannedService { name, action: "orphan".into(), ..Default::default() };
            plan.services.extend(left.into_iter().map(orphan));
            Ok(plan)
        });
        self.call("PlanSource", POLL_TIMEOUT, work).await
    }

    async fn sync_source(&self, request: Request<v1::SyncSourceRequest>) -> RpcResult<v1::Source> {
        let principal = principal(&request);
        let work = Box::pin(async move { self.sync(request.into_inner(), &principal).await });
        self.call("SyncSource", POLL_TIMEOUT, work).await
    }

    async fn steer_source(
        &self,
        request: Request<v1::SteerSourceRequest>,
    ) -> RpcResult<v1::Source> {
        let name = request.get_ref().name.clone();
        let make = |asked: v1::SteerSourceRequest, author: Author| async move {
            bounded("reason", &asked.reason)?;
            let change = match asked.action.as_str() {
                "pause" | "resume" => SourceChange::Pause(asked.action == "pause"),
                "retry" => SourceChange::Retry,
                "override" if asked.reason.trim().is_empty() => {
                    return Err(ApiError::field("reason", "is empty"));
                }
                "override" => SourceChange::Override(
                    Duration::from_millis(asked.for_ms).min(SPAN_MAX),
                    asked.reason,
                ),
                _ => {
                    return Err(ApiError::field(
                        "action",
                        "write pause, resume, retry or override",
                    ));
                }
            };
            self.change_source(&author, text("name", &asked.name)?, change).await
        };
        let show =
            |it: &Written| Ok(self.show(&it.look, it.look.state.source(&text("name", &name)?)?));
        self.write("SteerSource", CALL_TIMEOUT, request, make, show).await
    }
}

impl Api {
    async fn change_source(
        &self,
        author: &Author,
        name: AppName,
        change: SourceChange,
    ) -> Result<Written, ApiError> {
        self.commit(
            author,
            Command::ChangeSource { name, change: Box::new(change), by: author.by.clone() },
        )
        .await
    }

    /// Checks a source's settings and tries its repository. Also returns the fingerprints of an SSH host.
    async fn settings(
        &self,
        name: &AppName,
        asked: v1::AddSourceRequest,
    ) -> Result<(SourceSettings, String), ApiError> {
        let login = asked.login;
        words("login", &login, 16 << 10)?;
        let mut settings = SourceSettings {
            url: asked.url,
            branch: asked.branch,
            path: asked.path,
            credential: StoredContent(Vec::new()),
            deploy_key: String::new(),
            trust: asked.trust,
            env: asked.env,
            every: Duration::from_millis(asked.every_ms),
            allow_host: asked.allow_host,
            prune: asked.prune,
        };
        settings.check()?;
        if !settings.is_https() && !login.is_empty() {
            return Err(ApiError::field(
                "login",
                "SSH has no password: Warren creates a deploy key",
            ));
        }
        let (secrets, purpose, mut plain) =
            (&self.manager.secrets, Source::purpose(name), Zeroizing::new(login.into_bytes()));
        let state = self.look().await?.state;
        if let Some(old) =
            state.source(name).ok().map(|it| &it.settings).filter(|it| it.url == settings.url)
        {
            plain =
                if plain.is_empty() { secrets.unseal(&purpose, &old.credential)? } else { plain };
            settings.trust =
                if settings.trust.is_empty() { old.trust.clone() } else { settings.trust };
            settings.deploy_key.clone_from(&old.deploy_key);
        }
        let (repository, mut fingerprints) =
            (Repository::open(&settings, &plain).map_err(failed)?, String::new());
        if !settings.is_https() && plain.is_empty() {
            (*plain, settings.deploy_key) =
                repository.create_key(&format!("warren-{name}")).await.map_err(failed)?;
        }
        let unreachable = |error| failed(format!("{}: {error}", settings.url));
        match repository.head().await {
            Ok(_) if settings.is_https() => {}
            Err(error) if settings.is_https() || error.to_string().contains("key has changed") => {
                return Err(unreachable(error));
            }
            // A new deploy key has no access yet, but the attempt has recorded the host's key.
            tried => {
                (settings.trust, fingerprints) = repository
                    .host_keys()
                    .await
                    .map_err(|it| unreachable(tried.err().unwrap_or(it)))?
            }
        }
        Ok((
            SourceSettings { credential: secrets.seal(&purpose, &plain)?, ..settings },
            fingerprints,
        ))
    }

    async fn sync(
        &self,
        asked: v1::SyncSourceRequest,
        principal: &Principal,
    ) -> Result<v1::Source, ApiError> {
        let (name, look): (AppName, _) = (text("name", &asked.name)?, self.look().await?);
        let source = look.state.source(&name)?;
        if !asked.confirm.is_empty() && !principal.may(Permission::Deploy) {
            return Err(ApiError::new(
                Code::PermissionDenied,
                "deleting services needs the permission `deploy`",
            ));
        } else if source.is_paused {
            return Err(failed(format!("source {name} is paused"))
                .hint(format!("run `warren source resume {name}`")));
        } else if source.is_overridden(look.now) {
            let change = Box::new(SourceChange::Override(Duration::ZERO, "sync".to_owned()));
            self.agree(Command::ChangeSource { name: name.clone(), change, by: principal.actor() })
                .await?;
        }
        self.poll(&name, Some(&asked.confirm)).await?;
        let look = self.glance();
        Ok(self.show(&look, look.state.source(&name)?))
    }

    fn show(&self, look: &Look, source: &Source) -> v1::Source {
        let (name, poll, settings) =
            (&source.name, self.manager.polls.get(&source.name), &source.settings);
        let app = look.state.app(name).map(|app| look.sources().app(app, 1));
        let release = app
            .ok()
            .and_then(|mut app| app.releases.pop())
            .filter(|it| it.number == source.release);
        let overridden = source.overridden.as_ref().filter(|_| source.is_overridden(look.now));
        let (state, detail) = match (overridden, poll.error, source.held.iter().next(), release) {
            _ if source.is_paused => ("paused".to_owned(), String::new()),
            (Some((until, why)), ..) => {
                let left = Span(Duration::from_secs(until.since(look.now).as_secs()));
                ("overridden".to_owned(), format!("for another {left}: {why}"))
            }
            (_, Some(error), ..) => ("error".to_owned(), error),
            (_, _, Some((service, hold)), _) => ("held".to_owned(), held(name, service, &hold.why)),
            _ if source.is_stale => ("pending".to_owned(), String::new()),
            (.., Some(release)) if release.status != "succeeded" => {
                (release.status, release.failure)
            }
            _ => ("synced".to_owned(), String::new()),
        };
        let services =
            look.state.services_of(name).filter(|it| !it.deleting && source.applied.is_some());
        let orphaned =
            services.map(|service| &service.spec.name).filter(|name| !source.declares(name));
        v1::Source {
            name: name.to_string(),
            url: settings.url.clone(),
            branch: settings.branch.clone(),
            path: settings.path.clone(),
            commit: poll.head,
            applied: source
                .applied
                .as_ref()
                .map(|applied| applied.commit.clone())
                .unwrap_or_default(),
            release: source.release,
            state,
            detail,
            orphaned: orphaned.map(ToString::to_string).collect(),
            deploy_key: settings.deploy_key.clone(),
        }
    }

    /// A line for each source that doesn't follow its branch.
    pub(super) fn source_waits(&self, look: &Look) -> Vec<v1::Wait> {
        let sources = look.state.sources().map(|source| self.show(look, source));
        let stuck = sources
            .filter(|it| ["paused", "overridden", "error", "held"].contains(&it.state.as_str()));
        let wait = |it: v1::Source| {
            let reason =
                format!("source {}: {}", it.state, it.detail).trim_end_matches(": ").to_owned();
            v1::Wait { subject: it.name, reason, ..v1::Wait::default() }
        };
        stuck.map(wait).collect()
    }
}

fn held(source: &AppName, service: &ServiceName, why: &str) -> String {
    format!(
        "{service} was rolled back ({why}). Change or revert it, or run `warren source retry {source}`"
    )
}
