//! Logs outlive their containers.

use super::project::Project;
use super::{docker, fleet_with};
use crate::node::SOON;
use anyhow::ensure;
use warren_test::{testbed, wait};

/// Once `/data/crash` exists, `loop` fails with its cause. Every later run only fills the log.
const COMPOSE: &str = "
name: app
services:
  web:
    image: musl:v1
    command: [sh, -c, 'echo hello from release ${RELEASE}; exec sleep 1000']
    stop_grace_period: 1s
  loop:
    image: musl:v1
    command:
      - sh
      - -c
      - |
        if [ -e /data/crashed ]; then busybox seq 2000 | busybox sed 's/^/consequence /'; exit 1; fi
        until [ -e /data/crash ]; do sleep 0.1; done
        busybox touch /data/crashed; echo the cause >&2; exit 1
    volumes: ['data:/data']
    logging: {options: {max-size: 20k, max-file: '2'}}
volumes:
  data: {}
";

#[tokio::test]
async fn removed_tasks_and_first_failures_are_in_the_logs() {
    let test = concat!(module_path!(), "::removed_tasks_and_first_failures_are_in_the_logs");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &["musl:v1"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project.expect(0, "warren volume create app_data --node m1").await?;
    for release in 1..=6 {
        project.expect(0, &format!("export RELEASE={release}; warren deploy")).await?;
        project.expect(0, "warren run app-web -- sh -c 'echo a private dump'").await?;
    }
    wait::until("the first container is removed", SOON, async || {
        let filters = ["--filter=label=warren.service=app-web", "--filter=label=warren.slot=1"];
        let first =
            [&["ps", "-aq", "--filter=label=warren.deployment.version=v1"], &filters[..]].concat();
        ensure!(docker(&fleet, 0, &first)?.is_empty() && docker(&fleet, 1, &first)?.is_empty());
        Ok(())
    })
    .await?;

    for machine in 0..2 {
        fleet.node_mut(machine).crash()?;
    }
    fleet.resume(&[0, 1]).await?;
    let expected: String =
        (1..=6).map(|release| format!("hello from release {release}\n")).collect();
    wait::until("every release is there, once and in order", SOON, async || {
        let logs = project.expect(0, "warren service logs app-web --since 1h --raw").await?;
        ensure!(logs == expected, "{logs}");
        Ok(())
    })
    .await?;
    ensure!(!project.expect(0, "warren service logs app-web").await?.contains("release 1"));
    project.says(0, "warren service logs app-web.1 --since 1h --version v1", "@m").await?;
    project.says(0, "warren app logs app --since 1h", "release 1").await?;

    project.expect(0, "warren service exec app-loop -- busybox touch /data/crash").await?;
    wait::until("Docker has rotated the cause away", SOON, async || {
        let logs = project.expect(0, "warren service logs app-loop").await?;
        ensure!(logs.contains("consequence") && !logs.contains("the cause"));
        Ok(())
    })
    .await?;
    let logs = project.expect(0, "warren service logs app-loop --since 1h").await?;
    ensure!(logs.matches("the cause").count() == 1);

    // A scoped token doesn't see through the archive what it couldn't see before.
    project.expect(0, "warren token create bob --role deployer --app blog --quiet >token").await?;
    let login =
        format!("export XDG_CONFIG_HOME=$PWD; warren login {} <token", fleet.node(0).listen());
    project.expect(0, &login).await?;
    let line =
        "export XDG_CONFIG_HOME=$PWD; warren service logs app-web --since 1h --context default";
    project.expect(3, line).await?;

    let create = "warren service create gone --image musl:v1 --init";
    project.expect(0, &format!("{create} -- sh -c 'echo last words; exec sleep 600'")).await?;
    project.expect(0, "warren service rm gone --yes").await?;
    wait::until("a deleted service has logs", SOON, async || {
        project.says(0, "warren service logs gone", "last words").await
    })
    .await?;
    project.expect(3, &line.replace("app-web", "gone")).await?;

    fleet.node_mut(1).crash()?;
    project.says(1, "warren service logs app-web --since 1h", "on m2").await?;
    project.says(1, "warren app logs app --since 1h", "the cause").await
}
