//! What people who come from Docker expect of commands.

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::{http, wait};

use super::{SOON, create_web, resolve, tasks};

#[tokio::test]
async fn one_off_service_shows_its_output_and_its_result() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    // Both outlast the time after which a server would count as up.
    let run = async |name, code| {
        let command = format!(r#"["sh", "-c", "echo migrating; sleep 3; exit {code}"]"#);
        let create =
            ["service", "create", name, "--image=/bin/sh", "--restart=never", "--min-ready=0s"];
        node.command(&[&create[..], &["--command", &command]].concat()).await
    };
    let (good, bad) = tokio::try_join!(run("good", 0), run("bad", 3))?;
    ensure!(good.code == Some(0) && good.talk.contains("| migrating"), "{good:?}");
    ensure!(bad.code != Some(0) && bad.talk.contains("| migrating"), "{bad:?}");
    ensure!(bad.talk.contains("code 3") && !bad.talk.contains("is up"), "{bad:?}");
    ensure!(!bad.talk.contains("keeps trying"), "{bad:?}");

    let update = node.command(&["service", "update", "good", "--command=sh -c 'exit 4'"]).await?;
    ensure!(update.code == Some(1) && update.talk.contains("code 4"), "{update:?}");
    let logs = node.ok(&["service", "logs", "good"]).await?;
    ensure!(logs.matches("migrating").count() <= 1, "the old command ran again: {logs}");
    let manifest = node.ok(&["service", "inspect", "good", "--output=yaml"]).await?;
    let again = node.command_with_input(&["apply", "--file=-"], &manifest).await?;
    ensure!(again.code == Some(1) && again.out == "good unchanged\n", "{again:?}");
    Ok(())
}

#[tokio::test]
async fn java_finds_its_libraries() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let create =
        ["service", "create", "java", "--image=/usr/bin/java", "--restart=never", "--", "-version"];
    let said = node.command(&create).await?;
    ensure!(said.code == Some(0) && said.talk.contains("openjdk version"), "{said:?}");
    Ok(())
}

#[tokio::test]
async fn skipping_a_check_applies_to_one_rollout() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[]).await?;
    let settings = async || {
        let seen = node.json(&["service", "inspect", "web"]).await?;
        anyhow::Ok(seen["service"]["spec"]["update"].clone())
    };
    let before = settings().await?;
    node.ok(&["service", "update", "web", "--env=A=1", "--analysis=off", "--monitor=0s"]).await?;
    ensure!(before.is_object() && settings().await? == before, "the flags were stored");
    Ok(())
}

#[tokio::test]
async fn apply_changes_nothing_if_one_service_is_refused() -> anyhow::Result<()> {
    let (node, image) =
        (Node::start(Runtime::Process).await?, Runtime::Process.web_image("v1").await?);
    let manifest = format!(
        "name: a\nimage: {image}\n---\nname: b\nimage: {image}\nsecrets: [{{name: missing}}]\n"
    );
    let said = node.command_with_input(&["apply", "--file", "-"], &manifest).await?;
    ensure!(said.code != Some(0) && said.talk.contains("missing"), "{said:?}");
    let services = node.json(&["service", "ls"]).await?;
    ensure!(services.as_array().is_some_and(Vec::is_empty), "{services}");
    Ok(())
}

#[tokio::test]
async fn exec_after_a_rollback_enters_the_version_that_serves() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[]).await?;
    let switch = ["--env=A=1", "--strategy=blue-green", "--monitor=0s", "--drain=10m", "--detach"];
    node.ok(&[&["service", "update", "web"][..], &switch].concat()).await?;
    let enters = async |version: &str| {
        wait::until(&format!("exec enters {version}"), SOON, async || {
            let seen = node
                .ok(&["service", "exec", "web", "--", "/bin/sh", "-c", "echo $WARREN_VERSION"])
                .await?;
            ensure!(seen.trim() == version, "{seen}");
            Ok(())
        })
        .await
    };
    enters("v2").await?;
    node.ok(&["service", "rollback", "web", "--detach"]).await?;
    enters("v1").await
}

#[tokio::test]
async fn failing_requests_are_reported_outside_a_rollout() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &["--publish=18080:http"]).await?;
    let task = resolve(&node, "web.warren.", 1).await?[0];
    http::post(task, "/admin/faults", "error_rate=1").await?;
    wait::until("why and status report it", SOON, async || {
        for _ in 0..20 {
            http::get(node.published(18_080), "/").await?;
        }
        for command in [&["why", "web"][..], &["status"]] {
            let said = node.command(command).await?;
            ensure!(said.out.contains("of its requests failed"), "{said:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn only_task_keeps_its_traffic_through_a_failed_check() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "db", &["--health-retries=100"]).await?;
    let task = resolve(&node, "db.warren.", 1).await?[0];
    let id = tasks(&node, "db").await?[0]["id"].as_str().context("an ID")?.to_owned();
    let is_recorded = async |event: &str| {
        wait::until(event, SOON, async || {
            let events = node.ok(&["events"]).await?;
            ensure!(events.contains(event), "{id}: {events}");
            Ok(())
        })
        .await
    };
    http::post(task, "/admin/faults", "unhealthy=1").await?;
    is_recorded("is not ready").await?;
    let found = warren_test::dns::addresses(node.dns_address()?, "db.warren.").await?;
    ensure!(found == [task.ip()], "{found:?}");
    http::post(task, "/admin/faults", "unhealthy=0").await?;
    is_recorded("is ready again").await
}
