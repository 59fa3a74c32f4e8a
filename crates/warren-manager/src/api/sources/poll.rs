//! Polls sources, and turns their commits into releases.

use crate::access::Principal;
use crate::api::Api;
use crate::api::release::{Prepared, SourceCommit};
use crate::sources::polls::Poll;
use crate::sources::render::{Loaded, Tree};
use futures::stream::{FuturesUnordered, StreamExt as _};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use warren_compose::{Deployed, ImageConfigs, Project};
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::source::{Declaration, Source, SourceChange};
use warren_core::spec::{AppName, Template};
use warren_outbound::git::Repository;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// How often the leader checks which sources are due.
const TICK: Duration = Duration::from_millis(500);
/// The maximum number of sources that are polled at once. Each may use 256 MiB of disk.
const POLLS_AT_ONCE: usize = 8;
/// The time for a whole poll, in which nodes may have to pull images.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(15 * 60);

impl Api {
    /// Polls the sources whenever this manager leads, until `stop`.
    pub async fn follow_sources(self, stop: CancellationToken) {
        let (mut running, mut names) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let (state, now) = (self.state(), self.manager.raft.now());
            let leads = self.manager.published.borrow().is_some();
            self.manager.polls.retain(|name| leads && state.source(name).is_ok());
            let mut due: Vec<_> = state
                .sources()
                .filter(|_| leads)
                .map(|it| (self.manager.polls.get(&it.name), it))
                .collect();
            due.sort_by_key(|(poll, _)| poll.at);
            for (poll, source) in due {
                let is_due = poll.seq != source.seq
                    || poll.at.is_none_or(|at| at.elapsed() >= source.settings.every);
                let waits = source.is_paused || source.is_overridden(now);
                if is_due
                    && !waits
                    && names.len() < POLLS_AT_ONCE
                    && names.insert(source.name.clone())
                {
                    let (api, name) = (&self, source.name.clone());
                    running.push(Box::pin(async move { (api.poll(&name, None).await, name) }));
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                Some((_, name)) = running.next() => drop(names.remove(&name)),
                () = sleep(TICK) => {}
            }
        }
    }

    /// Applies the head of a source's branch if that's new, and remembers how it went. A user's request has `confirm`,
    /// which may be empty, and looks at a commit again that has already been refused.
    pub(super) async fn poll(&self, name: &AppName, confirm: Option<&str>) -> Result<(), ApiError> {
        let lock = self.manager.polls.lock(name);
        let _held = lock.lock().await;
        let source = Arc::clone(self.state().source(name)?);
        if source.is_paused || source.is_overridden(self.manager.raft.now()) {
            return Ok(());
        }
        let mut poll = self.manager.polls.get(name);
        if poll.seq != source.seq || confirm.is_some() {
            poll.refused = None;
        }
        let attempt = timeout(
            POLL_TIMEOUT,
            Box::pin(self.apply_head(&source, &mut poll, confirm.unwrap_or_default())),
        );
        let result =
            attempt.await.unwrap_or_else(|_| Err(failed("its images took longer than 15m")));
        (poll.at, poll.seq) = (Some(Instant::now()), source.seq);
        // The text may quote the repository, and one line is enough.
        poll.error = result.err().map(|error| {
            format!("{:.500}", warren_core::safe_text::line(&error.message.replace('\n', "; ")))
        });
        if poll.error.is_none() {
            poll.good_at = poll.at;
        }
        self.manager.polls.set(name, poll);
        Ok(())
    }

    async fn apply_head(
        &self,
        source: &Arc<Source>,
        poll: &mut Poll,
        confirm: &str,
    ) -> Result<(), ApiError> {
        let repository = self.open(source)?;
        poll.head = repository.head().await.map_err(failed)?;
        let applied = source.applied.as_ref().filter(|_| !source.is_stale && confirm.is_empty());
        if let Some((_, error)) = poll.refused.as_ref().filter(|(commit, _)| *commit == poll.head) {
            return error.clone().map_or(Ok(()), |why| Err(failed(why)));
        } else if applied.is_some_and(|applied| applied.commit == poll.head) {
            return Ok(());
        }
        poll.head = repository.fetch().await.map_err(failed)?;
        let request = self.render(source, repository).await?;
        // A mistake in the files waits for the next commit, unlike a failure of the network or a registry.
        let request = request
            .inspect_err(|why| poll.refused = Some((poll.head.clone(), Some(why.clone()))))
            .map_err(failed)?;
        let declaration = declaration(&poll.head, &request);
        if source.holds(&declaration).is_some() {
            poll.refused = Some((poll.head.clone(), None));
            return Ok(());
        } else if !poll.head.starts_with(confirm) {
            return Err(failed(format!(
                "the head of the branch is {:.12}, not {confirm:.40}",
                poll.head
            )));
        }
        let (name, principal, seq) = (source.name.clone(), principal(source), source.seq);
        if applied.is_some_and(|applied| applied.digest == declaration.digest) {
            let change = Box::new(SourceChange::Sync {
                seq,
                declaration,
                members: None,
                node: None,
                is_confirmed: false,
            });
            return self.agree(Command::ChangeSource { name, change, by: principal.actor() }).await;
        }
        let prepared = Box::pin(self.prepare(
            request,
            &principal,
            Some(SourceCommit { seq, declaration, is_confirmed: !confirm.is_empty() }),
        ))
        .await?;
        let release = self.store_uploads(prepared, &principal).await?;
        self.agree(release).await
    }

    /// What the head of the branch would change.
    pub(super) async fn prepare_head(&self, source: &Arc<Source>) -> Result<Prepared, ApiError> {
        let repository = self.open(source)?;
        let commit = repository.fetch().await.map_err(failed)?;
        let request = self.render(source, repository).await?.map_err(failed)?;
        let declaration = declaration(&commit, &request);
        if let Some((service, why)) = source.holds(&declaration) {
            return Err(failed(super::held(&source.name, service, why)));
        }
        Box::pin(self.prepare(
            request,
            &principal(source),
            Some(SourceCommit { seq: source.seq, declaration, is_confirmed: false }),
        ))
        .await
    }

    /// The config of an image. One that the app has kept is taken as it was pinned, so a tag that has moved
    /// changes nothing.
    async fn declared_config(
        &self,
        app: &AppName,
        template: &Template,
    ) -> Result<String, ApiError> {
        let (state, image) = (self.state(), &template.image);
        let kept = state.services_of(app).flat_map(|service| service.revisions.values().rev());
        let pinned =
            kept.filter(|it| it.template.image == *image).find_map(|it| it.template.pinned.clone());
        let pinned = match pinned {
            Some(pinned) => pinned,
            None => self.resolve("", image, template.pull).await?,
        };
        self.image_config(app.as_str(), image, &pinned).await
    }

    fn open(&self, source: &Source) -> Result<Repository, ApiError> {
        let credential = self
            .manager
            .secrets
            .unseal(&Source::purpose(&source.name), &source.settings.credential)?;
        Repository::open(&source.settings, &credential).map_err(failed)
    }

    /// Reads the fetched commit. The inner error is a mistake in its files.
    async fn render(
        &self,
        source: &Arc<Source>,
        repository: Repository,
    ) -> Result<Result<v1::ReleaseRequest, String>, ApiError> {
        let repository = Arc::new(repository);
        let app = source.name.to_string();

        let own = Arc::clone(source);
        let project: Arc<Project> =
            match with_tree(&repository, move |tree| tree.load(&own)).await? {
                Ok(Loaded::Compose(project)) => project.into(),
                Ok(Loaded::Manifests(members)) => {
                    return Ok(Ok(v1::ReleaseRequest { app, members, ..Default::default() }));
                }
                Err(why) => return Ok(Err(why)),
            };
        let convert = |images: ImageConfigs| {
            let project = Arc::clone(&project);
            let deployed = deployed(&self.state(), &source.name);
            with_tree(&repository, move |tree| tree.release(&project, &images, &deployed))
        };

        let draft = match convert(ImageConfigs::new()).await? {
            Ok(draft) => draft.plan,
            Err(why) => return Ok(Err(why)),
        };
        let mut images = BTreeMap::new();
        for template in draft.members.iter().map(|member| &member.spec.template) {
            if !images.contains_key(template.image.as_str()) {
                let config = self.declared_config(&source.name, template).await?;
                images.insert(
                    template.image.to_string(),
                    serde_json::from_str(&config).unwrap_or_default(),
                );
            }
        }

        // The pulls must not use up the repository's time.
        repository.restart_clock();
        Ok(convert(images).await?.map(|release| v1::ReleaseRequest { app, ..release.request }))
    }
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

async fn with_tree<T: Send + 'static>(
    repository: &Arc<Repository>,
    work: impl FnOnce(&Tree<'_>) -> Result<T, String> + Send + 'static,
) -> Result<Result<T, String>, ApiError> {
    let repository = Arc::clone(repository);
    tokio::task::spawn_blocking(move || work(&Tree::new(&repository))).await.map_err(failed)
}

/// A source is a deployer, and never an approver.
fn principal(source: &Source) -> Principal {
    let roles = ["deployer"].into_iter().chain(source.settings.allow_host.then_some("host"));
    let (name, roles) = (format!("source:{}", source.name), roles.map(str::to_owned).collect());
    Principal::Person { name, roles, from: String::new(), scope: None }
}

fn declaration(commit: &str, request: &v1::ReleaseRequest) -> Declaration {
    fn hash(value: &impl serde::Serialize) -> String {
        format!(
            "{:.32}",
            format!("{:x}", Sha256::digest(serde_json::to_vec(value).unwrap_or_default()))
        )
    }
    let hashes = request.members.iter().filter_map(|member| {
        let spec = v1::ServiceSpec { advance: String::new(), ..member.spec.clone()? };
        let is_used = |it: &&v1::Upload| {
            spec.secrets.iter().chain(&spec.configs).any(|file| file.name == it.name)
        };
        let files: Vec<_> = request.uploads.iter().filter(is_used).collect();
        let unscaled = v1::ServiceSpec { replicas: None, autoscale: None, ..spec.clone() };
        Some((
            spec.name.parse().ok()?,
            [&spec, &unscaled].map(|it| hash(&(it, &member.after, &files))),
        ))
    });
    Declaration { commit: commit.to_owned(), hashes: hashes.collect(), digest: hash(request) }
}

pub(super) fn failed(why: impl ToString) -> ApiError {
    ApiError::new(Code::FailedPrecondition, why.to_string())
}
