//! Tests the judge against a reference implementation (`test/suites/judge/vectors.py`), then its
//! guarantees, then examples.

use super::metric::Tolerance;
use super::past::limit;
use super::vote::{vote, vote_against_past};
use super::*;
use crate::analysis::request_counts::{Counts, RequestOutcome};
use crate::id::RevisionNumber;
use crate::spec::ServiceName;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;
use strum::IntoEnumIterator as _;

/// A stable task on each node of `stable`, with the node's number, and a new one on each node of
/// `new`, from 101 on.
fn tasks(stable: Range<u64>, new: Range<u64>) -> BTreeMap<TaskId, JudgedTask> {
    let judged = |node, is_new| JudgedTask { node: NodeId(node), is_new };
    let stable = stable.map(|node| (TaskId(node), judged(node, false)));
    stable.chain(new.map(|node| (TaskId(100 + node), judged(node, true)))).collect()
}

fn traffic(tasks: &BTreeMap<TaskId, JudgedTask>) -> Traffic<'_> {
    Traffic { epoch: 1, new_share: Weight::from_per_mille(500).unwrap(), tasks, is_trial: false }
}

fn failed(bad: u64, all: u64) -> Counts {
    let mut counts = Counts::default();
    counts.add(RequestOutcome::ServerError, bad);
    counts.add(RequestOutcome::Ok, all - bad);
    counts
}

/// A judge that has seen these requests to a stable task before the new version got some.
fn judge_after(metric: Metric, past: (u64, Counts), traffic: &Traffic<'_>) -> Judge {
    let mut judge = Judge::new(metric, None, traffic);
    judge.record(&[report([past])]);
    judge.block = Block::open(metric, &mut judge.memory, &judge.past, traffic);
    judge
}

/// The history of a service whose tasks, from 1 on, had these numbers of bad requests out of 100 in
/// each cell.
fn recorded(bad: &[u64]) -> Recorder {
    let mut recorder = Recorder::default();
    for _ in 0..HISTORY_CELLS {
        let tasks = (1..).map(TaskId).zip(bad);
        tasks.for_each(|(task, bad)| recorder.add(task, &failed(*bad, 100), true));
        recorder.end_cell();
    }
    recorder
}

/// An error judge that knows the history before the rollout.
fn judge_with(past: &Recorder, traffic: &Traffic<'_>) -> Judge {
    let mut judge = Judge::new(Metric::Errors, None, traffic);
    judge.load_history(past.history());
    judge.block = Block::open(Metric::Errors, &mut judge.memory, &judge.past, traffic);
    judge
}

/// One proxy's report with these counts for each task.
fn report(counts: impl IntoIterator<Item = (u64, Counts)>) -> (NodeId, ServiceCounts) {
    let tasks = counts.into_iter().map(|(task, counts)| TaskCounts {
        task: TaskId(task),
        revision: RevisionNumber(1),
        in_flight: 0,
        endpoints: Vec::new(),
        repeats: Counts::default(),
        counts,
    });
    let service = ServiceName::parse("web").unwrap();
    let report = ServiceCounts { service, split_epoch: 1, span: CELL, tasks: tasks.collect() };
    (NodeId(1), report)
}

fn sides([new_bad, new, stable_bad, stable]: [u64; 4]) -> Sides {
    let requests = |bad, all| Requests { all, bad: [bad, 0, 0] };
    Sides { new: requests(new_bad, new), stable: requests(stable_bad, stable) }
}

fn read<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

/// The golden vectors of one function.
fn vectors(function: &str) -> Vec<Value> {
    let all: Value = serde_json::from_str(include_str!("vectors.json")).unwrap();
    let found = all["vectors"].as_array().unwrap().iter().filter(|vector| vector["fn"] == function);
    let found: Vec<Value> = found.cloned().collect();
    assert!(!found.is_empty(), "there are no vectors of {function}");
    found
}

#[track_caller]
fn assert_close(found: &[f64], wanted: &[f64], vector: &Value) {
    assert_eq!(found.len(), wanted.len(), "{vector}");
    for (found, wanted) in found.iter().zip(wanted) {
        let difference = (found - wanted).abs();
        assert!(difference <= 1e-12 * wanted.abs(), "{found} is not {wanted} in {vector}");
    }
}

fn tolerance(input: &Value) -> Tolerance {
    Tolerance { ratio: read(&input["ratio"]), delta: read(&input["delta"]) }
}

#[test]
fn votes_are_golden() {
    for vector in vectors("vote") {
        let input = &vector["input"];
        let group = ["xc", "nc", "xs", "ns"].map(|name| read::<u64>(&input[name]));
        let found = vote(&[sides(group)], 0, tolerance(input));
        assert_close(&found, &read::<Vec<f64>>(&vector["output"]), &vector);
    }
    for vector in vectors("vote_of_proxies") {
        let input = &vector["input"];
        let proxies: Vec<[u64; 4]> = read(&input["proxies"]);
        let proxies: Vec<Sides> = proxies.into_iter().map(sides).collect();
        let found = vote(&proxies, 0, tolerance(input));
        assert_close(&found, &read::<Vec<f64>>(&vector["output"]), &vector);
    }
}

#[test]
fn votes_against_the_past_are_golden() {
    for vector in vectors("past_vote") {
        let input = &vector["input"];
        let new = Requests { all: read(&input["n"]), bad: [read(&input["x"]), 0, 0] };
        let found = vote_against_past(&new, 0, read(&input["limit"]));
        assert_close(&found, &read::<Vec<f64>>(&vector["output"]), &vector);
    }
    for vector in vectors("limit") {
        let input = &vector["input"];
        let (worst, average) = (read(&input["worst"]), read(&input["average"]));
        let found = limit(Metric::Errors, 0, worst, average, read(&input["requests"]));
        assert_close(&[found], &[read(&vector["output"])], &vector);
    }
}

#[test]
fn evidence_is_golden() {
    for vector in vectors("evidence") {
        let input = &vector["input"];
        let mut evidence = Evidence::new(1);
        let mut found = Vec::new();
        for block in input["blocks"].as_array().unwrap() {
            if block["split_changed"] == true {
                evidence.split_changed();
            }
            let groups: Vec<[u64; 4]> = read(&block["groups"]);
            let cast = |group| vec![vote(&[sides(group)], 0, tolerance(input))];
            let votes: Vec<Vec<Vote>> = groups.into_iter().map(cast).collect();
            found.push(evidence.add(&votes, read(&block["seconds"])));
        }
        assert_close(&found, &read::<Vec<f64>>(&vector["output"]), &vector);
    }
}

/// The judge's number of the first bucket in the golden vectors: half a second. There, a bucket is
/// much wider than the delay that is tolerated in any case.
const FIRST_BUCKET: usize = 152;

fn latencies(buckets: &[u32]) -> Counts {
    let mut counts = Counts::default();
    let buckets = (FIRST_BUCKET..).zip(buckets);
    buckets.for_each(|(bucket, count)| counts.latency.add(bucket, *count));
    counts
}

#[test]
fn slow_requests_are_golden() {
    for vector in vectors("slow_counts") {
        let (input, output) = (&vector["input"], &vector["output"]);
        let counts = |name: &str| latencies(&read::<Vec<u32>>(&input[name]));
        let mut past = Past::default();
        past.add(Sides::default(), &counts("stable_past").latency);
        let quantile: f64 = read(&input["quantile"]);
        let mut quantiles = QUANTILES.iter().zip(past.slow());
        let (_, bucket) = quantiles.find(|(other, _)| (*other - quantile).abs() < 1e-9).unwrap();
        let threshold: usize = read(&output["threshold_bucket"]);
        assert_eq!(bucket, FIRST_BUCKET + threshold, "{vector}");
        let tolerated: usize = read(&input["tolerance_buckets"]);
        let of = |name, bucket| Metric::Latency.read(&counts(name), &[bucket; WAYS]).stable;
        let (new, stable) = (of("canary", bucket + tolerated), of("stable", bucket));
        let found = [new.bad[0], new.all, stable.bad[0], stable.all];
        let wanted = ["xc", "nc", "xs", "ns"].map(|name| read::<u64>(&output[name]));
        assert_eq!(found, wanted, "{vector}");
    }
}

#[test]
fn lengths_of_blocks_are_golden() {
    for vector in vectors("block_seconds") {
        let input = &vector["input"];
        let percent = read::<f64>(&input["weight"]) * 100.0;
        let share: Weight = format!("{percent:.0}").parse().unwrap();
        let requests = read::<u64>(&input["requests_per_second"]) * u64::from(share.per_mille());
        let (at_least, tasks) = (read(&input["ladder"]), read(&input["canary_tasks"]));
        let found = blocks::length(at_least, tasks, requests, 1000);
        assert_close(&[found as f64], &[read(&vector["output"])], &vector);
    }
}

#[test]
fn ladders_are_golden() {
    for vector in vectors("ladder") {
        let (input, output, name) = (&vector["input"], &vector["output"], &vector["name"]);
        let requests: u64 = read(&input["requests"]);
        let tasks = (0..read::<u64>(&input["tasks"])).map(TaskId);
        let calm: TaskRequests =
            tasks.clone().map(|task| (task, sides([0, requests, 0, requests]))).collect();
        let mut history = vec![calm; read(&input["cells"])];
        for (cell, task, bad) in read::<Vec<(usize, TaskId, u64)>>(&input["bad"]) {
            history[cell].get_mut(&task).unwrap().add(&sides([bad, 0, bad, 0]));
        }
        let found = blocks::ladder(Metric::Errors, &history).unwrap();
        let wanted =
            Ladder { seconds: read(&output["seconds"]), outlier: read(&output["outlier"]) };
        assert_eq!(found, wanted, "{name}");
        let tasks: BTreeSet<TaskId> = tasks.collect();
        let worst: Vec<Vec<f64>> = read(&output["worst"]);
        for (seconds, wanted) in [2, 4, 8, 16, 32].into_iter().zip(worst) {
            let found = blocks::peak_evidence(Metric::Errors, &history, &tasks, seconds);
            assert_close(&found.into_values().collect::<Vec<_>>(), &wanted, name);
        }
        assert_eq!(blocks::ladder(Metric::Errors, &history[1..]), None, "that is little history");
    }
}

#[test]
fn decisions_are_golden() {
    for vector in vectors("decision") {
        let blocks: Vec<BTreeMap<String, Vec<[u64; 2]>>> = read(&vector["input"]["blocks"]);
        let output: Vec<(f64, f64, bool)> = read(&vector["output"]);
        let tasks = tasks(1..11, 1..blocks[0]["new"].len() as u64 + 1);
        let mut judge = Judge::new(Metric::Errors, None, &traffic(&tasks));
        for (block, (evidence, on_same_node, rolls_back)) in blocks.iter().zip(output) {
            let counts = |name: &str, first: u64| {
                let counts = block[name].iter().map(|[bad, all]| failed(*bad, *all));
                (first..).zip(counts).collect::<Vec<_>>()
            };
            let report = report(counts("stable", 1).into_iter().chain(counts("new", 101)));
            let finding = judge.add(&traffic(&tasks), &[report]);
            assert_eq!(finding.is_some(), rolls_back, "{vector}");
            let found = [judge.memory.evidence.amount(), judge.memory.on_same_node.amount()];
            assert_close(&found, &[evidence, on_same_node], &vector);
        }
    }
}

#[test]
fn evidence_of_latency_is_golden() {
    #[derive(Deserialize)]
    struct Cell {
        new: Vec<u32>,
        stable: [Vec<u32>; 2],
    }
    for vector in vectors("latency") {
        let tasks = tasks(2..4, 1..2);
        let past = latencies(&read::<Vec<u32>>(&vector["input"]["past"]));
        let mut judge = judge_after(Metric::Latency, (2, past), &traffic(&tasks));
        let cells: Vec<Cell> = read(&vector["input"]["blocks"]);
        let output: Vec<([usize; WAYS], f64)> = read(&vector["output"]);
        for (cell, (slow, evidence)) in cells.into_iter().zip(output) {
            let Cell { new, stable: [one, other] } = cell;
            assert_eq!(judge.block.slow, slow.map(|bucket| FIRST_BUCKET + bucket), "{vector}");
            let counts = [(101, latencies(&new)), (2, latencies(&one)), (3, latencies(&other))];
            judge.add(&traffic(&tasks), &[report(counts)]);
            assert_close(&[judge.memory.evidence.amount()], &[evidence], &vector);
        }
    }
}

/// The binomial probabilities of 0, 1, … bad requests out of `count`.
fn chances(count: u64, bad: f64) -> Vec<f64> {
    (0..count).fold(vec![1.0], |before, _| {
        let mut after = vec![0.0; before.len() + 1];
        for (found, chance) in before.into_iter().enumerate() {
            after[found] += chance * (1.0 - bad);
            after[found + 1] += chance * bad;
        }
        after
    })
}

/// The expected vote if the new version is exactly at its tolerance. Each proxy has the requests to
/// the new and to the stable version, and the stable version's probability of a bad one.
fn expected(proxies: &[(u64, u64, f64)], ratio: f64, vote: impl Fn(&[Sides]) -> Vote) -> Vote {
    let mut cases: Vec<(f64, Vec<Sides>)> = vec![(1.0, Vec::new())];
    for &(new, stable, bad) in proxies {
        let odds = ratio * bad / (1.0 - bad);
        let (of_new, of_stable) = (chances(new, odds / (1.0 + odds)), chances(stable, bad));
        let mut more = Vec::new();
        for (chance, before) in &cases {
            for (new_bad, of_new) in (0..).zip(&of_new) {
                for (stable_bad, of_stable) in (0..).zip(&of_stable) {
                    let mut proxies = before.clone();
                    proxies.push(sides([new_bad, new, stable_bad, stable]));
                    more.push((chance * of_new * of_stable, proxies));
                }
            }
        }
        cases = more;
    }
    let mut sum = Vote::default();
    for (chance, proxies) in cases {
        for (sum, factor) in sum.iter_mut().zip(vote(&proxies)) {
            *sum += chance * factor;
        }
    }
    sum
}

#[test]
fn expected_vote_is_at_most_one_at_the_tolerance() {
    let is_fair = |vote: Vote| vote.iter().all(|factor| *factor < 1.0 + 1e-9);
    for ratio in [1.0, 1.2] {
        let vote = |proxies: &[Sides]| vote(proxies, 0, Tolerance { ratio, delta: 0.0 });
        for one in [(3, 4, 0.5), (1, 6, 0.05), (6, 2, 0.5), (5, 20, 0.1)] {
            for other in [(1, 6, 0.05), (2, 5, 0.01), (1, 8, 0.5)] {
                assert!(is_fair(expected(&[one, other], ratio, vote)), "{ratio} {one:?} {other:?}");
            }
        }
    }
    for (count, limit) in [(1, 0.02), (2, 0.05), (20, 0.05), (50, 0.3)] {
        let mut sum = Vote::default();
        for (bad, chance) in (0..).zip(chances(count, limit)) {
            let new = Requests { all: count, bad: [bad, 0, 0] };
            let vote = vote_against_past(&new, 0, limit);
            sum.iter_mut().zip(vote).for_each(|(sum, factor)| *sum += chance * factor);
        }
        assert!(is_fair(sum), "{count} {limit}");
    }
}

#[test]
fn pooling_all_proxies_would_cause_false_alarms() {
    let together = |proxies: &[Sides]| {
        let mut sum = Sides::default();
        proxies.iter().for_each(|proxy| sum.add(proxy));
        vote(&[sum], 0, Tolerance { ratio: 1.0, delta: 0.0 })
    };
    let found = expected(&[(6, 2, 0.5), (1, 6, 0.05)], 1.0, together);
    assert!(found.iter().any(|factor| *factor > 1.4), "{found:?}");
}

/// The reports of one cell, with at least 20 requests, to three stable tasks and two new ones.
fn reports() -> impl Strategy<Value = Vec<(NodeId, ServiceCounts)>> {
    let counts = (0_u64..20, 20_u32..200, 100_usize..110).prop_map(|(bad, good, bucket)| {
        let mut counts = failed(bad, bad + u64::from(good));
        counts.latency.add(bucket, good);
        counts
    });
    let task = prop::sample::select(vec![1_u64, 2, 3, 101, 102]);
    let parts = (1_u64..4, 1_u64..3, btree_map(task, counts, 1..6));
    let sent = parts.prop_map(|(proxy, split_epoch, counts)| {
        let (_, report) = report(counts);
        (NodeId(proxy), ServiceCounts { split_epoch, ..report })
    });
    vec(sent, 1..8)
}

proptest! {
    #[test]
    fn the_order_of_reports_does_not_matter(
        (reports, shuffled) in
            reports().prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
    ) {
        let tasks = tasks(1..4, 1..3);
        for metric in Metric::iter() {
            let mut one = Judge::new(metric, None, &traffic(&tasks));
            let mut other = one.clone();
            one.add(&traffic(&tasks), &reports);
            other.add(&traffic(&tasks), &shuffled);
            prop_assert_eq!(one, other);
        }
    }

    /// Nodes never send a report twice. If they did, it wouldn't cause a false alarm.
    #[test]
    fn duplicate_reports_add_no_evidence(reports in reports()) {
        let tasks = tasks(1..4, 1..3);
        let twice: Vec<_> = reports.iter().chain(&reports).cloned().collect();
        for metric in Metric::iter() {
            let evidence = |reports: &[(NodeId, ServiceCounts)]| {
                let mut judge = Judge::new(metric, None, &traffic(&tasks));
                judge.add(&traffic(&tasks), reports);
                judge.memory.evidence.amount()
            };
            prop_assert!(evidence(&twice) <= evidence(&reports) * (1.0 + 1e-12));
        }
    }

    #[test]
    fn evidence_never_rises_while_a_side_has_no_requests(
        cells in vec(reports(), 0..10), quiet in 1..40, busy in prop::sample::select(vec![1_u64, 101]),
    ) {
        let tasks = tasks(1..4, 1..3);
        let mut judge = Judge::new(Metric::Errors, None, &traffic(&tasks));
        for reports in &cells {
            judge.add(&traffic(&tasks), reports);
        }
        let before = judge.memory.evidence.amount();
        for _ in 0..quiet {
            judge.add(&traffic(&tasks), &[]);
            judge.add(&traffic(&tasks), &[report([(busy, failed(50, 50))])]);
        }
        prop_assert!(judge.memory.evidence.amount() <= before * (1.0 + 1e-12));
    }

    #[test]
    fn a_new_leader_continues_with_the_stored_evidence(
        before in vec(reports(), 0..10), after in vec(reports(), 1..10),
    ) {
        let tasks = tasks(1..4, 1..3);
        let mut old = Judge::new(Metric::Errors, None, &traffic(&tasks));
        for reports in &before {
            old.add(&traffic(&tasks), reports);
        }
        let stored = crate::codec::encode(old.memory()).unwrap();
        prop_assert!(stored.len() < 500, "{} bytes are much for the log", stored.len());
        let memory: Checkpoint = crate::codec::decode(&stored).unwrap();
        let mut new = Judge::new(Metric::Errors, Some(memory), &traffic(&tasks));
        for reports in &after {
            // The latency thresholds aren't stored, and don't matter to a judge of errors.
            let add = |judge: &mut Judge| {
                judge.add(&traffic(&tasks), reports).map(|found| Finding { slow: Default::default(), ..found })
            };
            prop_assert_eq!(add(&mut old), add(&mut new));
            prop_assert_eq!(old.memory(), new.memory());
        }
    }

    #[test]
    fn every_task_is_compared_once(
        tasks in btree_map((0_u64..100).prop_map(TaskId), (1_u64..8, any::<bool>()), 0..30),
    ) {
        let judged = |(node, is_new)| JudgedTask { node: NodeId(node), is_new };
        let tasks: BTreeMap<TaskId, JudgedTask> =
            tasks.into_iter().map(|(task, at)| (task, judged(at))).collect();
        let groups = groups::everywhere(&tasks);
        let compared = groups.iter().flat_map(|group| group.new.iter().chain(&group.stable));
        let mut compared: Vec<TaskId> = compared.copied().collect();
        compared.sort_unstable();
        let has = |is_new| tasks.values().any(|judged| judged.is_new == is_new);
        let has_both = has(true) && has(false);
        let wanted: Vec<TaskId> = tasks.keys().filter(|_| has_both).copied().collect();
        prop_assert_eq!(compared, wanted);
        prop_assert!(groups.iter().all(|group| !group.new.is_empty() && !group.stable.is_empty()));
        for group in groups::on_same_node(&tasks) {
            let nodes = group.new.iter().chain(&group.stable).map(|task| tasks[task].node);
            prop_assert_eq!(nodes.collect::<BTreeSet<_>>().len(), 1);
        }
    }
}

#[test]
fn without_history_blocks_are_short_for_a_minute_after_each_change() {
    let tasks = tasks(1..3, 1..2);
    let mut judge = Judge::new(Metric::Errors, None, &traffic(&tasks));
    let mut blocks = |epoch, cells: u32| {
        let traffic = Traffic { epoch, ..traffic(&tasks) };
        let counts = [1, 2, 101].map(|task| (task, failed(0, 100)));
        let closed = (0..cells).filter(|_| {
            judge.add(&traffic, &[report(counts.clone())]);
            judge.block.seconds == 0
        });
        closed.count()
    };
    assert_eq!(blocks(1, 30), 30, "a minute of 2s blocks");
    assert_eq!(blocks(1, 12), 3, "then 8s");
    assert_eq!(blocks(2, 31), 31, "the change itself ends a block");
    assert_eq!(blocks(2, 12), 3);
}

/// On a bad node, the old task is as bad as the new one. Without it, the new version would be
/// blamed for the node.
#[test]
fn outlier_task_is_reported_and_still_compared() {
    let tasks = tasks(1..4, 1..2);
    let mut judge = judge_with(&recorded(&[0, 0, 20]), &traffic(&tasks));
    assert_eq!(judge.memory().outlier_task(), Some(TaskId(3)));
    let counts = report([1, 2, 3, 101].map(|task| (task, failed(0, 100))));
    assert!(judge.add(&traffic(&tasks), std::slice::from_ref(&counts)).is_none());
    assert!(judge.block.tasks.contains_key(&TaskId(3)));
}

#[test]
fn incidents_of_the_past_make_blocks_longer_but_not_in_a_trial() {
    // Half an hour ago, a task failed all requests for 16 s.
    let mut past = Recorder::default();
    for cell in 0..HISTORY_CELLS {
        for task in 1..4 {
            let bad = if task == 1 && cell < 8 { 100 } else { 0 };
            past.add(TaskId(task), &failed(bad, 100), true);
        }
        past.end_cell();
    }
    let tasks = tasks(1..4, 1..2);
    let cells = |is_trial| {
        let traffic = Traffic { is_trial, ..traffic(&tasks) };
        let mut judge = judge_with(&past, &traffic);
        let counts = report([1, 2, 3, 101].map(|task| (task, failed(0, 100))));
        (1..100).find(|_| {
            judge.add(&traffic, std::slice::from_ref(&counts));
            judge.block.seconds == 0
        })
    };
    assert_eq!((cells(false), cells(true)), (Some(4), Some(1)), "8s and 2s");
}

#[test]
fn a_request_that_hangs_is_slow_once() {
    let slow = [Histogram::bucket(Duration::from_secs(2)); WAYS];
    let mut hangs = latencies(&[0, 5]);
    hangs.hanging = 3;
    let mut answered = latencies(&[]);
    answered.hanging = -3;
    (0..3).for_each(|_| answered.latency.record(Duration::from_secs(30)));
    let read = |counts| Metric::Latency.read(counts, &slow).new;
    assert_eq!(read(&hangs), Requests { all: 8, bad: [3; WAYS] });
    assert_eq!(read(&answered), Requests::default());
}

/// How many seconds the judge needs for a finding, if one task of each version has these counts in
/// each cell. `None` if it finds nothing within an hour.
fn found_after(metric: Metric, stable: &Counts, new: &Counts) -> Option<u64> {
    let tasks = tasks(1..2, 2..3);
    let mut judge = Judge::new(metric, None, &traffic(&tasks));
    let counts = report([(1, stable.clone()), (102, new.clone())]);
    let mut ends = (1..=3_600 / CELL_SECONDS).map(|cells| cells * CELL_SECONDS);
    ends.find(|_| judge.add(&traffic(&tasks), std::slice::from_ref(&counts)).is_some())
}

// req: C19
#[test]
fn errors_are_compared_with_those_of_the_stable_version() {
    let found =
        |stable, new| found_after(Metric::Errors, &failed(stable, 1_000), &failed(new, 1_000));
    assert_eq!(found(0, 1), None, "a tenth of a percentage point more is allowed");
    assert!(found(0, 2).is_some_and(|seconds| seconds <= 60));
    assert!(found(1, 11).is_some_and(|seconds| seconds <= 60), "more than 1 % fail");
    assert_eq!(found(11, 11), None, "the same fail without the new version");
}

#[test]
fn imperceptible_delay_is_tolerated() {
    let took = |micros| {
        let mut counts = Counts::default();
        counts.latency.add(Histogram::bucket(Duration::from_micros(micros)), 1_000);
        counts
    };
    let found = |stable, new| found_after(Metric::Latency, &took(stable), &took(new));
    assert_eq!(found(200, 1_000), None, "the new task is on another node");
    assert!(found(200, 1_400).is_some_and(|seconds| seconds <= 60));
}

// req: C20, D36
#[test]
fn latency_is_compared_with_that_of_the_stable_version() {
    // Most responses are fast, with a long tail. Those above the quantile `from` take `times` as
    // long.
    let took = |times: f64, from: f64| {
        let mut counts = Counts::default();
        for request in 0..1_001 {
            let rank = (f64::from(request) + 0.5) / 1_001.0;
            let ms = 10.0 - 50.0 * (1.0 - rank).ln();
            let ms = if rank > from { ms * times } else { ms };
            counts.latency.record(Duration::from_secs_f64(ms / 1_000.0));
        }
        counts
    };
    let found = |times, from| found_after(Metric::Latency, &took(1.0, 0.0), &took(times, from));
    assert_eq!(found(1.05, 0.0), None);
    assert!(found(1.2, 0.0).is_some_and(|seconds| seconds <= 300), "all are 20 % slower");
    assert!(found(1.2, 0.9).is_some_and(|seconds| seconds <= 300), "only the slowest tenth is");
}

#[test]
fn a_reason_has_the_numbers_of_both_versions() {
    let tasks = tasks(1..2, 2..3);
    let mut judge = Judge::new(Metric::Errors, None, &traffic(&tasks));
    let counts = report([(1, failed(2, 1900)), (102, failed(50, 100))]);
    let finding = (1..=4).find_map(|_| judge.add(&traffic(&tasks), std::slice::from_ref(&counts)));
    assert_eq!(
        finding.unwrap().to_string(),
        "200 of the last 400 requests to the new version failed, and 8 of 7600 to the stable version"
    );
}

#[test]
fn latency_reason_has_the_thresholds_of_both_versions() {
    let took = |ms, count| {
        let mut counts = Counts::default();
        counts.latency.add(Histogram::bucket(Duration::from_millis(ms)), count);
        counts
    };
    let tasks = tasks(1..2, 1..2);
    let mut judge = judge_after(Metric::Latency, (1, took(100, 1000)), &traffic(&tasks));
    let counts = report([(1, took(100, 1000)), (101, took(300, 50))]);
    let finding = (1..=4).find_map(|_| judge.add(&traffic(&tasks), std::slice::from_ref(&counts)));
    assert_eq!(
        finding.unwrap().to_string(),
        "200 of the last 200 requests to the new version took over 110ms, and 0 of 4000 to the stable \
         version took over 101ms"
    );
}

#[test]
fn history_is_the_baseline_without_a_stable_task() {
    let new = tasks(0..0, 1..2);
    let past = recorded(&[0]);
    let start = || judge_with(&past, &traffic(&new));
    let add = |judge: &mut Judge, bad| {
        let counts = report([(101, failed(bad, 100))]);
        judge.add(&traffic(&new), &[counts])
    };

    let mut judge = start();
    let finding = (1..=4).find_map(|_| add(&mut judge, 100)).unwrap();
    assert_eq!(
        finding.to_string(),
        "400 of the last 400 requests to the new version failed, while up to 0.5% would be normal \
         for the stable one"
    );

    let mut judge = start();
    assert!((1..=30).all(|_| add(&mut judge, 0).is_none()), "all is well for 60s");
    assert!((1..=10).any(|_| add(&mut judge, 100).is_some()), "a later fault is found too");
}

#[test]
fn redirects_that_turn_into_404s_are_found() {
    let only = |outcome| {
        let mut counts = Counts::default();
        counts.add(outcome, 20);
        counts
    };
    let (redirects, missing) = (only(RequestOutcome::Redirect), only(RequestOutcome::ClientError));
    assert!(
        found_after(Metric::Unsuccessful, &redirects, &missing)
            .is_some_and(|seconds| seconds <= 60)
    );
    assert_eq!(found_after(Metric::Unsuccessful, &redirects, &redirects), None);
}
