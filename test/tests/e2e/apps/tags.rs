//! A tag that moves in its registry only moves an app's services when somebody asks for that.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::git::Repository;
use warren_test::images::{Image, Registry};
use warren_test::testbed::{self, Engines, Plan};

use super::project::Project;
use super::{docker, load_images};

/// `db` and the job `dump` share a tag in the registry. `web` has an image that only the node
/// knows.
const COMPOSE: &str = "
name: shop
x-idle: &idle {command: sleep 1d, stop_grace_period: 0s}
services:
  db: {<<: *idle, image: 'REMOTE', pull_policy: '${POLICY:-missing}'}
  dump: {image: 'REMOTE', command: 'true', x-warren: {schedule: '0 3 * * *'}}
  web: {<<: *idle, image: 'web:local', environment: {EDITION: '${EDITION:-1}'}}
";

#[tokio::test]
async fn moved_tag_is_only_followed_on_request() {
    let test = concat!(module_path!(), "::moved_tag_is_only_followed_on_request");
    testbed::or_skip(test, Box::pin(moved_tag()).await);
}

#[tokio::test]
async fn containerd_store_tells_a_pull_from_a_build() {
    let test = concat!(module_path!(), "::containerd_store_tells_a_pull_from_a_build");
    testbed::or_skip(test, Box::pin(node_tags(Engines::Plain)).await);
}

#[tokio::test]
async fn installed_engine_tells_a_pull_from_a_build() {
    let test = concat!(module_path!(), "::installed_engine_tells_a_pull_from_a_build");
    testbed::or_skip(test, Box::pin(node_tags(Engines::Installed)).await);
}

#[tokio::test]
async fn commit_keeps_the_digest_of_an_unchanged_tag() {
    let test = concat!(module_path!(), "::commit_keeps_the_digest_of_an_unchanged_tag");
    testbed::or_skip(test, Box::pin(commits()).await);
}

struct Shop {
    fleet: Fleet,
    project: Project,
    /// The reference of `db` and `dump`.
    remote: String,
}

impl Shop {
    /// Deploys the app while its tag points to `v1`. The registry also has `v2` and `v3`.
    async fn deploy(engines: Engines) -> anyhow::Result<(Self, Registry)> {
        let mut versions = Vec::new();
        for name in ["musl:v1", "musl:v2", "musl:v3"] {
            versions.push(Image::build(name).await?);
        }
        let fleet = Fleet::build(Plan { engines, ..Plan::machines(1) }, 1, &[]).await?;
        load_images(&fleet, &["musl:v1"]).await?;
        docker(&fleet, 0, &["tag", "musl:v1", "web:local"])?;

        let registry = Registry::start_public().await?;
        for version in &versions {
            registry.push(version)?;
        }
        registry.tag("musl", "v1", "stable")?;

        let remote = Registry::reference(&versions[0]).replace(":v1", ":stable");
        let project =
            Project::new(&fleet, &[("compose.yaml", &COMPOSE.replace("REMOTE", &remote))])?;
        project.expect(0, "warren deploy").await?;
        Ok((Self { fleet, project, remote }, registry))
    }

    async fn digest_of(&self, service: &str) -> anyhow::Result<String> {
        let shown = self.project.json(&format!("warren service inspect shop-{service}")).await?;
        let digest = shown["service"]["spec"]["pinned"].as_str();
        Ok(digest.with_context(|| format!("no digest in {shown}"))?.to_owned())
    }

    /// Checks that `db` and `dump` both have the image with this hash.
    async fn expect_digest(&self, hash: &str) -> anyhow::Result<()> {
        for service in ["db", "dump"] {
            let digest = self.digest_of(service).await?;
            ensure!(digest.ends_with(hash), "{service} has {digest} instead of {hash}");
        }
        Ok(())
    }

    fn db_container(&self) -> anyhow::Result<String> {
        docker(&self.fleet, 0, &["ps", "--quiet", "--filter=label=warren.service=shop-db"])
    }

    /// Builds a new image on the node.
    async fn build(&self, name: &str) -> anyhow::Result<()> {
        self.project.write("Dockerfile", &format!("FROM musl:v1\nENV BUILT={name}\n"))?;
        self.project.expect(0, &format!("docker build --quiet --tag {name} .")).await.map(drop)
    }
}

async fn moved_tag() -> anyhow::Result<()> {
    let (shop, registry) = Shop::deploy(Engines::Plain).await?;
    let project = &shop.project;
    let hash = |tag| registry.digest_of("musl", tag);
    project.says(0, "warren deploy", "up to date").await?;

    let container = shop.db_container()?;
    registry.tag("musl", "v2", "stable")?;
    project.expect(0, "export EDITION=2; warren deploy").await?;
    shop.expect_digest(&hash("v1")?).await?;
    ensure!(shop.db_container()? == container, "the database was restarted");

    let said = project.expect(0, "export EDITION=2; warren deploy").await?;
    ensure!(said.contains("warren deploy --refresh db") && !said.contains("up to date"), "{said}");
    project.says(2, "warren deploy --refresh database", "no service database").await?;
    project.expect(0, "export EDITION=2; warren deploy --refresh db").await?;
    shop.expect_digest(&hash("v2")?).await?;

    registry.tag("musl", "v3", "stable")?;
    project.expect(0, "export EDITION=2; warren deploy --pull always").await?;
    shop.expect_digest(&hash("v3")?).await?;

    registry.tag("musl", "v1", "stable")?;
    project.expect(0, "export EDITION=2 POLICY=always; warren deploy").await?;
    let first = hash("v1")?;
    shop.expect_digest(&first).await?;

    // Without its registry, only a deploy that asks for the tag fails.
    drop(registry);
    project.says(0, "export EDITION=3; warren deploy", "cannot check for a newer image").await?;
    let refresh = project.command("warren deploy --refresh db")?.output().await?;
    ensure!(!refresh.status.success(), "{refresh:?}");
    shop.expect_digest(&first).await
}

async fn node_tags(engines: Engines) -> anyhow::Result<()> {
    let (shop, registry) = Shop::deploy(engines).await?;
    let project = &shop.project;
    let hash = |tag| registry.digest_of("musl", tag);

    // The node's tag points to neither the running image nor the newest one.
    registry.tag("musl", "v2", "stable")?;
    docker(&shop.fleet, 0, &["pull", &shop.remote])?;
    registry.tag("musl", "v3", "stable")?;
    project.says(0, "warren deploy", "--refresh db").await?;
    shop.expect_digest(&hash("v1")?).await?;

    project.expect(0, &format!("warren service update shop-db --image {}", shop.remote)).await?;
    ensure!(
        shop.digest_of("db").await?.ends_with(&hash("v3")?),
        "the pulled image hides a newer one"
    );
    project.says(0, "warren deploy", "--refresh dump").await?;
    project.expect(0, "warren deploy --refresh dump").await?;
    shop.expect_digest(&hash("v3")?).await?;

    // A build is released, even over an image from the registry.
    for (service, image) in [("web", "web:local"), ("db", shop.remote.as_str())] {
        let before = shop.digest_of(service).await?;
        shop.build(image).await?;
        project.expect(0, "warren deploy").await?;
        ensure!(shop.digest_of(service).await? != before, "the new {image} wasn't released");
    }
    shop.expect_digest(&shop.digest_of("db").await?).await?;
    project.says(0, "warren deploy", "up to date").await
}

async fn commits() -> anyhow::Result<()> {
    let (shop, registry) = Shop::deploy(Engines::Plain).await?;
    let project = &shop.project;
    let hash = |tag| registry.digest_of("musl", tag);
    let file = COMPOSE.replace("REMOTE", &shop.remote);

    let mut repository = Repository::create()?;
    repository.commit(&[("compose.yaml", &file)])?;
    let url = repository.serve_ssh("host-key").await?;
    let add =
        format!("warren source add shop --git {url} --path compose.yaml --allow-host --adopt");
    let said = project.expect(0, &add).await?;
    repository.authorize(said.lines().find(|line| line.starts_with("ssh-")).context("a key")?)?;

    // This changes a setting of `db` itself.
    registry.tag("musl", "v2", "stable")?;
    let file = file.replace("sleep 1d", "sleep 2d");
    repository.commit(&[("compose.yaml", &file)])?;
    project.expect(0, "warren source sync shop").await?;
    shop.expect_digest(&hash("v1")?).await?;

    repository.commit(&[("compose.yaml", &file.replace(":-missing", ":-always"))])?;
    project.expect(0, "warren source sync shop").await?;
    shop.expect_digest(&hash("v2")?).await
}
