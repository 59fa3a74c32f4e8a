//! Tests of a simulation's output and exit code.

use super::*;

const MANIFEST: &str = "\
name: web
replicas: 4
image: web:v1
placement: {constraints: [node.labels.disk==ssd]}
update: {strategy: canary}
canary:
  steps: [{weight: 25%, hold: 1m}, {weight: 100%}]
analysis:
  metrics: [{name: memory, critical: {max: 90%}, interval: 10s, window: 20s, failures: 1}]
  templates: [{name: queues}]
";

fn simulate_with(faults: &[&str]) -> (SimulationReport, Trace) {
    simulate(MANIFEST, faults)
}

fn simulate(text: &str, faults: &[&str]) -> (SimulationReport, Trace) {
    let spec = |notes: &mut Vec<String>| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        simplify_spec(manifest::services(file.path()).unwrap().services.remove(0).1, &[], notes)
    };
    let mut notes = Vec::new();
    let simulation = Simulation {
        stable: spec(&mut notes),
        next: spec(&mut Vec::new()),
        templates: Vec::new(),
        numbers: (RevisionNumber(1), RevisionNumber(1)),
        nodes: 3,
        seed: 1,
        faults: faults.iter().map(|text| fault(text).unwrap()).collect(),
        approve: true,
        longest: Duration::from_secs(3_600),
    };
    let trace = simulation.play().unwrap();
    notes.extend(unused(&simulation, &trace));
    (SimulationReport::new("web", 3, &trace, notes), trace)
}

#[test]
fn simulation_output_resembles_rollout_watch() {
    let (good, trace) = simulate_with(&[]);
    let text = show::page(&good);
    assert!(text.starts_with("rollout: web, v1 → v2, canary\nmodel:   4 tasks on 3 nodes\n\n"));
    assert!(text.contains("AFTER "), "{text}");
    let held = text.lines().find(|line| line.contains("step 1: holding")).unwrap();
    for part in ["1 of 2", "25%", "4/4", "1/1", "waits: holding for another 60s"] {
        assert!(held.contains(part), "{part}: {held}");
    }
    let notes = ["note: placement is not", "note: analysis templates are not"];
    for part in ["outcome: completed\n", "at risk: no request\n"].into_iter().chain(notes) {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(verdict("web", &trace).is_ok());
    let json: serde_json::Value = serde_json::from_str(&output::json(&good).unwrap()).unwrap();
    assert_eq!((&json["outcome"], &json["lost_ms"]), (&"completed".into(), &0.into()));
    assert_eq!(json["timeline"][0]["text"], "started");
}

#[test]
fn fault_for_an_unrelated_version_is_rejected() {
    let (_, trace) = simulate_with(&[]);
    let faults = |text| [fault(text).unwrap()];
    assert!(check_versions(&faults("crash:v1"), &trace).is_ok());
    assert!(check_versions(&faults("node-loss@59m"), &trace).is_ok());
    let refused = check_versions(&faults("crash:v7"), &trace).unwrap_err();
    assert_eq!(refused.exit, Exit::Usage as u8);
    let told = refused.to_string();
    assert!(told.contains("v7 is not in this rollout") && told.contains("from v1 to v2"), "{told}");
}

#[test]
fn a_bad_metric_ends_a_simulation() {
    let (_, trace) = simulate_with(&["metric:v2:memory=95%"]);
    let failure = verdict("web", &trace).unwrap_err();
    assert_eq!(failure.exit, Exit::RolledBack as u8, "{failure}");
    assert!(failure.message.contains("memory"), "{failure}");
}

#[test]
fn simulation_mirrors_the_outcome_and_reports_ineffective_faults() {
    let (bad, trace) = simulate_with(&["crash:v2@100%", "node-loss@59m"]);
    let failure = verdict("web", &trace).unwrap_err();
    assert_eq!(failure.exit, Exit::RolledBack as u8, "{failure}");
    assert!(failure.message.starts_with("web: simulated: rolled back after "), "{failure}");
    let text = show::page(&bad);
    assert!(
        text.contains("note: --fault node-loss@59m: no effect, because the rollout ended earlier"),
        "{text}"
    );
    for fault in ["errors:v2=50%", "metric:v2:queue_depth=500"] {
        let (unseen, trace) = simulate_with(&[fault]);
        assert!(verdict("web", &trace).is_ok());
        let text = show::page(&unseen);
        assert!(text.contains(&format!("note: --fault {fault}: no effect")), "{text}");
    }
    let exit = |finish| verdict("web", &Trace { finish, ..trace.clone() }).unwrap_err().exit;
    let ended = |outcome| Finish::Ended { outcome, reason: String::new() };
    assert_eq!(exit(ended(End::Cancelled)), Exit::Superseded as u8);
    assert_eq!(exit(ended(End::Failed)), Exit::Failed as u8);
    assert_eq!(exit(Finish::Waits(vec![])), Exit::Unfinished as u8);
    assert_eq!(exit(Finish::TimeUp(vec![])), Exit::Unfinished as u8);
    assert_eq!(exit(Finish::Broken("I4".into())), Exit::Failed as u8);
}

#[test]
fn visitors_follow_a_virtual_address() {
    let (_, trace) = simulate(&format!("{MANIFEST}address: virtual\n"), &[]);
    assert!(verdict("web", &trace).is_ok());
}
