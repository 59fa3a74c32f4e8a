//! Three managers that lose their leader.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;

use crate::EVENTUALLY;

#[tokio::test]
async fn write_survives_the_death_of_the_leader() -> anyhow::Result<()> {
    let mut managers = three_managers().await?;
    let image = Runtime::Process.web_image("v1").await?;
    managers[0].ok(&["service", "create", "web", "--image", &image, "--detach"]).await?;

    let find = async || find_leader(&managers).await;
    let leader = wait::until("a manager leads", EVENTUALLY, find).await?;
    managers.remove(leader).crash()?;

    for survivor in &managers {
        // This read is linearizable, so it also shows that there's a new leader.
        let inspect = async || survivor.ok(&["service", "inspect", "web"]).await;
        wait::until("a survivor has the service", EVENTUALLY, inspect).await?;
    }
    Ok(())
}

async fn three_managers() -> anyhow::Result<Vec<Node>> {
    let mut managers = vec![Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?];
    for name in ["m2", "m3"] {
        let token = managers[0].ok(&["cluster", "token", "manager", "--quiet"]).await?;
        let join = ["--hostname", name, "--join", managers[0].listen(), "--token", token.trim()];
        let joined = Node::start_with(Runtime::Process, &join).await?;
        managers.push(joined);
    }

    // A manager doesn't campaign until it has heard of its own vote, so ask each of them.
    for manager in &managers {
        wait::until("three managers vote", EVENTUALLY, async || {
            let info = manager.json(&["cluster", "info"]).await?;
            let listed = info["managers"].as_array().context("a list of managers")?;
            ensure!(listed.iter().filter(|other| other["votes"] == true).count() == 3, "{info}");
            Ok(())
        })
        .await?;
    }
    Ok(managers)
}

async fn find_leader(managers: &[Node]) -> anyhow::Result<usize> {
    let info = managers[0].json(&["cluster", "info"]).await?;
    let leads = |manager: &Node| manager.run().is_ok_and(|run| run["node_id"] == info["leader_id"]);
    managers.iter().position(leads).with_context(|| format!("no leader in {info}"))
}
