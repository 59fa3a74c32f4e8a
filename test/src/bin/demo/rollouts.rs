//! The rollouts of the demo: a canary, two bad versions, a blue-green switch and a rollback.
//! Clients send requests continuously meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::load::{Load, PortLoad};
use warren_test::rollout::Web;
use warren_test::wait;
use warren_wire::v1::RolloutOutcome;

use crate::{ROLLED_BACK, STEP_TIME_MAX, run, say, step};

/// The number of DNS queries per measurement of the split, enough that a weight of 10% shows as
/// about 10%.
const QUESTIONS: u32 = 300;
/// The time between two measurements of an unchanged split.
const LOOK: Duration = Duration::from_secs(2);
/// The width of a full bar, in characters.
const BAR: u32 = 40;

pub(crate) async fn show(node: &Node, runtime: Runtime) -> anyhow::Result<()> {
    let images = [runtime.web_image("v1").await?, runtime.web_image("v2").await?];
    let web = Web::of(node, "web", images[0].clone());
    let load = Load::start(node, &["web"]).await?;

    step("A canary: v2 gets 10, 50 and 100 % of the traffic. Clients ask all the time.");
    let canary = ["--strategy", "canary", "--canary-steps", "10,50,100"];
    let short =
        ["--canary-window", "4s", "--min-ready", "1s", "--set", "update.scale_down_delay=1s"];
    update(node, &images[1], "v2", &[&canary[..], &short, &["--detach"]].concat(), 0).await?;
    follow(node, &web).await?;
    count(&load)?;

    step("A bad one: v3 crashes as soon as it starts. Nobody does anything.");
    let crash = ["--env", "FAULT_CRASH_AFTER_S=0", "--strategy", "rolling"];
    update(node, &images[1], "v3", &crash, ROLLED_BACK).await?;
    count(&load)?;

    step("A subtle one: v4 passes its health check, but fails half of its requests.");
    fail_requests(node, &web, &images[1]).await?;
    say(&format!("   Clients meanwhile: {}.", load.begin_anew("web")?));

    step("Blue-green: v5 comes up beside v2 without traffic, then all of it moves at once.");
    let stable = web.service().await?.stable_version;
    let watch = web.watch(node, stable).await?;
    let well = ["--env", "FAULT_CRASH_AFTER_S=off", "--strategy", "blue-green"];
    let watched = ["--monitor", "2m", "--detach"];
    update(node, &images[1], "v5", &[&well[..], &watched].concat(), 0).await?;
    let switch = watch.over().await?;
    let (last, first) = (switch.last_old.context("v2")?, switch.first_new.context("v5")?);
    let mixed = last.saturating_duration_since(first);
    say(&format!("   From the first answer with v5 to the last with v2: {}ms.", mixed.as_millis()));
    load.served_by("web", "v5").await?;
    count(&load)?;

    step("Second thoughts: back at once. Every task of v2 is still there.");
    let watch = web.watch(node, web.service().await?.version).await?;
    let asked = Instant::now();
    run(node, &["service", "rollback", "web", "--detach"], 0).await?;
    let last = watch.over().await?.last_old.context("v5")?;
    let took = last.saturating_duration_since(asked);
    say(&format!("   From the command to the last answer with v5: {}ms.", took.as_millis()));
    web.end().await?;
    count(&load)
}

/// Rolls out a canary whose fault only shows in its responses. Warren compares them with the old
/// version's.
async fn fail_requests(node: &Node, web: &Web, image: &str) -> anyhow::Result<()> {
    let publish = format!("{PORT}:http");
    run(node, &["service", "update", "web", "--publish", &publish], 0).await?;
    let (site, mut clients) = (node.published(PORT), Vec::new());
    // The more clients there are, the sooner the fault shows.
    for _ in 0..2 {
        clients.push(PortLoad::start("web", &[site], 0, Duration::ZERO).await?);
    }
    let canary = ["--strategy", "canary", "--canary-steps", "5,100", "--canary-window", "2m"];
    let faulty = ["--env", "FAULT_ERROR_RATE=0.5"];
    update(node, image, "v4", &[&canary[..], &faulty].concat(), ROLLED_BACK).await?;
    drop(clients);
    // By the time v4's tasks are gone, the last DNS answers that contained them have expired.
    web.end().await?;
    Ok(())
}

async fn update(
    node: &Node,
    image: &str,
    version: &str,
    how: &[&str],
    code: i32,
) -> anyhow::Result<()> {
    let env = format!("VERSION={version}");
    let update = ["service", "update", "web", "--image", image, "--env", &env];
    run(node, &[&update, how].concat(), code).await
}

/// Prints the split seen in DNS answers, whenever the rollout progresses and periodically in
/// between.
async fn follow(node: &Node, web: &Web) -> anyhow::Result<()> {
    let mut shown: Option<(String, Instant)> = None;
    wait::until("the canary is over", STEP_TIME_MAX * 2, async || {
        let at = web.rollout().await?;
        ensure!(!at.has_ended() || at.outcome() == RolloutOutcome::Completed, "{}", at.reason);
        let place = format!("step {} of {}, {}", at.step, at.steps, at.phase());
        let news = shown.as_ref().is_none_or(|(was, when)| *was != place || when.elapsed() > LOOK);
        if news && at.ended_unix_ms == 0 && at.step > 0 {
            bars(&web.split(node, QUESTIONS).await?, &place);
            shown = Some((place, Instant::now()));
        }
        ensure!(at.ended_unix_ms > 0, "{:?}", at.waits);
        Ok(())
    })
    .await
}

fn bars(split: &BTreeMap<u32, u32>, place: &str) {
    for (revision, count) in split {
        let full = "█".repeat((count * BAR / QUESTIONS) as usize);
        let percent = f64::from(*count) * 100.0 / f64::from(QUESTIONS);
        say(&format!("   v{revision} {full:<40} {percent:5.1} %  {place}"));
    }
}

fn count(load: &Load) -> anyhow::Result<()> {
    let seen = load.take("web")?;
    say(&format!("   Clients meanwhile: {seen}."));
    ensure!(seen.failed == 0, "{:?}", seen.failures);
    Ok(())
}
