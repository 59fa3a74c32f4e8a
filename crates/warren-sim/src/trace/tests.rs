//! Tests of rollouts with known traces.

use super::*;
use warren_core::spec::{Image, Mode, ServiceName, Step, UpdateSettings};

fn spec(strategy: Strategy) -> ServiceSpec {
    let update = UpdateSettings {
        strategy,
        steps: vec![Step::weight(Weight::from_per_mille(250).unwrap(), Duration::from_secs(60))],
        ..UpdateSettings::default()
    };
    let (name, image) = (ServiceName::parse("web").unwrap(), Image::parse("web:v1").unwrap());
    ServiceSpec { mode: Mode::Replicated { replicas: 4 }, update, ..ServiceSpec::new(name, image) }
}

fn simulation(strategy: Strategy, faults: &[&str]) -> Simulation {
    let one = RevisionNumber(1);
    Simulation {
        stable: spec(strategy),
        next: spec(strategy),
        templates: Vec::new(),
        numbers: (one, one),
        nodes: 3,
        seed: 1,
        faults: faults.iter().map(|text| ((*text).to_owned(), text.parse().unwrap())).collect(),
        approve: true,
        longest: Duration::from_secs(24 * 3_600),
    }
}

fn outcome(trace: &Trace) -> Option<Outcome> {
    match &trace.finish {
        Finish::Ended { outcome, .. } => Some(*outcome),
        Finish::Waits(_) | Finish::TimeUp(_) | Finish::TooMuch | Finish::Broken(_) => None,
    }
}

#[test]
fn a_canary_shows_its_steps_and_costs_no_request() {
    let trace = simulation(Strategy::Canary, &[]).play().unwrap();
    assert_eq!(outcome(&trace), Some(Outcome::Completed), "{:?}", trace.finish);
    let held = trace.scenes.iter().find(|scene| scene.what.ends_with("holding")).unwrap();
    assert_eq!(held.share.per_mille(), 250, "{held:?}");
    assert_eq!((held.old.ready, held.new.ready), (4, 1), "{held:?}");
    assert!(held.waits[0].starts_with("holding for another"), "{held:?}");
    assert_eq!(trace.risk.lost, Duration::ZERO);
    assert!(trace.risk.met_new >= Duration::from_secs(15), "{:?}", trace.risk);
    assert!(trace.lasted >= Duration::from_secs(60), "{:?}", trace.lasted);
}

#[test]
fn a_bad_version_rolls_back_and_a_recreate_is_downtime() {
    for strategy in [Strategy::Rolling, Strategy::Canary, Strategy::BlueGreen] {
        let trace = simulation(strategy, &["crash:v2"]).play().unwrap();
        assert_eq!(outcome(&trace), Some(Outcome::RolledBack), "{strategy}: {trace:?}");
        let last = trace.scenes.last().unwrap();
        assert_eq!((last.old.ready, last.new.ready), (4, 0), "{strategy}: {last:?}");
    }
    let trace = simulation(Strategy::Recreate, &[]).play().unwrap();
    assert_eq!(outcome(&trace), Some(Outcome::Completed));
    assert_eq!(trace.risk.worst, Weight::FULL);
    assert!(trace.risk.lost > Duration::from_millis(500), "{:?}", trace.risk);
}

/// Simulates a version that crashes, and returns the time from its first failure until only the old
/// one runs.
fn rolled_back_within(played: &Simulation) -> Duration {
    let course = played.play().unwrap();
    assert_eq!(outcome(&course), Some(Outcome::RolledBack), "{course:?}");
    let failed = course.scenes.iter().find(|scene| scene.what.starts_with("slot "));
    course.lasted - failed.unwrap().after
}

/// The clock of the model is virtual, so these times are the same on every machine. Canary and
/// blue-green still have all old tasks. A rolling update has to start them again.
// req: B34 D27 E11
#[test]
fn a_rollback_takes_seconds() {
    for (strategy, seconds) in
        [(Strategy::Canary, 10), (Strategy::BlueGreen, 10), (Strategy::Rolling, 60)]
    {
        let mut played = simulation(strategy, &["crash:v2@30s"]);
        // By default, its tasks stay for inspection.
        played.next.update.scale_down_delay = Duration::ZERO;
        let took = rolled_back_within(&played);
        assert!(took < Duration::from_secs(seconds), "{strategy}: {took:?}");
    }
}

/// A few tasks of a large service may fail. A version with no working task is still rolled back at
/// once.
#[test]
fn a_bad_version_of_a_large_service_does_not_wait_for_a_deadline() {
    for strategy in [Strategy::Rolling, Strategy::Canary, Strategy::BlueGreen] {
        let mut played = simulation(strategy, &["crash:v2"]);
        let mode = Mode::Replicated { replicas: 20 };
        (played.stable.mode, played.next.mode) = (mode, mode);
        let took = rolled_back_within(&played);
        assert!(took < Duration::from_secs(60), "{strategy}: {took:?}");
    }
}

#[test]
fn lost_node_is_reported_on_time_and_loses_its_traffic() {
    let trace = simulation(Strategy::Canary, &["node-loss@30s"]).play().unwrap();
    let lost = trace.scenes.iter().find(|scene| scene.what == "fault: node-loss@30s").unwrap();
    assert!(lost.after >= Duration::from_secs(30) && lost.after < Duration::from_secs(31));
    assert!(trace.scenes.iter().any(|scene| scene.what.ends_with("is down")), "{trace:?}");
    assert!(trace.risk.lost > Duration::ZERO && trace.risk.worst < Weight::FULL, "{trace:?}");
    assert_eq!(outcome(&trace), Some(Outcome::Completed), "{:?}", trace.finish);
}

#[test]
fn revisions_have_the_numbers_that_they_have_in_the_cluster() {
    let numbers = (RevisionNumber(7), RevisionNumber(9));
    let trace = Simulation { numbers, ..simulation(Strategy::Rolling, &["crash:v10"]) };
    let trace = trace.play().unwrap();
    assert_eq!((trace.from.0, trace.to.0), (7, 10));
    assert_eq!(outcome(&trace), Some(Outcome::RolledBack));
}

#[test]
fn unapproved_rollout_waits() {
    let mut asked = simulation(Strategy::Canary, &[]);
    asked.next.update.approve = Some(warren_core::spec::ApprovalRule { roles: vec![], min: 2 });
    let trace = asked.play().unwrap();
    assert_eq!(outcome(&trace), Some(Outcome::Completed), "{:?}", trace.finish);
    asked.approve = false;
    let Finish::Waits(waits) = asked.play().unwrap().finish else { panic!("it continues") };
    assert_eq!(waits.len(), 1);
    assert!(
        waits[0].starts_with("0 of 2 approvals: approve with `warren rollout approve --rollout r")
    );
    let mut asked = simulation(Strategy::Canary, &["never-ready:v2"]);
    asked.next.update.failure_action = warren_core::spec::FailureAction::Pause;
    let Finish::Waits(waits) = asked.play().unwrap().finish else { panic!("it continues") };
    assert!(waits[0].starts_with("paused"), "{waits:?}");
    let soon = Simulation { longest: Duration::from_secs(5), ..simulation(Strategy::Canary, &[]) };
    assert!(matches!(soon.play().unwrap().finish, Finish::TimeUp(_)));
}

#[test]
fn unsupported_simulation_is_rejected() {
    let none = Simulation { nodes: 0, ..simulation(Strategy::Rolling, &[]) };
    assert!(none.play().unwrap_err().contains("1 to 100 nodes"));
    let mut large = simulation(Strategy::Rolling, &[]);
    large.stable.mode = Mode::Replicated { replicas: 501 };
    assert!(large.play().unwrap_err().contains("at most 500 tasks"));
    let nowhere = simulation(Strategy::Rolling, &["node-loss:node-9@1s"]);
    assert!(nowhere.play().unwrap_err().contains("no such node"));
}

// req: D8 D9 D10 D12 D13
#[test]
fn the_enterprise_profile_takes_its_documented_time() {
    let mut played = simulation(Strategy::Canary, &[]);
    played.next.update = warren_core::spec::profile(warren_core::spec::ProfileName::Enterprise);
    let trace = played.play().unwrap();
    assert_eq!(outcome(&trace), Some(Outcome::Completed), "{:?}", trace.finish);
    let minutes = trace.lasted.as_secs() / 60;
    assert!((105..=125).contains(&minutes), "{minutes} minutes");
    let held = trace.scenes.iter().filter(|scene| scene.what.ends_with("holding"));
    let held: Vec<_> = held.map(|scene| (scene.share.per_mille(), scene.after)).collect();
    assert_eq!(held.iter().map(|(share, _)| *share).collect::<Vec<_>>(), [0, 50, 250, 500]);
    for pair in held[1..].windows(2) {
        let kept = pair[1].1 - pair[0].1;
        assert!(kept >= Duration::from_secs(1_800) && kept < Duration::from_secs(1_860));
    }
    // The rollout waits two minutes for a canary that never becomes ready.
    played.faults = vec![("never-ready:v2".to_owned(), "never-ready:v2".parse().unwrap())];
    let trace = played.play().unwrap();
    assert_eq!(outcome(&trace), Some(Outcome::RolledBack), "{:?}", trace.finish);
    assert!(trace.lasted < Duration::from_secs(240), "{:?}", trace.lasted);
}
