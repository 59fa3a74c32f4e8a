//! The autoscaler against a fluid model of load, and in the simulated cluster.
//!
//! In the model, the real observer, planner and state machine run one service. Load is counted in
//! tasks: 1.0 is what one task can serve. A task is ready after 10s, its CPU stops at 100%, and its
//! node reads it every 10s.

use crate::history::{by, secs};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use warren_core::State;
use warren_core::analysis::checks::{Sample, Series, SourceProblems, TaskMetrics};
use warren_core::analysis::judge::CELL;
use warren_core::analysis::request_counts::{Counts, RequestOutcome, ServiceCounts, TaskCounts};
use warren_core::command::{Applied, Command, Entry, Rejection, TaskEdge};
use warren_core::converge::TaskStatus;
use warren_core::id::{LogIndex, NodeId, RevisionNumber, TaskId};
use warren_core::leader::observer::Observer;
use warren_core::objects::scaling::ScaleChange;
use warren_core::objects::service::Service;
use warren_core::objects::task::{Desired, TaskEnd, TaskPhase};
use warren_core::plan::plan;
use warren_core::rollout::Outcome;
use warren_core::spec::ServiceSpec;
use warren_core::split_mix::SplitMix;
use warren_core::time::{ClusterTime, WallTime};
use warren_sim::{Behaviour, Cluster, Fault};

/// What one task can serve, in requests per second.
const CAPACITY: f64 = 100.0;

fn web(autoscale: &Value) -> ServiceSpec {
    let manifest = json!({
        "name": "web",
        "image": "web:1",
        "publish": [{ "port": "80", "to": "80" }],
        "resources": { "cpus": "1.6", "memory": "64Mi" },
        "autoscale": autoscale,
    });
    warren_manifest::parse(manifest).unwrap()
}

struct Model {
    state: State,
    observer: Observer,
    node: NodeId,
    second: u64,
    /// When each task becomes ready, and the CPU time that it has used since it was last read.
    tasks: BTreeMap<TaskId, (u64, f64)>,
    /// The requests since the proxy's last report.
    requests: f64,
    /// The memory usage of each task, given the number of ready ones.
    memory: fn(f64) -> f64,
    is_reporting: bool,
    is_busy: bool,
    waits: String,
}

impl Model {
    fn new(autoscale: &Value) -> Self {
        let state = Cluster::new(1, 1).state().clone();
        let (node, second) = (state.nodes().next().unwrap().id, state.time().as_ms() / 1000 + 1);
        let mut model = Self {
            state,
            observer: Observer::new(ClusterTime::START, ClusterTime::START),
            node,
            second,
            tasks: BTreeMap::new(),
            requests: 0.0,
            memory: |_| 0.1,
            is_reporting: true,
            is_busy: true,
            waits: String::new(),
        };
        model.apply(Command::CreateService { spec: Box::new(web(autoscale)), by: by() }).unwrap();
        model.run(120, 0.0);
        model
    }

    fn now(&self) -> ClusterTime {
        ClusterTime::from_ms(self.second * 1000)
    }

    fn service(&self) -> &Service {
        self.state.services().next().unwrap()
    }

    fn count(&self) -> u32 {
        self.service().spec.mode.replicas().unwrap()
    }

    fn apply(&mut self, command: Command) -> Result<Applied, Rejection> {
        let index = LogIndex(self.state.applied().0 + 1);
        self.is_busy = true;
        self.state.apply(Entry { index, at: self.now(), wall: WallTime(0), command })
    }

    fn run(&mut self, seconds: u64, load: f64) -> u32 {
        (0..seconds).for_each(|_| _ = self.step(load));
        self.count()
    }

    /// Lives through one second, and returns whether the service was overloaded.
    fn step(&mut self, load: f64) -> bool {
        self.second += 1;
        let (now, node) = (self.now(), self.node);
        self.observer.record_heartbeat(node, now);
        self.observer.set_connected(node, true);
        self.observer.acked(node, self.state.traffic_epoch(), now);
        let ready = self.run_tasks();
        let count = ready.len() as f64;
        for task in &ready {
            let (since, used) = self.tasks.get_mut(task).unwrap();
            *used += (load / count).min(1.0);
            if (self.second - *since) % 10 == 9 && self.is_reporting {
                let values =
                    [("cpu", std::mem::take(used) / 10.0), ("memory", (self.memory)(count))];
                let values = values.map(|(name, value)| {
                    (Series { name: name.into(), ..Series::default() }, value)
                });
                let read = TaskMetrics {
                    task: *task,
                    values: values.into(),
                    problems: SourceProblems::default(),
                };
                self.observer.record_task_metrics(&self.state, node, read, now);
            }
        }
        self.requests += load * CAPACITY;
        if self.second.is_multiple_of(2) {
            // The proxy's report is two seconds old by the time it's used.
            self.observer.judge(&self.state, now);
            self.report(ready.first().copied(), load);
        }
        if self.observer.take_changed() || self.is_busy {
            let plan = plan(&self.state, self.observer.observed(), now);
            self.is_busy = plan.wake_at.is_some();
            let waits = plan.report.services.values().flat_map(|report| &report.waits);
            self.waits = waits.map(|wait| wait.reason.to_string()).collect();
            plan.commands.into_iter().for_each(|command| drop(self.apply(command)));
        }
        load > count
    }

    #[expect(clippy::cast_possible_truncation, reason = "it's a few thousand requests")]
    fn report(&mut self, task: Option<TaskId>, load: f64) {
        let (now, mut counts) = (self.now(), Counts::default());
        counts.add(RequestOutcome::Ok, std::mem::take(&mut self.requests) as u64);
        let (revision, in_flight) = (RevisionNumber(1), (load * 10.0) as u32);
        let tasks = task.map(|task| TaskCounts {
            task,
            revision,
            in_flight,
            counts,
            endpoints: Vec::new(),
            repeats: Counts::default(),
        });
        let (service, tasks) = (self.service().spec.name.clone(), tasks.into_iter().collect());
        if self.is_reporting {
            let counts = ServiceCounts { service, split_epoch: 0, span: CELL, tasks };
            self.observer.record_requests(&self.state, self.node, counts, now);
            for query in self.observer.due_queries(&self.state, now) {
                self.observer.record_response(
                    &self.state,
                    &query,
                    Sample::Value(load * CAPACITY),
                    now,
                );
            }
        }
    }

    /// Starts and stops tasks as their node would, and returns those that get traffic.
    fn run_tasks(&mut self) -> Vec<TaskId> {
        let (mut ready, node) = (Vec::new(), self.node);
        for task in self.state.tasks().filter(|task| task.is_live()).cloned().collect::<Vec<_>>() {
            let is_stopped = matches!(task.desired, Desired::Stop { .. });
            let phase = if is_stopped { TaskPhase::Completed } else { TaskPhase::Running };
            if phase != task.phase {
                let end = is_stopped.then(|| TaskEnd { code: Some(0), ..TaskEnd::default() });
                let edges = vec![TaskEdge { task: task.id, phase, end }];
                self.apply(Command::ReportTasks { node, edges }).unwrap();
            }
            // Ready 10s after the decision, which the model needs two steps to carry out.
            let is_ready =
                self.tasks.entry(task.id).or_insert((self.second + 8, 0.0)).0 <= self.second;
            let (status, now) =
                (TaskStatus { phase, ready: is_ready, ..TaskStatus::default() }, self.now());
            self.observer.report(&self.state, node, &(task.id, status), now);
            ready.extend((is_ready && task.is_routable()).then_some(task.id));
        }
        ready
    }

    fn change_leader(&mut self) {
        (self.observer, self.is_busy) = (Observer::new(self.now(), self.now()), true);
    }

    fn changes(&self) -> Vec<String> {
        let events = self.state.events().map(|event| event.kind.to_string());
        events.filter(|text| text.contains("autoscaled")).collect()
    }
}

/// The means of seconds of overload, thousands of task-seconds, and flaps: steps up within 5m of a
/// step down.
fn measure(targets: &Value, seconds: u32, load: fn(f64) -> f64) -> [f64; 3] {
    let seeds = if seconds > 10_000 { 1 } else { 20 };
    let mut sums = [0.0; 3];
    for seed in 0..seeds {
        let (mut model, mut rng, mut noise) = (Model::new(targets), SplitMix::new(seed), 0.0);
        let (phase, mut lowered) = (rng.between(0, 29) as f64, None);
        for second in 0..seconds {
            // 8%, with a memory of 30s. The sum of twelve uniform values is nearly normal.
            let normal = (0..12).map(|_| rng.between(0, 999) as f64 / 999.0).sum::<f64>() - 6.0;
            noise = noise * 0.967 + normal * 0.08 * 0.255;
            let before = model.count();
            sums[0] +=
                f64::from(model.step(load((f64::from(second) - phase).max(0.0)) * (1.0 + noise)));
            sums[1] += f64::from(before) / 1000.0;
            sums[2] +=
                f64::from(model.count() > before && lowered.is_some_and(|at| second - at < 300));
            lowered = (model.count() < before).then_some(second).or(lowered);
        }
    }
    sums.map(|sum| sum / seeds as f64)
}

/// The expected figures come from an independent model of this rule. With Kubernetes' default rule
/// on CPU, that model has 133s of overload after the step.
#[test]
fn overload_and_cost_match_the_design() {
    type Scenario = (&'static str, u32, fn(f64) -> f64, [[f64; 2]; 2]);
    let scenarios: [Scenario; 5] = [
        ("step", 1800, |t| if t < 300.0 { 2.0 } else { 10.0 }, [[43.0, 24.6], [19.0, 24.7]]),
        (
            "spike",
            1800,
            |t| if (300.0..360.0).contains(&t) { 10.0 } else { 2.0 },
            [[43.0, 11.1], [19.0, 11.3]],
        ),
        (
            "ramp",
            1800,
            |t| 2.0 + 12.0 * ((t - 300.0) / 300.0).clamp(0.0, 1.0),
            [[15.0, 30.9], [14.0, 30.4]],
        ),
        (
            "bursts",
            3600,
            |t| if t > 300.0 && t % 240.0 < 60.0 { 8.0 } else { 2.0 },
            [[36.0, 39.7], [18.0, 40.0]],
        ),
        (
            "day",
            86_400,
            |t| 7.5 - 6.0 * (t / 86_400.0 * std::f64::consts::TAU).cos(),
            [[0.0, 1094.0], [0.0, 1095.0]],
        ),
    ];
    let (mut misses, mut flaps) = (Vec::new(), 0.0);
    for (name, seconds, load, expected) in scenarios {
        let targets = [
            json!({ "min": 3, "max": 30, "cpu": "70%" }),
            json!({ "min": 3, "max": 30, "requests": "70" }),
        ];
        for (targets, [overload, cost]) in targets.iter().zip(expected) {
            let seen = measure(targets, seconds, load);
            eprintln!("{name} {targets}: {seen:.1?}");
            flaps += seen[2];
            misses
                .extend((seen[0] > overload * 1.2 || seen[1] > cost * 1.2).then_some((name, seen)));
        }
    }
    assert!(misses.is_empty() && flaps <= 10.0, "{misses:?}, {flaps} flaps in 10 scenarios");
}

// req: E35
#[test]
fn every_target_scales_from_3_to_10_and_back() {
    let metric = json!({ "source": "prometheus", "query": "sum(waiting)", "per_task": "70" });
    for (key, target) in [
        ("cpu", json!("70%")),
        ("requests", json!("70")),
        ("concurrency", json!("7")),
        ("metric", metric),
    ] {
        let mut model = Model::new(&json!({ "min": 3, "max": 10, key: target }));
        assert_eq!((model.run(600, 2.0), model.run(300, 9.0)), (3, 10), "{key}");
        assert!(model.waits.contains("autoscale.max is 10"), "{key}: {}", model.waits);
        assert_eq!((model.run(240, 1.0), model.run(400, 1.0)), (10, 3), "{key}");
    }
    let mut model = Model::new(&json!({ "min": 3, "max": 10, "memory": "75%" }));
    model.memory = |tasks| 7.2 / tasks;
    assert_eq!(model.run(1800, 1.0), 10, "{:#?}", model.changes());
    model.change_leader();
    assert_eq!(model.run(1800, 1.0), 10, "without them, it would be above its target again");
    model.memory = |tasks| 1.0 / tasks;
    assert_eq!(model.run(600, 1.0), 3, "{:#?}", model.changes());
}

#[test]
fn memory_that_never_falls_gets_one_task_once() {
    let mut model = Model::new(&json!({ "min": 3, "max": 10, "memory": "75%" }));
    model.memory = |_| 0.8;
    assert_eq!((model.run(120, 1.0), model.run(600, 1.0)), (4, 3));
    model.change_leader();
    model.run(3600, 1.0);
    let changes = model.changes();
    assert!(changes.len() == 2 && changes[1].contains("memory is ignored"), "{changes:#?}");
}

#[test]
fn removed_memory_target_no_longer_asks_for_tasks() {
    let mut model = Model::new(&json!({ "min": 3, "max": 3, "cpu": "70%", "memory": "75%" }));
    model.memory = |_| 0.9;
    model.run(300, 1.0);
    assert!(model.waits.contains("autoscale.max is 3"), "{}", model.waits);

    let update = Command::UpdateService {
        service: model.service().id,
        expect: model.service().generation,
        spec: Box::new(web(&json!({ "min": 3, "max": 3, "cpu": "70%" }))),
        by: by(),
        cause: String::new(),
    };
    model.apply(update).unwrap();
    model.run(120, 1.0);
    assert!(!model.waits.contains("autoscale.max"), "{}", model.waits);
}

#[test]
fn steady_load_writes_nothing_whoever_leads() {
    let mut model = Model::new(&json!({ "min": 1, "max": 30, "cpu": "70%", "requests": "70" }));
    model.run(1800, 5.0);
    let index = model.state.applied();
    for _ in 0..3 {
        model.run(900, 5.0);
        model.change_leader();
    }
    assert_eq!(model.state.applied(), index, "{:#?}", model.changes());
}

#[test]
fn missing_data_never_scales_down() {
    for target in ["cpu", "requests"] {
        let mut model = Model::new(&json!({ "min": 1, "max": 30, target: "70" }));
        let count = model.run(1800, 5.0);
        model.is_reporting = false;
        assert_eq!(model.run(1800, 0.0), count, "{target}");
        assert!(model.waits.contains("won't scale down"), "{target}: {}", model.waits);
    }
}

#[test]
fn scaling_stops_where_the_nodes_are_full() {
    let mut model = Model::new(&json!({ "min": 3, "max": 100, "requests": "70" }));
    assert_eq!(model.run(600, 60.0), 40);
    assert!(model.waits.contains("needs 80 tasks (6000 requests/s), has 40: "), "{}", model.waits);
}

#[test]
fn updates_keep_the_count_and_users_can_fix_it() {
    let limits = |max| json!({ "min": 2, "max": max, "requests": "70" });
    let mut model = Model::new(&limits(10));
    let (service, expect) = (model.service().id, model.service().generation);
    assert_eq!(model.run(300, 4.0), 6);
    for (generation, max, count) in [(expect, 10, 6), (expect, 5, 5)] {
        let (spec, cause) = (Box::new(web(&limits(max))), String::new());
        model
            .apply(Command::UpdateService { service, expect: generation, spec, by: by(), cause })
            .unwrap();
        assert_eq!(model.count(), count);
    }
    let refused =
        model.apply(Command::ScaleService { service, expect: None, replicas: 8, by: by() });
    assert!(refused.unwrap_err().to_string().contains("autoscale.min"));
    let change = ScaleChange::Fixed { replicas: 8, span: secs(600), by: by() };
    model.apply(Command::Autoscale { service, change }).unwrap();
    assert_eq!((model.run(590, 0.0), model.run(300, 0.0)), (8, 2));
}

/// A cluster with four tasks for 100 requests per second, in which a rollout has just started.
fn rolling_out(seed: u64, strategy: &str, v2: Behaviour) -> Cluster {
    let (mut cluster, mut spec) =
        (Cluster::new(3, seed), web(&json!({ "min": 4, "max": 20, "requests": "30" })));
    spec.update.strategy = strategy.parse().unwrap();
    spec.update.steps = warren_core::spec::UpdateSettings::default_steps(secs(30));
    spec.update.steps.retain(|_| strategy == "canary");
    cluster.set_requests(100.0);
    cluster.request(Command::CreateService { spec: Box::new(spec.clone()), by: by() }).unwrap();
    cluster.advance(secs(90));
    cluster.disturb(&Fault::Behave { revision: RevisionNumber(2), how: v2, percent: 100 }).unwrap();
    spec.template.image = "web:2".parse().unwrap();
    let web = cluster.state().services().next().unwrap();
    let (service, expect, spec, cause) = (web.id, web.generation, Box::new(spec), String::new());
    cluster.request(Command::UpdateService { service, expect, spec, by: by(), cause }).unwrap();
    cluster
}

fn finish(cluster: &mut Cluster) -> (Outcome, u32) {
    for _ in 0..300 {
        cluster.advance(secs(5));
        assert_eq!(cluster.broken(), None);
        let web = cluster.state().services().next().unwrap();
        if web.rollout.is_none() {
            return (
                web.past.last().unwrap().end.as_ref().unwrap().outcome,
                web.spec.mode.replicas().unwrap(),
            );
        }
    }
    panic!("it never ends: {:#?}", cluster.report());
}

#[test]
fn rollouts_alone_leave_the_count_alone() {
    for strategy in ["rolling", "canary", "blue-green"] {
        assert_eq!(
            finish(&mut rolling_out(1, strategy, Behaviour::Healthy)),
            (Outcome::Completed, 4)
        );
        let crashing = Behaviour::Crash { after: secs(12) };
        assert_eq!(finish(&mut rolling_out(1, strategy, crashing)), (Outcome::RolledBack, 4));
    }
}

#[test]
fn good_versions_survive_a_step_in_load() {
    let is_rolled_back = |seed: &u64| {
        let strategy = if seed.is_multiple_of(2) { "rolling" } else { "canary" };
        let mut cluster = rolling_out(*seed, strategy, Behaviour::Healthy);
        cluster.advance(secs(*seed % 50));
        cluster.set_requests(220.0);
        let (outcome, count) = finish(&mut cluster);
        assert!(count >= 8, "seed {seed}: {count} tasks");
        outcome != Outcome::Completed
    };
    let failed: Vec<_> = (0..100).filter(is_rolled_back).collect();
    assert!(failed.len() <= 1, "{failed:?}");
}
