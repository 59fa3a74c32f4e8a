//! The leader is killed in the middle of rollouts. The next one continues them, no request fails,
//! and commands that follow them report their outcomes.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use warren_test::cluster::{Node, REAL_TIMINGS, Runtime};
use warren_test::leaders::{BAD, ended_well, killed_in_each_phase};
use warren_test::load::Load;
use warren_test::rollout::Web;
use warren_test::{binary, wait};

use super::{SOON, ensure_store, joined, three_managers_on};

/// Three tasks on average on each of the four nodes.
const REPLICAS: u32 = 3;

// req: A27
#[tokio::test]
async fn rollouts_survive_failover_and_no_request_fails() {
    leaders_killed("redb").await.unwrap();
}

#[tokio::test]
async fn rollouts_survive_failover_on_sled() {
    leaders_killed("sled").await.unwrap();
}

async fn leaders_killed(store: &str) -> anyhow::Result<()> {
    let mut managers = three_managers_on(store, &[REAL_TIMINGS]).await?;
    let names = ["rolling", "canary", "blue", BAD];
    // Clients use a resolver that's never stopped, since they'd have no fallback if it hung.
    let worker = joined(&managers[0], "worker", "w1").await?;
    let made = names.iter().map(|name| Web::create(&managers[0], Runtime::Process, name, REPLICAS));
    let webs = try_join_all(made).await?;
    let load = Load::start(&worker, &names).await?;
    let mut watches: Vec<Watch> = Vec::new();
    killed_in_each_phase(&webs, async || {
        let at = leader_among(&managers).await?;
        if watches.is_empty() {
            watches = watch_each(&managers[at], &names).await?;
        }
        managers[at].crash()?;
        managers[at].resume().await
    })
    .await?;
    for watch in watches {
        watch.ended_well().await?;
    }
    ensure_store(&managers[0], store).await?;
    ended_well(&webs, &load, &managers[0]).await
}

/// Which of `managers` is the leader, according to one of them.
async fn leader_among(managers: &[Node]) -> anyhow::Result<usize> {
    let ids = managers.iter().map(|manager| Ok(manager.run()?["node_id"].clone()));
    let ids = ids.collect::<anyhow::Result<Vec<_>>>()?;
    wait::until("one of the managers leads", SOON, async || {
        let cluster = managers[0].json(&["cluster", "info"]).await?;
        let leader = cluster["leader_id"].as_str().context("a leader")?;
        ids.iter().position(|id| *id == leader).with_context(|| format!("{leader:?} leads"))
    })
    .await
}

/// A command that follows a rollout.
struct Watch {
    name: &'static str,
    process: Child,
    /// The file that captures its output.
    said: PathBuf,
}

/// Follows each service's rollout with a command connected to `manager`.
async fn watch_each(manager: &Node, names: &[&'static str]) -> anyhow::Result<Vec<Watch>> {
    let mut watches = Vec::new();
    for &name in names {
        let said = manager.scratch(&format!("watch-{name}"));
        let file = File::create(&said)?;
        let process = Command::new(binary::warren()?)
            .args(["rollout", "watch", name])
            .env("WARREN_DATA_DIR", manager.data_dir())
            .stdout(file.try_clone()?)
            .stderr(file)
            .kill_on_drop(true)
            .spawn()?;
        watches.push(Watch { name, process, said });
    }
    wait::until("the commands follow their rollouts", SOON, async || {
        for watch in &watches {
            ensure!(watch.said.metadata()?.len() > 0, "{} says nothing", watch.name);
        }
        Ok(())
    })
    .await?;
    Ok(watches)
}

impl Watch {
    /// Checks that the command lost its manager and still exited with the right code.
    async fn ended_well(mut self) -> anyhow::Result<()> {
        let ended = timeout(SOON, self.process.wait()).await??;
        let said = std::fs::read_to_string(&self.said)?;
        let exit = if self.name == BAD { 6 } else { 0 };
        ensure!(ended.code() == Some(exit), "{}: {ended}: {said}", self.name);
        ensure!(said.contains("retrying"), "{} lost no manager: {said}", self.name);
        Ok(())
    }
}
