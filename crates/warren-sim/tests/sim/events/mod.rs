//! Tries every event in every phase of every strategy, by enumeration. The simulator checks its
//! invariants throughout, and at the end every rollout has to finish once the faults are gone.
//!
//! The outcomes of single events are golden tables in `test/data/outcomes`. `UPDATE_EXPECT=1`
//! regenerates them; read the diff for anything that would surprise a user.

mod event;
mod moments;

use crate::history::settle;
use event::{Event, Reaction};
use moments::{Moment, Setup, web};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;
use warren_core::objects::service::Service;
use warren_core::rollout::Kind;
use warren_sim::Scenario;

/// How long the consequences of an event are watched. That's more than any two deadlines of a
/// [`Setup`] together.
const WATCHED: Duration = Duration::from_secs(8 * 60);
/// How often the operator polls for a missing approval.
const POLL: Duration = Duration::from_secs(10);
/// Watching continues for this many polls after the rollout has ended, in case another one starts.
const QUIET_POLLS: u32 = 6;
/// The times between the two events of a pair: before Warren has noticed the first, and after it
/// has reacted.
const GAPS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(40)];
/// One pair in this many is tried, which takes about 15 minutes on two cores. It's prime, so that
/// the sample doesn't fall into step with the number of events. `WARREN_SIM_STRIDE` overrides it,
/// and `WARREN_SIM_FIRST` shifts it.
const PAIRS_STRIDE: usize = 7;

/// Lets a rollout run its course, with an operator who only approves, and ends the freeze that it
/// started in.
fn watch(scenario: &mut Scenario) {
    let until = scenario.cluster().elapsed() + WATCHED;
    let mut quiet_polls = 0;
    while scenario.cluster().elapsed() < until && quiet_polls < QUIET_POLLS {
        let service = web(scenario);
        if service.rollout.as_ref().is_some_and(|rollout| rollout.approval_wanted().is_some()) {
            let _refused = scenario.perform("approve web");
        }
        scenario.cluster().advance(POLL);
        if scenario.cluster().state().freeze().is_some_and(|freeze| freeze.reason == "overnight") {
            let _refused = scenario.perform("freeze off");
        }
        if scenario.cluster().broken().is_some() {
            return;
        }

        let is_over = service.rollout.is_none() && service.queued.is_none();
        quiet_polls = if is_over { quiet_polls + 1 } else { 0 };
    }
}

/// Watches a scenario to its end, and describes that.
///
/// # Errors
/// The invariant that was violated, with the events that led there.
fn outcome(scenario: &mut Scenario) -> Result<String, String> {
    let id = web(scenario).id;
    let downtime_before = scenario.cluster().downtime(id);
    watch(scenario);

    let service = web(scenario);
    let cluster = scenario.cluster();
    let report = cluster.report_now().services.get(&id).cloned().unwrap_or_default();
    let serving: Vec<_> = cluster.serving(id).iter().map(ToString::to_string).collect();
    let visitors = match (cluster.downtime(id) - downtime_before).as_secs() {
        _ if serving.is_empty() => "nothing serves".to_owned(),
        0..3 => format!("{} serves", serving.join("+")),
        3..60 => format!("{} serves after a gap", serving.join("+")),
        60.. => format!("{} serves after minutes", serving.join("+")),
    };
    let described =
        format!("{}; {visitors}, {}/{}", describe_rollout(&service), report.ready, report.desired);

    let broken = cluster.broken().map(ToString::to_string);
    let Some(broken) = broken.or_else(|| settle(cluster).err()) else { return Ok(described) };
    let events: Vec<_> =
        cluster.state().events().map(|event| format!("  {} {}", event.at, event.kind)).collect();
    Err(format!("{broken}\n{}", events[events.len().saturating_sub(40)..].join("\n")))
}

fn describe_rollout(service: &Service) -> String {
    let rollout = service.latest_rollout().unwrap();
    let mut text = match rollout.kind {
        Kind::Rollback => format!("rollback to {} ", rollout.to),
        Kind::Deploy | Kind::Update => format!("{} ", rollout.to),
    };

    match (&rollout.end, rollout.pauses.keys().next()) {
        (Some(end), _) => write!(text, "{}", end.outcome),
        (None, Some(pause)) => write!(text, "paused {pause}"),
        (None, None) => write!(text, "still {}", rollout.phase),
    }
    .unwrap();

    if let Some(abort) = &rollout.abort {
        write!(text, " ({})", abort.trigger).unwrap();
    }
    if rollout.alert.is_some() {
        text += ", problem";
    }
    if service.queued.is_some() {
        text += ", update queued";
    }
    text
}

/// The cases that violate each invariant. Only the first one is told in full.
#[derive(Default)]
struct Failures(BTreeMap<String, Vec<String>>);

impl Failures {
    fn add(&mut self, case: String, broken: &str) {
        let invariant = broken.split(':').next().unwrap_or_default();
        let cases = self.0.entry(invariant.to_owned()).or_default();
        cases.push(if cases.is_empty() { format!("{case}: {broken}") } else { case });
    }

    fn assert_none(&self) {
        let mut text = String::new();
        for (invariant, cases) in &self.0 {
            let first = &cases[..cases.len().min(8)];
            writeln!(text, "== {invariant}, in {} cases\n{}", cases.len(), first.join("\n"))
                .unwrap();
        }
        assert!(self.0.is_empty(), "{text}");
    }
}

/// Tries each event at each moment, and compares the outcomes with the golden table.
fn check_single_events(setup: Setup) {
    let mut table = String::new();
    let mut failures = Failures::default();
    for replicas in [1, 3] {
        let moments = setup.moments(replicas);
        let names: Vec<_> = moments.iter().map(|moment| moment.name.as_str()).collect();
        writeln!(table, "# {}, replicas: {replicas}", setup.name()).unwrap();
        writeln!(table, "# moments: {}\n", names.join(", ")).unwrap();

        for event in Event::all() {
            let mut moments_by_outcome: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for Moment { name, scenario } in &moments {
                let mut scenario = scenario.clone();
                let result = match event.happen(&mut scenario) {
                    Reaction::Impossible => continue,
                    Reaction::Refused => Ok("refused".to_owned()),
                    Reaction::Happened => outcome(&mut scenario),
                };
                match result {
                    Ok(outcome) => moments_by_outcome.entry(outcome).or_default().push(name),
                    Err(broken) => failures.add(format!("{replicas}, {name}: {event}"), &broken),
                }
            }

            writeln!(table, "{event}").unwrap();
            for (outcome, names) in moments_by_outcome {
                writeln!(table, "  {outcome}  <-  {}", names.join(", ")).unwrap();
            }
        }
        table.push('\n');
    }

    failures.assert_none();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../test/data/outcomes");
    expect_test::expect_file![directory.join(format!("{}.txt", setup.name()))].assert_eq(&table);
}

/// Tries a sample of all pairs of events at each moment.
fn check_pairs(setup: Setup) {
    let number = |name| std::env::var(name).ok()?.parse().ok();
    let stride = number("WARREN_SIM_STRIDE").unwrap_or(PAIRS_STRIDE);
    let mut position = number("WARREN_SIM_FIRST").unwrap_or(0);

    let mut tried_count = 0;
    let mut failures = Failures::default();
    for replicas in [1, 3] {
        for moment in setup.moments(replicas) {
            for first in Event::all() {
                let mut after_first = moment.scenario.clone();
                if first.happen(&mut after_first) != Reaction::Happened {
                    continue;
                }

                for second in Event::all() {
                    position += 1;
                    if position % stride != 0 {
                        continue;
                    }

                    let gap = GAPS[position / stride % GAPS.len()];
                    let mut scenario = after_first.clone();
                    scenario.cluster().advance(gap);
                    if second.happen(&mut scenario) != Reaction::Happened {
                        continue;
                    }

                    tried_count += 1;
                    if let Err(broken) = outcome(&mut scenario) {
                        let name = &moment.name;
                        let case = format!("{replicas}, {name}: {first}; {gap:?} later, {second}");
                        failures.add(case, &broken);
                    }
                }
            }
        }
    }

    eprintln!("{}: {tried_count} pairs, one in {stride}", setup.name());
    failures.assert_none();
}

macro_rules! for_each_setup {
    ($check:path) => {
        #[test]
        fn rolling() {
            $check(crate::events::Setup::Rolling);
        }

        #[test]
        fn rolling_with_requests() {
            $check(crate::events::Setup::RollingWithRequests);
        }

        #[test]
        fn recreate() {
            $check(crate::events::Setup::Recreate);
        }

        #[test]
        fn blue_green() {
            $check(crate::events::Setup::BlueGreen);
        }

        #[test]
        fn canary() {
            $check(crate::events::Setup::Canary);
        }
    };
}

mod single {
    for_each_setup!(super::check_single_events);
}

mod nightly {
    for_each_setup!(super::check_pairs);
}
