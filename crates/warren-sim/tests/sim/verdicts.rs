//! Releases whose verdict an on-call engineer wouldn't argue about, with default settings. Unless a
//! case says otherwise, three tasks get 20 requests per second, and 0.1% of them fail.
//!
//! `make test` plays each case with a few seeds. `test/run verdicts` plays 20, requires 19 right
//! verdicts, and prints the table for `docs/reference/statistics.md`.

use Expect::{Accept, Flag, Pause, RollBack};
use warren_sim::play_with_seed;

const ALL: &[&str] = &["rolling", "canary", "blue-green", "recreate", "stop-first"];
const CONTROLLED: &[&str] = &["rolling", "canary"];
const UNCONTROLLED: &[&str] = &["blue-green", "recreate", "stop-first"];
const ROLLING: &[&str] = &["rolling"];
const BLUE_GREEN: &[&str] = &["blue-green"];
/// For a verdict without a deadline, in seconds.
const EVER: u64 = 1_800;
/// Five minutes of requests before the update, which the proxies remember.
const HISTORY: &str = "remember; advance 5m";

/// The right verdict. Times are seconds from the new version's first request, or from the last
/// `now` of the case.
#[derive(Clone, Copy)]
enum Expect {
    Accept(u64),
    /// Accepted, with this flag.
    Flag(&'static str),
    /// Rolled back in time, for a reason that contains this text.
    RollBack(u64, &'static str),
    Pause,
}

/// A name, the strategies, the verdict, and the scenario. In it, `update` is the update command,
/// and commands are separated by semicolons.
type Case = (&'static str, &'static [&'static str], Expect, &'static str);

#[rustfmt::skip]
const STEADY: &[Case] = &[
    ("steady", ALL, Accept(EVER), "update"),
    ("steady, from the command", ROLLING, Accept(240), "update; now"),
    ("steady at 100/s, from the command", ROLLING, Accept(120), "requests 100; update; now"),
    ("steady at 0.2/s", ALL, Accept(EVER), "requests 0.2; update"),
];

#[rustfmt::skip]
const HEALTHY: &[Case] = &[
    ("V1 fixes 500s", ALL, Accept(EVER), "fault errors:v1=100%; update"),
    ("V1 fixes 404s", ALL, Accept(EVER), "fault 404:v1=100%; update"),
    ("V2 cold JIT", ALL, Accept(EVER), "fault jit:v2=x20/90s; update"),
    ("V3 fills a cache for 30s", ALL, Accept(EVER), "fault cache:v2=x10/30s; update"),
    ("V3 fills a cache for 2m", ALL, Accept(EVER), "fault cache:v2=x10/2m; update"),
    ("V4 adds a slow page", ALL, Accept(EVER), "fault 404:v1:/search=100% latency:v2:/search=x200; update"),
];

#[rustfmt::skip]
const UNLUCKY: &[Case] = &[
    ("V5 late 15s outage", CONTROLLED, Accept(EVER),
        "update; wait web all traffic; advance 5s; fault errors:v2=100%; advance 15s; fault errors:v2=0.1%"),
    ("V5 late retries", CONTROLLED, Accept(EVER),
        "fault errors:v1:/boom=100% errors:v2:/boom=100%; update; wait web all traffic; client /boom 2"),
    ("V21 floods a broken endpoint after the switch", CONTROLLED, Accept(EVER),
        "fault errors:v1:/boom=100% errors:v2:/boom=100%; update; wait web all traffic; client /boom 50"),
    ("nodes never report", ALL, Flag("node-1 didn't report"), "mute; update; wait web traffic"),
    ("is scaled to 0 while it's compared", ROLLING, Accept(EVER),
        "update; wait web step 2; scale web 0; advance 20m; scale web 3; now"),
    ("V6 removes an endpoint", ALL, Flag("GET /search now returns 404"), "fault 404:v2:/search=100%; update"),
    ("V21 failing requests throughout", CONTROLLED, Accept(EVER),
        "fault errors:v1:/boom=100% errors:v2:/boom=100%; update; wait web traffic; client /boom 4"),
    ("V21 failing requests after the switch", CONTROLLED, Accept(EVER),
        "fault errors:v1:/boom=100% errors:v2:/boom=100%; update; wait web all traffic; client /boom 4"),
];

#[rustfmt::skip]
const FAILING: &[Case] = &[
    ("fails everything", ALL, RollBack(15, "failed"), "fault errors:v2=100%; update"),
    ("V8 only 404", ALL, RollBack(30, "got a 4xx"), "fault 404:v2=100%; update"),
    ("V9 3% endpoint fails", CONTROLLED, RollBack(EVER, "GET /checkout is failing"), "fault errors:v2:/checkout=100%; update"),
    ("V9 3% endpoint fails", UNCONTROLLED, RollBack(EVER, "GET /checkout is failing"), "history; fault errors:v2:/checkout=100%; update"),
    ("V9 3% endpoint takes 3–12s", CONTROLLED, RollBack(EVER, "GET /checkout is slow"), "fault latency:v2:/checkout=x300; update"),
    ("V9 3% endpoint takes 3–12s", UNCONTROLLED, RollBack(EVER, "GET /checkout is slow"), "history; fault latency:v2:/checkout=x300; update"),
    ("V10 fails 2%", CONTROLLED, RollBack(EVER, "failed"), "fault errors:v2=2%; update"),
    ("V10 fails 2%", UNCONTROLLED, RollBack(EVER, "failed"), "history; fault errors:v2=2%; update"),
    ("V11 fails everything at 0.2/s", ALL, RollBack(EVER, "failed"), "requests 0.2; fault errors:v2=100%; update"),
    ("only 404, and a client hides the busiest endpoint", ALL, RollBack(EVER, "got a 4xx"),
        "requests 2; fault 404:v1:/products/9=100% 404:v2=100%; client /products/9 12; update"),
    ("V22 fails 20% behind a hostile client", ALL, RollBack(EVER, "failed"),
        "fault errors:v1:/boom=100% errors:v2:/boom=100% errors:v2=20%; client /boom 30; update"),
];

#[rustfmt::skip]
const SICK: &[Case] = &[
    ("V12 never responds", ALL, RollBack(EVER, "took over"), "fault latency:v2=x9999; update"),
    // A real proxy needs 3 of the 20 seconds to notice that a request hangs.
    ("V15 hangs after the switch", BLUE_GREEN, RollBack(17, "took over"), "fault latency:v2=x9999; update"),
    ("an endpoint stalls beside long polls", CONTROLLED, RollBack(EVER, "GET /search is slow"),
        "fault latency:v1:/poll=x1000 latency:v2:/poll=x1000 latency:v2:/search=x300; client /poll 5; update"),
    ("V13 flaps", ALL, RollBack(EVER, "lost readiness"), "fault flap:v2@12s; update"),
    ("V14 fails 90s after the switch", BLUE_GREEN, RollBack(30, "cause may be elsewhere"),
        "update; wait web all traffic; advance 90s; fault errors:v2=70%; now"),
    ("fails 50% once it has all traffic", CONTROLLED, RollBack(30, "cause may be elsewhere"),
        "update; wait web all traffic; fault errors:v2=50%; now"),
    ("V16 three times slower, from the command", ALL, RollBack(180, "took over"), "fault latency:v2=x3; update; now"),
    ("V17 beyond a threshold", ALL, RollBack(EVER, "queue_depth failed"), "fault metric:v2:queue_depth=500; update with threshold"),
    ("V17 no data for a threshold", ALL, Pause, "fault metric:v2:queue_depth=none; update with threshold; wait web paused"),
    ("beyond a threshold, without requests", ALL, RollBack(EVER, "queue_depth failed"),
        "requests 0; remember; fault metric:v2:queue_depth=500; update with threshold"),
    ("only 404 at 1/s", ALL, RollBack(EVER, "got a 4xx"), "requests 1; history; fault 404:v2=100%; update"),
    ("V19 exits every 60s", ROLLING, RollBack(EVER, "on probation"), "requests 0; fault crash:v2@60s; update"),
    ("V20 fails while nodes don't report", ALL, RollBack(60, "failed"),
        "fault errors:v2=100%; update; wait web traffic; mute; advance 10m; unmute; now"),
];

/// Written after the rules above passed. Four of them found faults at first; see
/// `docs/reference/statistics.md`.
#[rustfmt::skip]
const UNSEEN: &[Case] = &[
    ("one task, fails 5%", &["rolling", "canary"], RollBack(EVER, "failed"), "scale web 1; advance 1m; fault errors:v2=5%; update"),
    ("12 tasks, 12% endpoint fails half the time", CONTROLLED, RollBack(EVER, "GET /search is failing"),
        "scale web 12; advance 1m; fault errors:v2:/search=50%; update"),
    ("both versions fail 10%", ALL, Accept(EVER), "fault errors:v1=10% errors:v2=10%; update"),
    ("errors rise from 5% to 20%", ALL, RollBack(EVER, "failed"), "fault errors:v1=5% errors:v2=20%; update"),
    ("a JIT that takes 4m", ALL, Accept(EVER), "fault jit:v2=x30/4m; update"),
    ("cold JIT, and fails 10%", ALL, RollBack(EVER, "failed"), "fault jit:v2=x20/90s errors:v2=10%; update"),
    ("cold cache at 2/s", ALL, Accept(EVER), "requests 2; fault cache:v2=x8/100s; update"),
    ("only 404 behind a scanner", ALL, RollBack(60, "got a 4xx"),
        "fault 404:v1:/wp-admin=100% 404:v2=100%; client /wp-admin 60; update"),
    ("both versions slow down fivefold midway", CONTROLLED, Accept(EVER),
        "update; wait web traffic; advance 40s; fault latency:v1=x5 latency:v2=x5"),
    ("three times slower, and the leader changes", ALL, RollBack(EVER, "took over"),
        "fault latency:v2=x3; update; wait web traffic; now; advance 60s; fault leader-change"),
];

/// What happened in one release.
struct Outcome {
    is_right: bool,
    seconds: Option<u64>,
    affected: Option<u64>,
    text: String,
}

fn scenario(strategy: &str, story: &str) -> String {
    let flags = match strategy {
        "stop-first" => "--order stop-first".to_owned(),
        strategy => format!("--strategy {strategy}"),
    };
    let start = "cluster 3; requests 20; create web --replicas 3 --image web:1 --publish 8080:80; wait web completed; \
                 fault errors:v1=0.1% errors:v2=0.1%";
    let measure = if story.contains("now") || story.contains("wait") {
        ""
    } else {
        "; wait web traffic; now"
    };
    let end = if story.ends_with("paused") { "" } else { "; wait web verdict" };
    let story = story
        .replace("history", HISTORY)
        .replace("with threshold", "--fail-if \"queue_depth > 100\"");
    let story = story.replace("update", &format!("update web --image web:2 {flags}"));
    format!("> {start}; {story}{measure}{end}\n").replace("; ", "\n> ")
}

/// The seconds in a clock reading at the start of a line, such as `2:07`.
fn clock(line: &str) -> Option<u64> {
    let mut parts = line.split_whitespace().next()?.split(':');
    parts.try_fold(0, |sum, part| Some(sum * 60 + part.parse::<u64>().ok()?))
}

fn release(strategy: &str, (_, _, expect, story): Case, seed: u64) -> Outcome {
    let text = play_with_seed(&scenario(strategy, story), seed);
    assert!(!text.contains("BROKEN") && !text.contains("\nerror:"), "{text}");
    let find =
        |what: &str| text.lines().find(|line| line.contains(what) && line.contains("to v2: "));
    let rolled_back = find(": rolls back ");
    let accepted = if rolled_back.is_none() { find(": accepted: ") } else { None };
    let start = text.rsplit_once("> now\n").and_then(|(_, rest)| clock(rest));
    let seconds = accepted
        .or(rolled_back)
        .and_then(clock)
        .zip(start)
        .map(|(end, start)| end.saturating_sub(start));
    let in_time = |limit| seconds.is_none_or(|seconds| seconds <= limit);
    let is_right = match expect {
        Accept(limit) => accepted.is_some() && in_time(limit),
        Flag(flag) => accepted.is_some() && find(&format!("warning: {flag}")).is_some(),
        RollBack(limit, why) => {
            rolled_back.is_some_and(|line| line.contains(why)) && in_time(limit)
        }
        Pause => {
            accepted.is_none() && find("paused because the analysis was inconclusive").is_some()
        }
    };
    let affected = rolled_back
        .and_then(|line| line.split_once(" affected")?.0.rsplit(' ').nth(1)?.parse().ok());
    Outcome { is_right, seconds, affected, text }
}

fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// Plays the cases, and prints a table row for each. Returns a wrong release of each case that has
/// too many.
#[expect(clippy::print_stdout, reason = "the table is for the reference")]
fn play(cases: &[Case]) -> Vec<String> {
    let seeds: u64 =
        std::env::var("WARREN_VERDICT_SEEDS").map_or(2, |seeds| seeds.parse().unwrap());
    let mut wrong = Vec::new();
    for case @ (name, strategies, expect, _) in cases {
        let cells = ALL.iter().map(|strategy| {
            if !strategies.contains(strategy) {
                return String::new();
            }
            let all: Vec<_> = (0..seeds).map(|seed| release(strategy, *case, seed)).collect();
            let right = all.iter().filter(|one| one.is_right).count() as u64;
            let example =
                all.iter().find(|one| !one.is_right).filter(|_| right < seeds - seeds / 20);
            wrong.extend(example.map(|one| format!("{name}, {strategy}:\n{}", one.text)));
            let time =
                median(all.iter().filter_map(|one| one.seconds)).map(|it| format!(", {it}s"));
            let affected =
                median(all.iter().filter_map(|one| one.affected)).map(|it| format!(", {it}"));
            format!("{right}/{seeds}{}{}", time.unwrap_or_default(), affected.unwrap_or_default())
        });
        let cells = cells.collect::<Vec<_>>().join(" | ");
        let verdict = match expect {
            Accept(_) => "accept",
            Flag(_) => "flag",
            RollBack(..) => "roll back",
            Pause => "pause",
        };
        println!("| {name} | {verdict} | {cells} |");
    }
    wrong
}

#[track_caller]
fn assert_verdicts(cases: &[Case]) {
    let wrong = play(cases);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn steady_versions_are_accepted() {
    assert_verdicts(STEADY);
}

#[test]
fn healthy_versions_are_accepted() {
    assert_verdicts(HEALTHY);
}

#[test]
fn unlucky_versions_are_accepted() {
    assert_verdicts(UNLUCKY);
}

#[test]
fn failing_versions_are_rolled_back() {
    assert_verdicts(FAILING);
}

#[test]
fn sick_versions_are_rolled_back_or_reported() {
    assert_verdicts(SICK);
}

#[test]
fn workloads_that_were_not_tuned_for() {
    assert_verdicts(UNSEEN);
}
