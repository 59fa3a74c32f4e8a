//! One random history with several managers: user actions, and faults in managers, agents and
//! disks.

use crate::history::{self, Op, live, one_of, secs};
use std::time::Duration;
use warren_core::spec::{Order, Quantity, UpdateSettings};
use warren_core::split_mix::SplitMix;
use warren_sim::{ClusterFault, FaultTrigger};

/// The number of managers for a seed: `WARREN_SIM_MANAGERS` if it's set, otherwise three, or five
/// for one in five seeds.
pub(crate) fn managers(seed: u64) -> usize {
    let said = std::env::var("WARREN_SIM_MANAGERS").ok().and_then(|text| text.parse().ok());
    let drawn = if seed.is_multiple_of(5) { 5 } else { 3 };
    said.unwrap_or(drawn)
}

/// Generates the history for a seed.
pub(crate) fn draw(seed: u64) -> Vec<Op> {
    let mut rng = SplitMix::new(seed ^ 0x3a9e5);
    let replicas = u32::try_from(rng.between(1, 5)).unwrap();
    let update = Box::new(history::settings(&mut rng));
    let mut all = vec![Op::Create { replicas, update }];
    if !rng.one_in(5) {
        all.push(wait(&mut rng, 5_000, 20_000));
    }
    for _ in 0..rng.between(1, 6) {
        all.push(draw_op(&mut rng));
        // As long as it takes to place tasks, to shift traffic, or to drain.
        let longest = one_of(&mut rng, &[100, 1_000, 5_000, 15_000]);
        all.push(wait(&mut rng, 5, longest));
        // Faults often come in bursts.
        for _ in 0..rng.between(1, 3) {
            all.push(Op::Inject(draw_fault(&mut rng)));
            let longest = one_of(&mut rng, &[20, 600, 3_000]);
            all.push(wait(&mut rng, 5, longest));
        }
        if !rng.one_in(3) {
            all.push(wait(&mut rng, 1_000, 25_000));
        }
    }
    all
}

fn wait(rng: &mut SplitMix, low: u64, high: u64) -> Op {
    Op::Wait(Duration::from_millis(rng.between(low, high)))
}

/// The operations of a single-manager history, with more updates.
fn draw_op(rng: &mut SplitMix) -> Op {
    if rng.one_in(2) {
        let update = rng.one_in(2).then(|| Box::new(history::settings(rng)));
        return Op::Update { image: rng.between(1, 4), update };
    }
    history::op(rng)
}

/// Half of the faults are timed to hit critical moments.
fn draw_fault(rng: &mut SplitMix) -> ClusterFault {
    let fault = draw_plain(rng);
    if rng.one_in(2) {
        return fault;
    }
    let triggers = [
        FaultTrigger::Drain,
        FaultTrigger::Drain,
        FaultTrigger::Stop,
        FaultTrigger::Place,
        FaultTrigger::Move,
    ];
    ClusterFault::On { trigger: one_of(rng, &triggers), fault: Box::new(fault) }
}

pub(crate) fn draw_plain(rng: &mut SplitMix) -> ClusterFault {
    let number = |rng: &mut SplitMix| usize::try_from(rng.between(0, 4)).unwrap();
    let leader = rng.one_in(2);
    let nth = number(rng);
    let manager = (!leader).then_some(nth);
    let node = number(rng);
    let back = Duration::from_millis(rng.between(200, 15_000));
    match rng.between(0, 99) {
        0..18 => ClusterFault::Crash { manager, torn: rng.one_in(2), back },
        18..30 => ClusterFault::PowerLoss { manager, back },
        30..35 => ClusterFault::CrashAll { back },
        35..50 => ClusterFault::Isolate { manager, length: back },
        50..56 => ClusterFault::TransferLeadership,
        56..66 => ClusterFault::StallDisk { manager, length: back / 2 },
        66..74 => ClusterFault::LoseAnswers(u32::try_from(rng.between(1, 4)).unwrap()),
        74..84 => ClusterFault::LoseMessages { node, up: rng.one_in(2), down: rng.one_in(2) },
        84..88 => ClusterFault::Disconnect { node, manager, length: back },
        88..92 => ClusterFault::DelayTraffic { node, length: back * 2 },
        _ => ClusterFault::NodeLoss { node, power: rng.one_in(2), length: Some(back) },
    }
}

/// A running service, an update to it, and faults that its first drain triggers.
fn drained_into(update: UpdateSettings, faults: Vec<ClusterFault>) -> Vec<Op> {
    let delayed = |fault| ClusterFault::On { trigger: FaultTrigger::Drain, fault: Box::new(fault) };
    let mut all = vec![Op::Create { replicas: 4, update: Box::new(update) }, Op::Wait(secs(20))];
    all.extend(faults.into_iter().map(delayed).map(Op::Inject));
    all.push(Op::Update { image: 2, update: None });
    all.push(Op::Wait(secs(40)));
    all
}

fn assert_invariants_hold(ops: &[Op]) {
    for seed in 1..=20 {
        let ended = live(managers(seed), seed, ops);
        assert_eq!(ended.broken, None, "in the history of {seed}: {}", ended.tale.join("\n"));
    }
}

/// Regression test with three managers: the leader's machine was lost while tasks were draining.
/// The next leader, still waiting to hear from the lost node, stopped them before it had told any
/// resolver.
#[test]
fn tasks_draining_during_failover_stop_only_once_resolvers_know() {
    let update = UpdateSettings { min_ready: secs(1), ..UpdateSettings::default() };
    let lost = ClusterFault::PowerLoss { manager: None, back: secs(15) };
    assert_invariants_hold(&drained_into(update, vec![lost]));
}

/// Found by seed 163: a rollout had just started when all managers and one machine went down. The
/// next leader assumed that the long-TTL answers from before the rollout had expired, although
/// resolvers only learned of the rollout from that leader.
#[test]
fn long_ttl_applies_until_a_new_leader_has_published_the_rollout() {
    let update = UpdateSettings {
        order: Order::StopFirst,
        max_surge: Quantity::Count(0),
        max_unavailable: Quantity::Count(1),
        min_ready: secs(1),
        ..UpdateSettings::default()
    };
    let lost = ClusterFault::NodeLoss { node: 1, power: true, length: Some(secs(25)) };
    let crash = ClusterFault::CrashAll { back: secs(1) };
    assert_invariants_hold(&drained_into(update, vec![lost, crash]));
}

/// A heartbeat acknowledgement doesn't renew the traffic lease of a node whose view is behind. Its
/// resolver is then cut off, so tasks don't have to wait for it forever.
#[test]
fn node_with_delayed_traffic_views_loses_its_traffic_lease() {
    let update = UpdateSettings { min_ready: secs(1), ..UpdateSettings::default() };
    let mut all = drained_into(update, Vec::new());
    all.insert(2, Op::Inject(ClusterFault::DelayTraffic { node: 1, length: secs(40) }));
    assert_invariants_hold(&all);
}

/// A node that was presumed lost returns after its tasks were replaced, while they're still in DNS
/// caches.
#[test]
fn tasks_of_a_returning_node_keep_running_until_dns_caches_expire() {
    for length in [10, 12, 20] {
        let update = Box::new(UpdateSettings::default());
        assert_invariants_hold(&[
            Op::Create { replicas: 4, update },
            Op::Wait(secs(20)),
            Op::Inject(ClusterFault::NodeLoss {
                node: 1,
                power: false,
                length: Some(secs(length)),
            }),
            Op::Wait(secs(40)),
        ]);
    }
}
