//! Rendering of a small state built from a few commands.

use super::*;
use crate::internal;
use warren_core::command::{Applied, Command, Entry, Guard, Placing, TaskEdge};
use warren_core::id::{Generation, LogIndex, RevisionNumber, ServiceId, Slot, TaskId};
use warren_core::objects::service::Actor;
use warren_core::objects::task::{StopReason, TaskEnd};
use warren_core::observed::{Run, TaskObserved};
use warren_core::report::{ServiceStatus, WaitReason};
use warren_core::rollout::{Pause, Paused, Rollout};
use warren_core::time::{ClusterTime, WallTime};
use warren_core::timings::Timings;

/// A node, and a service with one task on it that is being prepared.
struct Scene {
    state: State,
    node: NodeId,
    service: ServiceId,
    task: TaskId,
}

impl Scene {
    fn new() -> Self {
        let resources = serde_json::json!({ "memory": "64Mi", "cpus": "250m" });
        Self::of(serde_json::json!({ "name": "web", "image": "web:v1", "resources": resources }))
    }

    fn of(wanted: serde_json::Value) -> Self {
        let node = NodeId(0);
        let mut scene =
            Self { state: State::default(), node, service: ServiceId(0), task: TaskId(0) };
        let pool = "10.210.0.0/16".parse().unwrap();
        let id = warren_core::ClusterId(7);
        scene.apply(Command::InitCluster {
            id,
            zone: "warren".to_owned(),
            pool,
            timings: Timings::STANDARD,
        });
        let hello = internal::Hello {
            key: "k".into(),
            hostname: "one".into(),
            address: "127.0.0.1".into(),
            platform: "linux/amd64".into(),
            runtime: "played".into(),
            version: "1".into(),
            feature_level: warren_core::feature_level::FeatureLevel::OURS.0,
            ..Default::default()
        };
        let registration = crate::convert::node::registration(hello).unwrap();
        let Applied::Node { id } = scene.apply(registration) else { panic!("no node") };
        scene.node = id;
        let spec = Box::new(warren_manifest::parse(wanted).unwrap());
        let made =
            scene.apply(Command::CreateService { spec, by: Actor::named("test".to_owned()) });
        let Applied::Service { id, .. } = made else { panic!("no service") };
        scene.service = id;
        let placing = Placing { slot: Slot(1), revision: RevisionNumber(1), node: scene.node };
        let expect = Generation(1);
        let placements = vec![placing];
        let placed = scene.apply(Command::PlaceTasks { service: id, expect, placements });
        let Applied::Tasks(tasks) = placed else { panic!("no task") };
        scene.task = tasks[0];
        scene.reach(TaskPhase::Preparing, None);
        scene
    }

    fn apply(&mut self, command: Command) -> Applied {
        let index = LogIndex(self.state.applied().0 + 1);
        let at = ClusterTime::from_ms(index.0 * 1000);
        self.state.apply(Entry { index, at, wall: WallTime(5), command }).unwrap()
    }

    fn reach(&mut self, phase: TaskPhase, end: Option<TaskEnd>) {
        let edge = TaskEdge { task: self.task, phase, end };
        self.apply(Command::ReportTasks { node: self.node, edges: vec![edge] });
    }

    fn heard(&self, phase: TaskPhase, ready: bool, detail: &str) -> Observed {
        let heard = TaskObserved {
            phase,
            healthy: Some(ready),
            restarts: 2,
            detail: detail.to_owned(),
            ..TaskObserved::running(ready.then_some(ClusterTime::START))
        };
        let mut observed = Observed::default();
        observed.tasks.insert(self.task, heard);
        observed
    }

    fn show<T>(&self, observed: &Observed, report: &Report, show: impl Fn(Sources<'_>) -> T) -> T {
        let now = self.state.time().after(std::time::Duration::from_millis(1500));
        show(Sources {
            state: &self.state,
            observed,
            report,
            now,
            is_leader: true,
            may_deploy: true,
        })
    }

    fn task(&self, observed: &Observed) -> v1::Task {
        let task = self.state.task(self.task).unwrap();
        self.show(observed, &Report::default(), |sources| sources.task(task))
    }

    fn service(&self, observed: &Observed, report: &Report) -> v1::Service {
        let service = self.state.service(self.service).unwrap();
        self.show(observed, report, |sources| sources.service(service))
    }
}

#[test]
fn a_task_shows_the_furthest_phase_that_is_known() {
    let scene = Scene::new();
    let quiet = scene.task(&Observed::default());
    assert_eq!((quiet.phase(), quiet.phase_age_ms), (v1::TaskPhase::Preparing, 1500));
    assert_eq!((quiet.service.as_str(), quiet.node.as_str()), ("web", "one"));
    assert_eq!((quiet.image.as_str(), quiet.health()), ("web:v1", TaskHealth::Unspecified));
    let ahead = scene.task(&scene.heard(TaskPhase::Starting, false, "pulling 40 %"));
    assert_eq!((ahead.phase(), ahead.detail.as_str()), (v1::TaskPhase::Starting, "pulling 40 %"));
    // An observed status alone doesn't make a task ready: it serves once its running phase is
    // committed.
    assert!(!scene.task(&scene.heard(TaskPhase::Running, true, "")).ready());
}

#[test]
fn a_task_that_waits_for_its_restart_shows_so_and_since_when() {
    let mut scene = Scene::new();
    scene.reach(TaskPhase::Running, None);
    let mut observed =
        scene.heard(TaskPhase::Running, false, "exit code 1: restart 2 of 5 after 2s");
    let since = scene.state.time().after(std::time::Duration::from_millis(500));
    observed.runs.insert(scene.task, Run { waiting: true, since });
    let shown = scene.task(&observed);
    assert_eq!(
        (shown.phase(), shown.restarting, shown.phase_age_ms),
        (v1::TaskPhase::Running, true, 1000)
    );
    observed.runs.insert(scene.task, Run { waiting: false, since });
    let shown = scene.task(&observed);
    assert_eq!((shown.restarting, shown.phase_age_ms), (false, 1000));
    scene.reach(TaskPhase::Failed, None);
    let shown = scene.task(&observed);
    assert_eq!((shown.restarting, shown.phase_age_ms), (false, 1500), "the exit is committed");
}

#[test]
fn exited_task_shows_its_exit_instead_of_the_last_observation() {
    let mut scene = Scene::new();
    let end = TaskEnd {
        code: Some(137),
        out_of_memory: true,
        message: "out of memory".to_owned(),
        ..TaskEnd::default()
    };
    scene.reach(TaskPhase::Failed, Some(end));
    let task = scene.task(&scene.heard(TaskPhase::Running, true, "fine"));
    assert_eq!((task.phase(), task.detail.as_str()), (v1::TaskPhase::Failed, "out of memory"));
    assert_eq!((task.exit_code, task.ready), (Some(137), Some(false)));
}

#[test]
fn task_that_crashed_before_a_rollback_is_shown_as_crashed() {
    use warren_core::rollout::{Abort, Back, Trigger};
    let scene = Scene::new();
    let mut service = Service::clone(scene.state.service(scene.service).unwrap());
    let mut task = Task::clone(scene.state.task(scene.task).unwrap());
    task.phase = TaskPhase::Stopped;
    let mut crashed = |is_rolled_back: bool, code| {
        let rollout = std::sync::Arc::make_mut(service.rollout.as_mut().unwrap());
        rollout.failed_slots.insert(Slot(1), "its task exited: exit code 70".to_owned());
        rollout.abort = is_rolled_back.then(|| Abort {
            is_suspended: false,
            trigger: Trigger::HealthCheck,
            reason: String::new(),
            back: Back::Immediate,
            by: Actor::named("test".to_owned()),
            at: scene.state.time(),
        });
        task.end = Some(TaskEnd { code: Some(code), ..TaskEnd::default() });
        crash(&service, &task).map(str::to_owned)
    };
    assert_eq!(crashed(true, 70).as_deref(), Some("its task exited: exit code 70"));
    assert_eq!(crashed(true, 143), None, "it ended because it was asked to");
    assert_eq!(crashed(false, 70), None, "it may have recovered long ago");
}

#[test]
fn stopping_task_shows_the_reason() {
    let mut scene = Scene::new();
    scene.reach(TaskPhase::Running, None);
    let observed = scene.heard(TaskPhase::Running, true, "");
    assert!(scene.task(&observed).ready());
    let tasks = vec![scene.task];
    scene.apply(Command::StopTasks { tasks, reason: StopReason::ScaledIn });
    let task = scene.task(&observed);
    assert_eq!((task.desired(), task.detail.as_str()), (DesiredState::Stop, "scaled in"));
    assert!(!task.ready());
}

#[test]
fn service_status_comes_from_the_plan_or_else_from_its_tasks() {
    let mut scene = Scene::new();
    let before = scene.service(&Observed::default(), &Report::default());
    assert_eq!(
        (before.status(), before.desired, before.ready),
        (v1::ServiceStatus::Pending, 1, Some(0))
    );
    assert_eq!((before.created_unix_ms, before.generation), (5, 1));
    scene.reach(TaskPhase::Running, None);
    let ready = scene.heard(TaskPhase::Running, true, "");
    let plain = scene.service(&ready, &Report::default());
    assert_eq!(
        (plain.status(), plain.running, plain.ready),
        (v1::ServiceStatus::Running, 1, Some(1))
    );
    let report = |generation| {
        let (status, generation) = (ServiceStatus::CrashLooping, Generation(generation));
        let planned = ServiceReport { generation, status, desired: 9, ..Default::default() };
        Report { services: [(scene.service, planned)].into(), ..Report::default() }
    };
    let shown = scene.service(&ready, &report(1));
    assert_eq!(
        (shown.status(), shown.desired, shown.ready),
        (v1::ServiceStatus::CrashLooping, 9, Some(0))
    );
    // A plan from before the last change doesn't describe the current service.
    let stale = scene.service(&ready, &report(0));
    assert_eq!(
        (stale.status(), stale.desired, stale.ready),
        (v1::ServiceStatus::Updating, 1, Some(1))
    );
}

#[test]
fn follower_omits_what_only_the_leader_knows() {
    let mut scene = Scene::new();
    scene.reach(TaskPhase::Running, None);
    let (observed, report) = (Observed::default(), Report::default());
    let now = scene.state.time();
    let state = &scene.state;
    let follower = Sources {
        state,
        observed: &observed,
        report: &report,
        now,
        is_leader: false,
        may_deploy: true,
    };
    let shown = follower.service(state.service(scene.service).unwrap());
    assert_eq!(
        (shown.status(), shown.running, shown.ready),
        (v1::ServiceStatus::Unspecified, 1, None)
    );
    let task = follower.task(state.task(scene.task).unwrap());
    assert_eq!((task.phase(), task.ready, task.restarts), (v1::TaskPhase::Running, None, None));
    let rollout = follower.live_or_last(state.service(scene.service).unwrap()).unwrap();
    assert_eq!((rollout.weight_per_mille, rollout.tasks[0].ready), (None, None));
}

#[test]
fn waits_name_their_slot_and_their_times_and_what_is_left_out() {
    let scene = Scene::new();
    let now = scene.state.time();
    let wait = Wait {
        slot: Some(Slot(1)),
        reason: WaitReason::MinReady { task: scene.task },
        since: Some(now),
        until: Some(now.after(std::time::Duration::from_secs(10))),
    };
    let planned = ServiceReport { waits: vec![wait], more: 4, ..Default::default() };
    let report = Report { services: [(scene.service, planned)].into(), ..Report::default() };
    let service = scene.state.service(scene.service).unwrap();
    let waits = scene.show(&Observed::default(), &report, |sources| sources.waits(service));
    assert_eq!((waits[0].subject.as_str(), waits[0].waited_ms), ("web.1", 1500));
    assert_eq!(waits[0].due_ms, Some(8500));
    assert_eq!(waits[1].reason, "and 4 more waits that are not listed");
}

#[test]
fn events_name_nodes_as_all_lists_do() {
    let scene = Scene::new();
    let all: Vec<_> = scene.state.events().map(std::sync::Arc::as_ref).collect();
    let shown = events(&scene.state, 1, &all).events;
    let task = |event: &&v1::Event| event.subject == "task";
    let texts: Vec<_> = shown.iter().filter(task).map(|event| event.text.as_str()).collect();
    assert_eq!(texts.len(), 2, "{texts:?}");
    assert!(texts.iter().all(|text| text.ends_with(" on one")), "{texts:?}");
}

#[test]
fn a_node_counts_what_its_live_tasks_reserve() {
    let mut scene = Scene::new();
    let shown = |scene: &Scene| {
        let node = scene.state.node(scene.node).unwrap();
        let (observed, report) = (Observed::default(), Report::default());
        scene.show(&observed, &report, |sources| sources.node(node, Some(scene.node)))
    };
    let busy = shown(&scene);
    let counted = (busy.tasks, busy.cpu_reserved_milli, busy.memory_reserved_bytes);
    assert_eq!(counted, (1, 250, 64 << 20));
    assert!(busy.leader);
    scene.reach(TaskPhase::Failed, None);
    let idle = shown(&scene);
    assert_eq!((idle.tasks, idle.cpu_reserved_milli, idle.memory_reserved_bytes), (0, 0, 0));
}

#[test]
fn remaining_hold_counts_down_between_plans() {
    use warren_core::report::WaitReason;
    use warren_core::rollout::{Phase, RolloutWait, Transition};
    let mut scene = Scene::new();
    let begin = |scene: &mut Scene, to| {
        let live = scene.state.service(scene.service).unwrap().rollout.clone().unwrap();
        let service = scene.service;
        let rollout = live.id;
        let guard = Guard::new(live.seq, ClusterTime::START);
        scene.apply(Command::MoveRollout { service, rollout, guard, to });
    };
    // A first rollout has no step, so its hold is that of its monitoring.
    let service = scene.state.service(scene.service).unwrap().clone();
    let mut spec = Box::new(service.spec.clone());
    spec.update.monitor = Some(std::time::Duration::from_secs(60));
    spec.template.image = "web:v2".parse().unwrap();
    let (expect, cause, by) = (service.generation, String::new(), Actor::named("test".to_owned()));
    let service = scene.service;
    scene.apply(Command::UpdateService { service, expect, spec, by, cause });
    begin(&mut scene, Transition::Enter(Phase::Monitoring));
    begin(&mut scene, Transition::Clock { running: true });
    let stale =
        RolloutWait::Hold { phase: Phase::Monitoring, left: std::time::Duration::from_secs(60) };
    let wait = Wait { slot: None, reason: WaitReason::Rollout(stale), since: None, until: None };
    let planned = ServiceReport { waits: vec![wait], ..Default::default() };
    let report = Report { services: [(scene.service, planned)].into(), ..Report::default() };
    let service = scene.state.service(scene.service).unwrap();
    let (waits, live) = scene.show(&Observed::default(), &report, |sources| {
        (sources.waits(service), sources.live_or_last(service).unwrap())
    });
    assert_eq!(waits[0].reason, "rollout: monitoring for another 59s");
    assert_eq!(live.waits[0].reason, "monitoring for another 59s");
    assert_eq!(live.waits[0].kind(), v1::WaitKind::Hold);
}

#[test]
fn task_has_only_ended_once_that_is_committed() {
    let mut scene = Scene::new();
    scene.reach(TaskPhase::Running, None);

    let observed = scene.heard(TaskPhase::Failed, false, "");
    assert_eq!(scene.task(&observed).phase(), v1::TaskPhase::Running);

    scene.reach(TaskPhase::Failed, Some(TaskEnd::default()));
    assert!(scene.task(&observed).has_ended());
}

#[test]
fn pause_for_changed_data_is_a_hold_before_the_next_plan() {
    let scene = Scene::new();
    let service = scene.state.service(scene.service).unwrap();
    let mut rollout = Rollout::clone(service.rollout.as_ref().unwrap());
    let paused = Paused {
        by: Actor::warren(),
        reason: "it crashed".to_owned(),
        since: ClusterTime::START,
        waiver: None,
    };
    rollout.pauses.insert(Pause::ChangedData, paused);

    let shown = scene.show(&Observed::default(), &Report::default(), |sources| {
        sources.rollout(service, &rollout)
    });
    assert!(shown.data_hold.contains("it crashed"), "{shown:?}");
}

#[test]
fn task_in_another_network_shows_no_address() {
    let wanted = serde_json::json!({ "name": "web", "image": "web:v1", "network_mode": "host" });

    assert_eq!(Scene::of(wanted).task(&Observed::default()).address, "");
    assert_ne!(Scene::new().task(&Observed::default()).address, "");
}
