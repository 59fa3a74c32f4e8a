//! An adopted volume may be a bind of any directory of its node, so it needs the role `host`.

use anyhow::ensure;
use warren_test::testbed;

use super::project::Project;
use super::{docker, fleet_with};

const IDLE: &str = "--image musl:v1 --min-ready 0s --stop-timeout 1s";
const COMPOSE: &str = "
name: intruder
services: {shell: {image: 'musl:v1', command: sleep 1d, volumes: ['files-1:/host']}}
volumes: {files-1: {external: true}}
";

#[tokio::test]
async fn adopted_bind_needs_the_role_host() {
    let test = concat!(module_path!(), "::adopted_bind_needs_the_role_host");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let admin = Project::new(&fleet, &[("host/file", "of the node")])?;
    let deployer = Project::logged_in(&fleet, "ann", "--role deployer").await?;
    let create = |name: &str, flags: &str| {
        format!("warren service create {name} {IDLE} {flags} -- sleep 1d")
    };

    let device = format!("--opt=device={}", admin.path("host").display());
    for name in ["files-1", "awaited"] {
        docker(&fleet, 0, &["volume", "create", "--opt=type=none", "--opt=o=bind", &device, name])?;
    }
    docker(&fleet, 0, &["volume", "create", "plain"])?;
    for name in ["files-1", "plain"] {
        admin.expect(0, &format!("warren volume create {name} --node m1 --adopt")).await?;
    }

    // A plain volume stays open to deployers, so that a pipeline can release an adopted project.
    deployer.expect(0, &create("own", "--mount source=plain,target=/data")).await?;

    let mount = "--mount source=files-1,target=/host";
    deployer.write("compose.yaml", COMPOSE)?;
    for command in [
        &create("shell", mount),
        &create("shell", "--mount source=files-1,target=/host,readonly"),
        &create("shell", "--mount source=files,per-task,target=/host"),
        &format!("warren service update own {mount}"),
        "warren deploy",
        "warren volume forget files-1 --yes",
        "warren volume rm files-1 --yes",
    ] {
        expect_denied(&deployer, command).await?;
    }

    // A service that somebody with the role has given it is protected like one with a bind mount.
    admin.expect(0, &create("backup", mount)).await?;
    admin.says(0, "warren service exec backup -- cat /host/file", "of the node").await?;
    for command in [
        "warren service update backup --env A=1",
        "warren service exec backup -- touch /host/planted",
        "warren run backup -- touch /host/planted",
    ] {
        expect_denied(&deployer, command).await?;
    }

    // Any deployer may scale a service up, so one mustn't lie in wait for an adoption.
    deployer
        .expect(0, &create("early", "--replicas 0 --mount source=awaited,target=/host"))
        .await?;
    admin.says(1, "warren volume create awaited --node m1 --adopt", "early").await
}

async fn expect_denied(user: &Project, command: &str) -> anyhow::Result<()> {
    let output = user.command(command)?.output().await?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(!output.status.success() && said.contains("permission `host`"), "{command}: {said}");
    Ok(())
}
