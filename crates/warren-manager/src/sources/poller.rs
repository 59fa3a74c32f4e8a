//! Polls sources, and turns their commits into releases.

use super::client::{ReleaseClient, SourceCommit};
use super::polls::{Poll, Polls, Skipped};
use super::render::{Loaded, Tree};
use crate::access::Principal;
use crate::leader::term::Published;
use crate::secrets::Secrets;
use futures::stream::{FuturesUnordered, StreamExt as _};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use warren_compose::{Deployed, ImageConfigs, Project};
use warren_core::State;
use warren_core::objects::source::{Declaration, Source};
use warren_core::spec::{AppName, PullPolicy, ServiceName, Template};
use warren_outbound::git::Repository;
use warren_raft::Raft;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// How often the leader checks which sources are due.
const TICK: Duration = Duration::from_millis(500);
/// The maximum number of sources that are polled at once. Each may use 256 MiB of disk.
const POLLS_AT_ONCE: usize = 8;
/// The time for a whole poll, in which nodes may have to pull images.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Polls the Git branches of sources, and remembers how each poll went. Clones share that state.
#[derive(Clone)]
pub struct SourcePoller {
    raft: Raft,
    /// Decrypts the credentials of repositories.
    secrets: Secrets,
    /// `None` while this manager doesn't lead.
    published: watch::Receiver<Option<Arc<Published>>>,
    polls: Polls,
}

/// What started a poll.
#[derive(Clone, Copy)]
enum Trigger<'a> {
    Schedule,
    User(Decision<'a>),
}

/// What a user has decided about the head of the branch. By default, nothing.
#[derive(Clone, Copy, Default)]
struct Decision<'a> {
    /// A prefix of the commit whose deletions they confirm, or empty.
    confirm: &'a str,
    /// A prefix of the commit whose hazards they accept, or empty for whichever is the head.
    commit: &'a str,
    /// The hazards that they accept.
    accept: &'a [String],
}

/// Why a commit couldn't be turned into a release request.
enum RenderError {
    /// A mistake in its files, which takes another commit to fix.
    Invalid(String),
    /// A failure that the next poll may not have, such as that of a registry.
    Transient(ApiError),
}

impl From<RenderError> for ApiError {
    fn from(error: RenderError) -> Self {
        match error {
            RenderError::Invalid(why) => failed_precondition(why),
            RenderError::Transient(error) => error,
        }
    }
}

impl SourcePoller {
    pub(crate) fn new(
        raft: Raft,
        secrets: Secrets,
        published: watch::Receiver<Option<Arc<Published>>>,
    ) -> Self {
        Self { raft, secrets, published, polls: Polls::default() }
    }

    /// Polls the sources whenever this manager leads, and releases their commits through `client`,
    /// until `stop`.
    pub async fn run(self, client: impl ReleaseClient, stop: CancellationToken) {
        let poller = &self;
        let client: &dyn ReleaseClient = &client;
        let mut running = FuturesUnordered::new();
        let mut in_flight = BTreeSet::<AppName>::new();

        loop {
            let state = self.state();
            let is_leader = self.published.borrow().is_some();
            self.polls.retain(|name| is_leader && state.source(name).is_ok());

            let due = if is_leader { self.due_sources(&state) } else { Vec::new() };
            for name in due {
                if in_flight.len() >= POLLS_AT_ONCE || in_flight.contains(&name) {
                    continue;
                }
                in_flight.insert(name.clone());
                running.push(Box::pin(async move {
                    // This only fails if the source has been deleted.
                    let _ = poller.poll(client, &name, Trigger::Schedule).await;
                    name
                }));
            }

            tokio::select! {
                () = stop.cancelled() => return,
                Some(name) = running.next() => {
                    in_flight.remove(&name);
                }
                () = sleep(TICK) => {}
            }
        }
    }

    /// Polls a source now, even if its head was skipped before. The outcome is in
    /// [`Self::last_poll`], but a hazard is also returned, so that the caller can accept it.
    pub(crate) async fn sync(
        &self,
        client: &dyn ReleaseClient,
        name: &AppName,
        request: &v1::SyncSourceRequest,
    ) -> Result<(), ApiError> {
        let v1::SyncSourceRequest { confirm, commit, accept, .. } = request;
        self.poll(client, name, Trigger::User(Decision { confirm, commit, accept })).await
    }

    /// Previews what the head of a source's branch would change.
    pub(crate) async fn plan(
        &self,
        client: &dyn ReleaseClient,
        name: &AppName,
    ) -> Result<v1::PlanReleaseResponse, ApiError> {
        let lock = self.polls.lock(name);
        let _guard = lock.lock().await;
        let source = Arc::clone(self.state().source(name)?);

        let repository = self.open(&source)?;
        let head = repository.fetch().await.map_err(failed_precondition)?;
        let request = self.render(client, &source, repository).await?;

        let declaration = declaration(&head, &request);
        if let Some((service, why)) = source.holds(&declaration) {
            return Err(failed_precondition(held_message(&source.name, service, why)));
        }

        let commit = SourceCommit { seq: source.seq, declaration, is_confirmed: false };
        client.plan_commit(request, &principal(&source), commit).await
    }

    /// This leader's last poll of a source.
    pub(crate) fn last_poll(&self, name: &AppName) -> Poll {
        self.polls.get(name)
    }

    pub(crate) fn set_gauges(&self) {
        self.polls.set_gauges();
    }

    /// The sources that have changed or whose interval has passed, least recently polled first.
    fn due_sources(&self, state: &State) -> Vec<AppName> {
        let now = self.raft.now();
        let mut due = Vec::new();
        for source in state.sources() {
            let last = self.polls.get(&source.name);
            let is_due = last.seq != source.seq
                || last.ended_at.is_none_or(|at| at.elapsed() >= source.settings.every);
            if is_due && !source.is_paused && !source.is_overridden(now) {
                due.push((last.ended_at, source.name.clone()));
            }
        }

        due.sort_by_key(|(ended_at, _)| *ended_at);
        due.into_iter().map(|(_, name)| name).collect()
    }

    /// Applies the head of a source's branch if that's new, and remembers how it went.
    async fn poll(
        &self,
        client: &dyn ReleaseClient,
        name: &AppName,
        trigger: Trigger<'_>,
    ) -> Result<(), ApiError> {
        let lock = self.polls.lock(name);
        let _guard = lock.lock().await;
        let source = Arc::clone(self.state().source(name)?);
        if source.is_paused || source.is_overridden(self.raft.now()) {
            return Ok(());
        }

        // A skipped commit gets another chance if the source has changed, or if a user asks.
        let mut poll = self.polls.get(name);
        if poll.seq != source.seq || matches!(trigger, Trigger::User(_)) {
            poll.skipped = None;
        }

        let decision = match trigger {
            Trigger::Schedule => Decision::default(),
            Trigger::User(decision) => decision,
        };
        let attempt = Box::pin(self.apply_head(client, &source, &mut poll, decision));
        let result = timeout(POLL_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(failed_precondition("its images took longer than 15m")));

        poll.ended_at = Some(Instant::now());
        poll.seq = source.seq;
        poll.error = result.as_ref().err().map(|error| describe_failure(name, &poll.head, error));
        if poll.error.is_none() {
            poll.succeeded_at = poll.ended_at;
        }
        self.polls.set(name, poll);

        match (trigger, result) {
            (Trigger::User(_), Err(error)) if !error.hazards.is_empty() => Err(error),
            _ => Ok(()),
        }
    }

    async fn apply_head(
        &self,
        client: &dyn ReleaseClient,
        source: &Arc<Source>,
        poll: &mut Poll,
        decision: Decision<'_>,
    ) -> Result<(), ApiError> {
        let Decision { confirm, commit, accept } = decision;
        // A stale source or a user's decision needs a release even if the commit has been applied.
        let is_confirmed = !confirm.is_empty();
        let is_forced = source.is_stale || is_confirmed || !accept.is_empty();
        let applied = if is_forced { None } else { source.applied.as_ref() };

        // Ask for the head first, to avoid fetching a commit that has been dealt with.
        let repository = self.open(source)?;
        poll.head = repository.head().await.map_err(failed_precondition)?;
        if let Some(skipped) = &poll.skipped
            && skipped.commit == poll.head
        {
            return match &skipped.reason {
                Skipped::Held => Ok(()),
                Skipped::Invalid(why) => Err(failed_precondition(why)),
            };
        }
        if applied.is_some_and(|applied| applied.commit == poll.head) {
            return Ok(());
        }

        poll.head = repository.fetch().await.map_err(failed_precondition)?;
        let request = match self.render(client, source, repository).await {
            Ok(request) => request,
            Err(RenderError::Transient(error)) => return Err(error),
            Err(RenderError::Invalid(why)) => {
                poll.skip_head(Skipped::Invalid(why.clone()));
                return Err(failed_precondition(why));
            }
        };

        let declaration = declaration(&poll.head, &request);
        if source.holds(&declaration).is_some() {
            poll.skip_head(Skipped::Held);
            return Ok(());
        }
        // An empty prefix matches any head.
        if !poll.head.starts_with(confirm) {
            let message = format!("the head of the branch is {:.12}, not {confirm:.40}", poll.head);
            return Err(failed_precondition(message));
        }
        // The caller sees the new head in the response, and the next poll deals with it without
        // this consent.
        if !poll.head.starts_with(commit) {
            return Ok(());
        }

        let is_unchanged = applied.is_some_and(|applied| applied.digest == declaration.digest);
        let principal = principal(source);
        let commit = SourceCommit { seq: source.seq, declaration, is_confirmed };
        if is_unchanged {
            client.record_commit(&source.name, &principal, commit).await
        } else {
            let request = v1::ReleaseRequest { accept: accept.to_vec(), ..request };
            client.release_commit(request, &principal, commit).await
        }
    }

    fn open(&self, source: &Source) -> Result<Repository, ApiError> {
        let purpose = Source::purpose(&source.name);
        let credential = self.secrets.unseal(&purpose, &source.settings.credential)?;
        Repository::open(&source.settings, &credential).map_err(failed_precondition)
    }

    /// Turns the fetched commit into a release request.
    async fn render(
        &self,
        client: &dyn ReleaseClient,
        source: &Arc<Source>,
        repository: Repository,
    ) -> Result<v1::ReleaseRequest, RenderError> {
        let repository = Arc::new(repository);
        let app = source.name.to_string();

        // The cluster's default network has other people's services, so use one of the app's, as
        // Compose does.
        let has_networks = self.state().has_networks();
        let mut network = None;
        if has_networks && !source.settings.allow_host {
            network = warren_core::spec::NetworkName::parse(&format!("{app}_default")).ok();
        }

        let owned_source = Arc::clone(source);
        let loaded =
            with_tree(&repository, move |tree| tree.load(&owned_source, network.as_ref())).await?;
        let project: Arc<Project> = match loaded {
            Loaded::Compose(project) => project.into(),
            Loaded::Manifests(members) => {
                return Ok(v1::ReleaseRequest { app, members, ..Default::default() });
            }
        };
        let convert = |images: ImageConfigs| {
            let project = Arc::clone(&project);
            let deployed = deployed(&self.state(), &source.name);
            with_tree(&repository, move |tree| tree.release(&project, &images, &deployed))
        };

        // The conversion needs the images' configs, so a first pass without them finds out which
        // images there are.
        let draft = convert(ImageConfigs::new()).await?.plan;
        let mut images = ImageConfigs::new();
        for member in &draft.members {
            let template = &member.spec.template;
            if images.contains_key(template.image.as_str()) {
                continue;
            }
            let json = self
                .image_config(client, &source.name, template)
                .await
                .map_err(RenderError::Transient)?;
            images.insert(
                template.image.to_string(),
                serde_json::from_str(&json).unwrap_or_default(),
            );
        }

        // Reset the repository's deadline, so that the time spent on pulls doesn't count against
        // it.
        repository.reset_deadline();
        let release = convert(images).await?;
        Ok(v1::ReleaseRequest { app, ..release.request })
    }

    /// The config of an image. One that the app has kept is taken as it was pinned, so a tag that
    /// has moved changes nothing, unless its pull policy is `always`.
    async fn image_config(
        &self,
        client: &dyn ReleaseClient,
        app: &AppName,
        template: &Template,
    ) -> Result<String, ApiError> {
        let state = self.state();
        let image = &template.image;
        let revisions = state.services_of(app).flat_map(|service| service.revisions.values().rev());
        let kept_pin = revisions
            .filter(|revision| revision.template.image == *image)
            .find_map(|revision| revision.template.pinned.clone());

        let pinned = match state.app_pin(app, image).cloned().or(kept_pin) {
            Some(pinned) if template.pull != PullPolicy::Always => pinned,
            Some(_) | None => client.pin_image(image, template.pull).await?,
        };
        client.read_image_config(app, image, &pinned).await
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.raft.state().borrow())
    }
}

/// Why a poll has failed, as its source shows it.
fn describe_failure(name: &AppName, head: &str, error: &ApiError) -> String {
    // Sanitize and shorten the error, because it may quote the repository.
    let why = format!("{:.500}", warren_core::safe_text::line(&error.message.replace('\n', "; ")));
    if error.hazards.is_empty() {
        return why;
    }

    let names = warren_wire::convert::hazard::hazard_names(&error.hazards);
    format!(
        "{why}. To go ahead, run `warren source sync {name} --commit {head:.12} --accept {names}`"
    )
}

fn deployed(state: &State, app: &AppName) -> Deployed {
    let routes = state.added_routes(app).into_iter();
    Deployed {
        volumes: state.volumes().map(|volume| volume.name.to_string()).collect(),
        routes: routes.map(|(service, routes)| (service.into(), routes)).collect(),
        // A commit's files are on no node, so nothing can stay in place.
        binds: BTreeSet::new(),
    }
}

/// Runs `work` on a blocking thread. Its error counts as a mistake in the commit.
async fn with_tree<T: Send + 'static>(
    repository: &Arc<Repository>,
    work: impl FnOnce(&Tree<'_>) -> Result<T, String> + Send + 'static,
) -> Result<T, RenderError> {
    let repository = Arc::clone(repository);
    match tokio::task::spawn_blocking(move || work(&Tree::new(&repository))).await {
        Ok(result) => result.map_err(RenderError::Invalid),
        Err(error) => Err(RenderError::Transient(failed_precondition(error))),
    }
}

/// A source is a deployer, and never an approver.
fn principal(source: &Source) -> Principal {
    let roles: &[&str] =
        if source.settings.allow_host { &["deployer", "host"] } else { &["deployer"] };
    Principal::Person {
        name: format!("source:{}", source.name),
        roles: roles.iter().copied().map(str::to_owned).collect(),
        from: String::new(),
        scope: None,
    }
}

/// Fingerprints a commit: the request as a whole, and each service both with and without its scale.
fn declaration(commit: &str, request: &v1::ReleaseRequest) -> Declaration {
    let hashes = request.members.iter().filter_map(|member| {
        let spec = v1::ServiceSpec { advance: String::new(), ..member.spec.clone()? };
        let unscaled = v1::ServiceSpec { replicas: None, autoscale: None, ..spec.clone() };

        let is_used = |upload: &&v1::Upload| {
            spec.secrets.iter().chain(&spec.configs).any(|file| file.name == upload.name)
        };
        let files: Vec<_> = request.uploads.iter().filter(is_used).collect();

        let hash_with = |spec: &v1::ServiceSpec| hash(&(spec, &member.after, &files));
        Some((spec.name.parse().ok()?, [hash_with(&spec), hash_with(&unscaled)]))
    });
    Declaration { commit: commit.to_owned(), hashes: hashes.collect(), digest: hash(request) }
}

/// The first 128 bits of the SHA-256 of a value's JSON, in hex.
fn hash(value: &impl serde::Serialize) -> String {
    let json = serde_json::to_vec(value).unwrap_or_default();
    hex::encode(&Sha256::digest(json)[..16])
}

/// Explains why a source doesn't release its head, and how to move on.
pub(crate) fn held_message(source: &AppName, service: &ServiceName, why: &str) -> String {
    format!(
        "{service} was rolled back ({why}). Change or revert it, or run `warren source retry {source}`"
    )
}

pub(crate) fn failed_precondition(why: impl ToString) -> ApiError {
    ApiError::new(Code::FailedPrecondition, why.to_string())
}
