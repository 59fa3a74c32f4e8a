//! Random histories: checks every invariant after every step, and the liveness properties at the
//! end.

use crate::history::{self, Ended, Op};
use crate::managers;
use std::collections::BTreeMap;
use std::time::Instant;

/// The number of histories of each kind per test run: about half a minute on one core.
const HISTORIES: u64 = 1_000;

/// The number of events printed for a failed history.
const EVENTS_SHOWN: usize = 60;

/// A kind of history: how to generate it from a seed, and how to run it.
struct Kind {
    /// The `make sim` command that reproduces a seed.
    named: fn(u64) -> String,
    draw: fn(u64) -> Vec<Op>,
    managers: fn(u64) -> usize,
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

impl Kind {
    fn live(&self, seed: u64, ops: &[Op]) -> Ended {
        history::live((self.managers)(seed), seed, ops)
    }

    /// Shrinks a failing history by dropping every operation that it still fails without.
    fn shrunk(&self, seed: u64, broken: &str) -> (Vec<Op>, Ended) {
        let mut ops = (self.draw)(seed);
        let mut last = self.live(seed, &ops);
        let same = promise(broken);
        loop {
            let mut left_out = false;
            for at in (1..ops.len()).rev() {
                let mut fewer = ops.clone();
                fewer.remove(at);
                let ended = self.live(seed, &fewer);
                if ended.broken.as_deref().is_some_and(|still| promise(still) == same) {
                    (ops, last, left_out) = (fewer, ended, true);
                }
            }
            if !left_out {
                return (ops, last);
            }
        }
    }

    fn told(&self, failures: &Failures) -> String {
        let tell = |(times, seed, broken): &(u64, u64, String)| {
            let (ops, ended) = self.shrunk(*seed, broken);
            let broken = ended.broken.unwrap_or_default();
            let tale = ended.tale[ended.tale.len().saturating_sub(EVENTS_SHOWN)..].join("\n");
            let lines: Vec<_> = ops.iter().map(|op| format!("  {op:?}")).collect();
            let history = lines.join("\n");
            let how = (self.named)(*seed);
            let head = format!("in {times} histories, as {how}: {broken}");
            format!("{head}\nby this one:\n{history}\nwhich went:\n{tale}\n\n")
        };
        failures.values().map(tell).collect()
    }

    fn hunt(&self) {
        let one = number("WARREN_SIM_SEED");
        let most = number("WARREN_SIM_STEPS");
        let histories = number("WARREN_SIM_HISTORIES").unwrap_or(HISTORIES);
        let first = one.or_else(|| number("WARREN_SIM_FIRST")).unwrap_or(1);
        let begun = Instant::now();
        let (mut steps, mut lived) = (0, 0);
        let mut failures = Failures::new();
        for seed in first.. {
            let ended = self.live(seed, &(self.draw)(seed));
            steps += ended.steps;
            lived += 1;
            if let Some(broken) = ended.broken {
                failures.entry(promise(&broken)).or_insert((0, seed, broken)).0 += 1;
            }
            let enough = match most {
                Some(most) => steps >= most,
                None => lived >= histories || one.is_some(),
            };
            if enough {
                break;
            }
        }
        let took = begun.elapsed().as_secs_f64();
        let rate = steps as f64 / took;
        eprintln!("{lived} histories, {steps} steps in {took:.1}s: {rate:.0} steps a second");
        assert!(failures.is_empty(), "{}", self.told(&failures));
    }
}

/// For each violated invariant: the number of histories, and the first of them with its message.
type Failures = BTreeMap<String, (u64, u64, String)>;

fn promise(broken: &str) -> String {
    broken.split(':').next().unwrap_or_default().to_owned()
}

/// `WARREN_SIM_SEED` picks one history, and `WARREN_SIM_STEPS` runs until that many steps are done.
/// With `WARREN_SIM_MANAGERS`, both apply to the multi-manager test, and this one runs nothing.
// req: A27 B31 B43 C32 C34
#[test]
fn random_histories_preserve_all_invariants() {
    if number("WARREN_SIM_MANAGERS").is_none() {
        Kind {
            named: |seed| format!("make sim SEED={seed}"),
            draw: history::draw,
            managers: |_| 1,
        }
        .hunt();
    }
}

/// Histories with reboots and outages of Docker, in which no version has a fault of its own, so
/// none may be blamed.
#[test]
fn infrastructure_never_fails_a_healthy_release() {
    if number("WARREN_SIM_MANAGERS").is_none() {
        Kind {
            named: |seed| format!("make sim SEED={seed}"),
            draw: history::draw_healthy,
            managers: |_| 1,
        }
        .hunt();
    }
}

/// Random histories with several managers, leader changes, and failing messages and disks.
/// `WARREN_SIM_MANAGERS` sets the number of managers. The default is three, or five in one of five
/// histories.
#[test]
fn random_histories_with_several_managers_preserve_all_invariants() {
    let managers = number("WARREN_SIM_MANAGERS");
    let named = ["WARREN_SIM_SEED", "WARREN_SIM_STEPS"].into_iter().any(|n| number(n).is_some());
    if managers.is_some() || !named {
        let named = |seed| format!("make sim SEED={seed} MANAGERS={}", managers::managers(seed));
        Kind { named, draw: managers::draw, managers: managers::managers }.hunt();
    }
}
