//! Previews of updates to a service with one stable revision.

use super::*;
use crate::command::{Command, Guard, Placing};
use crate::id::{ServiceId, Slot};
use crate::objects::service::Actor;
use crate::rollout::Transition;
use crate::spec::{ApprovalRule, Hook, HookUrl, PinnedImage, Port, Protocol, Quantity, profile};
use crate::spec::{FailureAction, Mount, MountKind, ProfileName, StepAnalysis, VolumeName};
use crate::state::tests::Feed;
use crate::time::ClusterTime;
use std::sync::Arc;

struct Scene {
    feed: Feed,
    id: ServiceId,
}

impl Scene {
    /// A service of four tasks whose first revision is stable.
    fn stable() -> Self {
        let mut scene = Self::first();
        scene.go(Transition::Accept);
        scene.go(Transition::Finish);
        scene
    }

    fn first() -> Self {
        let mut feed = Feed::cluster();
        let id = feed.create("web", 4);
        Self { feed, id }
    }

    fn service(&self) -> Arc<Service> {
        Arc::clone(self.feed.state.service(self.id).unwrap())
    }

    fn go(&mut self, to: Transition) {
        let live = self.service().rollout.clone().unwrap();
        let service = self.id;
        let rollout = live.id;
        let guard = Guard::new(live.seq, ClusterTime::START);
        self.feed.apply(Command::MoveRollout { service, rollout, guard, to }).unwrap();
    }

    /// The service's spec with another image, and with `change` applied.
    fn next(&self, image: &str, change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
        let mut spec = self.service().spec.clone();
        spec.template.image = image.parse().unwrap();
        spec.template.pinned = Some(PinnedImage(format!("sha256:{image}")));
        change(&mut spec);
        spec
    }

    fn update(&mut self, spec: ServiceSpec) {
        let expect = self.service().generation;
        self.feed
            .apply(Command::UpdateService {
                service: self.id,
                expect,
                spec: Box::new(spec),
                by: Actor::named("alice".to_owned()),
                cause: String::new(),
            })
            .unwrap();
    }

    /// The preview, without the notes that most of these services have.
    fn preview(&self, spec: &ServiceSpec) -> Preview {
        let mut seen = preview(&self.feed.state, &self.service(), spec, false, None).unwrap();
        seen.notes.retain(|note| note != unanalysed(&spec.update) && !note.contains("probation"));
        seen
    }
}

#[test]
fn a_plan_says_if_only_health_checks_decide() {
    let scene = Scene::stable();
    let seen =
        preview(&scene.feed.state, &scene.service(), &scene.next("web:v2", |_| {}), false, None);
    let note = "requests not compared; to compare them, declare an HTTP port or add a route";
    assert_eq!(seen.unwrap().notes, [note, "afterwards, v2 is on probation for 5m"]);
}

fn texts(preview: &Preview) -> Vec<&str> {
    preview.steps.iter().map(|step| step.text.as_str()).collect()
}

#[test]
fn rolling_update_preview_includes_batches_and_min_ready() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| {
        spec.update.parallelism = 2;
        spec.update.max_surge = Quantity::Percent(50);
        spec.update.delay = Duration::from_secs(30);
        spec.update.max_failure_percent = 25;
    });
    let seen = scene.preview(&spec);
    assert!(seen.changes);
    assert_eq!((seen.from, seen.to), (Some(RevisionNumber(1)), None));
    assert_eq!(
        texts(&seen),
        [
            "4 tasks of v2 replace those of v1, 2 at a time, new before old, watching each for 10s, \
             30s between batches",
            "v2 becomes the stable version"
        ]
    );
    assert_eq!(seen.at_least(), Duration::from_secs(2 * 10 + 30));
    assert_eq!((seen.tasks_max, seen.replicas), (6, 4));
    assert_eq!(
        seen.triggers,
        [
            "more than 1 of 4 tasks of v2 exit or are not ready within 5m; at the start, one is enough",
            "there is no progress for 10m while waiting for tasks",
            "you run `warren service rollback web`"
        ]
    );
    assert!(seen.notes.is_empty(), "{:?}", seen.notes);
}

#[test]
fn rolling_update_with_published_ports_starts_with_a_small_weight() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| spec.publish = vec!["8080:80".parse().unwrap()]);
    let seen = scene.preview(&spec);
    let said = texts(&seen);
    assert_eq!(said[0], "1 task of v2, 10% of the traffic, kept for 20s");
    assert_eq!(said[1], "v2 gets 20% until it has had enough requests, usually for at most 1m30s");
    assert!(said[2].starts_with("4 tasks of v2 replace those of v1"), "{said:?}");
    let last = ["v2 is watched with all traffic for 30s", "v2 becomes the stable version"];
    assert_eq!(said[3..], last);
    let trigger = "requests to v2 fail more often than those to v1, or take longer";
    assert_eq!(seen.triggers[0], trigger);
    assert!(seen.notes.is_empty(), "{:?}", seen.notes);

    let mut spec = spec;
    spec.update.analysis = Analysis::Off.into();
    let seen = scene.preview(&spec);
    assert_eq!((texts(&seen).len(), seen.notes.len()), (2, 0));
}

#[test]
fn the_only_task_of_a_service_stays_until_the_new_version_is_stable() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| {
        spec.publish = vec!["8080:80".parse().unwrap()];
        spec.mode = Mode::Replicated { replicas: 1 };
    });
    let seen = scene.preview(&spec);
    assert_eq!(
        texts(&seen),
        [
            "1 task of v2, 10% of the traffic, kept for 20s",
            "v2 gets 50% until it has had enough requests, usually for at most 1m",
            "v2 is watched with all traffic for 30s",
            "v2 becomes the stable version",
            "the tasks of v1 stop",
        ]
    );
    assert_eq!((seen.at_least(), seen.tasks_max), (Duration::from_secs(10 + 20 + 30), 2));
}

#[test]
fn a_step_says_how_soon_it_finds_a_fault_and_with_few_requests_what_to_change() {
    let scene = Scene::stable();
    let seen = |strategy, per_second| {
        let spec = scene.next("web:v2", |spec| {
            spec.publish = vec!["8080:80".parse().unwrap()];
            spec.update.strategy = strategy;
            spec.update.steps = UpdateSettings::default_steps(Duration::from_secs(300));
        });
        preview(&scene.feed.state, &scene.service(), &spec, false, Some(per_second)).unwrap()
    };
    let many = seen(Strategy::Canary, 100.0);
    let found = "kept for 5m; 50% errors are found in about 8s, 5% in 17s";
    assert!(texts(&many)[0].ends_with(found), "{many:?}");
    assert!(texts(&many)[3].ends_with("100% of the traffic, kept for 5m"), "{many:?}");
    assert!(many.notes.is_empty(), "{many:?}");

    let few = seen(Strategy::Canary, 0.5);
    let note = "the step with 10% ends after 5m, but the analysis needs about 7m to find that half of its \
                requests fail. Use a canary with a longer first step, or one that starts with 25%: that takes 4m";
    assert_eq!(few.notes, [note]);
    assert_eq!(seen(Strategy::Rolling, 0.1).notes, ["afterwards, v2 is on probation for 5m"]);
    assert!(seen(Strategy::Rolling, 0.0).notes[0].starts_with("the proxies have seen no"));
}

#[test]
fn an_update_says_that_the_only_writer_of_a_volume_stops_first() {
    let scene = Scene::stable();
    let notes = |read_only| {
        let spec = scene.next("web:v2", |spec| {
            spec.mode = Mode::Replicated { replicas: 1 };
            let kind = MountKind::Volume(VolumeName::parse("data").unwrap());
            spec.template.mounts = vec![Mount { read_only, ..Mount::new(kind, "/data") }];
        });
        let mut notes = scene.preview(&spec).notes;
        notes.retain(|note| !note.starts_with("the number of tasks falls"));
        notes
    };
    let note = "stop-first: each old task stops before its successor starts, because only one may write to volume data without `update.share_volumes`";
    assert_eq!(notes(false), [note]);
    assert!(notes(true).is_empty());
}

#[test]
fn an_update_with_fewer_tasks_says_that_the_old_version_loses_them_at_once() {
    let scene = Scene::stable();
    let notes = |replicas| {
        let spec = scene.next("web:v2", |spec| spec.mode = Mode::Replicated { replicas });
        scene.preview(&spec).notes
    };
    let note = "the number of tasks falls from 4 to 2 at once, and rises again only after a rollback: update first, and \
                scale when the new version is stable";
    assert_eq!(notes(2), [note]);
    assert!(notes(5).is_empty());
}

/// What the update of a service with one task per node says about the room for both versions.
fn about_room(nodes: u32, replicas: u32, change: impl FnOnce(&mut ServiceSpec)) -> Vec<String> {
    let mut feed = Feed::cluster();
    let hosts: Vec<_> = (1..=nodes).map(|number| feed.node(&format!("host-{number}"))).collect();
    let id = feed.create("web", replicas);
    let mut scene = Scene { feed, id };
    scene.go(Transition::Accept);
    scene.go(Transition::Finish);
    let (expect, revision) = (scene.service().generation, RevisionNumber(1));
    let place = |(slot, node)| Placing { slot: Slot(slot), revision, node };
    let placements = (1..=replicas).zip(hosts).map(place).collect();
    scene.feed.apply(Command::PlaceTasks { service: id, expect, placements }).unwrap();
    let spec = scene.next("web:v2", |spec| {
        spec.placement.max_per_node = Some(1);
        change(spec);
    });
    let mut notes = scene.preview(&spec).notes;
    notes.retain(|note| note.starts_with("the rollout will get stuck"));
    notes
}

#[test]
fn a_canary_says_if_the_nodes_have_too_little_room_for_both_versions() {
    let canary = |spec: &mut ServiceSpec| spec.update.strategy = Strategy::Canary;
    assert!(about_room(8, 4, canary).is_empty());
    let note = "the rollout will get stuck: both versions together need 8 tasks, and --max-per-node 1 leaves room for 7. \
                Add nodes, raise --max-per-node, or use --strategy rolling --order stop-first, which stops each old \
                task before its successor starts";
    assert_eq!(about_room(7, 4, canary), [note]);
    let hopeless = about_room(3, 4, canary).concat();
    assert!(hopeless.ends_with("room for 3. Add nodes or raise --max-per-node"), "{hopeless}");

    assert!(about_room(2, 1, canary).is_empty(), "one task of each version just fits");
    assert_eq!(about_room(1, 1, canary).len(), 1);
    let elsewhere = |spec: &mut ServiceSpec| {
        canary(spec);
        spec.placement.constraints = vec!["node.hostname!=host-1".parse().unwrap()];
    };
    assert!(about_room(2, 1, elsewhere).is_empty(), "the old task stays on a node of its own");
    assert_eq!(about_room(3, 2, elsewhere).len(), 1);
}

#[test]
fn a_rolling_update_needs_room_for_one_more_task_unless_old_ones_stop_first() {
    assert!(about_room(5, 4, |_| ()).is_empty());
    let full = about_room(4, 4, |_| ()).concat();
    assert!(full.contains("need 5 tasks") && full.contains("or use --order stop-first"), "{full}");
    assert!(about_room(4, 4, |spec| spec.update.order = Order::StopFirst).is_empty());
}

// req: B10
#[test]
fn a_canary_shows_each_step_with_its_tasks_and_gates() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| {
        let url = HookUrl::parse("http://gate/ok").unwrap();
        let hooks = vec![Hook::new(HookPoint::PrePromote, url)];
        let approve = Some(ApprovalRule { roles: Vec::new(), min: 2 });
        spec.update = UpdateSettings { strategy: Strategy::Canary, hooks, ..spec.update.clone() };
        spec.update.steps = UpdateSettings::default_steps(Duration::from_secs(90));
        spec.update.steps[2].approve = approve;
    });
    let seen = scene.preview(&spec);
    assert_eq!(
        texts(&seen),
        [
            "step 1 of 4: 1 task of v2, 10% of the traffic, kept for 1m30s",
            "step 2 of 4: 1 task of v2, 25% of the traffic, kept for 1m30s",
            "step 3 of 4: 2 tasks of v2, 50% of the traffic, kept for 1m30s, then 2 approvals",
            "call 1 hook at pre_promote: each must return 2xx",
            "step 4 of 4: 4 tasks of v2, 100% of the traffic, kept for 1m30s",
            "v2 becomes the stable version",
            "v1 is kept without traffic for 30s, then its tasks stop",
        ]
    );
    assert_eq!(seen.at_least(), Duration::from_secs(4 * 90 + 3 * 10 + 30));
    assert_eq!(seen.tasks_max, 8);
    let hook = "a hook at pre_promote times out or doesn't return 2xx";
    assert!(seen.triggers.contains(&hook.to_owned()), "{:?}", seen.triggers);
}

#[test]
fn no_step_promises_an_analysis() {
    let scene = Scene::stable();
    for name in ProfileName::ALL {
        let seen = scene.preview(&scene.next("web:v2", |spec| spec.update = profile(name)));
        let said = [texts(&seen).concat(), seen.triggers.concat()].concat();
        let promised = said.replace("without an analysis", "");
        assert!(!promised.contains("analysis"), "{name}: {said}");
    }
    let analyze = StepAnalysis::On;
    let step = Step { analyze, ..Step::weight(Weight::FULL, Duration::from_secs(60)) };
    let spec = scene.next("web:v2", |spec| {
        spec.update.strategy = Strategy::Canary;
        spec.update.steps = vec![step];
    });
    let text = "step 1 of 1: 4 tasks of v2, 100% of the traffic, kept for 1m, without an analysis \
                (requests are not compared)";
    assert_eq!(texts(&scene.preview(&spec))[0], text);
}

#[test]
fn metrics_of_a_profile_that_a_service_lacks_are_named() {
    let scene = Scene::stable();
    let notes = |ports: &[&str]| {
        let spec = scene.next("web:v2", |spec| {
            spec.publish = ports.iter().map(|port| port.parse().unwrap()).collect();
            spec.update = profile(ProfileName::Bluegreen5m);
        });
        let notes = scene.preview(&spec).notes.into_iter();
        notes.filter(|note| note.starts_with("not measured: ")).collect::<Vec<_>>()
    };
    let missing = notes(&[]);
    assert!(missing[0].starts_with("not measured: error_rate, latency_p99. Warren only sees"));
    assert!(
        missing[1]
            .starts_with("not measured: queue_depth, queue_growth. The tasks have no TCP port")
    );
    assert!(notes(&["8080:80"]).is_empty());
}

#[test]
fn proven_threshold_reports_the_required_sample_size() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| {
        spec.publish = vec!["8080:80".parse().unwrap()];
        spec.update = profile(ProfileName::Enterprise);
    });
    let notes = scene.preview(&spec).notes;
    let proofs: Vec<_> = notes.iter().filter(|note| note.starts_with("to prove ")).collect();
    let text = "to prove that stage_error_rate is not above 0.1%, v2 needs at least 2995 requests in 15m, none of \
                them bad";
    assert_eq!(proofs, [text]);
}

#[test]
fn blue_green_and_recreate_say_what_they_cost() {
    let scene = Scene::stable();
    let strategy = |strategy| scene.next("web:v2", |spec| spec.update.strategy = strategy);
    let blue = scene.preview(&strategy(Strategy::BlueGreen));
    assert_eq!(
        texts(&blue),
        [
            "step 1 of 2: 4 tasks of v2, without traffic",
            "step 2 of 2: 4 tasks of v2, 100% of the traffic, kept for 5m",
            "v2 becomes the stable version",
            "v1 stays at full size for 5m, then its tasks stop",
        ]
    );
    assert_eq!((blue.at_least(), blue.tasks_max), (Duration::from_secs(610), 8));
    let recreate = scene.preview(&strategy(Strategy::Recreate));
    assert_eq!(recreate.tasks_max, 4);
    let downtime = "downtime: nothing serves from the stop of v1 until v2 is ready";
    assert_eq!(recreate.notes, [downtime]);
}

#[test]
fn no_op_update_says_so() {
    let scene = Scene::stable();
    let same = scene.service().spec.clone();
    let seen = scene.preview(&same);
    assert!(!seen.changes && seen.steps.is_empty());
    assert_eq!(seen.notes, ["nothing has changed since v1: no task is replaced"]);
    let mut settings = same;
    settings.update = profile(ProfileName::Llm);
    let seen = scene.preview(&settings);
    assert!(!seen.changes);
    assert!(seen.notes[0].starts_with("only settings differ from v1"), "{:?}", seen.notes);
}

#[test]
fn preview_mentions_current_rollout_and_freeze() {
    let mut scene = Scene::stable();
    let canary = |spec: &mut ServiceSpec| spec.update.strategy = Strategy::Canary;
    scene.update(scene.next("web:v2", canary));
    scene.go(Transition::Step(0));
    let on = |word| scene.next("web:v3", |spec| spec.update.on_update = word);
    let note = |word| scene.preview(&on(word)).notes.concat();
    let live = format!(
        "rollout {} (v1 to v2, scaling, started by alice)",
        scene.service().rollout.as_ref().unwrap().id
    );
    assert_eq!(
        note(OnUpdate::Replace),
        format!("{live} ends, superseded: this one starts from v1")
    );
    assert_eq!(note(OnUpdate::Queue), format!("it waits for the end of {live}"));
    let refused = format!("refused now: {live} is in progress, and on_update is reject");
    assert_eq!(note(OnUpdate::Reject), refused);

    let mut old = scene.service().spec.clone();
    old.template = scene.service().revisions[&RevisionNumber(1)].template.clone();
    let back = scene.preview(&old);
    assert!(back.changes);
    assert_eq!((back.from, back.to), (Some(RevisionNumber(2)), Some(RevisionNumber(1))));
    assert!(back.notes[0].starts_with("v1 is the stable version: this rolls back rollout"));

    let by = Actor::named("bob".to_owned());
    let freeze =
        Command::SetFreeze { service: None, reason: Some("fair".to_owned()), by, seen: None };
    scene.feed.apply(freeze).unwrap();
    let spec = scene.next("web:v3", |_| ());
    let frozen = "rollouts are frozen by bob: fair. This update will wait until the freeze ends";
    assert_eq!(scene.preview(&spec).notes[0], frozen);
    let overridden = preview(&scene.feed.state, &scene.service(), &spec, true, None).unwrap();
    assert!(!overridden.notes.contains(&frozen.to_owned()));
}

#[test]
fn a_first_deployment_has_no_steps_and_no_rollback() {
    let scene = Scene::first();
    let spec = scene.next("web:v2", |spec| spec.update.strategy = Strategy::Canary);
    let seen = scene.preview(&spec);
    assert_eq!(texts(&seen), ["4 tasks of v2 start, and must be ready for 10s"]);
    assert!(seen.triggers.is_empty(), "{:?}", seen.triggers);
    assert!(seen.notes.concat().contains("nothing to roll back to"));
}

#[test]
fn preview_is_rejected_for_the_same_reasons_as_the_update() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| {
        let (name, container, protocol, host) = (None, 80, Protocol::Tcp, Some(8080));
        spec.template.ports = vec![Port { name, container, protocol, host }];
        spec.update.failure_action = FailureAction::Pause;
    });
    let refused = preview(&scene.feed.state, &scene.service(), &spec, false, None).unwrap_err();
    assert!(
        refused
            .to_string()
            .starts_with("max_unavailable: only one task on a node can have host port 8080"),
        "{refused}"
    );
    let mut spec = spec;
    spec.update.max_unavailable = Quantity::Count(1);
    let seen = scene.preview(&spec);
    assert!(texts(&seen)[0].contains("1 at a time, old before new"), "{seen:?}");
    assert_eq!(seen.tasks_max, 4);
    assert_eq!(seen.triggers, ["you run `warren service rollback web`"]);
    let paused = "a failure pauses the rollout until you resume it or roll it back";
    assert_eq!(seen.notes, [paused]);
}

#[test]
fn a_service_without_tasks_replaces_none_and_no_task_of_it_can_fail() {
    let scene = Scene::stable();
    let spec = scene.next("web:v2", |spec| spec.mode = Mode::Replicated { replicas: 0 });
    let seen = scene.preview(&spec);
    assert_eq!(
        texts(&seen),
        [
            "the service has 0 replicas, so there are no tasks to replace",
            "v2 becomes the stable version"
        ]
    );
    assert_eq!((seen.tasks_max, seen.replicas), (0, 0));
    assert_eq!(seen.triggers, ["you run `warren service rollback web`"]);
    assert!(seen.notes[0].contains("accepted without ever running"), "{:?}", seen.notes);

    let mut gated = spec;
    gated.update.approve = Some(ApprovalRule { roles: Vec::new(), min: 1 });
    let notes = scene.preview(&gated).notes;
    assert!(notes[0].contains("once it's approved"), "{notes:?}");
}
