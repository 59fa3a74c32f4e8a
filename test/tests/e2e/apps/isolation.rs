//! Two apps with the same service names on two machines: names, the firewall, data and scoped
//! tokens.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::{testbed, wait};

use super::project::Project;
use super::{docker, fleet_with};
use crate::node::{SOON, tasks};

/// Each `db` serves its app's name. Its check calls its own name before it's ready.
const APP: &str = "
services:
  db:
    image: musl:v1
    init: true
    command: httpd -f -h /site
    volumes: ['./site:/site:ro']
    healthcheck: {test: 'timeout 5 fetch db 80'}
    deploy: {mode: global}
  client:
    image: musl:v1
    command: sh -c 'echo $$TOKEN >> /data/starts; exec sleep 3600'
    environment: {TOKEN: '${TOKEN:-none}'}
    stop_signal: SIGKILL
    volumes: ['data:/data']
volumes: {data: }
";

#[tokio::test]
async fn apps_find_their_own_services_and_reach_no_others() {
    let test = concat!(module_path!(), "::apps_find_their_own_services_and_reach_no_others");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &["musl:v1"]).await?;
    let project = |name| Project::new(&fleet, &[("compose.yaml", APP), ("site/index.html", name)]);
    let (red, blue) = (project("I am red")?, project("I am blue")?);

    docker(
        &fleet,
        1,
        &[
            "run",
            "--rm",
            "--network=none",
            "--volume=red_data:/data",
            "musl:v1",
            "sh",
            "-c",
            "echo compose >/data/starts",
        ],
    )?;
    blue.expect(0, "git init --quiet && git add site && echo hunter2 >site/htpasswd").await?;
    let refused = red.expect(1, "warren deploy --app red").await?;
    let adopt = refused.split('`').find(|part| part.ends_with("--adopt")).context("a remedy")?;
    red.expect(0, adopt).await?;
    let outsider = "warren service create outsider --image musl:v1 --mode global --init --min-ready 0s -- httpd -f";
    tokio::try_join!(
        red.expect(0, "export TOKEN=s3cret; warren deploy --app red"),
        blue.says(0, "warren deploy --app blue", "is mounted without htpasswd"),
        red.expect(0, outsider)
    )?;
    red.says(0, "warren service exec red-client -- cat /data/starts", "compose\ns3cret\n").await?;
    for (app, name) in [("red", "db"), ("red", "db.warren"), ("blue", "db"), ("blue", "blue-db")] {
        let line = format!("warren service exec {app}-client -- timeout 20 fetch {name} 80");
        red.says(0, &line, &format!("I am {app}")).await?;
    }
    for (from, to) in
        [("red-client", "blue-db"), ("red-client", "outsider"), ("outsider", "blue-db")]
    {
        let addresses = tasks(fleet.node(0), to).await?;
        let addresses: Vec<_> =
            addresses.iter().filter_map(|task| task["address"].as_str()).collect();
        ensure!(addresses.len() == 2, "one on the caller's node, and one on the other");
        let script = format!(
            "for to in {to} {}; do (timeout 2 fetch $to 80; echo exit $?) & done; wait",
            addresses.join(" ")
        );
        let said =
            red.expect(0, &format!("warren service exec {from} -- sh -c '{script}'")).await?;
        ensure!(said.matches("exit 143").count() == 3, "not all of them timed out: {said}");
    }
    scoped_token(&fleet, blue).await
}

async fn scoped_token(fleet: &Fleet, mut blue: Project) -> anyhow::Result<()> {
    let token = "warren token create ci --role deployer --app blue --app blue-host --routes '*.blue.example' --quiet";
    let token = blue.expect(0, token).await?;
    let admin = Project::new(fleet, &[])?;
    blue.environment.retain(|(name, _)| *name != "WARREN_DATA_DIR");
    blue.environment.extend(
        ["HOME", "XDG_CONFIG_HOME"].map(|name| (name, admin.path("").display().to_string())),
    );
    blue.expect(0, &format!("echo {} | warren login {}", token.trim(), fleet.node(0).listen()))
        .await?;
    admin.expect(0, "warren service update outsider --route pay.blue.example,to=80").await?;
    stays_in_scope(&blue).await?;
    may_change_its_app(&blue, &admin).await
}

async fn stays_in_scope(blue: &Project) -> anyhow::Result<()> {
    for list in [
        "app ls",
        "service ls",
        "service ps",
        "volume ls",
        "secret ls",
        "events",
        "why",
        "job ls",
        "rollout ls",
    ] {
        let said = blue.expect(0, &format!("warren {list}")).await?;
        ensure!(
            !said.contains("red-") && !said.contains("red_") && !said.contains("outsider"),
            "{list}: {said}"
        );
    }
    for call in [
        "app rm red -y",
        "app rollback red",
        "service logs red-db",
        "service exec red-db -- true",
        "service scale red-client 0",
        "run red-db -- true",
        "volume rm red_data --yes",
    ] {
        let code = blue.command(&format!("warren {call}"))?.output().await?.status.code();
        ensure!(matches!(code, Some(3 | 125)), "{call}: {code:?}");
    }
    for call in [
        "deploy --app red",
        "audit",
        "node ls",
        "service update blue-db --env A=1",
        "deploy -p blue --route db=bank.example,to=80",
        "deploy -p blue --route db=pay.blue.example/steal,to=80",
    ] {
        blue.says(1, &format!("warren {call}"), "limited to some apps").await?;
    }
    for extra in [
        "services: {db: {ports: ['8080:80']}}",
        "services: {db: {networks: [other]}}\nnetworks: {other: {name: red_default, external: true}}",
        "services: {db: {image: d}}",
        "volumes: {data: {name: red_data}}",
    ] {
        blue.write("compose.override.yaml", extra)?;
        blue.says(1, "warren deploy --app blue", "limited to some apps").await?;
    }
    Ok(std::fs::remove_file(blue.path("compose.override.yaml"))?)
}

async fn may_change_its_app(blue: &Project, admin: &Project) -> anyhow::Result<()> {
    blue.says(
        0,
        "warren deploy --app blue --route db=www.blue.example,to=80",
        "http://www.blue.example",
    )
    .await?;
    // A rollback must not bring back a service that reaches the node.
    let agent = "image: musl:v1, command: sleep 600, scale: 0, volumes: ['/etc:/host:ro']";
    admin.write("compose.yaml", &format!("services: {{agent: {{{agent}}}}}"))?;
    admin.expect(0, "warren deploy --app blue-host").await?;
    admin.write("compose.yaml", "services: {idle: {image: musl:v1, scale: 0}}")?;
    admin.expect(0, "warren deploy --app blue-host --prune").await?;
    blue.says(1, "warren app rollback blue-host", "needs the permission `host`").await?;
    admin.expect(0, "warren app rm blue-host --yes").await?;

    blue.expect(0, "warren app rm blue --volumes --yes").await?;
    wait::until("only red is left", SOON, async || {
        let left = admin.expect(0, "warren secret ls").await?
            + &admin.expect(0, "warren volume ls").await?;
        ensure!(left.contains("red_data") && !left.contains("blue"), "{left}");
        Ok(())
    })
    .await
}
