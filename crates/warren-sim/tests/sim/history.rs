//! One random history of user actions and faults, generated from a seed.

use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::{Command, RolloutAction};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::objects::event::Event;
use warren_core::objects::node::Availability;
use warren_core::objects::service::{Actor, Freeze, Service};
use warren_core::rollout::{Back, Outcome, Promotion, Rollout, RolloutEvent, Trigger};
use warren_core::spec::{
    Advance, ApprovalRule, FailureAction, Hook, HookPoint, HookUrl, Image, Mode, OnUpdate, Order,
    Quantity, ServiceName, ServiceSpec, Step, Strategy, UpdateSettings,
};
use warren_core::split_mix::SplitMix;
use warren_core::units::{MilliCpu, Weight};
use warren_sim::{Behaviour, Cluster, ClusterFault, Disturbance, Fault};

/// What each task of `web` reserves. Without [`Op::Fill`], one node has room for all of them.
const CPUS_PER_TASK: u32 = 4;

/// One operation in a history.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Create {
        replicas: u32,
        update: Box<UpdateSettings>,
    },
    /// A new image. Without new settings, the old ones stay.
    Update {
        image: u64,
        update: Option<Box<UpdateSettings>>,
    },
    Rollback {
        to: Option<u32>,
        gradual: bool,
    },
    Declare(Advance),
    Pause,
    Resume,
    Promote(Promotion),
    Retry,
    Approve,
    Scale(u32),
    Restart,
    Freeze(bool),
    Delete,
    Drain(u32, bool),
    Kill(u64),
    Behave(u64, Behaviour),
    Turn(u64, Behaviour),
    /// One of the running tasks gets a fault of its own.
    Sicken(u64, Behaviour),
    /// Another service reserves this many of each node's 64 CPUs. Each task of `web` reserves
    /// [`CPUS_PER_TASK`].
    Fill(u32),
    Fault(Fault),
    Inject(ClusterFault),
    Return,
    Replay(u64),
    Snapshot,
    Wait(Duration),
}

pub(crate) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) fn one_of<T: Clone>(rng: &mut SplitMix, of: &[T]) -> T {
    of[usize::try_from(rng.between(0, of.len() as u64 - 1)).unwrap()].clone()
}

/// Generates the history for a seed.
pub(crate) fn draw(seed: u64) -> Vec<Op> {
    let mut rng = SplitMix::new(seed);
    let replicas = u32::try_from(rng.between(1, 5)).unwrap();
    let update = Box::new(settings(&mut rng));
    let mut ops = vec![Op::Create { replicas, update }];
    if !rng.one_in(5) {
        ops.push(Op::Wait(secs(rng.between(5, 40))));
    }
    for _ in 0..rng.between(2, 18) {
        ops.push(op(&mut rng));
        if !rng.one_in(4) {
            let longest = one_of(&mut rng, &[300, 2_000, 10_000, 30_000]);
            ops.push(Op::Wait(Duration::from_millis(rng.between(10, longest))));
        }
    }
    add_trouble(&mut rng, &mut ops);
    if rng.one_in(3) {
        add_outage(&mut rng, &mut ops);
    }
    ops
}

/// Generates a history in which every version is healthy, and only the infrastructure fails.
pub(crate) fn draw_healthy(seed: u64) -> Vec<Op> {
    let mut ops = draw(seed);
    ops.retain(|op| !op.harms_the_app());

    let mut rng = SplitMix::new(!seed);
    for _ in 0..rng.between(1, 3) {
        add_outage(&mut rng, &mut ops);
    }
    ops
}

impl Op {
    /// Whether this gives Warren a reason to find fault with a version.
    fn harms_the_app(&self) -> bool {
        matches!(
            self,
            Self::Kill(_)
                | Self::Behave(..)
                | Self::Turn(..)
                | Self::Sicken(..)
                | Self::Fault(Fault::Behave { .. } | Fault::Answer { .. } | Fault::Metric { .. })
        )
    }
}

/// Adds a restart of a node's runtime, or a reboot. Some outlast the deadlines of [`settings`].
fn add_outage(rng: &mut SplitMix, ops: &mut Vec<Op>) {
    let disturbance = Disturbance {
        node: Some(format!("node-{}", rng.between(1, 3))),
        at: secs(rng.between(0, 10)),
        length: Some(secs(one_of(rng, &[1, 5, 30, 90]))),
    };
    let fault = if rng.one_in(3) {
        Fault::NodeLoss(disturbance)
    } else {
        Fault::RuntimeOutage(disturbance)
    };

    let position = usize::try_from(rng.between(1, ops.len() as u64)).unwrap();
    ops.insert(position, Op::Fault(fault));
    ops.push(Op::Wait(secs(10)));
}

/// Adds sick tasks, failing requests and full nodes to half of the histories, and time for them to
/// do harm.
fn add_trouble(rng: &mut SplitMix, ops: &mut Vec<Op>) {
    if rng.one_in(2) {
        return;
    }

    for _ in 0..rng.between(1, 3) {
        let trouble = match rng.between(0, 4) {
            0 | 1 => Op::Sicken(rng.draw(), Behaviour::NeverReady),
            2 => Op::Sicken(rng.draw(), behaviour(rng)),
            3 => Op::Fault(format!("errors:v{}=100%", rng.between(1, 3)).parse().unwrap()),
            _ => Op::Fill(one_of(rng, &[40, 50, 56])),
        };
        let position = usize::try_from(rng.between(1, ops.len() as u64)).unwrap();
        ops.insert(position, trouble);
    }
    ops.push(Op::Wait(secs(90)));
}

pub(crate) fn op(rng: &mut SplitMix) -> Op {
    match rng.between(0, 99) {
        0..5 => Op::Declare(
            one_of(rng, &["preview", "preview", "30%", "switched", "finished"]).parse().unwrap(),
        ),
        5..24 => {
            let new = rng.one_in(2);
            let update = new.then(|| Box::new(settings(rng)));
            Op::Update { image: rng.between(1, 4), update }
        }
        24..34 => Op::Rollback {
            to: rng.one_in(4).then(|| u32::try_from(rng.between(1, 4)).unwrap()),
            gradual: rng.one_in(3),
        },
        34..37 => Op::Pause,
        37..40 => Op::Resume,
        40..46 => {
            let to = Weight::from_per_mille(u16::try_from(rng.between(1, 1000)).unwrap());
            Op::Promote(one_of(
                rng,
                &[Promotion::Next, Promotion::Full, Promotion::To(to.unwrap())],
            ))
        }
        46..49 => Op::Retry,
        49..52 => Op::Approve,
        52..57 => Op::Scale(u32::try_from(rng.between(0, 6)).unwrap()),
        57..58 => Op::Restart,
        58..61 => Op::Freeze(rng.one_in(2)),
        61..62 => Op::Delete,
        62..65 => Op::Drain(u32::try_from(rng.between(1, 3)).unwrap(), rng.one_in(2)),
        65..69 => Op::Kill(rng.draw()),
        69..76 => Op::Behave(rng.between(1, 4), behaviour(rng)),
        76..79 => Op::Turn(rng.between(1, 4), behaviour(rng)),
        79..88 => Op::Fault(fault(rng)),
        88..90 => Op::Return,
        90..95 => Op::Replay(rng.draw()),
        95..97 => Op::Inject(ClusterFault::LoseAnswers(u32::try_from(rng.between(1, 3)).unwrap())),
        _ => Op::Snapshot,
    }
}

pub(crate) fn behaviour(rng: &mut SplitMix) -> Behaviour {
    one_of(
        rng,
        &[
            Behaviour::Healthy,
            Behaviour::Crash { after: secs(1) },
            Behaviour::Crash { after: secs(7) },
            Behaviour::NeverReady,
            Behaviour::Slow { by: secs(10) },
            Behaviour::Flap { every: secs(2) },
            Behaviour::NoImage,
        ],
    )
}

fn fault(rng: &mut SplitMix) -> Fault {
    let node = Some(format!("node-{}", rng.between(1, 3)));
    let length = rng.one_in(2).then(|| secs(rng.between(1, 20)));
    let disturbance = Disturbance { node, at: Duration::ZERO, length };
    match rng.between(0, 9) {
        0..3 => Fault::NodeLoss(disturbance),
        3..6 => Fault::Partition(disturbance),
        6..8 => Fault::LeaderChange { at: Duration::from_millis(rng.between(0, 3_000)) },
        8 => Fault::QuorumLoss { at: Duration::ZERO, length: secs(rng.between(2, 30)) },
        _ => Fault::HookFails { url: "gate".to_owned() },
    }
}

pub(crate) fn settings(rng: &mut SplitMix) -> UpdateSettings {
    let strategy = one_of(
        rng,
        &[
            Strategy::Rolling,
            Strategy::Rolling,
            Strategy::Canary,
            Strategy::Canary,
            Strategy::BlueGreen,
            Strategy::Recreate,
        ],
    );
    let rule = ApprovalRule { roles: Vec::new(), min: 1 };
    let mut weights: Vec<_> =
        (0..rng.between(0, 3)).map(|_| u16::try_from(rng.between(0, 100) * 10).unwrap()).collect();
    weights.sort_unstable();
    weights.dedup();
    let step = |rng: &mut SplitMix, weight| Step {
        approve: rng.one_in(6).then(|| rule.clone()),
        scale: rng.one_in(6).then_some(Quantity::Percent(50)),
        ..Step::weight(Weight::from_per_mille(weight).unwrap(), secs(rng.between(0, 8)))
    };
    let steps: Vec<_> = if strategy == Strategy::Canary && weights.is_empty() {
        [200, 1000].map(|weight| step(rng, weight)).into()
    } else {
        weights.into_iter().map(|weight| step(rng, weight)).collect()
    };
    let hook = || Hook::new(HookPoint::PrePromote, HookUrl::parse("http://gate/").unwrap());
    let unavailable = u32::try_from(rng.between(0, 2)).unwrap();
    let surge = u32::try_from(rng.between(u64::from(unavailable == 0), 2)).unwrap();
    UpdateSettings {
        strategy,
        steps,
        parallelism: u32::try_from(rng.between(0, 2)).unwrap(),
        delay: secs(one_of(rng, &[0, 0, 3])),
        order: one_of(rng, &[Order::StartFirst, Order::StartFirst, Order::StopFirst]),
        max_surge: Quantity::Count(surge),
        max_unavailable: Quantity::Count(unavailable),
        min_ready: secs(rng.between(0, 5)),
        healthy_deadline: secs(20),
        progress_deadline: secs(45),
        failure_action: one_of(
            rng,
            &[
                FailureAction::Rollback,
                FailureAction::Rollback,
                FailureAction::Rollback,
                FailureAction::Pause,
                FailureAction::Continue,
            ],
        ),
        max_failure_percent: one_of(rng, &[0, 0, 0, 40]),
        on_update: one_of(
            rng,
            &[OnUpdate::Replace, OnUpdate::Replace, OnUpdate::Queue, OnUpdate::Reject],
        ),
        monitor: rng.one_in(2).then(|| secs(rng.between(0, 10))),
        standby: secs(rng.between(0, 10)),
        scale_down_delay: secs(rng.between(0, 6)),
        drain: secs(one_of(rng, &[0, 0, 2])),
        approve: rng.one_in(12).then(|| rule.clone()),
        hooks: if rng.one_in(5) { vec![hook()] } else { Vec::new() },
        ..UpdateSettings::default()
    }
}

/// How a history ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// The violated invariant, if any.
    pub(crate) broken: Option<String>,
    /// Entries that were applied or rejected.
    pub(crate) steps: u64,
    /// The events, if an invariant was violated.
    pub(crate) tale: Vec<String>,
}

/// Runs a history, lets the cluster settle without faults, and checks the final conditions.
pub(crate) fn live(managers: usize, seed: u64, ops: &[Op]) -> Ended {
    let mut cluster = Cluster::with_managers(managers, 3, seed ^ 0x5eed);
    // Each request takes time to simulate. These are enough for the judges.
    cluster.set_requests(10.0);
    for op in ops {
        perform(&mut cluster, op);
        if cluster.broken().is_some() {
            break;
        }
    }
    let broken = cluster.broken().map(ToString::to_string);
    let mut broken = broken.or_else(|| settle(&mut cluster).err());
    if broken.is_none() && !ops.iter().any(Op::harms_the_app) {
        broken = find_blame(&cluster);
    }

    let tell = |event: &Arc<Event>| format!("{:>9} {}", event.at.to_string(), event.kind);
    let tale =
        if broken.is_some() { cluster.state().events().map(tell).collect() } else { Vec::new() };
    Ended { broken, steps: cluster.steps(), tale }
}

/// Describes the first time that Warren found fault with a version. A missed progress deadline
/// isn't that: it also follows if no node has room.
pub(crate) fn find_blame(cluster: &Cluster) -> Option<String> {
    let services = cluster.state().services();
    for rollout in services.flat_map(|service| service.past.iter().chain(&service.rollout)) {
        for entry in &rollout.timeline {
            let blames = matches!(
                entry.what,
                RolloutEvent::SlotFailed { .. }
                    | RolloutEvent::Aborted {
                        trigger: Trigger::StartFailed
                            | Trigger::Crashed
                            | Trigger::OutOfMemory
                            | Trigger::ClosedPort
                            | Trigger::HealthCheck
                            | Trigger::SmokeTest
                            | Trigger::ErrorRate
                            | Trigger::Latency,
                        ..
                    }
            );
            if blames {
                let text = entry.what.text(rollout.from, rollout.to);
                return Some(format!("the infrastructure never fails a healthy release: {text}"));
            }
        }
    }
    None
}

fn web(cluster: &Cluster) -> Option<Arc<Service>> {
    cluster.state().services().find(|service| service.spec.name.as_str() != "filler").cloned()
}

pub(crate) fn by() -> Actor {
    Actor::named("ann")
}

pub(crate) fn perform(cluster: &mut Cluster, op: &Op) {
    let revision = |nth: &u64| RevisionNumber(u32::try_from(*nth).unwrap());
    let nth = |nth: &u64| usize::try_from(nth % 1_000).unwrap();
    match op {
        Op::Wait(span) => cluster.advance(*span),
        Op::Create { replicas, update } => cluster.submit(create(*replicas, update)),
        Op::Kill(number) => {
            let live: Vec<TaskId> = cluster.state().tasks().map(|task| task.id).collect();
            if !live.is_empty() {
                cluster.kill(live[nth(number) % live.len()]);
            }
        }
        Op::Behave(number, how) => {
            // Nothing replaces a flapping task, so it would go on while its revision counts as
            // healthy.
            if matches!(cluster.behaviour(revision(number)), Behaviour::Flap { .. }) {
                cluster.set_behaviour(revision(number), *how);
            }
            let fault = Fault::Behave { revision: revision(number), how: *how, percent: 100 };
            cluster.disturb(&fault).unwrap();
        }
        Op::Turn(number, how) => cluster.set_behaviour(revision(number), *how),
        Op::Sicken(number, how) => {
            let tasks = web(cluster).map(|web| cluster.state().tasks_of(web.id));
            let running = tasks.into_iter().flatten().filter(|task| task.is_routable());
            let running: Vec<TaskId> = running.map(|task| task.id).collect();
            if !running.is_empty() {
                cluster.sicken(running[nth(number) % running.len()], *how);
            }
        }
        Op::Fill(cpus) => cluster.submit(create_filler(*cpus)),
        Op::Fault(fault) => cluster.disturb(fault).unwrap(),
        Op::Inject(fault) => cluster.inject(fault),
        Op::Return => cluster.heal_nodes(),
        Op::Replay(number) => cluster.replay(nth(number)),
        Op::Snapshot => cluster.snapshot(|state| {
            let bytes = warren_core::codec::encode(state).unwrap();
            let restored: State = warren_core::codec::decode(&bytes).unwrap();
            assert_eq!(&restored, state, "a snapshot holds everything");
            restored
        }),
        Op::Drain(node, drain) => {
            let nodes: Vec<NodeId> = cluster.state().nodes().map(|node| node.id).collect();
            let within = (*drain && *node == 2).then_some(secs(20));
            let node = nodes[*node as usize - 1];
            let availability = if *drain { Availability::Drain } else { Availability::Active };
            let command = Command::SetAvailability { node, availability, within, by: by() };
            cluster.submit(crate::releases::accepting("stops-service", command));
        }
        other => {
            let freeze = cluster.state().freeze().cloned();
            let asked = web(cluster).and_then(|web| command(&web, freeze.as_ref(), other));
            if let Some(command) = asked {
                cluster.submit(command);
            }
        }
    }
}

/// A service with `replicas` tasks. With one or three, it has a published port, so the requests to
/// new versions are analysed.
pub(crate) fn create(replicas: u32, update: &UpdateSettings) -> Command {
    let is_published = matches!(replicas, 1 | 3);
    let publish = if is_published { vec!["8080:80".parse().unwrap()] } else { Vec::new() };
    let (name, image) = (ServiceName::parse("web").unwrap(), Image::parse("web:1").unwrap());
    let (mode, update) = (Mode::Replicated { replicas }, update.clone());
    let mut spec = ServiceSpec { mode, update, publish, ..ServiceSpec::new(name, image) };
    spec.template.resources.reserve_cpus = Some(MilliCpu(CPUS_PER_TASK * 1000));
    Command::CreateService { spec: Box::new(spec.checked().unwrap()), by: by() }
}

fn create_filler(cpus: u32) -> Command {
    let name = ServiceName::parse("filler").unwrap();
    let mut spec = ServiceSpec::new(name, Image::parse("filler:1").unwrap());
    spec.mode = Mode::Replicated { replicas: 3 };
    spec.template.resources.reserve_cpus = Some(MilliCpu(cpus * 1000));
    Command::CreateService { spec: Box::new(spec.checked().unwrap()), by: by() }
}

pub(crate) fn command(service: &Service, freeze: Option<&Freeze>, op: &Op) -> Option<Command> {
    let id = service.id;
    let steer = |steer| Command::SteerRollout { service: id, rollout: None, steer, by: by() };
    let update_to = |spec: ServiceSpec| {
        let (spec, expect, cause) =
            (Box::new(spec.checked().ok()?), service.generation, "a change".to_owned());
        Some(Command::UpdateService { service: id, expect, spec, by: by(), cause })
    };
    Some(match op {
        Op::Update { image, update } => {
            let mut spec = service.spec.clone();
            spec.template.image = Image::parse(&format!("web:{image}")).unwrap();
            if let Some(update) = update {
                spec.update = update.as_ref().clone();
            }
            update_to(spec)?
        }
        Op::Declare(advance) => {
            update_to(ServiceSpec { advance: *advance, ..service.spec.clone() })?
        }
        Op::Rollback { to, gradual } => Command::RollbackService {
            service: id,
            rollout: None,
            to: to.map(RevisionNumber),
            back: if *gradual { Back::Gradual } else { Back::Immediate },
            by: by(),
            reason: String::new(),
        },
        Op::Pause => steer(RolloutAction::Pause { reason: "wait".to_owned() }),
        Op::Resume => steer(RolloutAction::Resume { reason: String::new() }),
        Op::Promote(how) => {
            steer(RolloutAction::Promote { how: *how, step: None, reason: String::new() })
        }
        Op::Retry => steer(RolloutAction::Retry { reason: String::new() }),
        Op::Approve => {
            steer(RolloutAction::Approve { roles: Vec::new(), comment: String::new(), step: None })
        }
        Op::Scale(replicas) => {
            Command::ScaleService { service: id, expect: None, replicas: *replicas, by: by() }
        }
        Op::Restart => Command::RestartService { service: id, by: by() },
        Op::Freeze(on) => {
            let reason = on.then(|| "holidays".to_owned());
            let seen = freeze.cloned();
            Command::SetFreeze { service: None, reason, by: by(), seen }
        }
        Op::Delete => Command::DeleteService { service: id, by: by() },
        _ => return None,
    })
}

/// Ends all faults and gives rollouts the user input that they wait for. Checks L1 and L2 (every
/// rollout terminates) and I17 (nothing is then left to plan, and the cluster has converged).
pub(crate) fn settle(cluster: &mut Cluster) -> Result<(), String> {
    cluster.heal();
    cluster.cure_tasks();
    if let Some(filler) = cluster.state().service_named(&ServiceName::parse("filler").unwrap()) {
        cluster.submit(Command::DeleteService { service: filler.id, by: by() });
    }
    cluster.advance(secs(30));
    let nodes: Vec<NodeId> = cluster.state().nodes().map(|node| node.id).collect();
    for node in nodes {
        let availability = Availability::Active;
        cluster.submit(Command::SetAvailability { node, availability, within: None, by: by() });
    }
    // The stable revision is made healthy; later ones stay as the history left them.
    let stable = web(cluster).and_then(|service| service.stable.or(Some(service.current)));
    if let Some(stable) = stable {
        cluster.set_behaviour(stable, Behaviour::Healthy);
    }
    let seen = cluster.state().freeze().cloned();
    cluster.submit(Command::SetFreeze { service: None, reason: None, by: by(), seen });
    for round in 0..60 {
        let live = web(cluster).and_then(|web| web.rollout.clone().zip(Some(web)));
        if let Some(command) = live.and_then(|(live, web)| user_action(&live, &web, round)) {
            cluster.submit(command);
        }
        cluster.advance(secs(20));
        if let Some(broken) = cluster.broken() {
            return Err(broken.to_string());
        }
        if is_done(cluster) {
            break;
        }
    }
    cluster.advance(secs(5));
    ended_well(cluster)?;
    if is_calm(cluster) { cluster.converged() } else { Ok(()) }
}

/// The user's action for a rollout that's waiting for one. Rollouts that never finish on their own
/// are rolled back.
pub(crate) fn user_action(live: &Rollout, service: &Service, round: u32) -> Option<Command> {
    let steer =
        |steer| Some(Command::SteerRollout { service: service.id, rollout: None, steer, by: by() });
    if live.phase.is_back() && !live.is_held_for_data() {
        return None;
    }
    let failed = live.is_paused_by_failure() || live.is_held_for_data();
    if live.from.is_some() && (round >= 20 || failed) {
        let (service, back) = (service.id, Back::Immediate);
        let reason = String::new();
        let rollback =
            Command::RollbackService { service, rollout: None, to: None, back, by: by(), reason };
        let hazards = ["older-image", "interrupts-migration"].map(|name| name.parse().unwrap());
        return Some(rollback.accepting(hazards.into_iter().collect()));
    }
    if service.spec.advance != Advance::Finished {
        return command(service, None, &Op::Declare(Advance::Finished));
    }
    if !live.pauses.is_empty() {
        return steer(RolloutAction::Resume { reason: String::new() });
    }
    live.approval_wanted()?;
    steer(RolloutAction::Approve { roles: Vec::new(), comment: String::new(), step: None })
}

fn is_done(cluster: &Cluster) -> bool {
    let released =
        web(cluster).is_none_or(|service| service.rollout.is_none() && service.queued.is_none());
    let settled = cluster.report().services.values().all(|report| report.waits.is_empty());
    released && settled
}

/// Whether the wanted revisions are healthy, so that nothing more happens on its own.
fn is_calm(cluster: &Cluster) -> bool {
    let behaves = |revision| cluster.behaviour(revision);
    let well = |how| matches!(how, Behaviour::Healthy | Behaviour::Slow { .. });
    cluster.state().services().all(|service| well(behaves(service.current)))
}

/// Checks that every rollout has ended, and that healthy revisions are running.
fn ended_well(cluster: &Cluster) -> Result<(), String> {
    let Some(service) = web(cluster) else { return Ok(()) };
    let report = cluster.report().services.get(&service.id).cloned().unwrap_or_default();
    let words: Vec<_> = report.waits.iter().map(|wait| wait.reason.to_string()).collect();
    let waits = words.join("; ");
    if service.deleting {
        return Err(format!("a deleted service is still there: {waits}"));
    }
    let behaves = cluster.behaviour(service.current);
    if let Some(live) = &service.rollout {
        if behaves != Behaviour::Healthy && live.from.is_none() {
            return Ok(());
        }
        let (id, phase) = (live.id, live.phase);
        return Err(format!("L1, L2: {id} does not end, it is {phase}: {waits}"));
    }
    let well = behaves == Behaviour::Healthy || matches!(behaves, Behaviour::Slow { .. });
    if well && (report.ready != report.desired || !report.waits.is_empty()) {
        return Err(format!(
            "{} of {} tasks are ready in the end: {waits}",
            report.ready, report.desired
        ));
    }
    if well && service.stable != Some(service.current) {
        return Err(format!("{} runs and was never accepted", service.current));
    }
    let lasts = service.past.last().and_then(|last| last.end.as_ref()).map(|end| end.outcome);
    if lasts == Some(Outcome::RolledBack) && service.stable != Some(service.current) {
        return Err("a rollout was rolled back and its revision is still wanted".to_owned());
    }
    Ok(())
}
