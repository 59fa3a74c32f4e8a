//! `warren apply` makes services match their manifests.

use anyhow::ensure;
use tokio::process::Command;
use warren_test::binary;
use warren_test::cluster::{Node, Runtime};

use super::on_each_runtime;

on_each_runtime!(deleted_key_returns_to_its_default);

async fn deleted_key_returns_to_its_default(runtime: Runtime) -> anyhow::Result<()> {
    let node = Node::start(runtime).await?;
    let image = runtime.web_image("v1").await?;
    let file = format!("name: web\nimage: {image}\nupdate: {{min_ready: 0s}}\n");
    let apply = ["apply", "-f", "-"];
    let said = node.command_with_input(&apply, &format!("{file}env: {{A: 1}}\n")).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    node.ok(&["service", "update", "web", "--replicas", "2", "--set", "restart.attempts=9"])
        .await?;

    let said = node.command_with_input(&[&apply[..], &["--dry-run"]].concat(), &file).await?;
    let resets = "web: update\n- env:\n-   A: \"1\"\n- restart:\n-   attempts: 9\n";
    ensure!(said.code == Some(8) && said.out == resets, "{said:#?}");
    for outcome in ["web updated\n", "web unchanged\n"] {
        let said = node.command_with_input(&apply, &file).await?;
        ensure!(said.code == Some(0) && said.out == outcome, "{said:#?}");
    }
    let spec = &node.json(&["service", "inspect", "web"]).await?["service"]["spec"];
    ensure!(spec["env"].is_null() && spec["restart"]["attempts"] == 5, "{spec:#}");
    ensure!(spec["replicas"] == 2, "only an absent `replicas` keeps its value: {spec:#}");
    Ok(())
}

#[tokio::test]
async fn apply_survives_a_closed_stdout() {
    unread().await.unwrap();
}

/// As in `warren apply -f FILE | grep -q web`, where `grep` exits after the first line.
async fn unread() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let image = Runtime::Process.web_image("v1").await?;
    let service = |name: &str| format!("---\nname: {name}\nimage: {image}\nreplicas: 0\n");
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("both.yaml");
    std::fs::write(&file, service("api") + &service("web"))?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut apply = Command::new(binary::warren()?);
    apply.args(["apply", "-f"]).arg(&file).env("WARREN_DATA_DIR", node.data_dir()).stdout(writer);
    ensure!(apply.status().await?.success());
    let services = node.json(&["service", "ls"]).await?;
    ensure!(services.as_array().is_some_and(|all| all.len() == 2), "{services}");
    Ok(())
}

#[tokio::test]
async fn failing_service_does_not_block_the_others() {
    apart().await.unwrap();
}

async fn apart() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let image = Runtime::Process.web_image("v1").await?;
    let constraints = "[node.labels.disk==ssd]";
    let stuck = format!("name: stuck\nimage: {image}\nplacement: {{constraints: {constraints}}}\n");
    let said = node.command_with_input(&["apply", "-f", "-", "--detach"], &stuck).await?;
    ensure!(said.code == Some(0) && said.out == "stuck created\n", "{said:#?}");

    let refused = "name: refused\nimage: no-such-image-here:none\npull: never\n---\n";
    let good = format!("---\nname: good\nimage: {image}\nreplicas: 0\n");
    let file = format!("{refused}{stuck}{good}");
    let apply = ["apply", "-f", "-", "--wait-timeout", "30s"];
    let said = node.command_with_input(&apply, &file).await?;
    ensure!(said.code == Some(1) && said.out.is_empty(), "{said:#?}");
    let named = said.talk.contains("service refused: ") && said.talk.contains("no-such-image");
    ensure!(named, "{said:#?}");

    // `stuck` is unchanged, but has never had a task, so repeating the command must not succeed.
    let apply = ["apply", "-f", "-", "--wait-timeout", "5s"];
    let said = node.command_with_input(&apply, &format!("{stuck}{good}")).await?;
    ensure!(said.code == Some(4) && said.talk.contains("stuck: not done after"), "{said:#?}");
    ensure!(said.out == "stuck unchanged\ngood created\n", "{said:#?}");
    Ok(())
}

#[tokio::test]
async fn a_dry_run_shows_what_would_change() {
    dry_run().await.unwrap();
}

async fn dry_run() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let image = Runtime::Process.web_image("v1").await?;
    let file = format!("name: web\nimage: {image}\nreplicas: 0\n");
    let hook = "{on: pre_rollout, url: \"https://ci.example/gate\", key: a-long-secret}";
    let with_hook = format!("{file}update: {{hooks: [{hook}]}}\n");
    let dry_run = ["apply", "-f", "-", "--dry-run"];

    let said = node.command_with_input(&dry_run, &file).await?;
    ensure!(
        said.code == Some(8) && said.out.starts_with("web: create\n+ name: web\n"),
        "{said:#?}"
    );
    ensure!(node.json(&["service", "ls"]).await? == serde_json::json!([]), "nothing was created");

    for file in [&file, &with_hook] {
        let said = node.command_with_input(&dry_run, file).await?;
        ensure!(said.code == Some(8) && !said.out.contains("a-long-secret"), "{said:#?}");
        let said = node.command_with_input(&["apply", "-f", "-"], file).await?;
        ensure!(said.code == Some(0), "{said:#?}");
        let said = node.command_with_input(&dry_run, file).await?;
        ensure!(said.code == Some(0) && said.out == "web: no changes\n", "{said:#?}");
    }

    let other_key = with_hook.replace("a-long-secret", "another-secret");
    let json = [&dry_run[..], &["--output", "json"]].concat();
    let said = node.command_with_input(&json, &other_key).await?;
    let changes: serde_json::Value = serde_json::from_str(&said.out)?;
    let wanted = serde_json::json!([{"name": "web", "action": "update", "lines": []}]);
    ensure!(said.code == Some(8) && changes == wanted, "{said:#?}");
    Ok(())
}
