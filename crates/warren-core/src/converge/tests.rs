//! Whatever happens to its containers, a node converges on its assignments and then goes idle.

use super::*;
use crate::id::Slot;
use crate::smoke::Trial;
use crate::spec::{
    HealthCheck, Image, Mount, MountKind, Port, PortName, Probe, Protocol, RestartCondition,
    RestartPolicy, ServiceName, Template, VolumeName,
};
use crate::timings::LEASES;
use proptest::prelude::*;
use std::net::Ipv4Addr;
use std::time::Duration;

const TASKS: u64 = 6;
const ATTEMPTS: u32 = 3;

fn assignment(task: u64) -> Assignment {
    Assignment {
        is_scoped: false,
        app_names: [].into(),
        smoke: Default::default(),
        next_image: None,
        watches_mounts: false,
        task: TaskId(task),
        service: ServiceId(1),
        name: ServiceName::parse("web").unwrap(),
        slot: Slot(1),
        revision: RevisionNumber(1),
        template: Template::new(Image::parse("web:v1").unwrap()),
        restart: RestartPolicy {
            attempts: ATTEMPTS,
            window: Duration::from_hours(1),
            ..RestartPolicy::default()
        },
        healthy_deadline: std::time::Duration::from_secs(30),
        address: Ipv4Addr::new(10, 0, 0, 2),
        want: Want::Run,
        run: None,
        existing: Vec::new(),
        copies: [].into(),
    }
}

/// A node: its assignments, an in-memory runtime and the agent's state.
struct Node {
    assignments: Assignments,
    containers: Vec<Container>,
    memories: BTreeMap<TaskId, TaskState>,
    busy: BTreeSet<TaskId>,
    sweep: OrphanPolicy,
    lease: Duration,
    now: Tick,
    wall: u64,
    /// While this is set, steps fail with this kind of failure.
    broken: Option<FailureKind>,
    /// The health check that the image defines.
    image_health: Option<HealthCheck>,
    starts: BTreeMap<TaskId, u32>,
    phases: BTreeMap<TaskId, TaskPhase>,
}

impl Node {
    fn new(tasks: impl IntoIterator<Item = u64>) -> Self {
        Self {
            assignments: tasks.into_iter().map(|id| (TaskId(id), assignment(id))).collect(),
            containers: Vec::new(),
            memories: BTreeMap::new(),
            busy: BTreeSet::new(),
            sweep: OrphanPolicy::AtMost(Some(u32::MAX)),
            lease: LEASES.lease,
            now: Tick::from_ms(1),
            wall: 0,
            broken: None,
            image_health: None,
            starts: BTreeMap::new(),
            phases: BTreeMap::new(),
        }
    }

    fn edit(&mut self, task: u64, change: impl FnOnce(&mut Assignment)) {
        if let Some(assignment) = self.assignments.get_mut(&TaskId(task)) {
            change(assignment);
        }
    }

    fn container(&mut self, task: u64) -> Option<&mut Container> {
        self.containers.iter_mut().find(|container| container.task == TaskId(task))
    }

    fn is_running(&self, task: u64) -> bool {
        self.containers.iter().any(|c| c.task == TaskId(task) && c.is_running())
    }

    fn converge(&mut self) -> ConvergeResult {
        let inputs = Inputs {
            assignments: &self.assignments,
            containers: &self.containers,
            busy: &self.busy,
            epoch: 1,
            sweep: self.sweep,
            lease: self.lease,
        };
        converge(inputs, &mut self.memories, self.now)
    }

    /// One round, with its jobs done or failed.
    fn round(&mut self) -> ConvergeResult {
        let round = self.converge();
        for (task, steps) in &round.jobs {
            self.job(*task, steps);
        }
        round
    }

    fn job(&mut self, task: TaskId, steps: &[RuntimeStep]) {
        for step in steps {
            self.memories.entry(task).or_default().begin(step);
            if let Some(kind) = self.broken.clone() {
                let failure = Failure { kind, message: "broken".to_owned() };
                return self
                    .memories
                    .entry(task)
                    .or_default()
                    .record_failure(step, failure, self.now);
            }
            self.step(task, step);
        }
        self.memories.entry(task).or_default().record_success();
    }

    fn step(&mut self, task: TaskId, step: &RuntimeStep) {
        self.wall += 1;
        let wall = self.wall;
        let listed = |key: &ContainerKey, node: &mut Self| {
            let index = node.containers.iter().position(|container| container.key == *key);
            index.expect("a step names a container that was listed")
        };
        match step {
            RuntimeStep::Fetch | RuntimeStep::ScanCreated | RuntimeStep::Scan(_) => {}
            RuntimeStep::Create => {
                let assignment = &self.assignments[&task];
                self.containers.push(Container {
                    age: std::time::Duration::ZERO,
                    oom_kills: 0,
                    key: ContainerKey(format!("c-{task}")),
                    task,
                    service: assignment.service,
                    revision: assignment.revision,
                    epoch: 1,
                    state: ContainerState::Created,
                    writable_volumes: assignment
                        .template
                        .writable_volumes(assignment.slot)
                        .collect(),
                    health: self.image_health.clone(),
                });
            }
            RuntimeStep::StartCreated => self.start(&ContainerKey(format!("c-{task}"))),
            RuntimeStep::Start(key) => self.start(key),
            RuntimeStep::Stop(key, _) | RuntimeStep::Kill(key) => {
                let index = listed(key, self);
                if self.containers[index].is_running() {
                    let exit = Exit {
                        at: wall,
                        code: Some(143),
                        out_of_memory: false,
                        interruption: None,
                    };
                    self.containers[index].state = ContainerState::Exited(exit);
                }
            }
            RuntimeStep::Remove(key) => {
                let index = listed(key, self);
                self.containers.remove(index);
            }
        }
    }

    fn start(&mut self, key: &ContainerKey) {
        let wall = self.wall;
        let found = self.containers.iter_mut().find(|container| container.key == *key);
        let container = found.expect("a step names a container that was listed");
        assert!(!container.is_running(), "a running container is never started");
        container.state = ContainerState::Running(wall);
        *self.starts.entry(container.task).or_default() += 1;
    }

    fn crash(&mut self, task: u64, code: i32) {
        self.wall += 1;
        let at = self.wall;
        if let Some(container) = self.container(task)
            && container.is_running()
        {
            let exit = Exit { at, code: Some(code), out_of_memory: false, interruption: None };
            container.state = ContainerState::Exited(exit);
        }
    }

    fn unhealthy(&mut self, task: u64) {
        if let Some(memory) = self.memories.get_mut(&TaskId(task))
            && let Some(run) = memory.run()
        {
            memory.record_check(run, Check::Health, false, "connection refused".to_owned());
        }
    }

    /// Runs rounds and advances time until there's nothing left to do or wait for.
    fn settle(&mut self) -> ConvergeResult {
        for _ in 0..200 {
            let round = self.round();
            match (round.jobs.is_empty(), round.wake_at) {
                (true, None) => return round,
                (true, Some(wake)) => self.now = wake,
                (false, _) => {}
            }
        }
        panic!("the node does not converge");
    }

    fn status(&mut self, task: u64) -> TaskStatus {
        self.converge().statuses[&TaskId(task)].clone()
    }
}

#[derive(Clone, Debug)]
enum Op {
    Crash(u64, i32),
    RemoveContainer(u64),
    Assign(u64),
    Want(u64, Want),
    Unassign(u64),
    Unhealthy(u64),
    RestartAgent,
    Break(Option<FailureKind>),
    Advance(u64),
    Round,
}

fn op() -> impl Strategy<Value = Op> {
    let task = 1..=TASKS;
    prop_oneof![
        (task.clone(), 0..3).prop_map(|(task, code)| Op::Crash(task, code)),
        task.clone().prop_map(Op::RemoveContainer),
        task.clone().prop_map(Op::Assign),
        (task.clone(), prop_oneof![Just(Want::Stop), Just(Want::Keep)])
            .prop_map(|(task, want)| Op::Want(task, want)),
        task.clone().prop_map(Op::Unassign),
        task.prop_map(Op::Unhealthy),
        Just(Op::RestartAgent),
        prop_oneof![
            Just(None),
            Just(Some(FailureKind::Transient)),
            Just(Some(FailureKind::Conflict)),
            Just(Some(FailureKind::Fatal)),
            Just(Some(FailureKind::Moot)),
        ]
        .prop_map(Op::Break),
        (0..20_000_u64).prop_map(Op::Advance),
        Just(Op::Round),
        Just(Op::Round),
        Just(Op::Round),
    ]
}

fn condition() -> impl Strategy<Value = RestartCondition> {
    prop_oneof![
        Just(RestartCondition::Any),
        Just(RestartCondition::OnFailure),
        Just(RestartCondition::Never),
    ]
}

fn play(node: &mut Node, op: Op, condition: RestartCondition) {
    match op {
        Op::Crash(task, code) => node.crash(task, code),
        Op::RemoveContainer(task) => node.containers.retain(|c| c.task != TaskId(task)),
        Op::Assign(task) => {
            let mut new = assignment(task);
            new.restart.condition = condition;
            node.assignments.entry(TaskId(task)).or_insert(new);
        }
        Op::Want(task, want) => node.edit(task, |assignment| assignment.want = want),
        Op::Unassign(task) => {
            node.assignments.remove(&TaskId(task));
            // IDs are never reused, so reset the test's counters for this one.
            node.starts.remove(&TaskId(task));
            node.phases.remove(&TaskId(task));
        }
        Op::Unhealthy(task) => node.unhealthy(task),
        Op::RestartAgent => {
            node.memories.clear();
            node.starts.clear();
            node.phases.clear();
        }
        Op::Break(kind) => node.broken = kind,
        Op::Advance(ms) => node.now = node.now.after(Duration::from_millis(ms)),
        Op::Round => {
            let round = node.round();
            for (task, status) in &round.statuses {
                assert!(status.restarts <= ATTEMPTS, "{task} is over its budget");
                let before = node.phases.insert(*task, status.phase);
                assert!(before <= Some(status.phase), "{task} fell back from {before:?}");
                assert_eq!(status.phase.is_final(), status.end.is_some());
            }
        }
    }
}

proptest! {
    #[test]
    fn node_converges_on_its_assignments(
        ops in prop::collection::vec(op(), 0..80),
        condition in condition(),
    ) {
        let mut node = Node::new(1..=3);
        for op in ops {
            play(&mut node, op, condition);
        }
        node.broken = None;
        let last = node.settle();
        prop_assert_eq!(&last.held, &None);
        for (task, assignment) in node.assignments.clone() {
            let status = &last.statuses[&task];
            let runs = node.is_running(task.0);
            prop_assert_eq!(runs, assignment.want == Want::Run && !status.phase.is_final());
            prop_assert_eq!(status.ready, runs);
            if assignment.want == Want::Stop {
                prop_assert!(status.phase.is_final());
            }
        }
        for container in &node.containers {
            prop_assert!(node.assignments.contains_key(&container.task));
        }
        // Converging again is a no-op.
        prop_assert_eq!(node.converge(), last);
    }

    #[test]
    fn restarts_never_exceed_the_policy(
        ops in prop::collection::vec(op(), 0..200),
        condition in condition(),
    ) {
        let mut node = Node::new(1..=3);
        for op in ops {
            play(&mut node, op, condition);
            for (task, starts) in &node.starts {
                prop_assert!(*starts <= ATTEMPTS + 1, "{} started {} times", task, starts);
            }
        }
    }

    #[test]
    fn jobs_are_idempotent(ops in prop::collection::vec(op(), 0..40)) {
        let mut node = Node::new(1..=3);
        for op in ops {
            play(&mut node, op, RestartCondition::Any);
        }
        node.broken = None;
        let before = node.memories.clone();
        let first = node.converge();
        let after = node.memories.clone();
        prop_assert_eq!(&node.converge(), &first, "a lost round is planned again");
        prop_assert_eq!(&node.memories, &after);
        // An agent that crashes between rounds loses its state, but ends up with the same
        // containers running.
        node.memories = before;
        prop_assert_eq!(node.converge(), first);
    }
}

#[test]
fn crash_loop_backs_off_and_then_fails() {
    let mut node = Node::new([1]);
    node.settle();
    let mut waits = Vec::new();
    for restart in 1..=ATTEMPTS {
        node.crash(1, 1);
        let round = node.converge();
        waits.push(round.wake_at.unwrap().since(node.now).as_millis());
        let status = &round.statuses[&TaskId(1)];
        assert_eq!((status.phase, status.restarts), (TaskPhase::Running, restart));
        assert!(status.waiting && !status.ready);
        let detail = format!("exit code 1: restart {restart} of 3 after {}s", 1 << (restart - 1));
        assert_eq!(status.detail, detail);
        node.settle();
        let status = node.status(1);
        assert_eq!((status.waiting, &*status.detail), (false, "restarted: exit code 1"));
    }
    assert_eq!(waits, [1000, 2000, 4000]);
    node.crash(1, 1);
    node.settle();
    let status = node.status(1);
    assert_eq!(status.phase, TaskPhase::Failed);
    let end = status.end.unwrap();
    assert_eq!(end.code, Some(1));
    assert_eq!(
        end.message,
        "exit code 1; restarted 3 times within 3600s, another task replaces it"
    );
    assert!(!node.is_running(1));
}

#[test]
fn exit_followed_by_removal_counts_as_one_restart() {
    let mut node = Node::new([1]);
    node.settle();
    node.crash(1, 137);
    node.converge();
    node.containers.clear();
    node.settle();
    assert_eq!((node.status(1).restarts, node.is_running(1)), (1, true));
    node.containers.clear();
    node.settle();
    let detail = "restarted: its container was gone";
    assert_eq!((node.status(1).restarts, node.status(1).detail.as_str()), (2, detail));
}

#[test]
fn oom_killed_runs_are_counted() {
    let mut node = Node::new([1]);
    node.settle();
    for (out_of_memory, count) in [(true, 1), (false, 1), (true, 2)] {
        node.crash(1, 137);
        if let ContainerState::Exited(exit) = &mut node.container(1).unwrap().state {
            exit.out_of_memory = out_of_memory;
        }
        node.settle();
        assert_eq!(node.memories[&TaskId(1)].oom_kills(), count);
    }
}

#[test]
fn oom_kill_is_reported_even_if_a_probe_fails_first() {
    for is_main_process in [true, false] {
        let mut node = Node::new([1]);
        let check = HealthCheck::new(Probe::Tcp { port: 80 });
        node.edit(1, |assignment| assignment.template.health = Some(check.clone()));
        node.settle();
        node.unhealthy(1);
        if is_main_process {
            let exit = Exit { at: 1, code: Some(137), out_of_memory: true, interruption: None };
            node.container(1).unwrap().state = ContainerState::Exited(exit);
        } else {
            node.container(1).unwrap().oom_kills = 1;
        }
        node.round();
        let detail = node.status(1).detail;
        assert!(detail.contains("more memory than its limit"), "{detail}");
    }
}

#[test]
fn restart_of_the_runtime_is_no_crash_and_uses_no_attempt() {
    let mut node = Node::new([1]);
    node.settle();

    for count in 1..=ATTEMPTS + 1 {
        // Probes fail while the runtime is down.
        node.unhealthy(1);
        node.wall += 1;
        let interruption = Some(Interruption::Restart);
        let exit = Exit { at: node.wall, code: Some(143), out_of_memory: false, interruption };
        node.container(1).unwrap().state = ContainerState::Exited(exit);

        node.settle();
        let status = node.status(1);
        assert_eq!((status.interruptions, status.restarts, status.crashes), (count, 0, 0));
        assert!(node.is_running(1));
    }
}

#[test]
fn restarts_older_than_the_window_are_forgotten() {
    let mut node = Node::new([1]);
    for _ in 0..20 {
        node.settle();
        node.now = node.now.after(Duration::from_hours(1));
        node.crash(1, 1);
    }
    assert_eq!(node.status(1).phase, TaskPhase::Running);
    assert_eq!(node.status(1).restarts, 1);
}

#[test]
fn only_a_finished_batch_resets_the_backoff() {
    for (seconds, code, keeps_going) in [(30, 0, true), (2, 0, false), (30, 1, false)] {
        let mut node = Node::new([1]);
        node.settle();

        let mut longest_wait = Duration::ZERO;
        for _ in 0..=ATTEMPTS {
            let exited_at = node.now.after(Duration::from_secs(seconds));
            node.now = exited_at;
            node.crash(1, code);
            node.settle();
            longest_wait = longest_wait.max(node.now.since(exited_at));
        }

        assert_eq!(node.is_running(1), keeps_going, "{seconds}s, exit code {code}");
        assert_eq!(longest_wait == RestartPolicy::default().delay, keeps_going);
    }
}

#[test]
fn restart_condition_decides_whether_an_exit_is_final() {
    let after = |condition, code| {
        let mut node = Node::new([1]);
        node.edit(1, |assignment| assignment.restart.condition = condition);
        node.settle();
        node.crash(1, code);
        node.settle();
        node.status(1).phase
    };
    assert_eq!(after(RestartCondition::Any, 0), TaskPhase::Running);
    assert_eq!(after(RestartCondition::OnFailure, 0), TaskPhase::Completed);
    assert_eq!(after(RestartCondition::OnFailure, 1), TaskPhase::Running);
    assert_eq!(after(RestartCondition::Never, 0), TaskPhase::Completed);
    assert_eq!(after(RestartCondition::Never, 1), TaskPhase::Failed);
}

#[test]
fn successor_of_a_running_worker_fails_if_it_exits_with_0_on_trial() {
    let phase_after_exit = |trial: Option<Trial>| {
        let mut node = Node::new([1]);
        node.edit(1, |assignment| {
            assignment.restart.condition = RestartCondition::Never;
            assignment.smoke.trial.clone_from(&trial);
        });
        node.settle();
        node.crash(1, 0);
        node.settle();
        node.status(1).phase
    };

    let of_worker = Trial { replaces_worker: true, ..Trial::default() };
    assert_eq!(phase_after_exit(Some(of_worker)), TaskPhase::Failed);
    assert_eq!(phase_after_exit(Some(Trial::default())), TaskPhase::Completed);
    assert_eq!(phase_after_exit(None), TaskPhase::Completed);
}

#[test]
fn an_unhealthy_task_is_stopped_and_started_again() {
    let mut node = Node::new([1]);
    let probe = Probe::Tcp { port: 80 };
    node.edit(1, |assignment| assignment.template.health = Some(HealthCheck::new(probe)));
    node.settle();
    assert!(!node.status(1).ready, "not ready before the first result");
    let run = node.memories[&TaskId(1)].run().unwrap();
    let memory = node.memories.get_mut(&TaskId(1)).unwrap();
    memory.record_check(run, Check::Health, true, String::new());
    assert_eq!((node.status(1).ready, node.status(1).healthy), (true, Some(true)));

    node.unhealthy(1);
    assert_eq!((node.status(1).ready, node.status(1).healthy), (false, Some(false)));
    let round = node.round();
    assert!(matches!(round.jobs[&TaskId(1)][..], [RuntimeStep::Stop(..)]));
    let status = node.status(1);
    assert_eq!(status.detail, "unhealthy: connection refused: restart 1 of 3 after 1s");
    assert!(status.was_unhealthy);
    node.settle();
    assert!(node.is_running(1));
    // A result from the previous run is ignored.
    let memory = node.memories.get_mut(&TaskId(1)).unwrap();
    memory.record_check(run, Check::Health, false, String::new());
    assert!(node.converge().jobs.is_empty());
}

#[test]
fn first_failed_probe_stops_traffic_without_restart() {
    let mut node = Node::new([1]);
    let probe = Probe::Tcp { port: 80 };
    node.edit(1, |assignment| assignment.template.health = Some(HealthCheck::new(probe)));
    node.settle();
    let run = node.memories[&TaskId(1)].run().unwrap();
    let pass = |node: &mut Node| {
        let memory = node.memories.get_mut(&TaskId(1)).unwrap();
        memory.record_check(run, Check::Health, true, String::new());
    };
    pass(&mut node);
    node.memories.get_mut(&TaskId(1)).unwrap().probe_failed(run, "connection refused".to_owned());
    let status = node.status(1);
    assert_eq!((status.ready, status.healthy), (false, Some(false)));
    assert_eq!(status.detail, "connection refused");
    assert!(!status.was_unhealthy, "the task may be crashing");
    assert!(node.converge().jobs.is_empty(), "the failure may be transient");
    pass(&mut node);
    assert_eq!((node.status(1).ready, node.status(1).detail), (true, String::new()));
}

fn checks_of(node: &Node) -> Vec<Check> {
    let checks = node.memories[&TaskId(1)].checks(&node.assignments[&TaskId(1)]);
    checks.into_iter().map(|(check, _)| check).collect()
}

#[test]
fn the_health_check_of_the_image_is_the_default() {
    let mut node = Node::new([1]);
    let in_image = Probe::Exec { command: vec!["pg_isready".to_owned()] };
    node.image_health = Some(HealthCheck::new(in_image.clone()));
    node.settle();
    let memory = &node.memories[&TaskId(1)];
    let checks = memory.checks(&node.assignments[&TaskId(1)]);
    let start_period = Some(node.assignments[&TaskId(1)].healthy_deadline);
    assert_eq!(
        checks,
        [(Check::Health, HealthCheck { start_period, ..HealthCheck::new(in_image) })]
    );
    assert!(!node.status(1).ready, "not ready before the first result");

    node.edit(1, |assignment| assignment.template.health = Some(HealthCheck::new(Probe::None)));
    assert_eq!(checks_of(&node), []);
    assert!(node.status(1).ready, "`--health none` disables it");
}

#[test]
fn a_task_without_checks_is_ready_when_its_named_tcp_ports_are_open() {
    let port = |name: Option<&str>, container, protocol| Port {
        name: name.map(|name| PortName::parse(name).unwrap()),
        container,
        protocol,
        host: None,
    };
    let mut node = Node::new([1]);
    node.edit(1, |assignment| {
        assignment.template.ports = vec![
            port(Some("http"), 80, Protocol::Tcp),
            port(Some("dns"), 53, Protocol::Udp),
            port(None, 9000, Protocol::Tcp),
            port(Some("admin"), 81, Protocol::Tcp),
        ];
    });
    node.settle();
    let run = node.memories[&TaskId(1)].run().unwrap();
    for open in [80, 81] {
        assert!(!node.status(1).ready);
        assert_eq!(checks_of(&node), [Check::Port(open)]);
        let memory = node.memories.get_mut(&TaskId(1)).unwrap();
        memory.record_check(run, Check::Port(open), true, String::new());
    }
    assert!(node.status(1).ready);
    assert_eq!(checks_of(&node), [], "nobody connects again");

    // A task that was ready before the agent was upgraded or restarted stays ready.
    node.memories = BTreeMap::from([(TaskId(1), TaskState::adopted(run))]);
    assert!(node.status(1).ready && checks_of(&node).is_empty());
    node.memories.clear();
    node.edit(1, |assignment| assignment.template.health = Some(HealthCheck::new(Probe::None)));
    assert!(node.status(1).ready, "`--health none` disables it");
}

#[test]
fn readiness_has_its_own_check_and_restarts_nothing() {
    let mut node = Node::new([1]);
    let probe = Probe::Tcp { port: 80 };
    node.edit(1, |assignment| assignment.template.readiness = Some(HealthCheck::new(probe)));
    node.settle();
    assert!(!node.status(1).ready);
    let memory = node.memories.get_mut(&TaskId(1)).unwrap();
    let run = memory.run().unwrap();
    memory.record_check(run, Check::Readiness, true, String::new());
    assert!(node.status(1).ready);
    let memory = node.memories.get_mut(&TaskId(1)).unwrap();
    memory.record_check(run, Check::Readiness, false, "503".to_owned());
    let status = node.status(1);
    assert_eq!((status.ready, status.detail.as_str()), (false, "503"));
    assert!(node.converge().jobs.is_empty());
}

#[test]
fn an_adopted_task_stays_ready_in_the_run_in_which_it_was() {
    let mut node = Node::new([1]);
    let probe = Probe::Tcp { port: 80 };
    node.edit(1, |assignment| assignment.template.readiness = Some(HealthCheck::new(probe)));
    node.settle();
    let run = node.memories[&TaskId(1)].run().unwrap();
    node.memories = BTreeMap::from([(TaskId(1), TaskState::adopted(run))]);
    assert!(node.status(1).ready);
    node.memories = BTreeMap::from([(TaskId(1), TaskState::adopted(run + 1))]);
    assert!(!node.status(1).ready, "another run must show that it is ready");
}

#[test]
fn fatal_start_failure_rejects_task_with_reason() {
    let mut node = Node::new([1]);
    node.broken = Some(FailureKind::Fatal);
    node.settle();
    let status = node.status(1);
    assert_eq!(status.phase, TaskPhase::Rejected);
    assert_eq!(status.end.unwrap().message, "broken");
}

#[test]
fn conflict_is_retried_a_limited_number_of_times() {
    let mut node = Node::new([1]);
    node.broken = Some(FailureKind::Conflict);
    let began = node.now;
    node.settle();
    assert_eq!(node.status(1).phase, TaskPhase::Rejected);
    assert_eq!(node.now.since(began), Duration::from_secs(15));
}

#[test]
fn unresponsive_runtime_only_delays_tasks() {
    let mut node = Node::new([1]);
    node.broken = Some(FailureKind::Transient);
    for _ in 0..50 {
        let wake = node.round().wake_at;
        node.now = wake.unwrap_or(node.now);
    }
    assert_eq!(node.status(1).phase, TaskPhase::Preparing);
    assert_eq!(node.status(1).detail, "broken");
    node.broken = None;
    node.settle();
    assert!(node.status(1).ready);
}

#[test]
fn a_stop_that_takes_too_long_becomes_a_kill() {
    let mut node = Node::new([1]);
    node.settle();
    node.edit(1, |assignment| assignment.want = Want::Stop);
    node.broken = Some(FailureKind::Transient);
    node.round();
    node.broken = None;
    node.now = node.converge().wake_at.unwrap();
    assert!(matches!(node.round().jobs[&TaskId(1)][..], [RuntimeStep::Kill(_)]));
    assert_eq!(node.status(1).phase, TaskPhase::Stopped);
}

#[test]
fn stopped_tasks_keep_their_container_until_the_assignment_goes() {
    let mut node = Node::new([1]);
    node.settle();
    node.edit(1, |assignment| assignment.want = Want::Stop);
    node.settle();
    assert_eq!(node.status(1).end.unwrap().message, "killed by signal 15");
    node.edit(1, |assignment| assignment.want = Want::Keep);
    node.settle();
    assert_eq!(node.containers.len(), 1);
    node.assignments.clear();
    node.settle();
    assert_eq!(node.containers, []);
}

/// How long an abandoned task keeps running in a small cluster: 3s for the traffic lease to expire
/// and 5s of DNS TTL, plus 1s of slack for each.
const RUNS_ON: Duration = Duration::from_secs(10);

/// Checks that task 1 runs for `RUNS_ON` after it was abandoned, and that these steps then stop it.
fn runs_on(node: &mut Node, ends: impl Fn(&[RuntimeStep]) -> bool) {
    let begun = node.now;
    let round = node.round();
    assert!(round.jobs.is_empty(), "{:?}", round.jobs);
    assert_eq!(round.wake_at, Some(begun.after(RUNS_ON)));
    assert!(node.is_running(1));
    node.now = begun.after(RUNS_ON);
    let round = node.round();
    assert!(ends(&round.jobs[&TaskId(1)]), "{:?}", round.jobs);
}

// Regression test from a busy machine: a node that was presumed lost came back a second later and
// stopped a task that clients were still routed to.
#[test]
fn lost_task_keeps_running_until_dns_caches_expire() {
    let mut node = Node::new([1]);
    node.settle();
    node.edit(1, |assignment| assignment.want = Want::Keep);
    runs_on(&mut node, |steps| matches!(steps, [RuntimeStep::Stop(..)]));
    node.settle();
    assert!(!node.containers[0].is_running(), "kept, but stopped");
}

// From the same incident: the lost task had since been replaced, and its record was gone.
#[test]
fn forgotten_task_keeps_running_until_dns_caches_expire() {
    let mut node = Node::new([1, 2, 3, 4]);
    node.settle();
    node.assignments.remove(&TaskId(1));
    node.sweep = OrphanPolicy::AtMost(None);
    runs_on(&mut node, |steps| matches!(steps, [RuntimeStep::Stop(..), RuntimeStep::Remove(_)]));
}

#[test]
fn longer_lease_keeps_abandoned_task_running_longer() {
    let mut node = Node::new([1]);
    node.lease = LEASES.for_nodes(5_000).lease;
    node.settle();
    node.edit(1, |assignment| assignment.want = Want::Keep);
    let later = RUNS_ON + (node.lease - LEASES.lease);
    assert_eq!(node.round().wake_at, Some(node.now.after(later)), "the lease lasts 15s");
}

#[test]
fn reassigned_task_is_supervised_again() {
    let mut node = Node::new([1]);
    node.settle();
    let assigned = node.assignments.remove(&TaskId(1)).unwrap();
    node.round();
    node.assignments.insert(TaskId(1), assigned);
    let round = node.round();
    assert_eq!((round.wake_at, node.status(1).detail.as_str()), (None, ""));
    node.now = node.now.after(Duration::from_hours(1));
    node.assignments.clear();
    runs_on(&mut node, |steps| matches!(steps, [RuntimeStep::Stop(..), RuntimeStep::Remove(_)]));
}

#[test]
fn too_many_strays_are_held_and_a_few_are_removed() {
    let mut node = Node::new(1..=10);
    node.settle();
    for task in 1..=4 {
        node.assignments.remove(&TaskId(task));
    }
    node.sweep = OrphanPolicy::AtMost(None);
    let held = node.settle().held.unwrap();
    assert!(held.starts_with("4 of 10 running containers"), "{held}");
    assert_eq!(node.containers.len(), 10);

    node.sweep = OrphanPolicy::Hold;
    node.assignments.insert(TaskId(4), assignment(4));
    assert_eq!(node.settle().held, None);
    assert_eq!(node.containers.len(), 10, "nothing is removed before a manager connects");

    node.sweep = OrphanPolicy::AtMost(None);
    assert_eq!(node.settle().held, None);
    assert_eq!(node.containers.len(), 7);

    for task in 4..=10 {
        node.assignments.remove(&TaskId(task));
    }
    assert!(node.settle().held.is_some());
    node.sweep = OrphanPolicy::AtMost(Some(7));
    assert_eq!(node.settle().held, None);
    assert_eq!(node.containers, []);
}

#[test]
fn a_container_of_another_epoch_is_adopted_but_never_removed() {
    let mut node = Node::new([1]);
    node.settle();
    node.container(1).unwrap().epoch = 0;
    node.settle();
    assert!(node.status(1).ready);
    node.assignments.clear();
    assert!(node.settle().held.unwrap().contains("before the cluster was restored"));
    assert!(node.is_running(1));
}

#[test]
fn a_container_of_another_epoch_that_is_stopped_as_a_task_leaves_nothing_behind() {
    let mut node = Node::new([1]);
    node.settle();
    node.container(1).unwrap().epoch = 0;
    node.settle();
    node.edit(1, |assignment| assignment.want = Want::Stop);
    node.settle();
    assert!(!node.is_running(1));
    node.assignments.clear();
    assert_eq!(node.settle().held, None);
    assert_eq!(node.containers, []);
}

#[test]
fn container_of_another_revision_is_not_adopted() {
    let mut node = Node::new([1]);
    node.settle();
    node.edit(1, |assignment| assignment.revision = RevisionNumber(2));
    node.sweep = OrphanPolicy::Hold;
    node.settle();
    assert_eq!(node.status(1).detail, "waits until an older container of the same name is gone");
    node.sweep = OrphanPolicy::AtMost(None);
    node.settle();
    assert_eq!(node.containers[0].revision, RevisionNumber(2));
    assert!(node.is_running(1));
}

#[test]
fn a_busy_task_is_left_alone() {
    let mut node = Node::new([1, 2]);
    node.busy.insert(TaskId(1));
    let round = node.converge();
    assert!(!round.jobs.contains_key(&TaskId(1)));
    assert!(round.jobs.contains_key(&TaskId(2)));
}

#[test]
fn unresponsive_runtime_is_reported_and_changes_no_phase() {
    let mut node = Node::new([1]);
    node.settle();
    let statuses =
        last_known_statuses(&node.assignments, &mut node.memories, "docker is silent", node.now);
    let status = &statuses[&TaskId(1)];
    assert_eq!((status.phase, status.ready), (TaskPhase::Running, true));
    assert_eq!((status.unseen, &*status.detail), (true, "docker is silent"));
}

#[test]
fn a_task_waits_until_an_earlier_one_no_longer_writes_to_its_volume() {
    let kind = MountKind::Volume(VolumeName::parse("data").unwrap());
    let mounts = vec![Mount::new(kind, "/data")];
    let mut node = Node::new([1]);
    node.edit(1, |assignment| assignment.template.mounts.clone_from(&mounts));
    node.settle();
    // The node comes back after it was considered lost, and gets the next task of the slot.
    node.edit(1, |assignment| assignment.want = Want::Keep);
    node.assignments.insert(TaskId(2), assignment(2));
    node.edit(2, |assignment| assignment.template.mounts.clone_from(&mounts));
    node.round();
    assert!(node.is_running(1) && !node.is_running(2));
    assert!(node.status(2).detail.contains("writes to its volume"));
    node.settle();
    assert!(!node.is_running(1) && node.is_running(2));
    // While the node was lost, the service was deleted and created again.
    node.assignments.clear();
    node.assignments.insert(TaskId(3), Assignment { service: ServiceId(2), ..assignment(3) });
    node.edit(3, |assignment| assignment.template.mounts = mounts);
    node.round();
    assert!(node.is_running(2) && !node.is_running(3));
    node.settle();
    assert!(!node.is_running(2) && node.is_running(3));
}

#[test]
fn only_a_writer_of_the_same_volume_delays_a_task() {
    let mount = |name: &str| Mount::new(MountKind::Volume(name.parse().unwrap()), "/data");
    let read_only = Mount { read_only: true, ..mount("data") };

    for (mounts, must_wait) in [
        (vec![], false),
        (vec![mount("other")], false),
        (vec![read_only], false),
        (vec![mount("data")], true),
    ] {
        // The earlier task is of another service. It's stopping, was given up, or has no record any
        // more.
        for want in [Some(Want::Stop), Some(Want::Keep), None] {
            for is_busy in [false, true] {
                let mut node = Node::new([1]);
                node.edit(1, |earlier| earlier.template.mounts.clone_from(&mounts));
                node.settle();
                match want {
                    Some(want) => node.edit(1, |earlier| earlier.want = want),
                    None => node.assignments.clear(),
                }
                if is_busy {
                    node.busy.insert(TaskId(1));
                }

                let mut next = Assignment { service: ServiceId(2), ..assignment(2) };
                next.template.mounts = vec![mount("data")];
                node.assignments.insert(TaskId(2), next);
                let waits = !node.converge().jobs.contains_key(&TaskId(2));
                assert_eq!(waits, must_wait, "{mounts:?}, {want:?}, busy: {is_busy}");
            }
        }
    }
}

#[test]
fn task_waits_for_a_cancelled_start_that_may_mount_its_volume() {
    let mounts = vec![Mount::new(MountKind::Volume("data".parse().unwrap()), "/data")];
    let mut node = Node::new([2]);
    node.edit(2, |assignment| assignment.template.mounts = mounts);

    node.busy.insert(TaskId(1));
    assert!(node.converge().jobs.is_empty());
    node.busy.clear();
    assert!(node.converge().jobs.contains_key(&TaskId(2)));
}

#[test]
fn task_follows_the_owner_of_its_network_without_crashing() {
    let mut node = Node::new([1]);
    node.edit(1, |task| {
        task.name = "sidecar".parse().unwrap();
        task.template.container.network_mode = Some("service:web".parse().unwrap());
        task.template.container.wait_for_network = true;
    });
    let starts = |node: &mut Node| {
        assert_eq!(node.settle().statuses[&TaskId(1)].crashes, 0);
        node.starts.get(&TaskId(1)).copied().unwrap_or_default()
    };
    assert_eq!(starts(&mut node), 0);
    assert!(node.status(1).detail.contains("waits until web"));

    node.assignments.insert(TaskId(2), assignment(2));
    assert_eq!(starts(&mut node), 1);
    node.memories.clear();
    assert_eq!(starts(&mut node), 1, "a restarted agent adopts it");
    node.crash(2, 1);
    assert_eq!(starts(&mut node), 2);

    node.edit(2, |task| task.want = Want::Stop);
    node.assignments.insert(TaskId(3), assignment(3));
    node.edit(3, |task| {
        task.template.readiness =
            Some(HealthCheck::new(Probe::Exec { command: vec!["up".into()] }));
    });
    assert_eq!(starts(&mut node), 2, "the tunnel isn't up yet");
    assert!(!node.status(1).ready, "it has no network");

    let owner = node.memories.get_mut(&TaskId(3)).unwrap();
    owner.record_check(owner.run().unwrap(), Check::Readiness, true, String::new());
    assert_eq!(starts(&mut node), 3);
}
