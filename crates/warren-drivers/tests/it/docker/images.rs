//! Registry images: credentials, digests, pulling and cleanup.

use super::{Engine, with_engine};
use crate::support::probe;
use crate::support::registry::{PASSWORD, Registry, USER};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::query_parameters::{
    ListNetworksOptionsBuilder, RemoveImageOptions, TagImageOptionsBuilder,
};
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::watch;
use warren_core::spec::{Image, PullPolicy};
use warren_drivers::runtime::contract::{Bench, Fixture, leave};
use warren_drivers::runtime::docker::DockerOptions;
use warren_drivers::runtime::{ContainerRuntime, Options, PullProgress, RuntimeError, open};

async fn registry() -> (Registry, Image) {
    let registry = Registry::serve(&std::fs::read(probe()).unwrap()).await;
    let image = format!("{}/team/probe:v1", registry.address).parse().unwrap();
    (registry, image)
}

async fn tags(engine: &Engine) -> Vec<String> {
    let images = engine.images().await;
    let short = &engine.scope.cluster[..8];
    images.into_iter().flat_map(|image| image.repo_tags).filter(|tag| tag.contains(short)).collect()
}

/// A runtime with a `config.json` as `docker login` would write it, in the returned directory.
async fn logged_in(
    engine: &Engine,
    registry: &Registry,
    password: &str,
) -> (Arc<dyn ContainerRuntime>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.json");
    let auth = STANDARD.encode(format!("{USER}:{password}"));
    let config = serde_json::json!({"auths": {&registry.address: {"auth": auth}}});
    std::fs::write(&file, config.to_string()).unwrap();
    let options =
        DockerOptions { registry_config: Some(file), ..DockerOptions::new(engine.scope.clone()) };
    (open(Options::Docker(options)).await.unwrap(), dir)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_registry_credentials_are_reported() {
    with_engine("missing_registry_credentials_are_reported", async |engine| {
        let (registry, image) = registry().await;
        let (wrong, _dir) = logged_in(engine, &registry, "wrong").await;
        for runtime in [engine.runtime().await, wrong] {
            match runtime.resolve(&image, PullPolicy::Missing).await {
                Err(
                    error @ (RuntimeError::Refused { .. } | RuntimeError::LoginRejected { .. }),
                ) => {
                    let text = error.to_string();
                    assert!(
                        text.contains("warren registry login") && !text.contains("wrong"),
                        "{text}"
                    );
                }
                other => panic!("{other:?}"),
            }
        }
        let (runtime, _dir) = logged_in(engine, &registry, PASSWORD).await;
        let pinned = runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
        assert_eq!(pinned.0, format!("{}/team/probe@{}", registry.address, registry.digest));
        match runtime.resolve(&image, PullPolicy::Never).await {
            Err(RuntimeError::ImageMissing { why, .. }) => assert!(why.contains("never"), "{why}"),
            other => panic!("{other:?}"),
        }
        let absent = format!("{}/team/probe:v2", registry.address).parse().unwrap();
        match runtime.resolve(&absent, PullPolicy::Missing).await {
            Err(RuntimeError::ImageMissing { why, .. }) => assert!(why.contains("tag"), "{why}"),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulled_image_runs_and_is_removed_once_unused() {
    with_engine("pulled_image_runs_and_is_removed_once_unused", async |engine| {
        let (registry, image) = registry().await;
        let bench = Bench::new(engine).await.unwrap();
        let (runtime, _dir) = logged_in(engine, &registry, PASSWORD).await;
        let pinned = runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
        let (progress, seen) = watch::channel(PullProgress::default());
        let refused = bench.runtime.pull(&pinned, &image, &progress).await;
        assert!(matches!(refused, Err(RuntimeError::Refused { .. })), "{refused:?}");
        runtime.pull(&pinned, &image, &progress).await.unwrap();
        let done = *seen.borrow();
        assert_eq!((done.layers, done.layers_done), (1, 1), "{done:?}");
        // The registry isn't contacted again.
        drop(registry);
        runtime.pull(&pinned, &image, &progress).await.unwrap();
        let local = runtime.resolve(&pinned.0.parse().unwrap(), PullPolicy::Never).await;
        assert_eq!(local.as_ref(), Ok(&pinned));

        runtime.pin(&pinned, &image).await.unwrap();
        let mut spec = bench.spec(1, &["exit", "4"]);
        spec.image = pinned.clone();
        let (id, exit, _) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(4));
        assert_eq!(runtime.cleanup(&[]).await.unwrap(), [], "a container needs it");
        runtime.remove(&id).await.unwrap();
        assert_eq!(runtime.cleanup(std::slice::from_ref(&pinned)).await.unwrap(), []);
        assert_eq!(runtime.cleanup(&[]).await.unwrap(), std::slice::from_ref(&pinned));
        let gone = runtime.pin(&pinned, &image).await;
        assert!(matches!(gone, Err(RuntimeError::ImageMissing { .. })), "{gone:?}");
        let missing = runtime.resolve(&image, PullPolicy::Missing).await;
        assert!(matches!(missing, Err(RuntimeError::Unavailable { .. })), "{missing:?}");
    })
    .await;
}

#[tokio::test]
async fn images_of_others_lose_only_our_pins() {
    with_engine("images_of_others_lose_only_our_pins", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        bench.runtime.pin(&bench.image, &engine.image()).await.unwrap();
        assert_eq!(tags(engine).await.len(), 2);
        assert_eq!(bench.runtime.cleanup(&[]).await.unwrap(), []);
        assert_eq!(tags(engine).await, std::slice::from_ref(&engine.image));
        let name = engine.image.parse().unwrap();
        let still = bench.runtime.resolve(&name, PullPolicy::Never).await;
        assert_eq!(still.as_ref(), Ok(&bench.image));
    })
    .await;
}

#[tokio::test]
async fn pin_is_removed_unless_it_is_the_only_tag() {
    with_engine("pin_is_removed_unless_it_is_the_only_tag", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        bench.runtime.pin(&bench.image, &engine.image()).await.unwrap();
        let before = tags(engine).await;
        let pin = before.iter().find(|tag| **tag != engine.image).unwrap();
        engine.docker.remove_image(&engine.image, None::<RemoveImageOptions>, None).await.unwrap();
        bench.runtime.unpin().await.unwrap();
        assert_eq!(tags(engine).await, std::slice::from_ref(pin), "the image would be gone");
        let (repo, tag) = engine.image.rsplit_once(':').unwrap();
        let query = TagImageOptionsBuilder::new().repo(repo).tag(tag).build();
        engine.docker.tag_image(pin, Some(query)).await.unwrap();
        bench.runtime.unpin().await.unwrap();
        assert_eq!(tags(engine).await, std::slice::from_ref(&engine.image));
    })
    .await;
}

#[tokio::test]
async fn leaving_keeps_only_what_is_not_ours() {
    with_engine("leaving_keeps_only_what_is_not_ours", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        bench.runtime.pin(&bench.image, &engine.image()).await.unwrap();
        bench.run(&bench.spec(1, &["sleep"])).await.unwrap();
        let foreign = format!("foreign-{}", engine.scope.cluster);
        // A foreign container doesn't keep our pin alive.
        engine.squat(&foreign).await.unwrap();
        leave(&*bench.runtime).await.unwrap();
        assert_eq!(tags(engine).await, std::slice::from_ref(&engine.image));
        let query = ListNetworksOptionsBuilder::new().filters(&engine.ours()).build();
        assert_eq!(engine.docker.list_networks(Some(query)).await.unwrap(), []);
        engine.docker.inspect_container(&foreign, None).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulled_image_with_a_user_tag_is_kept() {
    with_engine("pulled_image_with_a_user_tag_is_kept", async |engine| {
        let (registry, image) = registry().await;
        let (runtime, _dir) = logged_in(engine, &registry, PASSWORD).await;
        let pinned = runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
        let (progress, _) = watch::channel(PullProgress::default());
        runtime.pull(&pinned, &image, &progress).await.unwrap();
        let repo = format!("warren-test-{}-mine", engine.scope.cluster);
        let query = TagImageOptionsBuilder::new().repo(&repo).tag("v1").build();
        engine.docker.tag_image(&pinned.0, Some(query)).await.unwrap();
        assert_eq!(runtime.cleanup(&[]).await.unwrap(), []);
        let mut left = tags(engine).await;
        left.sort();
        assert_eq!(left, [format!("{repo}:v1"), engine.image.clone()]);
        engine.docker.remove_image(&pinned.0, None::<RemoveImageOptions>, None).await.unwrap();
    })
    .await;
}
