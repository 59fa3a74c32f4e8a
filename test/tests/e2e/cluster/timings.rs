//! `--timings relaxed`, which only the first manager is given.

use std::time::Duration;

use anyhow::ensure;
use warren_test::cluster::{Node, REAL_TIMINGS, Runtime};

use super::{leader, token, voters};

#[tokio::test]
async fn relaxed_cluster_sits_out_stalls() -> anyhow::Result<()> {
    let first = ["--hostname", "m1", "--timings", "relaxed"];
    let mut managers = vec![Node::start_with(Runtime::Process, &first).await?];
    for name in ["m2", "m3"] {
        let token = token(&managers[0], "manager").await?;
        let join =
            ["--hostname", name, "--join", managers[0].listen(), "--token", &token, REAL_TIMINGS];
        let joined = Node::start_with(Runtime::Process, &join).await?;
        managers.push(joined);
    }
    for manager in &managers {
        voters(manager, 3).await?;
    }

    let manifest = "{name: web, image: /bin/true, restart: {on_disconnect: stop-after=10s}}";
    let said = managers[0].command_with_input(&["apply", "--file=-"], manifest).await?;
    ensure!(said.talk.contains("at least stop-after=30s"), "{said:?}");

    // With standard timings, the others campaign after 1.2s at the latest.
    let before = leader(&managers, 0).await?;
    managers[before].hang(true)?;
    tokio::time::sleep(Duration::from_millis(2_200)).await;
    managers[before].hang(false)?;
    let follower = (before + 1) % managers.len();
    ensure!(leader(&managers, follower).await? == before, "the leader was replaced");

    // And a node is down after 9s.
    managers[follower].hang(true)?;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let node = super::node_named(&managers[before], &format!("m{}", follower + 1)).await?;
    ensure!(node["status"] != "down", "{node}");
    Ok(())
}
