//! Calls that add, steer and show sources, and the release path that their poller submits commits
//! to.

use super::actor::principal;
use super::rollouts::check_reason;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot, apps};
use crate::access::{Permission, Principal};
use crate::sources::{
    POLL_TIMEOUT, ReleaseClient, SourceCommit, failed_precondition, held_message,
};
use async_trait::async_trait;
use std::sync::OnceLock;
use std::time::Duration;
use tonic::Request;
use warren_core::command::Command;
use warren_core::objects::secret::StoredContent;
use warren_core::objects::source::{Source, SourceChange, SourceSettings};
use warren_core::spec::{AppName, Image, PinnedImage, PullPolicy, SPAN_MAX};
use warren_core::units::Span;
use warren_outbound::git::{Repository, has_host_key_changed};
use warren_wire::convert::{text, validate_text};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, PlannedAction, ReleaseStatus, SourceAction, SourceState};
use zeroize::Zeroizing;

/// A source's settings, after its repository has been tried.
struct CheckedSettings {
    settings: SourceSettings,
    /// The fingerprints of an SSH host's keys. Empty for HTTPS.
    host_keys: String,
}

impl v1::sources_server::Sources for Api {
    async fn add_source(
        &self,
        request: Request<v1::AddSourceRequest>,
    ) -> RpcResult<v1::AddSourceResponse> {
        let name = request.get_ref().name.clone();
        let fingerprints = &OnceLock::new();

        let apply = |request: v1::AddSourceRequest, author: Author| async move {
            let name = text("name", &request.name)?;
            let adopt = request.adopt;
            let CheckedSettings { settings, host_keys } =
                Box::pin(self.check_settings(&name, request)).await?;
            fingerprints.get_or_init(|| host_keys);
            self.change_source(&author, name, SourceChange::Set { settings, adopt }).await
        };

        let respond = |written: &Written| {
            let deploy_key =
                written.snapshot.state.source(&text("name", &name)?)?.settings.deploy_key.clone();
            Ok(v1::AddSourceResponse {
                deploy_key,
                host_keys: fingerprints.get().cloned().unwrap_or_default(),
            })
        };

        self.write("AddSource", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn delete_source(
        &self,
        request: Request<v1::SourceRequest>,
    ) -> RpcResult<v1::DeleteSourceResponse> {
        let apply = |request: v1::SourceRequest, author: Author| async move {
            self.change_source(&author, text("name", &request.name)?, SourceChange::Remove).await
        };
        self.write("DeleteSource", CALL_TIMEOUT, request, apply, |_| {
            Ok(v1::DeleteSourceResponse {})
        })
        .await
    }

    async fn list_sources(
        &self,
        request: Request<v1::ListSourcesRequest>,
    ) -> RpcResult<v1::ListSourcesResponse> {
        self.read("ListSources", request, |snapshot, _| {
            let sources =
                snapshot.state.sources().map(|source| self.render_source(snapshot, source));
            Ok(v1::ListSourcesResponse { sources: sources.collect() })
        })
        .await
    }

    async fn plan_source(
        &self,
        request: Request<v1::SourceRequest>,
    ) -> RpcResult<v1::PlanReleaseResponse> {
        let work = Box::pin(async move {
            let name = text("name", &request.get_ref().name)?;
            self.linearizable_read().await?.state.source(&name)?;
            self.manager.source_poller.plan(self, &name).await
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
        let apply = |request: v1::SteerSourceRequest, author: Author| async move {
            let change = parse_action(&request)?;
            self.change_source(&author, text("name", &request.name)?, change).await
        };
        let respond = |written: &Written| {
            let source = written.snapshot.state.source(&text("name", &name)?)?;
            Ok(self.render_source(&written.snapshot, source))
        };
        self.write("SteerSource", CALL_TIMEOUT, request, apply, respond).await
    }
}

#[async_trait]
impl ReleaseClient for Api {
    async fn pin_image(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, ApiError> {
        self.resolve("", image, pull).await
    }

    async fn read_image_config(
        &self,
        app: &AppName,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<String, ApiError> {
        self.image_config(app.as_str(), image, pinned).await
    }

    async fn plan_commit(
        &self,
        request: v1::ReleaseRequest,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<v1::PlanReleaseResponse, ApiError> {
        let prepared = Box::pin(self.prepare_release(request, principal, Some(commit))).await?;
        let app = prepared.app.clone();
        let after = prepared.state.clone();
        let mut plan = apps::plan(prepared)?;

        // An orphan is a service that the commit neither declares nor removes.
        let source = after.source(&app)?;
        for service in after.services_of(&app) {
            let name = service.spec.name.to_string();
            let is_planned = plan.services.iter().any(|planned| planned.name == name);
            if !source.declares(&service.spec.name) && !is_planned {
                let action = PlannedAction::Orphan.into();
                plan.services.push(v1::PlannedService { name, action, ..Default::default() });
            }
        }
        Ok(plan)
    }

    async fn release_commit(
        &self,
        request: v1::ReleaseRequest,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<(), ApiError> {
        let prepared = Box::pin(self.prepare_release(request, principal, Some(commit))).await?;
        let release = self.store_uploads(prepared, principal).await?;
        self.commit(release).await
    }

    async fn record_commit(
        &self,
        app: &AppName,
        principal: &Principal,
        commit: SourceCommit,
    ) -> Result<(), ApiError> {
        let SourceCommit { seq, declaration, is_confirmed } = commit;
        let change = Box::new(SourceChange::Sync {
            seq,
            declaration,
            members: None,
            node: None,
            is_confirmed,
        });
        self.commit(Command::ChangeSource { name: app.clone(), change, by: principal.actor() })
            .await
    }
}

impl Api {
    async fn change_source(
        &self,
        author: &Author,
        name: AppName,
        change: SourceChange,
    ) -> Result<Written, ApiError> {
        let by = author.by.clone();
        self.commit_as(author, Command::ChangeSource { name, change: Box::new(change), by }).await
    }

    /// Checks a source's settings and tries its repository.
    async fn check_settings(
        &self,
        name: &AppName,
        request: v1::AddSourceRequest,
    ) -> Result<CheckedSettings, ApiError> {
        let login = request.login;
        validate_text("login", &login, 16 << 10)?;
        let mut settings = SourceSettings {
            url: request.url,
            branch: request.branch,
            path: request.path,
            credential: StoredContent(Vec::new()),
            deploy_key: String::new(),
            trust: request.trust,
            env: request.env,
            every: Duration::from_millis(request.every_ms),
            allow_host: request.allow_host,
            prune: request.prune,
        };
        settings.check()?;
        if !settings.is_https() && !login.is_empty() {
            let problem = "SSH has no password: Warren creates a deploy key";
            return Err(ApiError::field("login", problem));
        }

        let secrets = &self.manager.secrets;
        let purpose = Source::purpose(name);
        let mut credential = Zeroizing::new(login.into_bytes());

        // A source that keeps its URL also keeps the credential and trust settings that the request
        // leaves out.
        let state = self.linearizable_read().await?.state;
        if let Ok(old) = state.source(name)
            && old.settings.url == settings.url
        {
            if credential.is_empty() {
                credential = secrets.unseal(&purpose, &old.settings.credential)?;
            }
            if settings.trust.is_empty() {
                settings.trust.clone_from(&old.settings.trust);
            }
            settings.deploy_key.clone_from(&old.settings.deploy_key);
        }

        let repository = Repository::open(&settings, &credential).map_err(failed_precondition)?;
        if !settings.is_https() && credential.is_empty() {
            let comment = format!("warren-{name}");
            let (private_key, public_key) =
                repository.create_key(&comment).await.map_err(failed_precondition)?;
            *credential = private_key;
            settings.deploy_key = public_key;
        }
        let host_keys = probe_repository(&repository, &mut settings).await?;

        settings.credential = secrets.seal(&purpose, &credential)?;
        Ok(CheckedSettings { settings, host_keys })
    }

    async fn sync(
        &self,
        request: v1::SyncSourceRequest,
        principal: &Principal,
    ) -> Result<v1::Source, ApiError> {
        let name: AppName = text("name", &request.name)?;
        let snapshot = self.linearizable_read().await?;
        let source = snapshot.state.source(&name)?;

        let consent = principal.consent(&request.accept)?;
        let decides = !request.confirm.is_empty() || !consent.is_empty();
        if decides && !principal.may(Permission::Deploy) {
            let message = "deleting services and accepting hazards need the permission `deploy`";
            return Err(ApiError::new(Code::PermissionDenied, message));
        }
        if source.is_paused {
            let hint = format!("run `warren source resume {name}`");
            return Err(failed_precondition(format!("source {name} is paused")).hint(hint));
        }

        // The poller skips an overridden source, so end the override first.
        if source.is_overridden(snapshot.now) {
            let change = Box::new(SourceChange::Override(Duration::ZERO, "sync".to_owned()));
            let by = principal.actor();
            self.commit(Command::ChangeSource { name: name.clone(), change, by }).await?;
        }
        self.manager.source_poller.sync(self, &name, &request).await?;

        let snapshot = self.local_read();
        Ok(self.render_source(&snapshot, snapshot.state.source(&name)?))
    }

    pub(super) fn render_source(&self, snapshot: &Snapshot, source: &Source) -> v1::Source {
        let Source { name, settings, .. } = source;
        let poll = self.manager.source_poller.last_poll(name);
        let SourceStatus { state, detail } = SourceStatus::of(snapshot, source, poll.error);
        let applied = source.applied.as_ref().map(|applied| applied.commit.clone());

        let mut orphaned = Vec::new();
        if applied.is_some() {
            for service in snapshot.state.services_of(name) {
                if !service.deleting && !source.declares(&service.spec.name) {
                    orphaned.push(service.spec.name.to_string());
                }
            }
        }

        v1::Source {
            name: name.to_string(),
            url: settings.url.clone(),
            branch: settings.branch.clone(),
            path: settings.path.clone(),
            commit: poll.head,
            applied: applied.unwrap_or_default(),
            release: source.release,
            state: state.into(),
            detail,
            orphaned,
            deploy_key: settings.deploy_key.clone(),
        }
    }

    /// A line for each source that doesn't follow its branch.
    pub(super) fn source_waits(&self, snapshot: &Snapshot) -> Vec<v1::Wait> {
        let mut waits = Vec::new();
        for source in snapshot.state.sources() {
            let rendered = self.render_source(snapshot, source);
            let state = rendered.state();
            let v1::Source { name, detail, .. } = rendered;
            if matches!(
                state,
                SourceState::Paused
                    | SourceState::Overridden
                    | SourceState::Error
                    | SourceState::Held
            ) {
                let reason = format!("source {state}: {detail}").trim_end_matches(": ").to_owned();
                waits.push(v1::Wait { subject: name, reason, ..v1::Wait::default() });
            }
        }
        waits
    }
}

/// A source's state as users see it, with its explanation.
struct SourceStatus {
    state: SourceState,
    detail: String,
}

impl SourceStatus {
    /// Several states can apply at once. They are checked in order of precedence.
    fn of(snapshot: &Snapshot, source: &Source, poll_error: Option<String>) -> Self {
        let status = |state, detail| Self { state, detail };

        if source.is_paused {
            return status(SourceState::Paused, String::new());
        }
        if let Some((until, why)) = &source.overridden
            && source.is_overridden(snapshot.now)
        {
            let left = Span(Duration::from_secs(until.since(snapshot.now).as_secs()));
            return status(SourceState::Overridden, format!("for another {left}: {why}"));
        }
        if let Some(error) = poll_error {
            return status(SourceState::Error, error);
        }
        if let Some((service, hold)) = source.held.iter().next() {
            return status(SourceState::Held, held_message(&source.name, service, &hold.why));
        }
        if source.is_stale {
            return status(SourceState::Pending, String::new());
        }

        let app = snapshot.state.app(&source.name).ok();
        let latest = app.and_then(|app| snapshot.sources().app(app, 1, &[]).releases.pop());
        match latest {
            Some(release) if release.number == source.release => Self::of_release(release),
            _ => status(SourceState::Synced, String::new()),
        }
    }

    fn of_release(release: v1::Release) -> Self {
        let state = match release.status() {
            ReleaseStatus::Succeeded | ReleaseStatus::Probation => {
                return Self { state: SourceState::Synced, detail: String::new() };
            }
            ReleaseStatus::Unspecified => SourceState::Unspecified,
            ReleaseStatus::Saving | ReleaseStatus::Deploying | ReleaseStatus::Verifying => {
                SourceState::Deploying
            }
            ReleaseStatus::Waiting | ReleaseStatus::Paused => SourceState::Waiting,
            ReleaseStatus::RollingBack => SourceState::RollingBack,
            ReleaseStatus::RolledBack => SourceState::RolledBack,
            ReleaseStatus::PartlyRolledBack => SourceState::PartlyRolledBack,
            ReleaseStatus::Failed => SourceState::Failed,
            ReleaseStatus::Superseded => SourceState::Superseded,
        };
        Self { state, detail: release.failure }
    }
}

fn parse_action(request: &v1::SteerSourceRequest) -> Result<SourceChange, ApiError> {
    check_reason("reason", &request.reason)?;
    match request.action() {
        SourceAction::Pause => Ok(SourceChange::Pause(true)),
        SourceAction::Resume => Ok(SourceChange::Pause(false)),
        SourceAction::Retry => Ok(SourceChange::Retry),
        SourceAction::Override => {
            if request.reason.trim().is_empty() {
                return Err(ApiError::field("reason", "is empty"));
            }
            let span = Duration::from_millis(request.for_ms).min(SPAN_MAX);
            Ok(SourceChange::Override(span, request.reason.clone()))
        }
        SourceAction::Unspecified => {
            Err(ApiError::field("action", "write pause, resume, retry or override"))
        }
    }
}

/// Checks that a repository is reachable. For SSH, this pins the host's keys in `settings` (trust
/// on first use) and returns their fingerprints.
async fn probe_repository(
    repository: &Repository,
    settings: &mut SourceSettings,
) -> Result<String, ApiError> {
    let url = &settings.url;
    let unreachable = |error: std::io::Error| failed_precondition(format!("{url}: {error}"));

    let head = repository.head().await;
    if settings.is_https() {
        head.map_err(unreachable)?;
        return Ok(String::new());
    }

    // Tolerate a failure unless the host's key has changed, because a new deploy key has no access
    // yet. Even a failed attempt records the host's key.
    let head_error = match head {
        Err(error) if has_host_key_changed(&error) => {
            return Err(unreachable(error));
        }
        head => head.err(),
    };
    let (known_hosts, fingerprints) =
        repository.host_keys().await.map_err(|error| unreachable(head_error.unwrap_or(error)))?;
    settings.trust = known_hosts;
    Ok(fingerprints)
}
