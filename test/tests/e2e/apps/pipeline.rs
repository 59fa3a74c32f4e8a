//! The pipeline of `docs/guides/gitops.md` under load: a signed image, a commit that deploys green,
//! a commit that switches traffic, and `git revert` as the rollback.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use warren_test::git::{PASSWORD, Repository};
use warren_test::http::Site;
use warren_test::images::Format;
use warren_test::load::PortLoad;
use warren_test::testbed::{self, HUB};
use warren_test::wait;

use super::example;
use super::policy::Guarded;
use crate::node::{SOON, tasks};

const ROLLED_BACK: i32 = 6;

struct Pipeline {
    repository: Repository,
    /// The guide's manifest, with shorter waits and without a certificate.
    manifest: String,
    cluster: Guarded,
}

impl Pipeline {
    async fn start() -> anyhow::Result<Self> {
        let (cluster, mut repository) = (Guarded::start().await?, Repository::create()?);
        let manifest = example("gitops.md", "yaml")?
            .replace("registry.example", &format!("{HUB}:5000"))
            .replace(", tls: auto", "")
            .replace(
                "blue-green",
                "blue-green, min_ready: 0s, drain: 1s, monitor: 2s, standby: 2s",
            );
        let url = repository.serve_https().await?;
        repository.commit(&[("README", "The shop")])?;
        let ca = repository.path("ca.pem").display().to_string();
        cluster.project.write("token", PASSWORD)?;
        let add = format!(
            "warren source add shop --git {url} --path deploy/ --ca {ca} -u ci --password-stdin"
        );
        cluster.project.says(1, &format!("{add} < /dev/null"), "refused the login").await?;
        cluster.project.expect(0, &format!("{add} < token")).await?;
        Ok(Self { repository, manifest, cluster })
    }

    /// Commits a version of the manifest, and returns the commit.
    fn commit(&self, tag: &str, advance: &str, more: &str) -> anyhow::Result<String> {
        let manifest = self
            .manifest
            .replace("4f2a91c", tag)
            .replace("advance: preview", &format!("advance: {advance}"));
        self.repository.commit(&[("deploy/web.yaml", &(manifest + more))])
    }

    /// Runs the guide's CI job for the head of the branch.
    async fn job(&self, code: i32) -> anyhow::Result<String> {
        let workflow = example("gitops.md", "yml")?;
        let line =
            workflow.lines().find_map(|line| line.trim().strip_prefix("- run: warren source"));
        let head = self.repository.git(&["rev-parse", "HEAD"], "")?;
        self.cluster
            .project
            .expect(code, &format!("GITHUB_SHA={head}; warren source{}", line.context("a step")?))
            .await
    }

    async fn declare(&self, tag: &str, advance: &str) -> anyhow::Result<String> {
        let commit = self.commit(tag, advance, "")?;
        self.job(0).await.map(|_| commit)
    }

    async fn revert(&self, commit: &str) -> anyhow::Result<()> {
        self.repository.git(&["revert", "--no-edit", commit], "")?;
        self.job(0).await.map(drop)
    }

    async fn task_ids(&self) -> anyhow::Result<Vec<String>> {
        Ok(tasks(self.cluster.fleet.node(0), "web")
            .await?
            .iter()
            .map(|task| task["id"].to_string())
            .collect())
    }
}

/// Waits until all requests reach one version. None may have failed since the last call.
async fn served_by(customers: &PortLoad, version: &str) -> anyhow::Result<()> {
    let mut lost = None;
    wait::until(&format!("only {version} responds"), SOON, async || {
        customers.answered(20).await?;
        match customers.nothing_lost(version) {
            Ok(seen) => ensure!(seen.versions.keys().eq([version]), "{seen}"),
            Err(error) => lost = Some(error),
        }
        Ok(())
    })
    .await?;
    lost.map_or(Ok(()), Err)
}

// req: A19, E1, E3
#[tokio::test]
async fn commits_deploy_switch_and_revert_without_a_failed_request() {
    let test =
        concat!(module_path!(), "::commits_deploy_switch_and_revert_without_a_failed_request");
    testbed::or_skip(test, Box::pin(play()).await);
}

async fn play() -> anyhow::Result<()> {
    let pipeline = Pipeline::start().await?;
    let (cluster, project) = (&pipeline.cluster, &pipeline.cluster.project);
    cluster.release("v1", Format::Bundle).await?;
    pipeline.declare("v1", "finished").await?;
    let site = Site::http(cluster.fleet.node(0).published(80), "shop.example");
    let customers = PortLoad::browse("web", &[site], &["/", "/"], Duration::from_millis(50))?;
    served_by(&customers, "v1").await?;

    cluster.push("v2")?;
    let green = pipeline.commit("v2", "preview", "")?;
    ensure!(pipeline.job(1).await?.contains("it isn't signed"));
    cluster.release("v2", Format::Bundle).await?;
    pipeline.job(0).await?;
    project.says(0, "warren service exec web -- /web get http://green.web:8080/", "v2").await?;
    project.says(1, "warren rollout promote web", "advance").await?;
    served_by(&customers, "v1").await?;

    let both = pipeline.task_ids().await?;
    let switch = pipeline.declare("v2", "switched").await?;
    served_by(&customers, "v2").await?;
    pipeline.revert(&switch).await?;
    served_by(&customers, "v1").await?;
    ensure!(pipeline.task_ids().await? == both, "the switch and its revert replaced tasks");
    pipeline.declare("v2", "switched").await?;
    pipeline.declare("v2", "finished").await?;
    served_by(&customers, "v2").await?;

    let events = project.expect(0, "warren events").await?;
    let order = [
        &*format!("commit {green:.12} seen"),
        "release 2 started",
        "signed by key",
        "scanned at",
        "to v2: started",
        &format!("`advance: switched` by source:shop: commit {switch:.12}"),
        "all traffic to v2",
        "`advance: preview`",
        "all traffic to v1",
        "`advance: finished`",
        "release 2 ended as succeeded",
    ];
    order.iter().try_fold(&*events, |rest, event| {
        rest.split_once(event)
            .map(|(_, rest)| rest)
            .with_context(|| format!("{event:?} is out of order: {events}"))
    })?;
    project.says(0, "warren audit", "source:shop").await?;

    // Once a version is accepted, only a revert of the image goes back.
    pipeline.revert("HEAD").await?;
    served_by(&customers, "v2").await?;
    pipeline.declare("v1", "finished").await?;
    served_by(&customers, "v1").await?;
    pipeline.refuse_bad_commits().await?;
    served_by(&customers, "v1").await
}

impl Pipeline {
    async fn refuse_bad_commits(&self) -> anyhow::Result<()> {
        // This version crashes, so the job fails, and it stays out until a commit changes it.
        let bad = self.commit("v2", "finished", "env: {FAULT_CRASH_AFTER_S: '0'}\n")?;
        self.job(ROLLED_BACK).await?;
        self.repository.commit(&[("README", "Still the shop")])?;
        ensure!(self.job(ROLLED_BACK).await?.contains("warren source retry shop"));
        self.revert(&bad).await?;
        self.commit("v2", "finished", "mounts: [{bind: /etc, target: /host}]\n")?;
        ensure!(self.job(1).await?.contains("mounts[0]"));
        self.cluster.project.says(0, "warren service inspect web -o json", "shop_default").await?;
        self.commit("v2", "finished", "networks: [default]\n")?;
        ensure!(self.job(1).await?.contains("the cluster's default network"));
        self.cluster.project.expect(0, "warren secret create billing < token").await?;
        let image = format!("{HUB}:5000/acme/web:v2");
        let theft = format!(
            "services: {{web: {{image: '{image}', secrets: [s]}}}}\nsecrets: {{s: {{name: billing, file: web.yaml}}}}"
        );
        self.repository.commit(&[("deploy/compose.yaml", &theft)])?;
        ensure!(self.job(1).await?.contains("isn't part of shop"));
        Ok(())
    }
}
