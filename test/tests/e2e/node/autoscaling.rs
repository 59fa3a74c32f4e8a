//! Autoscaling with containers and real load. The simulator tests the rule itself.

use std::time::Duration;

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::http::Site;
use warren_test::load::PortLoad;
use warren_test::wait;

use super::{create_web, tasks};

const PORT: u16 = 18_140;
/// A generous timeout for several steps of the autoscaler, even at standard timings.
const PATIENCE: Duration = Duration::from_secs(720);

// req: E35
#[tokio::test]
async fn containers_scale_by_cpu_and_memory_without_a_failed_request() -> anyhow::Result<()> {
    if warren_test::image::docker().await.is_none() {
        let test = concat!(
            module_path!(),
            "::containers_scale_by_cpu_and_memory_without_a_failed_request"
        );
        warren_test::skip(test, "Docker isn't running");
        return Ok(());
    }
    let node = Node::start(Runtime::Docker).await?;
    tokio::try_join!(by_cpu(&node), by_memory(&node)).map(drop)
}

async fn by_cpu(node: &Node) -> anyhow::Result<()> {
    let publish = format!("--publish={PORT}:8080/http");
    let autoscale = "--set=autoscale={min: 3, max: 10, cpu: 70%, down_after: 10s}";
    let flags = [&publish, autoscale, "--reserve-cpus=0.02", "--drain=1s"];
    create_web(node, Runtime::Docker, "web", &flags).await?;
    let sites = [Site::from(node.published(PORT))];
    let customers = PortLoad::browse("web", &sites, &["/"], Duration::from_millis(200))?;
    let crowd = PortLoad::browse("web", &sites, &["/work", "/work"], Duration::from_millis(60))?;
    reaches(node, "web", 10).await?;
    crowd.nothing_lost("scaling up")?;
    drop(crowd);
    let refused = node.command(&["service", "scale", "web", "5"]).await?;
    ensure!(refused.code != Some(0) && refused.talk.contains("--for"), "{refused:?}");
    reaches(node, "web", 3).await?;
    customers.answered(20).await?;
    customers.nothing_lost("scaling down")?;
    let events = node.ok(&["events"]).await?;
    ensure!(
        events.contains("service web autoscaled from 3 to") && events.contains("CPU"),
        "{events}"
    );
    Ok(())
}

/// A program that always holds most of its memory gets one more task, which is taken away when it
/// doesn't help.
async fn by_memory(node: &Node) -> anyhow::Result<()> {
    let autoscale = "--set=autoscale={min: 1, max: 10, memory: 75%}";
    create_web(
        node,
        Runtime::Docker,
        "cache",
        &[autoscale, "--memory=64Mi", "--env=FAULT_MEMORY_MIB=52"],
    )
    .await?;
    reaches(node, "cache", 2).await?;
    reaches(node, "cache", 1).await?;
    let events = node.ok(&["events"]).await?;
    ensure!(events.matches("service cache autoscaled").count() == 2, "{events}");
    ensure!(events.contains("memory is ignored until the next version"), "{events}");
    Ok(())
}

async fn reaches(node: &Node, service: &str, count: usize) -> anyhow::Result<()> {
    let mut pace = tokio::time::interval(Duration::from_secs(2));
    wait::until(&format!("{service} has {count} tasks"), PATIENCE, async || {
        pace.tick().await;
        if tasks(node, service).await?.len() != count {
            anyhow::bail!("{}", node.ok(&["why", service]).await?);
        }
        Ok(())
    })
    .await
}
