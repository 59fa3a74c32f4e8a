//! Former managers. An attacker who has the disk of one cannot rejoin the cluster.

use std::path::Path;
use std::time::Duration;
use warren_wire::internal;

use anyhow::{Context as _, ensure};
use tonic::Code;
use warren_test::cluster::Node;
use warren_test::thief::{self, Impostor};
use warren_test::{binary, wait};
use warren_wire::channel::Target;
use warren_wire::pki::{MANAGER_NAME, validity_of};

use crate::cluster::{SOON, joined, node_named, three_managers, voters};

/// The maximum lifetime of a manager's certificate: a week, plus a day for clock skew.
const CERTIFICATE_LIFE_MAX: Duration = Duration::from_secs(8 * 24 * 3_600);

/// Runs a command as a user on another machine, with their own home directory.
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
async fn stolen_manager_is_not_trusted_after_removal() {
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

    // Its key is now rejected, both by a manager that has the log and by one that has just joined.
    let fourth = joined(&first, "manager", "m4").await?;
    for manager in [&first, &fourth] {
        let target: Target = manager.listen().parse()?;
        let channel = thief::dialer(disk.clone()).connect(&target, MANAGER_NAME).await?;
        let mut raft = internal::raft_client::RaftClient::new(channel);
        let refused =
            raft.vote(internal::RaftMessage::default()).await.map_err(|status| status.code());
        ensure!(refused.as_ref().err() == Some(&Code::PermissionDenied), "{refused:?}");
    }
    voters(&first, 3).await?;
    demoted(&first, &fourth).await
}

/// A demoted manager can no longer decrypt the cluster's secrets.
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
