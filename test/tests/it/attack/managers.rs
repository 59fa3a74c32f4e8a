//! Former managers. An attacker who has the disk of one cannot rejoin the cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tonic::Code;
use warren_test::cluster::Node;
use warren_test::thief::{self, Impostor};
use warren_test::{binary, wait};
use warren_wire::channel::Target;
use warren_wire::pki::{MANAGER_NAME, validity_of};
use warren_wire::v1;

use crate::cluster::{SOON, joined, node_named, three_managers, voters};

/// The longest that the certificate of a manager may be valid: a week, and a day for clocks that differ.
const CERTIFICATE_LIFE_MAX: Duration = Duration::from_secs(8 * 24 * 3_600);

/// What a person on another machine types, with a home directory of their own.
async fn type_at(home: &Path, words: &[&str]) -> anyhow::Result<String> {
    let said = tokio::process::Command::new(binary::warren()?)
        .args(words)
        .env("XDG_CONFIG_HOME", home)
        .env_remove("WARREN_DATA_DIR")
        .output()
        .await?;
    ensure!(said.status.success(), "{words:?}: {said:?}");
    Ok(String::from_utf8(said.stdout)?)
}

async fn is_up(manager: &Node, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is up"), SOON, async || {
        let node = node_named(manager, name).await?;
        ensure!(node["status"] == "up", "{node}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn nobody_trusts_a_manager_that_was_stolen_and_removed() {
    stolen().await.unwrap();
}

async fn stolen() -> anyhow::Result<()> {
    let [first, second, mut third] =
        three_managers().await?.try_into().map_err(|_| anyhow::anyhow!("three managers"))?;
    let mut worker = joined(&first, "worker", "w1").await?;
    let home = tempfile::tempdir()?;
    let token = first.ok(&["token", "create", "ann", "--role", "admin", "--quiet"]).await?;
    let token = token.trim();
    // The stolen manager is the first one that this login knows.
    let login = ["login", third.listen(), first.listen(), second.listen(), "--token", token];
    type_at(home.path(), &login).await?;
    worker.stop().await?;

    let disk = thief::credentials(&third.data_dir())?;
    let valid = validity_of(&disk.certificate_der()?)?;
    ensure!(valid.to < valid.from + CERTIFICATE_LIFE_MAX, "a thief can use it for long: {valid:?}");
    third.crash()?;
    first.ok(&["node", "demote", "m3"]).await?;
    first.ok(&["node", "rm", "m3", "--force", "--yes"]).await?;
    let impostor = Impostor::start(&disk, third.listen())?;

    let nodes = type_at(home.path(), &["node", "ls"]).await?;
    ensure!(nodes.contains("w1") && !nodes.contains("m3"), "{nodes}");
    worker.resume().await?;
    is_up(&first, "w1").await?;
    let calls = impostor.calls();
    let harmless = |call: &thief::Call| call.path.ends_with("/GetManagers") && !call.has_token;
    ensure!(calls.iter().all(harmless), "{calls:?}");

    // Its key opens nothing any more, at a manager that has the log and at one that has just joined.
    let fourth = joined(&first, "manager", "m4").await?;
    for manager in [&first, &fourth] {
        let target: Target = manager.listen().parse()?;
        let channel = thief::dialer(disk.clone()).connect(&target, MANAGER_NAME).await?;
        let mut raft = v1::raft_client::RaftClient::new(channel);
        let refused = raft.vote(v1::RaftMessage::default()).await.map_err(|status| status.code());
        ensure!(refused.as_ref().err() == Some(&Code::PermissionDenied), "{refused:?}");
    }
    voters(&first, 3).await?;
    demoted(&first, &fourth).await
}

/// A manager that becomes a worker cannot open the cluster's secrets any more.
async fn demoted(first: &Node, manager: &Node) -> anyhow::Result<()> {
    let key = manager.data_dir().join("pki/seal.key");
    ensure!(key.exists());
    first.ok(&["node", "demote", "m4"]).await?;
    wait::until("the seal key is gone", SOON, async || {
        let role = manager.run()?["role"].as_str().context("a role")?.to_owned();
        ensure!(role == "worker" && !key.exists(), "{role}");
        Ok(())
    })
    .await
}
