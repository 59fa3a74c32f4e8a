//! Rotates the CA and the seal key in a running cluster.

use std::path::Path;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, QUICK_DETECTION, Runtime};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::{thief, wait};
use warren_wire::pki::is_signed_by;
use warren_wire::v1::{ApprovalRule, DeploymentStrategy, RolloutOutcome};

use super::disaster::pids;
use super::{SOON, joined, leader, node_named, three_managers, token};

/// The number of secrets in the interruption test, enough that resealing takes a few seconds.
const SECRETS: usize = 24;

fn pki(node: &Node, name: &str) -> anyhow::Result<String> {
    let path = node.data_dir().join("pki").join(name);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Waits until a node has a certificate issued by `manager`'s current CA.
async fn has_ca_of(node: &Node, manager: &Node) -> anyhow::Result<()> {
    wait::until("it has a certificate of the new CA", SOON, async || {
        let shown = thief::credentials(&node.data_dir())?;
        let ca = thief::credentials(&manager.data_dir())?.authority_der()?;
        ensure!(shown.authority_der()? == ca, "it knows another CA");
        ensure!(is_signed_by(&shown.certificate_der()?, &ca), "another CA signed its certificate");
        Ok(())
    })
    .await
}

async fn up(manager: &Node, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is up"), SOON, async || {
        let node = node_named(manager, name).await?;
        ensure!(node["status"] == "up", "{node}");
        Ok(())
    })
    .await
}

async fn ready(manager: &Node, count: u64) -> anyhow::Result<()> {
    wait::until(&format!("{count} tasks are ready"), SOON, async || {
        let service = manager.json(&["service", "ps", "web"]).await?;
        let tasks = service.as_array().context("a list")?;
        let ready = tasks.iter().filter(|task| task["ready"] == true).count();
        ensure!(ready as u64 == count, "{service}");
        Ok(())
    })
    .await
}

/// Starts a rollout that waits half-way for an approval. Its tasks run on `w1` and have a secret.
async fn half_rolled_out(manager: &Node, image: &str) -> anyhow::Result<()> {
    let create = ["service", "create", "api", "--image", image, "--replicas", "2"];
    let rest = ["--port", "http=8080", "--constraint", "node.hostname == w1", "--min-ready", "0s"];
    manager.ok(&[&create[..], &rest, &["--secret", "secret-3"]].concat()).await?;
    let mut steps = steps(&[(50, 500), (100, 500)]);
    steps[0].approve = Some(ApprovalRule { roles: vec![], min: Some(1) });
    let config = Settings { steps, ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    let api = Web::of(manager, "api", image.to_owned());
    api.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    api.asked(500).await
}

/// Approves the rollout, once there is a leader.
async fn approve(api: &Web) -> anyhow::Result<()> {
    wait::until("the rollout continues", SOON, async || {
        if !api.rollout().await?.approval_wanted.is_empty() {
            api.approve().await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn ca_rotation_survives_a_leader_crash() {
    interrupted().await.unwrap();
}

async fn interrupted() -> anyhow::Result<()> {
    let mut managers = three_managers().await?;
    let worker = joined(&managers[0], "worker", "w1").await?;
    let mut away = joined(&managers[0], "worker", "w2").await?;
    let content = "x".repeat(60_000);
    for number in 0..SECRETS {
        let name = format!("secret-{number}");
        let made = managers[0].command_with_input(&["secret", "create", &name], &content).await?;
        ensure!(made.code == Some(0), "{made:?}");
    }
    let image = Runtime::Process.web_image("v1").await?;
    let create = ["service", "create", "web", "--image", &image, "--secret", "secret-7"];
    let rest = ["--port", "http=8080", "--constraint", "node.hostname == w1", "--min-ready", "0s"];
    managers[0].ok(&[&create[..], &rest].concat()).await?;
    ready(&managers[0], 1).await?;
    let before = pids(&worker)?;
    half_rolled_out(&managers[0], &image).await?;
    let stolen = thief::credentials(&managers[0].data_dir())?;
    let key = pki(&managers[0], "seal.key")?;
    away.stop().await?;

    let begin = ["cluster", "rotate-ca", "--yes", "--wait-timeout", "0s"];
    let begun = managers[0].command(&begin).await?;
    ensure!(begun.code == Some(4) && begun.talk.contains("the cluster has a new CA"), "{begun:?}");
    let led = leader(&managers, 0).await?;
    managers[led].crash()?;
    let other = (led + 1) % 3;
    // The rollout starts tasks while secrets are being resealed and nodes are getting new
    // certificates.
    let api = Web::of(&managers[other], "api", image);
    approve(&api).await?;
    managers[other].ok(&["cluster", "rotate-ca", "--yes"]).await?;
    managers[led].resume().await?;
    let rollout = api.end().await?;
    ensure!(rollout.outcome() == RolloutOutcome::Completed, "{rollout:#?}");
    wait::until("only the new version runs", SOON, async || api.runs_only(2).await).await?;

    for node in managers.iter().chain([&worker]) {
        has_ca_of(node, &managers[other]).await?;
    }
    ensure!(thief::credentials(&worker.data_dir())?.authority != stolen.authority);
    for manager in &managers {
        wait::until("it has the new seal key alone", SOON, async || {
            let now = pki(manager, "seal.key")?;
            ensure!(now != key && now.lines().count() == 1, "{} keys", now.lines().count());
            Ok(())
        })
        .await?;
    }
    ensure!(before.is_subset(&pids(&worker)?), "no other task was touched");
    // Another task gets its secret, and a node that was away comes back: two managers vouch for the
    // new CA.
    managers[other].ok(&["service", "scale", "web", "2"]).await?;
    ready(&managers[other], 2).await?;
    away.resume().await?;
    up(&managers[other], "w2").await?;
    has_ca_of(&away, &managers[other]).await
}

#[tokio::test]
async fn in_a_small_cluster_an_operator_confirms_the_new_ca() {
    confirmed().await.unwrap();
}

async fn confirmed() -> anyhow::Result<()> {
    let manager =
        Node::start_with(Runtime::Process, &["--hostname", "m1", QUICK_DETECTION]).await?;
    let mut worker = joined(&manager, "worker", "w1").await?;
    let create = ["service", "create", "web", "--image", "/bin/sleep", "--min-ready", "0s"];
    let there = ["--constraint", "node.hostname == w1", "--", "86400"];
    manager.ok(&[&create[..], &there].concat()).await?;
    let before = wait::until("its task runs", SOON, async || {
        let running = pids(&worker)?;
        ensure!(!running.is_empty(), "it has no process");
        Ok(running)
    })
    .await?;
    worker.stop().await?;
    manager.ok(&["cluster", "rotate-ca", "--yes"]).await?;
    let log = worker.scratch("warren.log");
    let says = wait::until("it says what it waits for", SOON, async || {
        let said = std::fs::read_to_string(&log)?;
        ensure!(said.contains("an operator has to confirm it"), "{said}");
        Ok(())
    });
    tokio::select! {
        started = worker.resume() => anyhow::bail!("it is ready without an operator: {started:?}"),
        said = says => said?,
    }
    wait::until("it has no session", SOON, async || {
        let node = node_named(&manager, "w1").await?;
        ensure!(node["status"] == "down", "{node}");
        Ok(())
    })
    .await?;
    ensure!(pids(&worker)? == before, "its task keeps running until then");
    worker.stop().await?;
    let token = token(&manager, "worker").await?;
    worker.set_arguments(&["--hostname", "w1", "--join", manager.listen(), "--token", &token]);
    worker.resume().await?;
    up(&manager, "w1").await?;
    has_ca_of(&worker, &manager).await?;
    // The token is still in the arguments, so it doesn't count as a new confirmation from an
    // operator.
    worker.stop().await?;
    manager.ok(&["cluster", "token", "worker", "--revoke"]).await?;
    worker.resume().await?;
    up(&manager, "w1").await?;
    ensure!(Path::new(&worker.data_dir()).join("member.json").exists());
    Ok(())
}

#[tokio::test]
async fn backup_and_secret_decrypt_right_after_rotation() {
    right_after().await.unwrap();
}

async fn right_after() -> anyhow::Result<()> {
    let manager = Node::start(Runtime::Process).await?;
    let dir = tempfile::tempdir()?;
    let paths = ["backup", "passphrase"].map(|name| dir.path().join(name).display().to_string());
    let [file, passphrase] = [&paths[0], &paths[1]].map(String::as_str);
    std::fs::write(passphrase, "correct horse battery\n")?;
    let begun = manager.command(&["cluster", "rotate-ca", "--yes", "--wait-timeout", "0s"]).await?;
    ensure!(matches!(begun.code, Some(0 | 4)), "{begun:?}");
    let made = manager.command_with_input(&["secret", "create", "db"], "hunter2").await?;
    ensure!(made.code == Some(0), "{made:?}");
    wait::until("a backup", SOON, async || {
        manager.ok(&["cluster", "backup", file, "--passphrase-file", passphrase]).await.map(drop)
    })
    .await?;
    manager.ok(&["cluster", "backup", "--verify", file, "--passphrase-file", passphrase]).await?;
    // It would wait forever for a secret that can't be decrypted.
    manager.ok(&["cluster", "rotate-ca", "--yes", "--again"]).await?;
    Ok(())
}
