//! The engine hangs and the node dies beside it. Containers keep serving and are adopted unchanged.

use anyhow::ensure;
use warren_test::fleet::{Fleet, SOON};
use warren_test::wait;

use super::{all, clients, of_containers, runs, serving};

async fn hang(fleet: &mut Fleet) -> anyhow::Result<()> {
    const HUNG: usize = 1;
    let web = serving(fleet, "web", 4).await?;
    let before = runs(fleet).await?;
    let load = clients(fleet, 0, &["web"]).await?;

    // First only the node: after a kill and a restart, it adopts its containers unchanged.
    fleet.node_mut(HUNG).crash()?;
    fleet.node_mut(HUNG).resume().await?;
    fleet.settled(&all(fleet)).await?;
    ensure!(runs(fleet).await? == before, "all were adopted");
    load.all_succeeded("web", "with a node killed and started")?;

    // The engine hangs. Running tasks keep serving, the node reports the problem, and new tasks go
    // elsewhere.
    fleet.bed_mut().engine(HUNG).hang(true)?;
    wait::until("status says that the engine does not respond", SOON, async || {
        let status = fleet.node(0).ok(&["status"]).await?;
        ensure!(
            status.contains("m2: The node is up, but cannot use the container runtime"),
            "{status}"
        );

        // Its tasks say so first. The scheduler goes by the node's own report, which comes with the
        // next heartbeat.
        let node = fleet.seen(0, HUNG).await?;
        ensure!(
            node["problems"].to_string().contains("cannot use the container runtime"),
            "{node}"
        );
        Ok(())
    })
    .await?;
    web.scale(8).await?;
    wait::until("the new tasks run on the other node", SOON, async || {
        let running = fleet.runs(0).await?.len();
        ensure!(running == before[0].len() + 4, "{running} run there");
        Ok(())
    })
    .await?;
    // Then the node dies while the engine can't tell it what's running.
    fleet.node_mut(HUNG).crash()?;
    load.all_succeeded("web", "with an engine that hangs")?;
    fleet.bed_mut().engine(HUNG).hang(false)?;
    fleet.node_mut(HUNG).resume().await?;
    fleet.settled(&all(fleet)).await?;
    let after = runs(fleet).await?;
    for (before, after) in before.iter().zip(&after) {
        let kept = before.iter().all(|(task, pid)| after.get(task) == Some(pid));
        ensure!(kept, "no container was touched: {before:?} {after:?}");
    }
    load.all_succeeded("web", "with the engine back")?;
    Ok(())
}

#[tokio::test]
async fn hung_engine_fails_no_request() {
    let test = "hung_engine_fails_no_request";
    let Some(mut fleet) = of_containers(test, 2, 1).await else { return };
    hang(&mut fleet).await.unwrap();
}
