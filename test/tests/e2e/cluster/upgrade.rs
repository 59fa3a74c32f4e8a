//! An upgrade between two real builds: this tree, and this tree with
//! `test/data/next-release.patch`.

use std::process::Command;

use warren_test::tree;

/// Otherwise, only the nightly run would notice that the patch needs an update.
#[test]
fn next_release_patch_applies() {
    let mut git = Command::new("git");
    git.args(["apply", "--check", "test/data/next-release.patch"]).current_dir(tree::root());
    let output = git.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

mod nightly {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use anyhow::{Context as _, ensure};
    use serde_json::{Value, json};
    use warren_core::feature_level::FeatureLevel;
    use warren_test::cluster::{Node, Runtime};
    use warren_test::load::PortLoad;
    use warren_test::rollout::Web;
    use warren_test::{binary, wait};

    use crate::cluster::{SOON, ensure_store, joined, leader, node_named, three_managers_on};
    use crate::node::tasks;

    const OLD: u32 = FeatureLevel::OURS.0;
    const NEW: u32 = OLD + 1;
    const PORT: u16 = 18_080;
    const NAMES: [&str; 4] = ["m1", "m2", "m3", "w1"];
    const WORKER: usize = 3;

    #[tokio::test]
    async fn rolling_upgrade_fails_no_request_and_restarts_no_task() -> anyhow::Result<()> {
        rolling_upgrade("redb").await
    }

    #[tokio::test]
    async fn rolling_upgrade_on_sled() -> anyhow::Result<()> {
        rolling_upgrade("sled").await
    }

    async fn rolling_upgrade(store: &str) -> anyhow::Result<()> {
        let old = binary::warren()?;
        let new = next_release()?;
        let mut nodes = three_managers_on(store, &[warren_test::cluster::REAL_WAITS]).await?;
        nodes.push(joined(&nodes[0], "worker", "w1").await?);
        Web::create_published(&nodes[0], Runtime::Process, "web", 4, PORT).await?;
        Web::create(&nodes[0], Runtime::Process, "probe", 1).await?;
        let before = runs(&nodes[0]).await?;
        let sites: Vec<_> = nodes.iter().map(|node| node.published(PORT)).collect();
        let load = PortLoad::start("web", &sites, 8, Duration::from_secs(3_600)).await?;

        // The guide's order: the followers, then the leader, then the worker.
        let last = leader(&nodes[..WORKER], 0).await?;
        let mut steps: Vec<_> = (1..=3).map(|turn| ((last + turn) % 3, &*new, NEW)).collect();
        // Until then, a manager can go back. It has to read what a leader of the new release wrote.
        steps.extend([(last, old, OLD), (last, &*new, NEW), (WORKER, &*new, NEW)]);
        for (replicas, (index, binary, level)) in (2..).zip(steps) {
            let info = nodes[0].json(&["cluster", "info"]).await?;
            ensure!(info["feature_level"] == OLD, "{info}");
            ensure!(index != WORKER || info["level_held_back_by"] == json!(["w1"]), "{info}");
            restart(&mut nodes, index, binary, level).await?;
            place_a_task(&nodes[index.min(2)], replicas).await?;
            load.answered(100).await?;
            load.nothing_lost(&format!("restarting {} at level {level}", NAMES[index]))?;
        }

        wait::until("the feature level rises", SOON, async || {
            let info = nodes[0].json(&["cluster", "info"]).await?;
            ensure!(info["feature_level"] == NEW, "{info}");
            Ok(())
        })
        .await?;
        place_a_task(&nodes[0], 8).await?;
        load.nothing_lost("raising the feature level")?;
        ensure_store(&nodes[0], store).await?;
        let after = runs(&nodes[0]).await?;
        ensure!(after == before, "{before:#?} became {after:#?}");

        // The log has the new field now, so the old release must stop instead of dropping it.
        nodes[0].stop().await?;
        nodes[0].install(old);
        let refused = nodes[0].resume().await.err().context("the old release has started")?;
        ensure!(format!("{refused:#}").contains("unknown field `next_release`"), "{refused:#}");
        Ok(())
    }

    #[tokio::test]
    async fn forced_raise_locks_out_a_worker_until_it_is_upgraded() -> anyhow::Result<()> {
        let new = next_release()?;
        let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
        let mut worker = joined(&manager, "worker", "w1").await?;
        let raise = ["cluster", "raise-level", "--yes"];
        let early = manager.command(&raise).await?;
        ensure!(early.talk.contains("upgrade every manager first"), "{early:?}");

        let mut nodes = [manager];
        restart(&mut nodes, 0, &new, NEW).await?;
        let [manager] = &nodes;
        let info = manager.ok(&["cluster", "info"]).await?;
        ensure!(info.contains(&format!("{OLD}, held back by w1")), "{info}");
        let raised = manager.json(&raise).await?;
        ensure!(raised == json!({"feature_level": NEW, "refused_nodes": ["w1"]}), "{raised}");
        has_status(manager, "w1", "down", OLD).await?;

        if !worker.has_ended()? {
            worker.stop().await?;
        }
        worker.install(&new);
        worker.resume().await?;
        has_status(manager, "w1", "up", NEW).await
    }

    fn next_release() -> anyhow::Result<PathBuf> {
        let path = std::env::var_os("WARREN_NEXT_BIN");
        Ok(path.context("WARREN_NEXT_BIN isn't set: run `make upgrade-test`")?.into())
    }

    /// Restarts a node with another binary, and waits until the cluster knows.
    async fn restart(
        nodes: &mut [Node],
        index: usize,
        binary: &Path,
        level: u32,
    ) -> anyhow::Result<()> {
        nodes[index].stop().await?;
        nodes[index].install(binary);
        nodes[index].resume().await?;
        has_status(&nodes[0], NAMES[index], "up", level).await
    }

    async fn has_status(asked: &Node, name: &str, status: &str, level: u32) -> anyhow::Result<()> {
        wait::until(&format!("{name} is {status} at level {level}"), SOON, async || {
            let node = node_named(asked, name).await?;
            ensure!(node["status"] == status && node["feature_level"] == level, "{node}");
            Ok(())
        })
        .await
    }

    /// Makes the leader write the type that the patch extends, and waits until `manager` has
    /// applied it.
    async fn place_a_task(manager: &Node, replicas: usize) -> anyhow::Result<()> {
        manager.ok(&["service", "scale", "probe", &replicas.to_string()]).await?;
        wait::until("the manager has the new task", SOON, async || {
            let info = manager.json(&["cluster", "info"]).await?;
            ensure!(info["tasks"] == 4 + replicas, "{info}");
            Ok(())
        })
        .await
    }

    /// What changes if a task of `web` is replaced, or restarted in place.
    async fn runs(manager: &Node) -> anyhow::Result<Vec<[Value; 3]>> {
        let tasks = tasks(manager, "web").await?;
        let runs: Vec<_> = tasks
            .iter()
            .map(|task| ["id", "phase", "restarts"].map(|key| task[key].clone()))
            .collect();
        ensure!(runs.len() == 4 && !runs.as_flattened().contains(&Value::Null), "{tasks:?}");
        Ok(runs)
    }
}
