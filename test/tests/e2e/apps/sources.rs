//! A source over SSH on three managers: polls, drift, holds, a change of leader, and hostile
//! repositories.

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::fleet::Fleet;
use warren_test::git::Repository;
use warren_test::testbed::{self, Plan};
use warren_test::wait;

use super::project::Project;
use crate::node::{SOON, web_manifest};

const ROLLED_BACK: i32 = 6;
const SYNC: &str = "warren source sync shop";

struct Shop {
    repository: Repository,
    project: Project,
    manifest: String,
    /// The command that adds the source.
    add: String,
    fleet: Fleet,
}

impl Shop {
    async fn start(managers: usize, every: &str) -> anyhow::Result<Self> {
        let fleet = Fleet::build(Plan::machines(managers), managers, &[]).await?;
        let (project, mut repository) = (Project::new(&fleet, &[])?, Repository::create()?);
        let manifest = web_manifest("v1").await? + "update: {min_ready: 0s, drain: 0s}\n";
        repository.commit(&[("deploy/web.yaml", &manifest)])?;
        let url = repository.serve_ssh("host-key").await?;
        let add = format!(
            "warren source add shop --git {url} --path deploy --allow-host --every {every}"
        );
        let said = project.expect(0, &add).await?;
        project.says(1, SYNC, "Permission denied").await?;
        repository.authorize(
            said.lines().find(|line| line.starts_with("ssh-")).context("a deploy key")?,
        )?;
        project.expect(0, SYNC).await?;
        Ok(Self { repository, project, manifest, add, fleet })
    }

    fn commit(&self, more: &str) -> anyhow::Result<String> {
        self.repository.commit(&[("deploy/web.yaml", &format!("{}{more}", self.manifest))])
    }

    async fn service(&self) -> anyhow::Result<Value> {
        Ok(self.project.json("warren service inspect web").await?["service"].take())
    }

    /// Waits until a poll has brought the source into this state at this commit.
    async fn reaches(&self, state: &str, commit: &str) -> anyhow::Result<()> {
        wait::until(&format!("the source is {state}"), SOON, async || {
            let source = &self.project.json("warren source ls").await?[0];
            ensure!(source["state"] == state && source["commit"] == commit, "{source}");
            Ok(())
        })
        .await
    }

    /// Checks that the head of the branch is refused for this reason, and then returns to the
    /// commit before it.
    async fn refuses(&self, why: &str) -> anyhow::Result<()> {
        self.project.says(1, SYNC, why).await?;
        self.project.says(0, "warren status", why).await?;
        self.repository.git(&["reset", "--hard", "good"], "").map(drop)
    }
}

// req: E10
#[tokio::test]
async fn commits_are_applied_and_drift_is_refused_or_undone() {
    let test = concat!(module_path!(), "::commits_are_applied_and_drift_is_refused_or_undone");
    testbed::or_skip(test, Box::pin(follow()).await);
}

async fn follow() -> anyhow::Result<()> {
    let mut shop = Shop::start(3, "2s").await?;
    let added = shop.commit("env: {COLOUR: blue}\n")?;
    shop.reaches("synced", &added).await?;
    ensure!(shop.service().await?["spec"]["env"]["COLOUR"] == "blue");
    let reverted = shop.commit("")?;
    shop.reaches("synced", &reverted).await?;
    ensure!(
        shop.service().await?["spec"]["env"]["COLOUR"].is_null(),
        "a key that's left out has its default"
    );

    for drift in ["service scale web 3", "service update web --env A=1", "service rm web --yes"] {
        shop.project
            .says(1, &format!("warren {drift}"), "managed by a source: change ./deploy")
            .await?;
    }
    shop.project.expect(0, "warren source override shop --for 1h --reason incident").await?;
    shop.project.expect(0, "warren service scale web 2").await?;
    shop.project.expect(0, "warren source override shop --for 1s --reason 'almost over'").await?;
    wait::until("the override is undone", SOON, async || {
        let service = shop.service().await?;
        ensure!(service["spec"]["replicas"] == 1, "{service}");
        Ok(())
    })
    .await?;
    shop.reaches("synced", &reverted).await?;

    // A rollback by hand holds the commit, also against a commit that only scales it and a new
    // leader.
    let regretted = shop.commit("env: {COLOUR: red}\n")?;
    shop.reaches("synced", &regretted).await?;
    shop.project.expect(0, "warren service rollback web").await?;
    let revision = shop.service().await?["version"].clone();
    let leader = shop.fleet.leader(0).await?;
    shop.fleet.node_mut(leader).crash()?;
    let scaled = shop.commit("env: {COLOUR: red}\nreplicas: 2\n")?;
    shop.fleet.resume(&[leader]).await?;
    shop.reaches("held", &scaled).await?;
    shop.project.says(ROLLED_BACK, SYNC, "warren source retry shop").await?;
    ensure!(shop.service().await?["version"] == revision);
    shop.project.expect(0, "warren source retry shop").await?;
    shop.reaches("synced", &scaled).await?;
    ensure!(shop.service().await?["spec"]["env"]["COLOUR"] == "red");
    shop.project.says(7, &format!("{SYNC} --commit {added}"), "the head of main is").await
}

#[tokio::test]
async fn idle_and_hostile_repositories_change_nothing() {
    let test = concat!(module_path!(), "::idle_and_hostile_repositories_change_nothing");
    testbed::or_skip(test, Box::pin(hostile()).await);
}

async fn hostile() -> anyhow::Result<()> {
    let mut shop = Shop::start(1, "1s").await?;
    let (repository, project) = (&shop.repository, &shop.project);
    let audit = project.expect(0, "warren audit").await?;
    let polls = || {
        anyhow::Ok(
            std::fs::read_to_string(repository.path("22.log"))?
                .matches("Accepted publickey")
                .count(),
        )
    };
    let index =
        async || anyhow::Ok(project.json("warren cluster info").await?["applied_index"].as_u64());
    wait::until("polls write nothing to the log", SOON, async || {
        let (before, wanted) = (index().await?, polls()? + 3);
        wait::until("three polls", SOON, async || {
            ensure!(polls()? >= wanted);
            Ok(())
        })
        .await?;
        ensure!(before.is_some() && index().await? == before);
        Ok(())
    })
    .await?;
    repository.git(&["tag", "good"], "")?;

    repository.git(&["rm", "-r", "deploy"], "")?;
    repository.commit(&[])?;
    shop.refuses("it isn't in the commit").await?;
    shop.commit("env: [\n")?;
    shop.refuses("deploy/web.yaml:").await?;
    std::os::unix::fs::symlink("/etc/shadow", repository.path("shop/deploy/shadow.yaml"))?;
    repository.commit(&[])?;
    shop.refuses("symbolic link").await?;
    let compose = |rest| format!("services: {{web: {{image: /bin/sleep, {rest}}}}}");
    repository.commit(&[("deploy/compose.yaml", &compose("env_file: /etc/passwd"))])?;
    shop.refuses("outside the repository").await?;
    repository.commit(&[("deploy/compose.yaml", &compose("env_file: ../../etc/passwd"))])?;
    shop.refuses("outside the repository").await?;
    let (env, names) = (format!("A={}", "a".repeat(900_000)), "A\n".repeat(100_000));
    repository.commit(&[("deploy/.env", &env), ("deploy/names", &names)])?;
    repository.commit(&[("deploy/compose.yaml", &compose("env_file: names"))])?;
    shop.refuses("expand to more than").await?;
    repository.commit(&[("deploy/big.yaml", &"#".repeat(5 << 20))])?;
    shop.refuses("4 MiB").await?;
    for url in [
        "'ext::sh -c id'",
        "file:///etc",
        "/etc",
        "http://example.com/shop",
        "https://a:b@example.com/shop",
    ] {
        project.says(1, &format!("warren source add other --git {url}"), "url").await?;
    }
    ensure!(
        project.expect(0, "warren audit").await?.matches("source:shop").count()
            == audit.matches("source:shop").count()
    );

    // A billion files beside the manifests do no harm, because nothing lists them.
    commit_tree_bomb(repository)?;
    project.expect(0, SYNC).await?;

    shop.repository.serve_ssh("another-key").await?;
    shop.project.says(1, SYNC, "the host's SSH key has changed").await?;
    shop.project.says(1, &shop.add, "the host's SSH key has changed").await?;
    shop.repository.stop();
    shop.project.says(1, SYNC, "Connection refused").await?;
    ensure!(shop.service().await?["version"] == 1);
    shop.project.expect(0, "warren service restart web").await.map(drop)
}

fn commit_tree_bomb(repository: &Repository) -> anyhow::Result<()> {
    let mut entry =
        format!("100644 blob {}", repository.git(&["hash-object", "-w", "--stdin"], "boom")?);
    for _ in 0..9 {
        let entries = (0..10).map(|name| format!("{entry}\t{name}\n")).collect::<Vec<_>>();
        entry = format!("040000 tree {}", repository.git(&["mktree"], &entries.concat())?);
    }
    let root = format!("{}\n{entry}\tbomb\n", repository.git(&["ls-tree", "good"], "")?);
    let bomb =
        repository.git(&["commit-tree", "-m", "bomb", &repository.git(&["mktree"], &root)?], "")?;
    repository.git(&["update-ref", "HEAD", &bomb], "")?;
    Ok(())
}

mod nightly {
    use super::*;
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn default_polls_find_a_commit_and_give_up_on_a_server_that_hangs() {
        let test = concat!(
            module_path!(),
            "::default_polls_find_a_commit_and_give_up_on_a_server_that_hangs"
        );
        let run = async {
            let mut shop = Shop::start(1, "1m").await?;
            let (commit, start) = (shop.commit("replicas: 2\n")?, Instant::now());
            wait::until("the commit is applied", Duration::from_secs(180), async || {
                ensure!(shop.project.json("warren source ls").await?[0]["applied"] == *commit);
                Ok(())
            })
            .await?;
            warren_test::say(&format!("the commit was applied after {:?}", start.elapsed()));
            shop.repository.stop();
            let _silent = TcpListener::bind((testbed::HUB, 22))?;
            shop.project.says(1, SYNC, "timed out").await?;
            let add = format!("warren source add other --git https://{}:22/shop", testbed::HUB);
            shop.project.says(1, &add, "took longer than 1m").await
        };
        testbed::or_skip(test, Box::pin(run).await);
    }
}

#[tokio::test]
async fn commit_stays_within_its_app() {
    let test = concat!(module_path!(), "::commit_stays_within_its_app");
    testbed::or_skip(test, Box::pin(confined()).await);
}

async fn confined() -> anyhow::Result<()> {
    let shop = Shop::start(1, "1h").await?;
    shop.project.expect(0, &shop.add.replace(" --allow-host", "")).await?;
    shop.repository.git(&["tag", "good"], "")?;
    for name in ["bank_key", "shop_key"] {
        shop.project.expect(0, &format!("echo x | warren secret create {name}")).await?;
    }

    for theft in [
        "secrets: [{name: bank_key}]",
        "mounts: [{volume: bank_data, target: /data}]",
        "networks: [bank_default]",
    ] {
        shop.commit(theft)?;
        shop.refuses("limited to its app").await?;
    }
    shop.commit("secrets: [{name: shop_key}]")?;
    shop.project.expect(0, SYNC).await.map(drop)
}
