//! Resolves, pulls, pins and deletes images.
//!
//! Warren marks images with tags in two repositories of its own. `warren-pin/…` is on every image
//! that a task may still need, and protects it from `docker image prune`. `warren-pulled/…` is on
//! every image that Warren itself pulled, and may delete again.
//!
//! An image that no registry has is identified by the digest of its config. That's its ID in the
//! classic image store. In the containerd store, the ID is the digest of a manifest, so there the
//! pin tag maps one to the other.

use crate::runtime::docker::DockerOptions;
use crate::runtime::docker::client::{
    CHANGE_TIMEOUT, Client, READ_TIMEOUT, REGISTRY_TIMEOUT, scope_filter, timeout,
};
use crate::runtime::docker::progress::{record_step, total_progress};
use crate::runtime::docker::{auth, store};
use crate::runtime::{PullProgress, RuntimeError, Scope};
use bollard::errors::Error;
use bollard::models::{DistributionInspect, ImageInspect};
use bollard::query_parameters::{
    CreateImageOptionsBuilder, InspectImageOptions, ListContainersOptionsBuilder,
    ListImagesOptionsBuilder, RemoveImageOptions, TagImageOptionsBuilder,
};
use futures::StreamExt;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::watch;
use warren_core::objects::registry::registry_of;
use warren_core::safe_text;
use warren_core::spec::{Image, PinnedImage, PullPolicy};

/// How long a pull may go without a progress message. On a slow disk, the engine can spend minutes
/// silently unpacking a large layer.
const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a registry gets to confirm that it has a local image. The image works without it.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of local tags listed in the error for a missing image.
const TAGS_MAX: usize = 5;

/// The prefix of image IDs and digests.
pub(super) const SHA256: &str = "sha256:";

pub(super) async fn resolve(
    client: &Client,
    options: &DockerOptions,
    image: &Image,
    pull: PullPolicy,
) -> Result<PinnedImage, RuntimeError> {
    let name = image.as_str();
    // Refuse a path, which would become part of the engine's URL.
    if name.starts_with('/') {
        return Err(RuntimeError::ImageMissing {
            image: name.to_owned(),
            why: "this node runs images with Docker, not programs: write the name of an image, as in web:v1"
                .to_owned(),
        });
    }

    let local_image = match pull {
        PullPolicy::Missing | PullPolicy::Never => match PinnedImage::parse(name) {
            Some(exact) => locate(client, &options.scope, &exact, image).await?,
            None => find(client, name).await?,
        },
        PullPolicy::Always => None,
    };

    match (local_image, pull) {
        (Some(local_image), _) => identify(client, options, name, &local_image, pull).await,
        (None, PullPolicy::Never) => Err(RuntimeError::ImageMissing {
            image: name.to_owned(),
            why: "this machine does not have it, and the pull policy is never: load it here \
                  (docker load, docker pull), or allow Warren to pull it (--pull missing)"
                .to_owned(),
        }),
        (None, PullPolicy::Always) => resolve_in_registry(client, options, name).await,
        (None, PullPolicy::Missing) => match resolve_in_registry(client, options, name).await {
            Ok(pinned) => Ok(pinned),
            Err(error) => Err(with_local_tags(error, name, &local_tags(client, name).await)),
        },
    }
}

/// Finds the image that `name` refers to on this machine.
pub(super) async fn find(
    client: &Client,
    name: &str,
) -> Result<Option<ImageInspect>, RuntimeError> {
    let what = format!("image {name}");
    match client
        .call(&what, READ_TIMEOUT, client.docker.inspect_image(name, None::<InspectImageOptions>))
        .await
    {
        Ok(found) => Ok(Some(found)),
        Err(RuntimeError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The local tags in the repository of `name`. Empty if the engine doesn't respond.
async fn local_tags(client: &Client, name: &str) -> Vec<String> {
    let wanted = familiar(repository(name));
    let filters = HashMap::from([("reference".to_owned(), vec![wanted.to_owned()])]);
    let query = ListImagesOptionsBuilder::new().filters(&filters).build();
    let listing = client.docker.list_images(Some(query));
    let images = client.call("listing images", READ_TIMEOUT, listing).await.unwrap_or_default();
    let tags = images.into_iter().flat_map(|image| image.repo_tags);
    let mut tags: Vec<String> = tags.filter(|tag| familiar(repository(tag)) == wanted).collect();
    tags.sort();
    tags
}

/// Extends a registry error to say that the image isn't available locally either, and which `tags`
/// are.
fn with_local_tags(mut error: RuntimeError, name: &str, tags: &[String]) -> RuntimeError {
    if let RuntimeError::Unavailable { why, .. }
    | RuntimeError::ImageMissing { why, .. }
    | RuntimeError::Refused { why, .. } = &mut error
    {
        why.push_str(&format!("; Docker on this node has no image {name}"));
        if !tags.is_empty() {
            let shown = tags.iter().take(TAGS_MAX).map(|tag| safe_text::line(tag));
            let shown: Vec<_> = shown.collect();
            why.push_str(&format!(", but {}", shown.join(", ")));
        }
    }
    error
}

/// The image's digest in the registry of `name`. If it has none, the digest of its config.
pub(super) async fn identify(
    client: &Client,
    options: &DockerOptions,
    name: &str,
    found: &ImageInspect,
    pull: PullPolicy,
) -> Result<PinnedImage, RuntimeError> {
    if let Some(known) = repo_digest(name, found) {
        // The containerd store lists a digest even for an image that was never pushed.
        let is_certain = !store::is_containerd(found) || name.contains('@');
        let confirmation =
            tokio::time::timeout(CONFIRM_TIMEOUT, resolve_in_registry(client, options, known));
        if is_certain || (pull != PullPolicy::Never && matches!(confirmation.await, Ok(Ok(_)))) {
            return Ok(PinnedImage(known.clone()));
        }
    }
    config_digest(client, &options.scope, found).await
}

/// The digest that the engine has recorded for the repository of `name`.
pub(super) fn repo_digest<'a>(name: &str, found: &'a ImageInspect) -> Option<&'a String> {
    let wanted = familiar(repository(name));
    let digests = found.repo_digests.iter().flatten();
    digests.filter(|digest| familiar(repository(digest)) == wanted).find(|digest| {
        name.split_once('@').is_none_or(|(_, requested)| digest.ends_with(requested))
    })
}

/// The digest of an image's config. The pin tag caches it where it's expensive to find.
pub(super) async fn config_digest(
    client: &Client,
    scope: &Scope,
    found: &ImageInspect,
) -> Result<PinnedImage, RuntimeError> {
    let id = found.id.clone().unwrap_or_default();
    let pins = repository_of(PIN, scope);
    if !store::is_containerd(found) {
        return Ok(PinnedImage(id));
    }

    let mut tags = found.repo_tags.iter().flatten();
    let hex = match tags.find(|tag| repository(tag) == pins && hex_of(tag) != hex_of(&id)) {
        Some(tag) => hex_of(tag).to_owned(),
        None => store::config_of(client, &id).await?,
    };
    tag(client, &id, &pins, &hex).await?;
    Ok(PinnedImage(format!("{SHA256}{hex}")))
}

/// Finds a pinned image on this machine. `name` is what it was resolved from.
pub(super) async fn locate(
    client: &Client,
    scope: &Scope,
    image: &PinnedImage,
    name: &Image,
) -> Result<Option<ImageInspect>, RuntimeError> {
    let found = find(client, &image.0).await?;
    if found.is_some() || !image.0.starts_with(SHA256) {
        return Ok(found);
    }

    // The containerd store can't look up a config digest, so try the tags that the image may have.
    let pin = format!("{}:{}", repository_of(PIN, scope), hex_of(&image.0));
    for candidate in [&pin, name.as_str()] {
        if let Some(found) = find(client, candidate).await?
            && config_digest(client, scope, &found).await? == *image
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

pub(super) async fn inspect_in_registry(
    client: &Client,
    options: &DockerOptions,
    name: &str,
) -> Result<DistributionInspect, RuntimeError> {
    let credentials = auth::credentials(name, options).await?;
    let user = credentials.as_ref().map(|login| login.username.clone().unwrap_or_default());

    let call = client.docker.inspect_registry_image(name, credentials);
    match tokio::time::timeout(REGISTRY_TIMEOUT, call).await {
        Ok(response) => {
            response.map_err(|error| registry_error(client, name, user.as_deref(), &error))
        }
        Err(_) => Err(timeout(&format!("asking the registry for {name}"), REGISTRY_TIMEOUT)),
    }
}

pub(super) async fn resolve_in_registry(
    client: &Client,
    options: &DockerOptions,
    name: &str,
) -> Result<PinnedImage, RuntimeError> {
    let response = inspect_in_registry(client, options, name).await?;
    let digest = response.descriptor.digest.ok_or_else(|| {
        client.unavailable(format!("the registry of {name} did not return a digest"))
    })?;
    Ok(PinnedImage(format!("{}@{digest}", repository(name))))
}

pub(super) async fn pull(
    client: &Client,
    options: &DockerOptions,
    image: &PinnedImage,
    name: &Image,
    progress: &watch::Sender<PullProgress>,
) -> Result<(), RuntimeError> {
    if locate(client, &options.scope, image, name).await?.is_some() {
        return Ok(());
    }
    let is_config_digest = image.0.starts_with(SHA256);
    if !is_config_digest {
        return download(client, options, &image.0, progress).await.map(drop);
    }

    // No registry had the image when it was deployed, but its push may have finished since. Pull it
    // by name, and check that it's the same image.
    let image_missing = |why: String| RuntimeError::ImageMissing {
        image: name.to_string(),
        why: format!(
            "this machine doesn't have the version that was deployed, and {why}: push it, or load it on every node \
             (docker save, docker load)"
        ),
    };
    let registry_image = resolve_in_registry(client, options, name.as_str()).await;
    let registry_image =
        registry_image.map_err(|error| image_missing(format!("can't pull it ({error})")))?;
    let local_image = download(client, options, &registry_image.0, progress).await?;
    if config_digest(client, &options.scope, &local_image).await? != *image {
        return Err(image_missing("the registry has another one".to_owned()));
    }
    Ok(())
}

/// Pulls `name`, a reference with a digest, unless this machine has it.
async fn download(
    client: &Client,
    options: &DockerOptions,
    name: &str,
    progress: &watch::Sender<PullProgress>,
) -> Result<ImageInspect, RuntimeError> {
    if let Some(found) = find(client, name).await? {
        return Ok(found);
    }
    let credentials = auth::credentials(name, options).await?;
    fetch(client, &options.scope, name, credentials, progress).await?;
    client
        .call(
            &format!("image {name}"),
            READ_TIMEOUT,
            client.docker.inspect_image(name, None::<InspectImageOptions>),
        )
        .await
}

/// Pulls `name`, and marks it as pulled by Warren.
pub(super) async fn fetch(
    client: &Client,
    scope: &Scope,
    name: &str,
    credentials: Option<bollard::auth::DockerCredentials>,
    progress: &watch::Sender<PullProgress>,
) -> Result<(), RuntimeError> {
    pull_unmarked(client, name, credentials, progress).await?;
    tag(client, name, &repository_of(PULLED, scope), hex_of(name)).await
}

/// Pulls an image that Warren itself runs, unless this machine has it. It's never cleaned up, so
/// that a restore doesn't depend on a registry.
pub(super) async fn ensure(
    client: &Client,
    options: &DockerOptions,
    name: &str,
) -> Result<(), RuntimeError> {
    if find(client, name).await?.is_some() {
        return Ok(());
    }

    // Without a tag, the engine would pull all of them.
    let name = if repository(name) == name { format!("{name}:latest") } else { name.to_owned() };
    let credentials = auth::credentials(&name, options).await?;
    pull_unmarked(client, &name, credentials, &watch::Sender::default()).await
}

async fn pull_unmarked(
    client: &Client,
    name: &str,
    credentials: Option<bollard::auth::DockerCredentials>,
    progress: &watch::Sender<PullProgress>,
) -> Result<(), RuntimeError> {
    let user = credentials.as_ref().map(|login| login.username.clone().unwrap_or_default());
    let query = CreateImageOptionsBuilder::new().from_image(name).build();
    let mut steps = client.docker.create_image(Some(query), None, credentials);

    let mut layers = HashMap::new();
    loop {
        let next = tokio::time::timeout(PULL_IDLE_TIMEOUT, steps.next()).await;
        let Ok(next) = next else {
            return Err(timeout(&format!("the next step of pulling {name}"), PULL_IDLE_TIMEOUT));
        };
        let Some(step) = next else { break };
        let step = step.map_err(|error| registry_error(client, name, user.as_deref(), &error))?;

        record_step(&mut layers, step);
        progress.send_replace(total_progress(&layers));
    }
    Ok(())
}

/// Translates an error that the engine forwards from a registry. The cause only shows in its text,
/// not its status code. `user` is the one whose credentials were sent.
fn registry_error(client: &Client, name: &str, user: Option<&str>, error: &Error) -> RuntimeError {
    let why = match error {
        Error::DockerResponseServerError { message, .. } => message.trim().to_owned(),
        Error::DockerStreamError { error } => error.trim().to_owned(),
        other => return client.translate(name, other),
    };
    let text = why.to_ascii_lowercase();
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    let registry = registry_of(name);

    if mentions(&[
        "unauthorized",
        "no basic auth",
        "authentication required",
        "denied",
        "incorrect user",
    ]) {
        let what = format!("image {name}");
        let problem = match user {
            Some(user) => format!("{registry} rejected the login of {user}"),
            None => format!("Warren is not logged in to {registry}"),
        };
        let why =
            format!("{problem} ({why}): check the name, or run `warren registry login {registry}`");
        if user.is_some() {
            return RuntimeError::LoginRejected { what, why };
        }
        return RuntimeError::Refused { what, why };
    }

    if mentions(&["manifest unknown", "not found", "name unknown", "no such", "does not exist"])
        && !mentions(&["no such host"])
    {
        return RuntimeError::ImageMissing {
            image: name.to_owned(),
            why: format!(
                "neither this machine nor {registry} has it ({why}): check the name and tag, or push it"
            ),
        };
    }

    // With 400, the engine rejects the name itself, so report an error that isn't worth retrying.
    if matches!(error, Error::DockerResponseServerError { status_code: 400, .. }) {
        return RuntimeError::Refused { what: format!("image {name}"), why };
    }
    let runtime = format!("the registry {registry}, needed for {name},");
    RuntimeError::Unavailable { runtime, why }
}

const PIN: &str = "warren-pin";
const PULLED: &str = "warren-pulled";

pub(super) async fn pin(
    client: &Client,
    scope: &Scope,
    image: &PinnedImage,
    name: &Image,
) -> Result<(), RuntimeError> {
    let id = locate(client, scope, image, name).await?.and_then(|found| found.id);
    let id = id.ok_or_else(|| missing_locally(image))?;
    tag(client, &id, &repository_of(PIN, scope), hex_of(&image.0)).await
}

/// Replaces `name`, under which `image` was pulled, with its pin tag.
pub(super) async fn rename(
    client: &Client,
    scope: &Scope,
    name: &str,
    image: &PinnedImage,
) -> Result<(), RuntimeError> {
    tag(client, name, &repository_of(PIN, scope), hex_of(&image.0)).await?;
    untag(client, name).await
}

pub(super) fn missing_locally(image: &PinnedImage) -> RuntimeError {
    let why = "it is not on this machine: pull it first".to_owned();
    RuntimeError::ImageMissing { image: image.to_string(), why }
}

async fn tag(client: &Client, name: &str, repo: &str, tag: &str) -> Result<(), RuntimeError> {
    let query = TagImageOptionsBuilder::new().repo(repo).tag(tag).build();
    let call = client.docker.tag_image(name, Some(query));
    client.call(&format!("image {name}"), CHANGE_TIMEOUT, call).await
}

pub(super) async fn cleanup(
    client: &Client,
    scope: &Scope,
    keep: &[PinnedImage],
) -> Result<Vec<PinnedImage>, RuntimeError> {
    let keep: BTreeSet<&str> = keep.iter().map(|image| hex_of(&image.0)).collect();
    let mut removed = Vec::new();
    for (id, names) in managed_images(client, scope).await? {
        let mut own_tags = names.pins.iter().chain(&names.pulled);
        let is_used_by_task = in_use(client, &id, scope_filter(scope)).await?;
        if is_used_by_task || own_tags.any(|tag| keep.contains(hex_of(tag))) {
            continue;
        }

        for tag in &names.pins {
            untag(client, tag).await?;
        }
        if names.has_foreign_tags {
            for tag in &names.pulled {
                untag(client, tag).await?;
            }
        }

        // If a container that is not Warren's uses the image now, a later cleanup deletes it.
        let any_container = HashMap::new();
        let is_used = in_use(client, &id, any_container).await?;
        if names.pulled.is_empty() || names.has_foreign_tags || is_used {
            continue;
        }

        // The tag that marks the image as pulled by Warren is removed last, so that an interrupted
        // cleanup can resume.
        for name in names.digests.iter().chain(&names.pulled) {
            untag(client, name).await?;
        }
        removed.extend(names.digests.into_iter().map(PinnedImage));
    }
    Ok(removed)
}

pub(super) async fn unpin(client: &Client, scope: &Scope) -> Result<(), RuntimeError> {
    for (_, names) in managed_images(client, scope).await? {
        if names.has_foreign_tags || !names.pulled.is_empty() {
            for tag in &names.pins {
                untag(client, tag).await?;
            }
        }
    }
    Ok(())
}

/// The images that have one of Warren's tags, with their IDs.
async fn managed_images(
    client: &Client,
    scope: &Scope,
) -> Result<Vec<(String, Names)>, RuntimeError> {
    let repositories = [PIN, PULLED].map(|kind| repository_of(kind, scope));
    let filters = HashMap::from([("reference".to_owned(), repositories.to_vec())]);
    let query = ListImagesOptionsBuilder::new().filters(&filters).build();
    let listing = client.docker.list_images(Some(query));
    let mut all = Vec::new();
    for image in client.call("listing images", READ_TIMEOUT, listing).await? {
        // A filtered list omits the names that do not match the filter.
        if let Some(found) = find(client, &image.id).await? {
            all.push((image.id, Names::of(found, &repositories)));
        }
    }
    Ok(all)
}

/// The names of one image.
struct Names {
    /// The tags with which Warren pins the image.
    pins: Vec<String>,
    /// The tags that mark the image as pulled by Warren.
    pulled: Vec<String>,
    /// Whether the image has tags that are not Warren's.
    has_foreign_tags: bool,
    /// The image's repo digests.
    digests: Vec<String>,
}

impl Names {
    fn of(image: ImageInspect, ours: &[String; 2]) -> Self {
        // The containerd store lists a digest for each tag, and lists a digest that was pulled
        // among the tags.
        let mut digests = image.repo_digests.unwrap_or_default();
        digests.retain(|digest| ours.iter().all(|own| repository(digest) != own));
        let tags = image.repo_tags.into_iter().flatten().filter(|tag| !tag.contains('@'));

        let [pins, pulled] = ours;
        let mut names =
            Self { pins: Vec::new(), pulled: Vec::new(), has_foreign_tags: false, digests };
        for tag in tags {
            if repository(&tag) == pins {
                names.pins.push(tag);
            } else if repository(&tag) == pulled {
                names.pulled.push(tag);
            } else {
                names.has_foreign_tags = true;
            }
        }
        names
    }
}

/// Whether a container that matches `filters` uses the image.
async fn in_use(
    client: &Client,
    image: &str,
    mut filters: HashMap<String, Vec<String>>,
) -> Result<bool, RuntimeError> {
    filters.insert("ancestor".to_owned(), vec![image.to_owned()]);
    let query = ListContainersOptionsBuilder::new().all(true).limit(1).filters(&filters).build();
    let listing = client.docker.list_containers(Some(query));
    Ok(!client.call("listing containers", READ_TIMEOUT, listing).await?.is_empty())
}

async fn untag(client: &Client, reference: &str) -> Result<(), RuntimeError> {
    let call = client.docker.remove_image(reference, None::<RemoveImageOptions>, None);
    match client.call(&format!("image {reference}"), CHANGE_TIMEOUT, call).await {
        // The image is already gone, or a container has just started using it, in which case the
        // next cleanup handles it.
        Ok(_) | Err(RuntimeError::NotFound { .. } | RuntimeError::Conflict { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Warren's repository for one kind of tag. Each node has its own, as several nodes may share an
/// engine.
fn repository_of(kind: &str, scope: &Scope) -> String {
    let cluster: String = scope.cluster.chars().take(8).collect();
    format!("{kind}/{}-{}", cluster.to_ascii_lowercase(), scope.node)
}

/// The hex digits of an ID or a digest, which Warren uses as the image's tag.
fn hex_of(pinned: &str) -> &str {
    pinned.rsplit(':').next().unwrap_or(pinned)
}

/// A reference without its tag and digest.
fn repository(reference: &str) -> &str {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        Some(_) | None => name,
    }
}

/// The short form of a repository's name, as the engine displays it.
fn familiar(repository: &str) -> &str {
    let short = repository.strip_prefix("docker.io/").unwrap_or(repository);
    short.strip_prefix("library/").unwrap_or(short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_a_reference_without_tag_and_digest() {
        for (reference, wanted) in [
            ("web", "web"),
            ("web:v1", "web"),
            ("127.0.0.1:5000/web", "127.0.0.1:5000/web"),
            ("127.0.0.1:5000/web:v1", "127.0.0.1:5000/web"),
            ("r.example/team/web:v1@sha256:aa", "r.example/team/web"),
        ] {
            assert_eq!(repository(reference), wanted);
        }
        assert_eq!(familiar("docker.io/library/web"), "web");
        assert_eq!(familiar("docker.io/team/web"), "team/web");
    }

    #[test]
    fn only_the_digest_of_an_images_own_registry_counts() {
        let found = ImageInspect {
            id: Some("sha256:1d".into()),
            repo_digests: Some(vec!["a.example/web@sha256:0a".into(), "web@sha256:0b".into()]),
            ..Default::default()
        };
        assert_eq!(repo_digest("a.example/web:v1", &found).unwrap(), "a.example/web@sha256:0a");
        assert_eq!(repo_digest("docker.io/library/web", &found).unwrap(), "web@sha256:0b");
        assert_eq!(repo_digest("other:v1", &found), None);
    }

    #[test]
    fn registry_error_lists_local_tags() {
        let error = |why: &str| RuntimeError::Unavailable {
            runtime: "the registry docker.io".into(),
            why: why.into(),
        };
        let none = "timeout; Docker on this node has no image web:v4";
        assert_eq!(with_local_tags(error("timeout"), "web:v4", &[]), error(none));
        let tags: Vec<String> = (1..=7).map(|number| format!("web:a{number}")).collect();
        let some = format!("{none}, but web:a1, web:a2, web:a3, web:a4, web:a5");
        assert_eq!(with_local_tags(error("timeout"), "web:v4", &tags), error(&some));
    }
}
