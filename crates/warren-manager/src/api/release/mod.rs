//! Turns a request for a release into commands, after trying them on a copy of the state.

mod images;
mod paths;

use self::images::{Reference, Refresh};
use self::paths::Site;
use super::admission::Origin;
use super::app_node::pin_to_node;
use super::feasibility::check_capabilities;
use super::trial::{Trial, try_despite_hazards, try_on};
use super::update::safety_checks;
use super::validate::in_spec;
use super::{Api, adoption, dashboard, files, scoped, update};
use crate::access::Principal;
use crate::sources::SourceCommit;
use futures::{StreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use warren_core::State;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::hazard::{Consent, Hazard};
use warren_core::id::Slot;
use warren_core::objects::app::{APP_LABEL, AppChange, MEMBERS_MAX, Member, Progress, Release};
use warren_core::objects::secret::NewVersion;
use warren_core::objects::service::Actor;
use warren_core::objects::source::SourceChange;
use warren_core::scheduler::{check_constraints, choose_homes};
use warren_core::spec::{
    AppName, FileKind, FileName, FileVersion, HostName, Mode, ROUTES_MAX, ServiceSpec, Template,
    VolumeName,
};
use warren_wire::convert::{file, text, validate_text};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// How many images are resolved, or nodes asked, at once.
pub(super) const LOOKUPS_AT_ONCE: usize = 8;
/// The maximum number of files in a release.
const UPLOADS_MAX: usize = 500;
/// The maximum number of external volumes that a member names. Each release stores them.
const EXTERNAL_VOLUMES_MAX: usize = 100;

/// A release that the cluster would start, apart from its `hazards`.
pub(super) struct Prepared {
    pub(super) app: AppName,
    /// The commands that store new files, and record volumes.
    pub(super) uploads: Vec<Command>,
    pub(super) release: Command,
    /// The state before them.
    pub(super) before: Arc<State>,
    /// The state after all of them.
    pub(super) state: State,
    /// The number of the release, and whether it's new.
    pub(super) result: v1::ReleaseResponse,
    pub(super) warnings: Vec<String>,
    /// The hazards that the request doesn't accept.
    pub(super) hazards: Vec<Hazard>,
    /// The references that keep their digests, although their registry may have a newer image.
    pub(super) kept_images: Vec<Reference>,
}

/// What a rollback would do.
pub(super) struct PlannedRollback {
    /// The release that it would start. Absent if the app already is like that.
    pub(super) release: Option<Arc<Release>>,
    /// The hazards that the request doesn't accept.
    pub(super) hazards: Vec<Hazard>,
}

/// The version of each uploaded file that has the uploaded content.
type Versions = BTreeMap<(FileKind, FileName), FileVersion>;

impl Api {
    /// Validates and authorizes a release, and tries it on a copy of the state. `commit` is set if
    /// it comes from a source.
    pub(super) async fn prepare_release(
        &self,
        request: v1::ReleaseRequest,
        principal: &Principal,
        commit: Option<SourceCommit>,
    ) -> Result<Prepared, ApiError> {
        let app = check_request(&request, principal)?;
        let consent = principal.consent(&request.accept)?;
        let snapshot = self.linearizable_read().await?;
        let before = self.state();
        let mut state = State::clone(&before);

        // Files come first, because the members refer to their versions.
        let mut uploads = Vec::new();
        let mut versions = Versions::new();
        for upload in &request.uploads {
            if commit.is_some() {
                check_owner(&state, &app, upload)?;
            }
            let staged = self.stage_upload(principal, &mut state, &app, upload, &mut versions)?;
            uploads.extend(staged);
        }

        if let Some(adoption) = &request.adoption {
            uploads.extend(
                adoption::stage_volumes(self, &mut state, principal, &app, adoption).await?,
            );
        }

        let mut members = parse_members(&request, &versions)?;
        adoption::carry_over(&state, &app, request.adoption.as_ref(), &mut members)?;
        let node = pin_to_node(&state, &app, &request.node_id, &mut members)?;
        let site =
            Site { app: &app, host: node.as_ref(), project_directory: &request.project_directory };
        uploads.extend(self.track_paths(principal, &mut state, &site, &mut members).await?);
        if commit.is_some() {
            for member in &mut members {
                keep_pins(&state, &app, &mut member.spec);
            }
        }

        let origin = if commit.is_some() { Origin::Commit(&app) } else { Origin::Release(&app) };
        self.check_members(principal, &state, origin, &app, &mut members)?;

        // Signatures are for digests, so the images must be resolved before the policy is checked.
        let refresh = Refresh::of(origin, &request, &members)?;
        let kept_images = self.pin_members(&state, &app, &mut members, &refresh).await?;
        self.check_policy_on_members(&mut state, &members).await?;

        if let Some(once) = &request.once {
            override_checks(&mut members, once)?;
        }

        let mut findings = self.check_data(principal, &state, &request, &members).await?;
        // An adoption stops the containers that use its directories now.
        if let Some(host) = &node
            && request.adoption.is_none()
        {
            self.check_directories(&state, &app, host, &members, &mut findings).await;
        }
        choose_homes(&state, snapshot.sources().observed, &mut members);

        let release = release_command(&app, request, commit, members, node, principal.actor());
        let Trial { applied, mut hazards } = try_despite_hazards(&mut state, &release, &consent)?;
        let known = Consent::to(&hazards);
        findings.hazards.retain(|hazard| !consent.accepts(hazard) && !known.accepts(hazard));
        hazards.append(&mut findings.hazards);

        Ok(Prepared {
            app,
            uploads,
            release: release.accepting(consent),
            before,
            state,
            result: response(&applied),
            warnings: findings.warnings,
            hazards,
            kept_images,
        })
    }

    async fn check_policy_on_members(
        &self,
        state: &mut State,
        members: &[Member],
    ) -> Result<(), ApiError> {
        for Member { spec, .. } in members {
            self.check_policy_on(state, spec)
                .await
                .map_err(|error| with_context(spec.name.as_str(), error))?;
        }
        Ok(())
    }

    /// Commits what a release needs first, and returns the command that starts it.
    pub(super) async fn store_uploads(
        &self,
        prepared: Prepared,
        principal: &Principal,
    ) -> Result<Command, ApiError> {
        // The release's command checks its hazards too, but by then the uploads would have been
        // stored.
        let Prepared { app, before, state, hazards, .. } = &prepared;
        Consent::default().check(hazards.clone())?;

        if let Some(release) = state.app(app)?.active_release() {
            for step in &release.steps {
                let spec = &step.member.spec;
                let current = before.service_named(&spec.name).map(|service| &service.spec);
                self.authorize_new_secrets(principal, state, current, spec).await?;
            }
        }
        self.record_release_platforms(&prepared).await?;

        for upload in prepared.uploads {
            self.commit(upload).await?;
        }
        Ok(prepared.release)
    }

    /// This includes unchanged services, because a node of another platform may have joined since
    /// their release.
    async fn record_release_platforms(&self, prepared: &Prepared) -> Result<(), ApiError> {
        let Some(latest) = prepared.state.app(&prepared.app)?.releases.iter().next_back() else {
            return Ok(());
        };

        let mut seen = BTreeSet::new();
        let mut lookups = Vec::new();
        for step in &latest.steps {
            let template = &step.member.spec.template;
            if seen.insert(&template.pinned) {
                lookups.push(self.record_platforms(template));
            }
        }

        let recorded: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;
        collect_all(recorded)?;
        Ok(())
    }

    /// Checks the images of a spec, and also records the results in a copy of the state.
    pub(super) async fn check_policy_on(
        &self,
        state: &mut State,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        let service = state.service_named(&spec.name).cloned();
        let records = self.check_policy(service.as_deref(), &spec.template).await?;
        for record in records {
            try_on(state, record)?;
        }
        Ok(())
    }

    /// Refuses a rollback that does what the caller couldn't do with a release. The old specs may
    /// have access to nodes, and the caller may have changed their volumes since. Returns what it
    /// would do.
    pub(super) fn check_rollback(
        &self,
        principal: &Principal,
        app: &AppName,
        rollback: &Command,
        consent: &Consent,
    ) -> Result<PlannedRollback, ApiError> {
        let before = self.state();
        let mut after = State::clone(&before);
        let Trial { hazards, .. } = try_despite_hazards(&mut after, rollback, consent)?;
        let Some(release) = after.app(app)?.active_release() else {
            return Ok(PlannedRollback { release: None, hazards });
        };
        if release.restores_data() {
            self.may_restore_data(principal, &before, release)?;
        }

        let current_service = |name| {
            before.service_named(name).filter(|service| !service.deleting).map(AsRef::as_ref)
        };
        for step in release.steps.iter().filter(|step| step.progress != Progress::Unchanged) {
            let spec = &step.member.spec;
            let allowed =
                self.admit(principal, &before, Origin::Rollback, current_service(&spec.name), spec);
            allowed.map_err(|error| with_context(spec.name.as_str(), error))?;
        }

        for removed in release.removed.iter().filter_map(current_service) {
            self.may_change(principal, removed)?;
        }
        Ok(PlannedRollback { release: Some(Arc::clone(release)), hazards })
    }

    /// Finds the version of a file that has this content, or returns the command that creates it.
    fn stage_upload(
        &self,
        principal: &Principal,
        state: &mut State,
        app: &AppName,
        upload: &v1::Upload,
        versions: &mut Versions,
    ) -> Result<Option<Command>, ApiError> {
        let kind = file::kind("uploads.kind", upload.kind)?;
        let name = text::<FileName>("uploads.name", &upload.name)?;

        let is_own = principal.scope().is_none_or(|scope| scope.has_object(name.as_str()));
        scoped::require(is_own, format_args!("store {name}, only APP_NAME"))?;
        // Authorize before comparing contents, or anybody could test guesses at a secret.
        self.may_change_file(principal, state, kind, &name)?;

        let secrets = &self.manager.secrets;
        let existing = state.stored_file(kind, &name).cloned();
        if let Some(existing) = &existing {
            for (version, stored) in existing.versions.iter().rev() {
                if *secrets.unseal_file(kind, &name, *version, &stored.body)? == upload.content {
                    versions.insert((kind, name), *version);
                    return Ok(None);
                }
            }
        }

        super::certificates::check_secret(state, kind, &name, &upload.content)?;
        let version =
            FileVersion(existing.as_ref().map_or(1, |file| file.newest.0.saturating_add(1)));
        let body = secrets.seal_file(kind, &name, version, &upload.content)?;
        let bytes = u32::try_from(upload.content.len()).unwrap_or(u32::MAX);
        let file = NewVersion { kind, name: name.clone(), body, bytes, by: principal.actor() };
        let command = match existing {
            Some(_) => Command::UpdateFile { file, version },
            None => Command::CreateFile {
                file,
                labels: [(text("label", APP_LABEL)?, app.to_string())].into(),
            },
        };

        try_on(state, command.clone()).map_err(|why| with_context(name.as_str(), why.into()))?;
        versions.insert((kind, name), version);
        Ok(Some(command))
    }

    /// Checks every member, reporting all their errors at once, and that the caller may change the
    /// app's services.
    fn check_members(
        &self,
        principal: &Principal,
        state: &State,
        origin: Origin<'_>,
        app: &AppName,
        members: &mut [Member],
    ) -> Result<(), ApiError> {
        let mut results = Vec::new();
        for (index, Member { spec, .. }) in members.iter_mut().enumerate() {
            let result = self.check_member(principal, state, origin, app, spec);
            let result = result.map_err(|error| in_spec(error, &format!("members[{index}].spec")));
            results.push(result.map_err(|error| with_context(spec.name.as_str(), error)));
        }
        collect_all(results)?;

        for service in state.services_of(app) {
            self.may_change(principal, service)?;
        }
        Ok(())
    }

    fn check_member(
        &self,
        principal: &Principal,
        state: &State,
        origin: Origin<'_>,
        app: &AppName,
        spec: &mut ServiceSpec,
    ) -> Result<(), ApiError> {
        if spec.name.is_dashboard() {
            dashboard::refuse(principal, "changing it")?;
        }
        let current =
            state.service_named(&spec.name).filter(|service| service.app.as_ref() == Some(app));
        self.admit(principal, state, origin, current.map(AsRef::as_ref), spec)?;

        check_capabilities(state, spec)?;
        check_runtime(state, spec)?;
        check_constraints(spec, &state.nodes().map(AsRef::as_ref).collect::<Vec<_>>())?;
        state.check_mounts(spec)?;
        state.check_ports_in(app, spec)?;
        self.check_route_secrets(state, spec)?;

        files::pin(state, &mut spec.template)
    }
}

/// The command that starts a user's release, or that of a source's `commit`.
fn release_command(
    app: &AppName,
    request: v1::ReleaseRequest,
    commit: Option<SourceCommit>,
    members: Vec<Member>,
    node: Option<HostName>,
    by: Actor,
) -> Command {
    let name = app.clone();
    let Some(SourceCommit { seq, declaration, is_confirmed }) = commit else {
        let v1::ReleaseRequest { expect_release: expect, git_remote, prune, reason, .. } = request;
        let change = AppChange::Release { expect, members, node, git_remote, prune, reason };
        return Command::ChangeApp { name, change, by };
    };

    let members = Some(members);
    let change = SourceChange::Sync { seq, declaration, members, node, is_confirmed };
    Command::ChangeSource { name, change: Box::new(change), by }
}

fn override_checks(members: &mut [Member], once: &v1::SafetyChecks) -> Result<(), ApiError> {
    for Member { spec, .. } in members {
        let checks = safety_checks(spec, once).map_err(|error| error.within("once"))?;
        spec.update.once = Some(checks);
    }
    Ok(())
}

/// Checks the request's limits and the caller's scope, and returns the app's name.
fn check_request(request: &v1::ReleaseRequest, principal: &Principal) -> Result<AppName, ApiError> {
    let app: AppName = text("app", &request.app)?;
    super::rollouts::check_reason("reason", &request.reason)?;
    validate_text("project", &request.project, 256)?;
    validate_text("git_remote", &request.git_remote, 256)?;
    validate_text("project_directory", &request.project_directory, 4096)?;
    Rejection::limit("services in an app", request.members.len(), MEMBERS_MAX)?;
    Rejection::limit("files in a release", request.uploads.len(), UPLOADS_MAX)?;

    if let Some(scope) = principal.scope() {
        scoped::check_app(&scope, &app)?;
    }
    Ok(app)
}

/// Refuses what a cluster would accept, but then never start.
fn check_runtime(state: &State, spec: &ServiceSpec) -> Result<(), ApiError> {
    if spec.network.is_scoped() && !state.has_networks() {
        let message = "an app's own network needs Docker, but all nodes have the process runtime";
        return Err(ApiError::new(Code::FailedPrecondition, message).hint("add a node with Docker"));
    }
    if let Some(name) = spec.template.volumes(Slot(1)).find(|name| name.as_str().len() < 2) {
        let problem = format!(
            "Docker can't create the volume {name}: give it a name of two or more characters"
        );
        return Err(ApiError::field("mounts", problem));
    }
    Ok(())
}

/// A source only changes its own app, so it can't replace a secret or a config that came from
/// elsewhere.
fn check_owner(state: &State, app: &AppName, upload: &v1::Upload) -> Result<(), ApiError> {
    let kind = file::kind("uploads.kind", upload.kind)?;
    let name = text("uploads.name", &upload.name)?;
    if state.stored_file(kind, &name).is_none_or(|file| file.belongs_to(app)) {
        return Ok(());
    }
    let message = format!(
        "the {kind} {name} exists already, and isn't part of {app}: rename it, or mark it external"
    );
    Err(ApiError::new(Code::FailedPrecondition, message))
}

pub(super) fn response(applied: &Applied) -> v1::ReleaseResponse {
    let Applied::Release { number, changed } = *applied else {
        return v1::ReleaseResponse::default();
    };
    v1::ReleaseResponse { number, changed }
}

fn parse_members(
    request: &v1::ReleaseRequest,
    versions: &Versions,
) -> Result<Vec<Member>, ApiError> {
    collect_all(request.members.iter().enumerate().map(|(index, member)| {
        let given = member.spec.clone().unwrap_or_default();
        let parsed = parse_member(request, member, &given, versions);
        parsed.map_err(|error| with_context(&given.name, error.below(&format!("members[{index}]"))))
    }))
}

fn parse_member(
    request: &v1::ReleaseRequest,
    member: &v1::Member,
    given: &v1::ServiceSpec,
    versions: &Versions,
) -> Result<Member, ApiError> {
    let mut spec = update::parse(given).map_err(|error| error.within("spec"))?;
    for file in &mut spec.template.files {
        file.version =
            file.version.or_else(|| versions.get(&(file.kind, file.name.clone())).copied());
    }
    if member.runs && spec.mode != Mode::Job {
        return Err(ApiError::field("runs", "only a job can run"));
    }

    let after =
        member.after.iter().map(|(name, when)| Ok((text("after", name)?, text("after", when)?)));
    let after = after.collect::<Result<_, ApiError>>()?;
    let external_volumes = parse_external_volumes(&member.external_volumes)?;
    let is_compose = !request.project.is_empty();
    let has_entrypoint = is_compose && !spec.template.command.is_empty();

    Ok(Member {
        spec,
        has_entrypoint,
        after,
        external_volumes,
        added_routes: parse_list("added_routes", &member.added_routes, ROUTES_MAX)?,
        optional: parse_list("optional", &member.optional, MEMBERS_MAX)?,
        restarts_with: parse_list("restarts_with", &member.restarts_with, MEMBERS_MAX)?,
        home: None,
        adopted_hostname: None,
        runs: member.runs,
        keeps_replicas: given.replicas.is_none(),
    })
}

pub(super) fn parse_list<T: FromStr<Err: Display>>(
    field: &'static str,
    texts: &[String],
    limit: usize,
) -> Result<Vec<T>, ApiError> {
    Rejection::limit(field, texts.len(), limit)?;
    texts.iter().map(|item| Ok(text(field, item)?)).collect()
}

/// Returns the names sorted, and each only once.
fn parse_external_volumes(names: &[String]) -> Result<Vec<VolumeName>, ApiError> {
    Rejection::limit("external volumes", names.len(), EXTERNAL_VOLUMES_MAX)?;

    let mut volumes = BTreeSet::new();
    for name in names {
        volumes.insert(text("external_volumes", name)?);
    }
    Ok(volumes.into_iter().collect())
}

/// If a service has kept a revision with this template, takes that one's digest and versions of
/// secrets. So a commit only updates the services that it changes, and a revert needs no registry.
fn keep_pins(state: &State, app: &AppName, spec: &mut ServiceSpec) {
    let Some(service) = state.service_named(&spec.name) else { return };
    service.adapt(spec);

    let kept = service.revisions.values().rev().map(|revision| &revision.template);
    let is_same = |old: &&Template| {
        let mut new = spec.template.clone();
        new.copy_pins(old);
        for (file, old_file) in new.files.iter_mut().zip(&old.files) {
            file.version = file.version.or(old_file.version);
        }
        new == **old
    };
    if let Some(old) = [&service.spec.template].into_iter().chain(kept).find(is_same) {
        spec.template = old.clone();
    }

    // A reference that's in use has one digest. Reverting some other setting must not downgrade the
    // image.
    let template = &mut spec.template;
    if state.app_pin(app, &template.image).is_some() {
        template.pinned = None;
    }
    for step in &mut template.pre_start {
        if step.image.as_ref().is_some_and(|image| state.app_pin(app, image).is_some()) {
            step.pinned = None;
        }
    }
}

/// Prefixes an error's message with the name of the member or file, and the field, that it's about.
fn with_context(name: &str, error: ApiError) -> ApiError {
    let field = error.field.as_deref().map(|field| field.trim_start_matches("spec."));
    let field =
        field.filter(|field| !matches!(*field, "" | "spec")).map(|field| format!("{field}: "));
    let message = format!("{name:.63}: {}{}", field.unwrap_or_default(), error.message);
    ApiError { message, field: None, ..error }
}

/// Collects all values, or all errors as one.
fn collect_all<T>(
    results: impl IntoIterator<Item = Result<T, ApiError>>,
) -> Result<Vec<T>, ApiError> {
    let mut values = Vec::new();
    let mut failure: Option<ApiError> = None;
    for result in results {
        match (result, &mut failure) {
            (Ok(value), _) => values.push(value),
            (Err(error), None) => failure = Some(error),
            (Err(error), Some(first)) => {
                first.message = format!("{}\n{}", first.message, error.message)
            }
        }
    }
    failure.map_or(Ok(values), Err)
}
