//! Notifications about an app without a health check, as ntfy, a mail server and a web server
//! receive them.

use super::project::Project;
use super::{fleet_with, load_images};
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::program::Program;
use warren_test::testbed::{self, Engines, HUB, NotHere, Plan};
use warren_test::tls::Certificate;
use warren_test::{http, wait};

/// With short timings, any further message about the same thing would come within this time.
const QUIET: Duration = Duration::from_secs(20);
/// With standard timings, a task has to stay up to count as recovered, and its problem must then
/// stay away for a while.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(400);

const COMPOSE: &str = "
name: site
services:
  web:
    image: node:v1
    command: [node, /app/site.js]
    user: root
    environment: {FAULT: 'fragile ${FAULT:-}'}
    ports: ['8000:80']
    volumes: ['trigger:/trigger']
    x-warren: {update: {healthy_deadline: 20s, min_ready: 2s}}
volumes:
  trigger: {}
";

/// `receivers.py`, at the hub.
struct Receivers {
    directory: tempfile::TempDir,
    _server: Program,
}

impl Receivers {
    async fn start() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let certificate = Certificate::create(&[&HUB.to_string()], 2099)?;
        std::fs::write(directory.path().join("certificate.pem"), certificate.chain)?;
        std::fs::write(directory.path().join("key.pem"), certificate.key)?;

        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", include_str!("receivers.py"), &HUB.to_string()]).arg(directory.path());
        let server = Program::start(&mut python, &directory.path().join("log"))?;
        wait::until("the receivers are up", SOON, async || {
            http::get((HUB, 8080).into(), "/").await
        })
        .await?;
        Ok(Self { directory, _server: server })
    }

    /// What was sent to a path or an email address.
    fn received(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let mut bodies = Vec::new();
        for line in std::fs::read_to_string(self.directory.path().join("received"))?.lines() {
            let record: Value = serde_json::from_str(line)?;
            if record["path"] == path {
                bodies.push(record["body"].as_str().context("a body")?.to_owned());
            }
        }
        Ok(bodies)
    }

    /// Waits until the JSON channel has got exactly these titles after its test, and returns the
    /// last text. A final `*` matches anything.
    async fn expect(&self, titles: &[&str]) -> anyhow::Result<String> {
        wait::until(&titles.join(" / "), MESSAGE_TIMEOUT, async || {
            let mut messages = Vec::new();
            for body in self.received("/json/hunter2")?.iter().skip(1) {
                messages.push(serde_json::from_str::<Value>(body)?);
            }
            // A new leader may repeat a message.
            messages.dedup_by(|one, other| one["id"] == other["id"]);

            ensure!(messages.len() == titles.len(), "{messages:#?}");
            for (message, title) in messages.iter().zip(titles) {
                let got = message["title"].as_str().context("a title")?;
                let is_match =
                    title.strip_suffix('*').map_or(got == *title, |start| got.starts_with(start));
                ensure!(is_match, "{messages:#?}");
            }
            Ok(messages.last().map(|message| message["text"].to_string()).unwrap_or_default())
        })
        .await
    }

    fn set_down(&self, is_down: bool) -> std::io::Result<()> {
        let flag = self.directory.path().join("down");
        if is_down { std::fs::write(flag, "") } else { std::fs::remove_file(flag) }
    }
}

async fn start_ntfy(project: &Project) -> anyhow::Result<Program> {
    let mut ntfy = Command::new("ntfy");
    ntfy.args(["serve", "--listen-http", &format!("{HUB}:2586")]);
    let ntfy = Program::start_if_installed(&mut ntfy, &project.path("ntfy.log"))?;
    let ntfy = ntfy.ok_or_else(|| NotHere("`ntfy` is not installed".into()))?;
    wait::until("ntfy is up", SOON, async || http::get((HUB, 2586).into(), "/v1/health").await)
        .await?;
    Ok(ntfy)
}

#[tokio::test]
async fn crash_loop_and_rollback_reach_every_kind_of_channel() {
    let test = concat!(module_path!(), "::crash_loop_and_rollback_reach_every_kind_of_channel");
    testbed::or_skip(test, Box::pin(every_kind_of_channel()).await);
}

async fn every_kind_of_channel() -> anyhow::Result<()> {
    let mut fleet = fleet_with(1, &["node:v1"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    let receivers = Receivers::start().await?;
    let _ntfy = start_ntfy(&project).await?;
    fleet.node_mut(0).trust(receivers.directory.path().join("certificate.pem"));
    fleet.node_mut(0).stop().await?;
    fleet.resume(&[0]).await?;
    add_channels(&project).await?;
    project.expect(0, "warren deploy").await?;

    let mut titles = vec!["[m1] Problems: site-web"];
    let trigger =
        super::docker(&fleet, 0, &["volume", "inspect", "-f{{.Mountpoint}}", "site_trigger"])?;
    let trigger = std::path::Path::new(trigger.trim()).join("crash");
    std::fs::write(&trigger, "")?;
    let text = receivers.expect(&titles).await?;
    ensure!(text.contains("exit code 1") && text.contains("`warren why site-web`"), "{text}");
    project.says(1, "warren status --check", "site-web").await?;

    // The channels are sealed anew, and keep working.
    project.expect(0, "warren cluster rotate-ca --yes").await?;
    tokio::time::sleep(QUIET).await;
    std::fs::remove_file(&trigger)?;
    titles.push("[m1] Cleared: site-web");
    receivers.expect(&titles).await?;

    project.expect(6, "export FAULT=500; warren deploy").await?;
    titles.push("[m1] Bad release: site");
    let text = receivers.expect(&titles).await?;
    ensure!(text.contains("Release 2 was rolled back") && text.contains("500"), "{text}");

    wait::until("the other channels have the same messages", SOON, async || {
        let (_, ntfy) = http::get((HUB, 2586).into(), "/hunter2/json?poll=1").await?;
        let ntfy = ntfy.lines().map(str::to_owned).collect();
        for got in
            [receivers.received("/slack/hunter2")?, receivers.received("ops@shop.example")?, ntfy]
        {
            let is_same = got.iter().skip(1).zip(&titles).all(|(body, title)| body.contains(title));
            ensure!(got.len() == titles.len() + 1 && is_same, "{got:#?}");
        }
        Ok(())
    })
    .await
}

async fn add_channels(project: &Project) -> anyhow::Result<()> {
    let email = format!(
        "warren notify add email smtp://ann@shop.example@{HUB} --to ops@shop.example --password-stdin <password"
    );
    project.write("password", "wrong\n")?;
    project.says(1, &email, "refused the login").await?;
    project
        .says(1, &format!("warren notify add json http://{HUB}:9/hunter2"), "nothing was stored")
        .await?;
    ensure!(project.json("warren notify ls").await? == serde_json::json!([]));

    project.write("password", "p#ss/w@rd\n")?;
    project.write("url", &format!("http://{HUB}:8080/slack/hunter2\n"))?;
    project.expect(0, &email).await?;
    project.expect(0, "warren notify add slack <url").await?;
    project.expect(0, &format!("warren notify add json http://{HUB}:8080/json/hunter2")).await?;
    project.expect(0, &format!("warren notify add ntfy http://{HUB}:2586/hunter2")).await?;
    project.says(1, "warren notify add slack <url", "--name").await?;

    for view in ["notify ls -o json", "audit", "events", "status -o json"] {
        let said = project.expect(0, &format!("warren {view}")).await?;
        ensure!(!said.contains("hunter2") && !said.contains("w@rd"), "{view}");
    }
    // grep exits with 1 if it finds nothing.
    project.expect(1, "grep -rlaE 'hunter2|w@rd' $WARREN_DATA_DIR/..").await.map(drop)
}

#[tokio::test]
async fn dead_leader_is_one_message_and_a_dead_cluster_stops_the_heartbeat() {
    let test = concat!(
        module_path!(),
        "::dead_leader_is_one_message_and_a_dead_cluster_stops_the_heartbeat"
    );
    testbed::or_skip(test, Box::pin(dead_nodes()).await);
}

async fn dead_nodes() -> anyhow::Result<()> {
    Image::build("node:v1").await?;
    let mut fleet =
        Fleet::build(Plan { engines: Engines::Plain, ..Plan::machines(3) }, 3, &[]).await?;
    load_images(&fleet, &["node:v1"]).await?;
    let receivers = Receivers::start().await?;

    let leader = fleet.leader(0).await?;
    let survivor = (leader + 1) % 3;
    let dead = &format!("m{}", leader + 1);
    let mut project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project
        .environment
        .push(("WARREN_DATA_DIR", fleet.node(survivor).data_dir().display().to_string()));
    for line in [
        "warren cluster update --name prod",
        &format!("warren notify add json http://{HUB}:8080/json/hunter2"),
        &format!("warren notify add heartbeat http://{HUB}:8080/ping"),
        &format!("warren volume create site_trigger --node {dead}"),
        "warren deploy",
        "warren service create moves --image node:v1 --replicas 3 -- node /app/site.js",
    ] {
        project.expect(0, line).await?;
    }

    // This message is still queued when its leader dies.
    receivers.set_down(true)?;
    project.expect(6, "warren service update moves --env NODE_OPTIONS=--crash").await?;
    wait::until("the message waits", SOON, async || {
        project.says(0, "warren notify ls", "503").await
    })
    .await?;
    fleet.lose(leader).await?;
    receivers.set_down(false)?;

    // Whether `moves` lacks a task for long enough to join the message depends on the machine's
    // speed.
    let attention = format!("[prod] Problems: {dead}, site-web*");
    let titles = ["[prod] Bad release: moves", &attention];
    let text = receivers.expect(&titles).await?;
    ensure!(text.contains("The node is") && !text.contains("new leader"), "{text}");
    tokio::time::sleep(QUIET).await;
    receivers.expect(&titles).await?;

    // One of three managers has no quorum.
    let beats = receivers.received("/ping")?.len();
    ensure!(beats > 3, "{beats} heartbeats");
    fleet.node((leader + 2) % 3).hang(true)?;
    tokio::time::sleep(QUIET).await;
    let late_beats = receivers.received("/ping")?.len() - beats;
    ensure!(late_beats <= 1, "{late_beats} heartbeats without a quorum");
    fleet.node((leader + 2) % 3).hang(false)?;

    fleet.power_up(leader).await?;
    wait::until("all is well", SOON, async || project.expect(0, "warren status --check").await)
        .await?;
    wait::until("both problems have cleared", SOON, async || {
        let messages = receivers.received("/json/hunter2")?;
        let cleared: String =
            messages.into_iter().filter(|body| body.contains("Cleared")).collect();
        ensure!(cleared.contains(dead) && cleared.contains("site-web"), "{cleared}");
        Ok(())
    })
    .await
}
