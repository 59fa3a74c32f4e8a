//! Tries each steering command against each kind of closed gate, under every strategy that has it.
//! The new version must stay behind the gate unless the command waives exactly that one.
//!
//! The simulator's invariants check approvals, hooks and freezes throughout. What each command
//! achieves is the golden table `test/data/outcomes/gates.txt`.

use crate::history::secs;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use warren_core::id::RevisionNumber;
use warren_core::units::Weight;
use warren_sim::Scenario;

const NEW: RevisionNumber = RevisionNumber(2);

const CANARY: &str = "--strategy canary --canary-steps 10:20s,50:20s,100:20s";
const BLUE_GREEN: &str = "--strategy blue-green --monitor 20s";
const ROLLING: &str = "--strategy rolling";

/// What a user can type. Each line may be several commands, and is typed three times.
const COMMANDS: [&str; 16] = [
    "advance 1s",
    "resume web",
    "resume web --accept skips-check",
    "pause web; resume web",
    "retry web",
    "approve web --role stranger",
    "promote web",
    "promote web --to 70",
    "promote web --to 100",
    "promote web --full",
    "promote web --full --accept ignores-freeze",
    "update web --advance preview; advance 5s; update web --advance finished",
    "rollback web --to v2",
    "rollback web; advance 20s; retry web",
    "rollback web; advance 20s; update web --image web:2 --strategy recreate",
    "update web --failure-action continue; rollback web; advance 20s; retry web",
];

/// A gate that stays closed.
struct ClosedGate {
    name: &'static str,
    /// The flags of the service.
    flags: String,
    /// What closes it, before the update.
    fault: &'static str,
    /// The highest traffic weight before it, in percent. At 100, only the acceptance is behind it.
    percent_max: u16,
    /// The commands that may pass it contain one of these.
    waived_by: &'static [&'static str],
}

fn closed_gates() -> Vec<ClosedGate> {
    let gate = |name, strategy: &str, flags: &str, percent_max| ClosedGate {
        name,
        flags: format!("{strategy} {flags}"),
        fault: "fault hook-fails:refuses",
        percent_max,
        waived_by: &[],
    };

    let mut gates = Vec::new();
    for strategy in [CANARY, BLUE_GREEN, ROLLING] {
        let before_all = if strategy == CANARY { 50 } else { 0 };
        gates.extend([
            gate("approval of the start", strategy, "--approve 9", 0),
            gate("pre_rollout", strategy, "--hook pre_rollout=http://refuses", 0),
            gate("pre_promote", strategy, "--hook pre_promote=http://refuses", before_all),
            gate("post_promote", strategy, "--hook post_promote=http://refuses", 100),
            ClosedGate {
                fault: "freeze on holidays",
                waived_by: &["ignores-freeze"],
                ..gate("freeze", strategy, "", 0)
            },
        ]);
    }

    gates.extend([
        gate("approval of a step", CANARY, "--canary-steps 10:20s,50:20s:captain,100:20s", 50),
        gate("approval of the switch", BLUE_GREEN, "--canary-steps 0:10s:captain", 0),
        gate("per_step", CANARY, "--hook per_step=http://refuses", 10),
        gate("per_step", BLUE_GREEN, "--hook per_step=http://refuses", 0),
        ClosedGate {
            fault: "fault metric:v2:queue_depth=500",
            waived_by: &["promote", "skips-check", "continue"],
            ..gate("metric", CANARY, "--analyze --fail-if \"queue_depth > 100\"", 10)
        },
        // Holds may be changed without consent, and `recreate` has none.
        ClosedGate {
            waived_by: &["promote", "recreate", "--advance"],
            ..gate("hold", CANARY, "--canary-window 1h", 10)
        },
    ]);
    gates
}

/// How far the new version gets, in percent, or 101 once it's accepted.
fn progress(scenario: &mut Scenario) -> u16 {
    let cluster = scenario.cluster();
    let service = cluster.state().services().next().unwrap().clone();
    if service.stable == Some(NEW) {
        return 101;
    }

    let serves = cluster.serving(service.id).contains(&NEW);
    let unsplit = if serves { Weight::FULL } else { Weight::ZERO };
    service.split.weight_of(NEW).unwrap_or(unsplit).per_mille() / 10
}

/// Types `line` three times, and returns how far the new version got at most.
fn try_command(mut scenario: Scenario, line: &str) -> Result<u16, String> {
    let mut furthest = 0;
    for _ in 0..3 {
        for command in line.split("; ") {
            let _refused = scenario.perform(command);
            furthest = furthest.max(progress(&mut scenario));
        }
        for _ in 0..20 {
            scenario.cluster().advance(secs(3));
            furthest = furthest.max(progress(&mut scenario));
        }
    }
    scenario.cluster().broken().map_or(Ok(furthest), |broken| Err(broken.to_string()))
}

#[test]
fn no_gate_is_passed_unless_it_is_met_or_waived() {
    let mut table = String::new();
    let mut failures = Vec::new();
    for gate in closed_gates() {
        let mut early = Scenario::new(1);
        early.perform("create web --replicas 2 --publish 8080:80/http").unwrap();
        early.perform("wait web completed").unwrap();
        early.perform(gate.fault).unwrap();
        early
            .perform(&format!("update web --image web:2 --failure-action pause {}", gate.flags))
            .unwrap();
        early.cluster().advance(secs(5));
        let mut at_gate = early.clone();
        at_gate.cluster().advance(secs(300));

        writeln!(table, "# {}: {}", gate.name, gate.flags.trim()).unwrap();
        let mut lines_by_result: BTreeMap<u16, Vec<String>> = BTreeMap::new();
        for line in COMMANDS {
            let case = format!("{} ({}): {line}", gate.name, gate.flags);
            let results = [&early, &at_gate].map(|moment| try_command(moment.clone(), line));
            let [Ok(from_early), Ok(from_gate)] = results else {
                failures.push(format!("{case}: {results:?}"));
                continue;
            };

            let furthest = from_early.max(from_gate);
            let is_waived = gate.waived_by.iter().any(|waiver| line.contains(waiver));
            if furthest > gate.percent_max && !is_waived {
                failures.push(format!("{case}: got to {furthest}"));
            }
            lines_by_result.entry(furthest).or_default().push(line.to_owned());
        }

        for (furthest, lines) in lines_by_result {
            let result =
                if furthest > 100 { "accepted".to_owned() } else { format!("{furthest}%") };
            let lines = if lines.len() > COMMANDS.len() / 2 {
                "all others".to_owned()
            } else {
                lines.join(" | ")
            };
            writeln!(table, "  {result}  <-  {lines}").unwrap();
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../test/data/outcomes");
    expect_test::expect_file![directory.join("gates.txt")].assert_eq(&table);
}
