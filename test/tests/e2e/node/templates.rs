//! An analysis template is created from a file, tested against running tasks, and used by a
//! service.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::tree;

use super::create_web;

// req: A28
#[tokio::test]
async fn a_template_is_tested_before_a_service_uses_it() {
    with_a_template().await.unwrap();
}

async fn with_a_template() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[]).await?;
    node.ok(&["rollout", "watch", "web", "--timeout", "60s"]).await?;
    let file = tree::root().join("docs/examples/templates/jobs.yaml");
    let file = file.to_str().context("the path is text")?;
    let template = ["analysis", "template"];
    node.ok(&["apply", "--file", file]).await?;

    let test = async |queue: &str| {
        let arg = format!("queue={queue}");
        let test = ["test", "jobs", "--service", "web", "--arg", &arg];
        node.command(&[&template[..], &test].concat()).await
    };
    let good = test("offline_queue_depth").await?;
    ensure!(good.code == Some(0) && good.out.contains("pass"), "{good:#?}");
    let misspelt = test("offline_queue").await?;
    ensure!(misspelt.code == Some(1), "{misspelt:#?}");
    ensure!(misspelt.out.contains("no metric offline_queue at"), "{misspelt:#?}");

    let web = super::web_manifest("v1").await?;
    let with = async |queue: &str| {
        let used = format!("[{{name: jobs, args: {{queue: {queue}}}}}]");
        let manifest = format!("{web}analysis: {{templates: {used}}}\n");
        node.command_with_input(&["apply", "-f", "-", "--detach"], &manifest).await
    };
    let refused = with("offline_queue").await?;
    ensure!(refused.code == Some(1), "{refused:#?}");
    ensure!(refused.talk.contains("no metric offline_queue at"), "{refused:#?}");
    let used = with("offline_queue_depth").await?;
    ensure!(used.code == Some(0), "{used:#?}");

    let remove = [&template[..], &["rm", "jobs"]].concat();
    let kept = node.command(&remove).await?;
    ensure!(kept.code == Some(1) && kept.talk.contains("service web uses"), "{kept:#?}");
    let apply = ["apply", "-f", "-", "--detach", "--accept", "drops-gate"];
    let apply = node.command_with_input(&apply, &web).await?;
    ensure!(apply.code == Some(0), "{apply:#?}");
    node.ok(&remove).await?;
    Ok(())
}
