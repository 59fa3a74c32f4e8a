//! Compares a rolling update under load with `docker service update`. Both replace the same tasks
//! on the same engine, with the same health check and as many at a time, and start the new task
//! first. Also measures rollbacks.

use std::time::Instant;

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::load::{Load, Tally};
use warren_test::rollout::{Change, Settings, Web};
use warren_test::{image, wait};
use warren_wire::v1::RolloutOutcome;

use crate::swarm::Swarm;
use crate::{Figure, Unit, median, rollback, row, say};

const REPLICAS: u32 = 12;
/// The cases: how many tasks are replaced at a time, and how often the case is measured.
const CASES: [(u32, usize); 2] = [(4, 3), (1, 1)];
const NAME: &str = "web";

pub(crate) async fn run() -> anyhow::Result<()> {
    let docker = image::docker().await;
    rollback::run(if docker.is_some() { Runtime::Docker } else { Runtime::Process }).await?;
    let Some(docker) = docker else {
        say("| (Docker isn't running: rolling updates are not compared) | | | | |");
        return Ok(());
    };
    let images = [image::checked(&docker, "v1").await?, image::checked(&docker, "v2").await?];
    let mut figures = Vec::new();
    {
        let node = Node::start(Runtime::Docker).await?;
        let web = Web::create_checked(&node, &images[0], NAME, REPLICAS).await?;
        let load = Load::start(&node, &[NAME]).await?;
        for (parallelism, runs) in CASES {
            let mut taken = Taken::default();
            for run in 0..runs {
                let new = 1 - run % 2;
                taken.add(warren(&web, &images[new], ["v1", "v2"][new], parallelism).await?);
            }
            load.served_by(NAME, "v2").await?;
            let image = Some(images[0].clone());
            let back = Change { version: "v1", image, ..Change::default() };
            web.roll_out(&back).await?;
            figures.push((parallelism, taken, load.take(NAME)?));
        }
    }
    let peer = peer(&images[0]).await.unwrap_or_else(|error| {
        let why = format!("{error:#}").replace('\n', " ");
        say(&format!("| (no swarm can run here: {why}) | | | | |"));
        None
    });
    for (parallelism, ours, lost) in figures {
        let theirs = match &peer {
            Some((load, swarm)) => Some(swarm_updates(load, swarm, &images, parallelism).await?),
            None => None,
        };
        report(parallelism, ours, &lost, theirs);
    }
    Ok(())
}

/// The same service in a swarm of the same engine, with its clients. `None` if the engine belongs
/// to another swarm.
async fn peer(image: &str) -> anyhow::Result<Option<(Load, Swarm)>> {
    let Some(swarm) = Swarm::make().await? else {
        say("| (the engine is in a swarm already: rolling updates are not compared) | | | | |");
        return Ok(None);
    };
    Ok(Some((swarm.create(image, REPLICAS as usize).await?, swarm)))
}

/// The seconds that each update of the swarm's service took, and what its clients saw.
async fn swarm_updates(
    load: &Load,
    swarm: &Swarm,
    images: &[String; 2],
    parallelism: u32,
) -> anyhow::Result<(Vec<f64>, Tally)> {
    let mut taken = Vec::new();
    let runs = CASES.iter().find(|case| case.0 == parallelism).map_or(1, |case| case.1);
    for run in 0..runs {
        taken.push(swarm.update(&images[1 - run % 2], REPLICAS as usize, parallelism).await?);
    }
    swarm.update(&images[0], REPLICAS as usize, 0).await?;
    Ok((taken, load.take(swarm.name())?))
}

/// The seconds of each run until every new task was ready, and until the old tasks were also gone.
#[derive(Default)]
struct Taken {
    ready: Vec<f64>,
    alone: Vec<f64>,
}

impl Taken {
    fn add(&mut self, (ready, alone): (f64, f64)) {
        self.ready.push(ready);
        self.alone.push(alone);
    }
}

async fn warren(
    web: &Web,
    image: &str,
    version: &'static str,
    parallelism: u32,
) -> anyhow::Result<(f64, f64)> {
    // As with Swarm, a task counts as soon as it is healthy, and parallelism is the only limit.
    // With the analysis on, the first new task would be tried alone for 20s.
    let config = Settings {
        analysis: Some("off".to_owned()),
        parallelism: Some(parallelism),
        max_surge: Some(parallelism),
        min_ready_ms: Some(0),
        ..Settings::default()
    };
    let image = Some(image.to_owned());
    let start = Instant::now();
    web.update(&Change { version, image, config, ..Change::default() }).await?;
    let limit = std::time::Duration::from_secs(180);
    let ready = wait::until("every new task is ready", limit, async || {
        let (revision, tasks) = (web.service().await?.version, web.tasks().await?);
        let new = tasks.values().filter(|task| task.version == revision && task.ready()).count();
        ensure!(new == REPLICAS as usize, "{new} of {REPLICAS}");
        Ok(start.elapsed().as_secs_f64())
    })
    .await?;
    let ended = web.end().await?;
    ensure!(ended.outcome() == RolloutOutcome::Completed, "{ended:?}");
    Ok((ready, start.elapsed().as_secs_f64()))
}

fn report(parallelism: u32, ours: Taken, lost: &Tally, theirs: Option<(Vec<f64>, Tally)>) {
    let what = format!("rolling update, {REPLICAS} tasks, {parallelism} at a time");
    let seconds = |runs| Figure { value: median(runs), unit: Unit::Seconds };
    // Swarm only reports when the whole update is complete, so only that time is compared.
    row(&format!("{what}: every new task ready"), seconds(ours.ready), None, "–");
    let (taken, their_lost) = theirs.unzip();
    let swarm = taken.map(|taken| ("docker service update", seconds(taken)));
    row(&format!("{what}: and no old one left"), seconds(ours.alone), swarm, "≥ 0.67×");
    let failed = |lost: &Tally| format!("{} of {}", lost.failed, lost.requests);
    let theirs = their_lost.map(|lost| format!("{} docker service update", failed(&lost)));
    let theirs = theirs.unwrap_or_else(|| "–".to_owned());
    say(&format!("| {what}: failed requests | {} | {theirs} | – | 0 |", failed(lost)));
}
