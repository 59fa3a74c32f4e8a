//! A server without a health check stops listening in the middle of a blue/green rollout.

use anyhow::ensure;
use warren_test::fleet::Fleet;
use warren_test::{http, testbed, wait};

use super::project::Project;
use super::{docker, fleet_with};
use crate::node::SOON;

const PORT: u16 = 18_080;

/// The version of a task is its response.
const COMPOSE: &str = r#"
name: site
services:
  web:
    image: nginx:v1
    ports: ["18080:80"]
    environment: {VERSION: v1}
    command:
      - sh
      - -c
      - |
        echo "server { listen 80; return 200 $$VERSION; }" >/etc/nginx/conf.d/default.conf
        exec nginx -g 'daemon off;'
"#;

#[tokio::test]
async fn version_that_stops_listening_gets_no_visitors() {
    let test = concat!(module_path!(), "::version_that_stops_listening_gets_no_visitors");
    testbed::or_skip(test, Box::pin(close_each_version()).await);
}

async fn close_each_version() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["nginx:v1"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project.expect(0, "warren deploy").await?;

    // The analysis is off, or it would end up noticing the failed requests too.
    let update = "--env VERSION=v2 --strategy blue-green --monitor 1s --standby 10m --analysis off";
    project.expect(0, &format!("warren service update web {update}")).await?;
    await_version(&fleet, "v2").await?;

    listen_on(&fleet, "v2", 81)?;
    await_version(&fleet, "v1").await?;
    listen_on(&fleet, "v2", 80)?;
    await_version(&fleet, "v2").await?;

    // A rollback only succeeds once visitors get an answer, and that takes a new task.
    listen_on(&fleet, "v1", 81)?;
    wait::until("v1 is unready", SOON, async || {
        let tasks = project.expect(0, "warren service ps web").await?;
        ensure!(tasks.contains("but not on 80"), "{tasks}");
        Ok(())
    })
    .await?;
    project.says(0, "warren service rollback web", "is live").await?;
    let (status, body) = http::get(fleet.node(0).published(PORT), "/").await?;
    ensure!(status == 200 && body == "v1", "{status}: {body}");
    Ok(())
}

#[tokio::test]
async fn unchanged_deploy_fails_while_the_old_version_stands_in() {
    let test = concat!(module_path!(), "::unchanged_deploy_fails_while_the_old_version_stands_in");
    testbed::or_skip(test, Box::pin(repeat_deploy()).await);
}

async fn repeat_deploy() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["nginx:v1"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project.expect(0, "warren deploy").await?;

    let update = "{strategy: blue-green, healthy_deadline: 40s, monitor: 1s, standby: 10m}";
    let green = COMPOSE.replace("VERSION: v1", "VERSION: v2");
    project.write("compose.yaml", &format!("{green}    x-warren: {{update: {update}}}\n"))?;
    project.expect(0, "warren deploy --analysis off").await?;
    listen_on(&fleet, "v2", 81)?;
    await_version(&fleet, "v1").await?;

    // Green's rollback ends the problem, but doesn't make the app up to date.
    project.says(1, "warren deploy", "v2 of site-web didn't work").await?;
    Ok(())
}

/// Moves the nginx of a version to another port.
fn listen_on(fleet: &Fleet, version: &str, port: u16) -> anyhow::Result<()> {
    let config = format!("server {{ listen {port}; return 200 {version}; }}");
    let script = format!(
        "[ $VERSION != {version} ] || {{ echo '{config}' >/etc/nginx/conf.d/default.conf; nginx -s reload; }}"
    );
    for container in docker(fleet, 0, &["ps", "--quiet"])?.lines() {
        docker(fleet, 0, &["exec", container, "sh", "-c", &script])?;
    }
    Ok(())
}

async fn await_version(fleet: &Fleet, version: &str) -> anyhow::Result<()> {
    wait::until(&format!("visitors get {version}"), SOON, async || {
        let (status, body) = http::get(fleet.node(0).published(PORT), "/").await?;
        ensure!(status == 200 && body == version, "{status}: {body}");
        Ok(())
    })
    .await
}
