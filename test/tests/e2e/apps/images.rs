//! Real programs find each other by their short names, whichever resolver they use, and fail
//! visibly.

use anyhow::ensure;
use warren_test::cluster::Node;
use warren_test::{testbed, wait};

use super::fleet_with;
use crate::node::{SOON, tasks};

/// nginx resolves a variable upstream with its own resolver, which knows no search domains.
const NGINX: &str = "server { listen 80; resolver 127.0.0.11; set $api api; location / { proxy_pass http://$api:3000; } }";

#[tokio::test]
async fn musl_nginx_and_glibc_resolve_short_names() {
    let test = concat!(module_path!(), "::musl_nginx_and_glibc_resolve_short_names");
    testbed::or_skip(test, Box::pin(short_names()).await);
}

async fn short_names() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["nginx:v1", "node:v7", "musl:v1"]).await?;
    let node = fleet.node(0);
    node.command_with_input(&["config", "create", "site"], NGINX).await?;
    let site = "--config=site:/etc/nginx/conf.d/default.conf";
    let front = ["front", "--image=nginx:v1", "--port=http=80", site];
    tokio::try_join!(
        create(node, &front),
        create(node, &["api", "--image=node:v7", "--port=http=3000"]),
        // This check calls the service's own name, before the service has a ready task.
        create(
            node,
            &["files", "--image=musl:v1", "--health-exec=fetch files 80", "--", "httpd", "-f"]
        ),
    )?;
    let from_node = "fetch('http://front').then(response => response.text()).then(console.log)";
    for (service, command) in [
        ("files", ["fetch", "api", "3000"]),
        ("files", ["fetch", "api.warren", "3000"]),
        ("files", ["fetch", "front", "80"]),
        ("api", ["node", "-e", from_node]),
    ] {
        wait::until(&format!("{command:?} works"), SOON, async || {
            let response =
                node.ok(&[&["service", "exec", service, "--"], &command[..]].concat()).await?;
            ensure!(response.contains(r#""version":"v7""#), "{response}");
            Ok(())
        })
        .await?;
    }
    tokio::try_join!(ignored_stop_signal_is_reported(node), killed_child_is_reported(node))?;
    Ok(())
}

async fn create(node: &Node, arguments: &[&str]) -> anyhow::Result<String> {
    node.ok(&[&["service", "create", "--min-ready=0s", "--stop-timeout=1s"], arguments].concat())
        .await
}

/// As PID 1, Node ignores SIGTERM, just as under `docker run`.
async fn ignored_stop_signal_is_reported(node: &Node) -> anyhow::Result<()> {
    let update = ["service", "update", "api", "--monitor=0s", "--init"];
    let said = node.command(&update).await?;
    ensure!(
        said.code == Some(0) && said.talk.contains("warning: api.1 (v1) was killed"),
        "{said:?}"
    );
    let said = node.command(&[&update[..], &["--env=A=1"]].concat()).await?;
    ensure!(
        said.code == Some(0) && !said.talk.contains("was killed"),
        "init forwards it: {said:?}"
    );
    Ok(())
}

/// The kernel kills a worker, and PID 1 survives.
async fn killed_child_is_reported(node: &Node) -> anyhow::Result<()> {
    let script = "sleep 2; tail /dev/zero; sleep 3600";
    create(node, &["greedy", "--image=musl:v1", "--memory=16Mi", "--", "sh", "-c", script]).await?;
    wait::until("the OOM kill is shown", SOON, async || {
        let shown = node.ok(&["service", "ps", "greedy"]).await?;
        ensure!(shown.contains("1 OOM kill"), "{shown}");
        let events = node.ok(&["events"]).await?;
        ensure!(events.contains("ran out of memory"), "{events}");
        Ok(())
    })
    .await?;
    let tasks = tasks(node, "greedy").await?;
    ensure!(tasks[0]["oom_kills"] == 1 && tasks[0]["restarts"] == 0, "{tasks:?}");
    Ok(())
}
