//! Scheduled runs under leader changes, lost nodes and clocks that jump both ways.

use crate::history::secs;
use crate::managers::draw_plain;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::leader::schedules::due;
use warren_core::objects::run::{Cause, Run, RunOutcome};
use warren_core::objects::service::Actor;
use warren_core::objects::task::{StopReason, TaskPhase};
use warren_core::observed::TaskObserved;
use warren_core::plan::plan;
use warren_core::split_mix::SplitMix;
use warren_core::time::WallTime;
use warren_sim::{Behaviour, Cluster, ClusterFault};

/// A cluster with a job whose runs fail after 20 seconds.
fn with_job(seed: u64, mut settings: Value) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 4, seed);
    (settings["name"], settings["image"]) = ("dump".into(), "pg:17".into());
    let spec = warren_manifest::parse(settings).unwrap();
    cluster.set_behaviour(RevisionNumber(1), Behaviour::Crash { after: secs(20) });
    cluster
        .request(Command::CreateService { spec: Box::new(spec), by: Actor::named("ann") })
        .unwrap();
    cluster
}

fn runs(cluster: &Cluster) -> Vec<Run> {
    cluster.state().services().flat_map(|job| &job.runs.kept).map(|run| Run::clone(run)).collect()
}

#[test]
fn no_scheduled_time_starts_twice_and_every_run_ends() {
    let mut started = 0;
    for seed in 1..=20 {
        let mut cluster =
            with_job(seed, json!({"schedule": "* * * * *", "retries": 1, "timeout": "45s"}));
        let (mut rng, mut numbers) = (SplitMix::new(seed), BTreeMap::new());
        let (mut stale, mut behind) = (cluster.state().clone(), 0);
        for _ in 0..200 {
            match rng.between(0, 39) {
                0..4 => cluster.inject(&draw_plain(&mut rng)),
                4 => cluster.inject(&ClusterFault::ClockJump(secs(rng.between(1, 200)))),
                5 => behind = rng.between(0, 200_000),
                6..12 => stale = cluster.state().clone(),
                _ => {}
            }
            // One manager's clock has gone back, and a deposed leader decides with an old state.
            let (now, earlier) = (cluster.wall(), WallTime(cluster.wall().0 - behind));
            for command in [due(cluster.state(), earlier), due(&stale, now)].concat() {
                cluster.submit(command);
            }
            cluster.advance(secs(2));
            for run in runs(&cluster) {
                let Cause::Schedule(at) = run.cause else { panic!("{run:?}") };
                assert_eq!(
                    *numbers.entry((at, run.retry)).or_insert(run.number),
                    run.number,
                    "seed {seed}"
                );
            }
        }
        cluster.advance(secs(300));
        assert_eq!(cluster.broken(), None, "seed {seed}");
        assert!(
            runs(&cluster).iter().all(|run| run.end.is_some()),
            "seed {seed}: {:#?}",
            runs(&cluster)
        );
        started += runs(&cluster).iter().filter(|run| run.task.is_some()).count();
    }
    assert!(started > 100, "only {started} runs had a task");
}

#[test]
fn short_timeout_leaves_time_to_pull_the_image() {
    let mut cluster = with_job(1, json!({"schedule": "* * * * *", "timeout": "30s"}));
    cluster.advance(secs(60));
    for command in due(cluster.state(), cluster.wall()) {
        cluster.request(command).unwrap();
    }
    cluster.advance(Duration::from_millis(100));
    let task = cluster.state().tasks().next().unwrap();

    let is_stopped = |phase, minutes: u64| {
        let now = task.created.after(secs(60 * minutes));
        let mut observed = cluster.observed().clone();
        observed.nodes.get_mut(&task.node).unwrap().heard = now;
        observed.tasks.insert(task.id, TaskObserved { phase, ..TaskObserved::default() });

        let stop = Command::StopTasks { tasks: vec![task.id], reason: StopReason::NotStarted };
        plan(cluster.state(), &observed, now).commands.contains(&stop)
    };

    for phase in [TaskPhase::Preparing, TaskPhase::Starting] {
        assert!(!is_stopped(phase, 19), "{phase:?}");
        assert!(is_stopped(phase, 21), "{phase:?}");
    }
}

#[test]
fn after_an_outage_only_the_latest_time_runs() {
    for (catch_up, runs_late) in [("1h", true), ("10m", false)] {
        let mut cluster =
            with_job(1, json!({"schedule": {"cron": "@hourly", "catch_up": catch_up}}));
        cluster.inject(&ClusterFault::ClockJump(secs(3 * 3600 + 1800)));
        for _ in 0..2 {
            due(cluster.state(), cluster.wall())
                .into_iter()
                .for_each(|command| cluster.submit(command));
            cluster.advance(secs(2));
        }
        let runs = runs(&cluster);
        let outcomes: Vec<_> = runs.iter().map(Run::outcome).collect();
        assert_eq!(outcomes, [Some(RunOutcome::Missed), None][..=usize::from(runs_late)]);
        let missed = format!("{} scheduled times", if runs_late { 2 } else { 3 });
        assert!(runs[0].end.as_ref().unwrap().message.starts_with(&missed), "{runs:?}");
    }
}
