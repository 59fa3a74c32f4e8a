//! New versions are judged by the requests that they get, and by their metrics.

use crate::history::{Op, command, create, secs};
use warren_core::spec::{Baseline, Sticky, Strategy, UpdateSettings};
use warren_sim::{Cluster, play};

/// A service with one task, whose second version is watched while it gets all requests.
const WATCHED: &str = "> cluster 4\n> create web --replicas 1 --image web:1 --publish 8080:80\n\
                       > wait web completed\n> update web --image web:2\n> wait web monitoring\n";

/// Rolls out v2 to a service with 100 requests per second, and then runs these commands.
fn roll_out(flags: &str, then: &str) -> String {
    play(&format!(
        "> cluster 3\n> create web --replicas 4 --image web:1 --publish 8080:80\n> wait web completed\n\
         > update web --image web:2 {flags}\n{then}"
    ))
}

// req: A6, A9, A21, B10
#[test]
fn a_canary_is_judged_at_every_step() {
    let canary = "--strategy canary --canary-steps 10,25,50,100";
    let good = roll_out(canary, "> wait web completed\n");
    for way in ["10% of the", "25% of the", "50% of the", "all traffic to v2", "v2 is the stable"] {
        assert!(good.contains(way), "{way}: {good}");
    }
    assert!(!good.contains("too few for an analysis"), "{good}");
    for (step, share) in [(1, "10%"), (2, "25%"), (3, "50%")] {
        let fault = "> fault errors:v2=50%\n> wait web rolled-back\n";
        let bad = roll_out(canary, &format!("> wait web step {step}\n> wait web holding\n{fault}"));
        let why = bad.split_once("rolls back at once: after ").map_or("", |(_, why)| why);
        assert!(why.contains(&format!("s at {share}, ")), "{bad}");
        assert!(why.contains("all traffic to v1") && why.contains(" rolled-back: after "), "{bad}");
    }
}

/// If a version gets most of the traffic on a single node, each block yields little evidence. So
/// the step ends before the judge is sure. The next leader waits as well.
#[test]
fn a_step_does_not_end_while_there_are_signs_of_a_fault() {
    let seen = play(
        "> cluster 1\n> create web --replicas 5 --image web:1 --publish 8080:80\n> wait web completed\n\
         > fault errors:v2=50%\n> update web --image web:2 --strategy canary --canary-steps 60:25s,100:1m\n\
         > wait web gating\n> show web\n> fault leader-change\n> wait web rolled-back\n",
    );
    assert!(seen.contains("the step cannot end yet: v2 shows signs of a regression"), "{seen}");
    assert!(seen.contains("rolls back at once: after "), "{seen}");
    assert!(!seen.contains("all traffic to v2"), "{seen}");
}

/// The step would last for longer than the five minutes in which a fault has to be found.
// req: C23, C24
#[test]
fn failing_or_slow_version_is_rolled_back_promptly() {
    let canary = "--strategy canary --canary-steps 25,100 --canary-window 10m";
    // More than 1% of the requests fail, or the slowest take more than 500ms instead of 40ms.
    for (fault, found) in [("errors:v2=2%", "failed"), ("latency:v2=x20", "took over")] {
        let then = format!("> wait web holding\n> fault {fault}\n> advance 5m\n> show web\n");
        let seen = roll_out(canary, &then);
        let why = seen.split_once("rolls back at once: after ").map_or("", |(_, why)| why);
        assert!(why.contains(found), "{fault}: {seen}");
        assert!(why.contains("all traffic to v1"), "{fault}: {seen}");
    }
}

/// Cold caches make a good version slow at first, so the latency of a new task only holds the step
/// for its first two minutes. Afterwards, the judge needs about ten seconds to find a version that
/// is still as slow.
#[test]
fn a_version_that_is_slow_only_at_first_is_not_rolled_back() {
    let canary = "--strategy canary --canary-steps 10:2m,100:1m --min-ready 30s";
    let slow_for = |span: &str| {
        let then = format!("> advance {span}\n> fault latency:v2=x1\n> advance 20m\n");
        roll_out(canary, &format!("> fault latency:v2=x3\n> wait web holding\n{then}"))
    };
    let cold = slow_for("110s");
    assert!(cold.contains("v2 is the stable version"), "{cold}");
    assert!(!cold.contains("rolls back"), "{cold}");
    let slow = slow_for("3m");
    assert!(slow.contains("rolls back at once: after "), "{slow}");
}

// req: A7
#[test]
fn version_beyond_its_threshold_is_rolled_back_even_if_the_old_one_is_as_bad() {
    let canary = "--strategy canary --canary-steps 25,100 --canary-window 5m";
    let fault = "> fault errors:v1=3% errors:v2=3%\n";
    let limited = |limit: &str, outcome: &str| {
        let flags = format!("{canary} --fail-if \"{limit}\"");
        roll_out(&flags, &format!("{fault}> wait web {outcome}\n"))
    };
    let bad = limited("error_rate > 1%", "rolled-back");
    assert!(bad.contains("error_rate failed 2 measurements, and was "), "{bad}");
    assert!(bad.contains(", above 1%"), "{bad}");
    let good = limited("error_rate > 10%", "completed");
    assert!(good.contains("v2 is the stable version"), "{good}");
}

/// A third of the tasks may fail, so that their health does not decide.
#[test]
fn a_version_that_restarts_too_often_is_rolled_back() {
    let crashes = "> crash web 1\n> advance 25s\n".repeat(4);
    let seen = play(&format!(
        "> cluster 3\n> create web --replicas 6 --image web:1\n> wait web completed\n\
         > update web --image web:2 --max-failure-percent 34 --monitor 10m --fail-if \"restarts > 0\"\n\
         > wait web monitoring\n{crashes}> wait web rolled-back\n"
    ));
    assert!(seen.contains("restarts failed 2 measurements, and was "), "{seen}");
}

#[test]
fn a_gate_opens_after_three_good_measurements() {
    let canary = "--strategy canary --canary-steps 25,100 --canary-window 10s --analyze";
    let seen = roll_out(
        &format!("{canary} --fail-if \"error_rate > 1%\""),
        "> wait web gating\n> advance 70s\n> show web\n> wait web step 2\n> wait web completed\n",
    );
    let waits = "metrics must be good: error_rate (1 of 3 measurements are good";
    assert!(seen.contains(waits), "{seen}");
    assert!(seen.contains("v2 is the stable version"), "{seen}");
}

#[test]
fn threshold_that_needs_no_requests_does_not_wait_for_them() {
    let seen = play(
        "> cluster 3\n> requests 0\n> create web --replicas 2 --image web:1 --publish 8080:80\n\
         > wait web completed\n> update web --image web:2 --strategy blue-green --fail-if \"memory > 90%\"\n\
         > wait web completed\n",
    );
    assert!(seen.contains("v2 is the stable version"), "{seen}");
}

#[test]
fn only_a_busy_service_waits_for_requests() {
    let update = |before: u32| {
        play(&format!(
            "> cluster 3\n> remember\n> requests {before}\n> create web --replicas 3 --image web:1 --publish 8080:80\n\
             > wait web completed\n> advance 1m\n> requests 0\n> advance 10s\n> update web --image web:2\n\
             > wait web holding\n> advance 3s\n"
        ))
    };
    let idle = update(1);
    let used = update(5);
    assert!(idle.contains("step 3: updating"), "{idle}");
    assert!(!used.contains("step 3"), "{used}");
}

#[test]
fn only_a_quiet_service_starts_its_first_batch_at_once() {
    for (before, during, expected) in [(0, 0, 4), (5, 0, 1), (5, 5, 1), (1, 1, 4), (0, 50, 1)] {
        let seen = play(&format!(
            "> cluster 3\n> remember\n> requests {before}\n> create web --replicas 12 --image web:1 --publish 8080:80\n\
             > wait web completed\n> advance 1m\n> update web --image web:2 --parallelism 4 --max-surge 6\n\
             > advance 3s\n> requests {during}\n> wait web holding\n> tasks web\n"
        ));
        let is_new = |line: &&str| line.contains("  v2  ") && line.ends_with("ready");
        assert_eq!(seen.lines().filter(is_new).count(), expected, "{seen}");
    }
}

#[test]
fn gate_without_requests_pauses_the_rollout() {
    let canary = "--strategy canary --canary-steps 25:1m,100:1m --analyze";
    let seen = roll_out(
        &format!("{canary} --fail-if \"error_rate > 1%\""),
        "> requests 0\n> wait web paused\n> show web\n> resume web --accept skips-check\n\
         > wait web step 2\n",
    );
    assert!(seen.contains("error_rate: there were no requests"), "{seen}");
    assert!(seen.contains("step 2: promoting"), "{seen}");
}

/// It would otherwise take two more bad measurements, a minute apart.
#[test]
fn a_new_leader_continues_to_count_the_measurements() {
    let canary = "--strategy canary --canary-steps 25,100 --canary-window 10m";
    let then = "> fault errors:v1=3% errors:v2=3%\n> wait web holding\n> advance 70s\n> fault leader-change\n\
                > advance 100s\n> show web\n";
    let seen = roll_out(&format!("{canary} --fail-if \"error_rate > 1%\""), then);
    assert!(seen.contains("error_rate failed 2 measurements"), "{seen}");
}

/// Users who match the rule may fail for reasons of their own. `analysis-sticky-users.txt` does the
/// same with sticky users.
#[test]
fn users_selected_by_a_match_rule_cannot_fail_a_version() {
    let canary = "--strategy canary --canary-steps 10,100 --canary-window 1m";
    let fault = "> fault errors:v2=50%\n> wait web step 2\n";
    let seen = roll_out(&format!("{canary} --match-header x-employee=true"), fault);
    assert!(seen.contains("step 2: promoting") && !seen.contains("rolls back"), "{seen}");
}

#[test]
fn errors_of_sticky_users_are_a_warning() {
    let update = UpdateSettings {
        strategy: Strategy::Canary,
        steps: UpdateSettings::default_steps(secs(120)),
        sticky: Sticky::Cookie,
        ..UpdateSettings::default()
    };
    let mut cluster = Cluster::new(3, 1);
    cluster.request(create(3, &update)).unwrap();
    cluster.advance(secs(60));
    cluster.disturb(&"errors:v2=100%".parse().unwrap()).unwrap();
    let web = cluster.state().services().next().cloned().unwrap();
    let next = command(&web, None, &Op::Update { image: 2, update: None }).unwrap();
    cluster.request(next).unwrap();
    cluster.advance(secs(90));
    let judgement = cluster.observed().judgements.values().next().cloned().unwrap();
    assert_eq!(judgement.finding, None);
    let warning = judgement.objection.unwrap();
    assert!(warning.contains(" requests to the new version failed"), "{warning}");
}

#[test]
fn a_lost_node_is_no_fault_of_the_new_version() {
    let tasks = play(&format!("{WATCHED}> tasks web\n"));
    let new = tasks.lines().find(|line| line.contains("  v2  ")).unwrap();
    let node = new.split_whitespace().nth(2).unwrap();
    // The requests to its tasks fail for nine seconds.
    let seen = play(&format!("{WATCHED}> kill {node}\n> wait web completed\n"));
    assert!(!seen.contains("rolls back"), "{seen}");
    assert!(seen.contains("v2 is the stable version"), "{seen}");
}

#[test]
fn a_service_that_is_scaled_while_it_is_watched_starts_no_old_tasks() {
    let seen =
        play(&format!("{WATCHED}> scale web 4\n> advance 5s\n> tasks web\n> wait web completed\n"));
    let of = |version: &str| seen.lines().filter(|line| line.contains(version)).count();
    assert_eq!((of("  v1  "), of("  v2  ")), (1, 4), "{seen}");
    assert!(seen.contains("v2 is the stable version"), "{seen}");
}

/// New tasks have cold caches, so they're compared with old-version tasks of the same age.
#[test]
fn a_fresh_baseline_has_as_many_young_tasks_as_the_new_version() {
    let mut update = UpdateSettings {
        strategy: Strategy::Canary,
        steps: UpdateSettings::default_steps(secs(120)),
        ..UpdateSettings::default()
    };
    update.analysis.metrics.fail_if("memory > 90%".parse().unwrap()).unwrap();
    update.analysis.metrics.baseline = Baseline::Fresh;
    let mut cluster = Cluster::new(3, 1);
    cluster.request(create(4, &update)).unwrap();
    cluster.advance(secs(60));
    let web = cluster.state().services().next().cloned().unwrap();
    let next = command(&web, None, &Op::Update { image: 2, update: None }).unwrap();
    cluster.request(next).unwrap();
    let mut compared = Vec::new();
    // The rollout takes about ten minutes.
    for _ in 0..15 {
        let web = cluster.state().services().next().cloned().unwrap();
        let Some(live) = web.rollout.clone() else { break };
        let tasks = cluster.state().tasks().filter(|task| task.is_routable());
        let (new, old): (Vec<_>, Vec<_>) = tasks.partition(|task| task.revision == live.to);
        let young = old.iter().filter(|task| task.created >= live.started).count();
        compared.push((live.weight.per_mille(), new.len(), young));
        cluster.advance(secs(50));
    }
    assert_eq!(cluster.broken(), None);
    for share in [(100, 1, 1), (250, 1, 1), (500, 2, 2)] {
        assert!(compared.contains(&share), "{share:?}: {compared:?}");
    }
}
