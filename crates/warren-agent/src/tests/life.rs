//! The task lifecycle while there is a leader.

use super::manager::{Session, told, welcome};
use super::sim::is_running;
use super::{Machine, check, options, task, with, within};
use crate::{Acked, Options, assigned_tasks, remove_tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use warren_core::assignment::Want;
use warren_core::id::TaskId;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::objects::node::{Encryption, WireGuard, WireGuardKey};
use warren_core::spec::{Image, Mount, MountKind, ServiceName, VolumeName};
use warren_drivers::runtime::RuntimeError;
use warren_wire::channel::AGENT_BYTES_MAX;
use warren_wire::convert;
use warren_wire::convert::agent_report::PROBLEMS_MAX;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;

#[tokio::test(start_paused = true)]
async fn tasks_start_stop_and_are_removed() {
    let machine = Machine::new();
    let (_manager, agent, mut session) = machine.up().await;
    assert_eq!((session.hello.cluster_id, session.hello.key.as_str()), (0, "the-key-of-box"));

    let tasks = [task(1, 3), task(2, 3)];
    session.snapshot(5, &tasks, None).await;
    session.until_ready(1).await;
    session.until_ready(2).await;
    session.until("the snapshot is accepted", |s| s.applied.is_some()).await;
    assert_eq!(session.applied.as_ref().unwrap().revision, 5);
    assert!(!session.applied.as_ref().unwrap().rejected);
    let spec = machine.sim.spec(2);
    assert_eq!(spec.address, Ipv4Addr::new(10, 210, 0, 3));
    assert_eq!(spec.dns.servers, [Ipv4Addr::new(10, 210, 0, 1)]);
    assert_eq!((&spec.dns.search[..], spec.labels.epoch), (&["warren".to_owned()][..], 1));

    let next = [with(task(1, 3), Want::Stop), task(2, 3), task(3, 3)];
    session.change(5, &tasks, &next).await;
    session.until_ready(3).await;
    let stopped = session.until_status(1, "a task stops", |status| status.end.is_some()).await;
    assert_eq!((stopped.phase.as_str(), stopped.ready), ("stopped", false));
    assert_eq!(stopped.end.unwrap().message, "killed by signal 15");
    assert_eq!(machine.sim.running(), BTreeSet::from([2, 3]));

    session.change(6, &next, &next[1..]).await;
    machine.sim.until("the stopped container goes away", |world| world.containers.len() == 2).await;
    let phases = &session.phases["t1"];
    let order = ["assigned", "preparing", "starting", "running", "stopped"];
    let places: Vec<_> =
        phases.iter().map(|phase| order.iter().position(|known| known == phase)).collect();
    assert!(places.is_sorted(), "{phases:?}");
    agent.end().await;
    assert_eq!(machine.sim.running(), BTreeSet::from([2, 3]), "tasks outlive their agent");
}

#[tokio::test(start_paused = true)]
async fn a_crash_loop_is_restarted_in_place_and_given_up() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 2)], None).await;
    session.until_ready(1).await;
    machine.sim.crash(1, 3, true);
    session.until_status(1, "it runs again", |status| status.ready && status.restarts == 1).await;
    assert_eq!(session.statuses["t1"].detail, "restarted: exit code 3");

    machine.sim.change(|world| world.crash_at_start = Some(3));
    machine.sim.crash(1, 3, true);
    let failed = session.until_status(1, "it is given up", |status| status.end.is_some()).await;
    assert_eq!(failed.phase, "failed");
    let end = failed.end.unwrap();
    assert_eq!(end.code, Some(3));
    assert!(
        end.message.contains("restarted 2 times within 300s, another task replaces it"),
        "{}",
        end.message
    );
    assert_eq!(machine.sim.world().starts[&TaskId(1)], 3);
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_task_is_restarted() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let mut sick = task(1, 5);
    sick.template.health = Some(check());
    sick.restart.delay = Duration::from_secs(1);
    session.snapshot(1, &[sick], None).await;
    let well = session.until_status(1, "the task is healthy", |status| status.ready).await;
    assert_eq!(well.health, "healthy");
    machine.sim.change(|world| world.failing.insert(TaskId(1)));
    let waits = "unhealthy: the command exited with 1: restart 1 of 5 after 1s";
    let sick = session.until_status(1, "it is restarted", |status| status.detail == waits).await;
    assert_eq!((sick.ready, sick.restarts), (false, 1));
    machine.sim.change(|world| world.failing.clear());
    session.until_ready(1).await;
    assert!(machine.sim.world().starts[&TaskId(1)] >= 2);
}

#[tokio::test(start_paused = true)]
async fn loss_of_readiness_is_published_immediately() {
    let machine = Machine::new();
    let (_manager, mut agent, mut session) = machine.up().await;
    let mut slow = task(1, 5);
    slow.restart.delay = Duration::from_secs(3600);
    slow.restart.delay_max = slow.restart.delay;
    session.snapshot(1, &[slow], None).await;
    session.until_ready(1).await;
    agent.until_ready(1, true).await;
    // From here on the manager isn't listening, but the node's resolver still finds out.
    machine.sim.crash(1, 1, true);
    let prompt = Duration::from_secs(5);
    assert!(prompt < crate::worker::LIST_EVERY, "the periodic listing must not be what notices it");
    tokio::time::timeout(prompt, agent.until_ready(1, false)).await.unwrap();
    session.until_status(1, "the leader hears of it", |status| !status.ready).await;
}

#[tokio::test(start_paused = true)]
async fn readiness_follows_its_check_and_restarts_nothing() {
    let machine = Machine::new();
    let (_manager, mut agent, mut session) = machine.up().await;
    let mut shy = task(1, 5);
    shy.template.readiness = Some(check());
    machine.sim.change(|world| world.failing.insert(TaskId(1)));
    session.snapshot(1, &[shy], None).await;
    let up = session.until_status(1, "it runs", |status| status.phase == "running").await;
    assert!(!up.ready);
    machine.sim.change(|world| world.failing.clear());
    agent.until_ready(1, true).await;
    machine.sim.change(|world| world.failing.insert(TaskId(1)));
    agent.until_ready(1, false).await;
    assert_eq!(machine.sim.world().starts[&TaskId(1)], 1);
}

#[tokio::test(start_paused = true)]
async fn a_container_removed_behind_our_back_comes_back() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 5)], None).await;
    session.until_ready(1).await;
    machine.sim.crash(1, 137, true);
    machine.sim.change(|world| world.containers.clear());
    let again = session.until_status(1, "it runs again", |s| s.ready && s.restarts > 0).await;
    assert_eq!((again.restarts, machine.sim.running()), (1, BTreeSet::from([1])));
}

#[tokio::test(start_paused = true)]
async fn what_cannot_start_is_rejected_with_the_reason() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let mut missing = task(1, 5);
    missing.template.image = Image::parse("missing").unwrap();
    session.snapshot(1, &[missing], None).await;
    let rejected = session.until_status(1, "it is rejected", |status| status.end.is_some()).await;
    assert_eq!(rejected.phase, "rejected");
    let message = rejected.end.unwrap().message;
    assert_eq!(message, "image missing is missing: nobody has it: check the name");

    let what = "mount /srv/data".to_owned();
    let why = "there is no such directory on this node: make it, or move the service".to_owned();
    machine.sim.change(|world| world.create_error = Some(RuntimeError::Refused { what, why }));
    session.snapshot(2, &[task(2, 5)], None).await;
    let rejected = session.until_status(2, "it is rejected", |status| status.end.is_some()).await;
    assert!(rejected.end.unwrap().message.starts_with("mount /srv/data: there is no such"));
}

#[tokio::test(start_paused = true)]
async fn a_volume_with_data_is_never_created_again() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let data = VolumeName::parse("data").unwrap();
    let with_data = |id| {
        let mut task = task(id, 5);
        let (kind, target) = (MountKind::Volume(data.clone()), "/data".to_owned());
        task.template.mounts = vec![Mount::new(kind, target)];
        task.existing = vec![data.clone()];
        task
    };
    session.snapshot(1, &[with_data(1)], None).await;
    let rejected = session.until_status(1, "it is rejected", |status| status.end.is_some()).await;
    assert_eq!(rejected.end.unwrap().missing_volume, data.as_str());
    assert!(machine.sim.world().volumes.is_empty());

    machine.sim.change(|world| world.volumes.insert(data.clone()));
    session.snapshot(2, &[with_data(2)], None).await;
    session.until_ready(2).await;
}

#[tokio::test(start_paused = true)]
async fn pull_is_canceled_when_the_task_is_stopped() {
    let machine = Machine::new();
    machine.sim.change(|world| world.pull_hangs = true);
    let (_manager, _agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 5)], None).await;
    let pulling = session
        .until_status(1, "progress is reported", |status| status.detail.contains("MiB so far"))
        .await;
    assert_eq!(pulling.phase, "preparing");
    session.change(1, &[task(1, 5)], &[with(task(1, 5), Want::Stop)]).await;
    let stopped = session.until_status(1, "it stops", |status| status.end.is_some()).await;
    assert_eq!(stopped.end.unwrap().message, "stopped before it started");
    assert_eq!(machine.sim.world().pulls_canceled, 1);
}

#[tokio::test(start_paused = true)]
async fn a_task_restarts_while_the_images_of_others_are_pulled() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let tasks: Vec<_> = (1..=20).map(|id| task(id, 5)).collect();
    session.snapshot(1, &tasks[..1], None).await;
    session.until_ready(1).await;
    machine.sim.change(|world| world.pull_hangs = true);
    session.change(1, &tasks[..1], &tasks).await;
    // This is the last task that fits within the start limit.
    session.until_status(9, "its image is pulled", |task| task.detail.contains("MiB so far")).await;
    machine.sim.crash(1, 1, true);
    machine.sim.until("it runs again", |world| world.starts[&TaskId(1)] == 2).await;
}

#[tokio::test(start_paused = true)]
async fn runtime_outage_is_reported_and_loses_no_tasks() {
    let machine = Machine::new();
    let (_manager, mut agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 5)], None).await;
    session.until_ready(1).await;
    assert_eq!(*agent.published.runtime_problem.borrow(), "");
    machine.sim.change(|world| world.down = true);
    // A new task makes the agent call the runtime.
    let tasks = [task(1, 5), task(2, 5)];
    session.change(1, &tasks[..1], &tasks).await;
    let named = |status: &internal::TaskStatus| status.detail.contains("sim is not available");
    let waiting = session.until_status(2, "the reason is reported", named).await;
    assert!(waiting.end.is_none());
    let problem =
        agent.published.runtime_problem.wait_for(|why| why.contains("sim is not available"));
    within("the node knows why", problem).await.unwrap();
    let is_reported = |beat: &internal::Heartbeat| {
        beat.problems.iter().any(|problem| problem.text.contains("sim is not available"))
    };
    session.until("the leader knows why", |s| s.beat.as_ref().is_some_and(is_reported)).await;
    let networks = machine.sim.world().networks;
    machine.sim.change(|world| world.down = false);
    session.until_ready(2).await;
    session
        .until("the problem is gone", |s| {
            s.beat.as_ref().is_some_and(|beat| beat.problems.is_empty())
        })
        .await;
    let problem = agent.published.runtime_problem.wait_for(String::is_empty);
    within("the node knows that it is back", problem).await.unwrap();
    assert_eq!(machine.sim.world().starts[&TaskId(1)], 1, "the running task wasn't restarted");
    assert!(machine.sim.world().networks > networks, "the network is prepared again");
}

#[tokio::test(start_paused = true)]
async fn mismatched_delta_makes_the_node_report_its_revision() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    session.snapshot(4, &[task(1, 5)], None).await;
    session.until("the snapshot is accepted", |s| s.applied.is_some()).await;
    session.applied = None;
    session.beat = None;
    session.change(9, &[task(1, 5)], &[]).await;
    session.until("it reports its revision", |s| s.applied.is_some() && s.beat.is_some()).await;
    assert_eq!(session.applied.as_ref().unwrap().revision, 4);
    assert!(session.applied.as_ref().unwrap().rejected);
    assert_eq!(session.beat.as_ref().unwrap().revision, 4);
    session.until_ready(1).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_that_empties_the_node_is_held_until_allowed() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let tasks = session.ready_tasks(4).await;
    session.snapshot(2, &tasks[..1], None).await;
    let held = |s: &Session| s.applied.as_ref().is_some_and(|a| !a.held.is_empty());
    session.until("it is held", held).await;
    assert!(session.applied.as_ref().unwrap().held.contains("would stop 3 of 4 running tasks"));
    assert_eq!(machine.sim.running().len(), 4);
    session.snapshot(2, &tasks[..1], Some(3)).await;
    session.until("it is released", |s| !held(s)).await;
    machine.sim.until("three are gone", |world| world.containers.len() == 1).await;
    assert_eq!(machine.sim.running(), BTreeSet::from([1]));
}

#[tokio::test(start_paused = true)]
async fn orphans_are_removed_within_the_stop_limit() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let tasks = session.ready_tasks(4).await;
    // A delta that omits running tasks isn't an order to stop them: three of four are too many, but
    // two aren't.
    session.change(1, &tasks, &tasks[..1]).await;
    let held = |s: &Session| s.applied.as_ref().is_some_and(|a| !a.held.is_empty());
    session.until("it is held", held).await;
    assert!(session.applied.as_ref().unwrap().held.starts_with("3 of 4 running containers"));
    assert_eq!(machine.sim.running().len(), 4);
    session.change(2, &tasks[..1], &tasks[..2]).await;
    machine.sim.until("two are gone", |world| world.containers.len() == 2).await;
    assert_eq!(machine.sim.running(), BTreeSet::from([1, 2]));
    assert_eq!(machine.sim.world().starts[&TaskId(2)], 1, "what is assigned again is adopted");
}

#[tokio::test(start_paused = true)]
async fn traffic_epoch_is_reported_once_the_resolver_uses_it() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (resolver, acked) = watch::channel(Acked::default());
    let mut agent = machine.agent_with(|agent| agent.acknowledged_by(acked));
    let mut session = manager.welcome().await;
    session.send(told(9, true)).await;
    let view = agent.published.traffic.wait_for(|view| view.epoch == 9);
    within("the view is published", view).await.unwrap();
    session.until("a heartbeat arrives", |s| s.beat.is_some() && s.traffic.is_some()).await;
    assert_eq!(session.traffic, Some(0), "not before the resolver says so");
    let acked = |drained: &[u64]| {
        let drained = drained.iter().copied().map(TaskId).collect();
        Acked { epoch: 9, drained, ..Acked::default() }
    };
    resolver.send_replace(acked(&[3, 7]));
    session.until("it is reported", |s| s.traffic == Some(9)).await;
    assert_eq!(session.drained, [3, 4], "tasks 3 and 7, as steps");
    resolver.send_replace(acked(&[3, 7, 8]));
    session.until("the new one is reported", |s| s.drained == [3, 4, 8]).await;
    drop(session);
    let mut session = manager.welcome().await;
    session.until("the next leader gets all", |s| s.drained == [3, 4, 1]).await;
}

#[tokio::test(start_paused = true)]
async fn epoch_already_used_by_the_data_plane_is_reported() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (_data_plane, acked) = watch::channel(Acked { epoch: 9, ..Acked::default() });
    let _agent = machine.agent_with(|agent| agent.acknowledged_by(acked));
    let mut session = manager.welcome().await;
    session.until("the agent has no view yet", |s| s.traffic == Some(0)).await;
    session.send(told(9, true)).await;
    session.until("it is reported", |s| s.traffic == Some(9)).await;
}

#[tokio::test(start_paused = true)]
async fn certificates_reach_the_proxy_and_every_leader_learns_when_it_uses_them() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (proxy, acked) = watch::channel(Acked::default());
    let kept = internal::Certificates { digest: vec![1], ..Default::default() };
    let mut agent =
        machine.agent_with(|agent| agent.acknowledged_by(acked).with_certificates(kept.clone()));
    let mut session = manager.welcome().await;
    assert!(session.hello.ingress);
    assert_eq!(**agent.published.certificates.borrow(), kept, "until a leader sends others");
    let sent = internal::Certificates { digest: vec![2], ..Default::default() };
    session.send(ToAgent::Certificates(sent.clone())).await;
    let published = agent.published.certificates.wait_for(|known| **known == sent);
    within("they are published", published).await.unwrap();
    proxy.send_replace(Acked { certificates: vec![2], ..Acked::default() });
    session.until("it is reported", |s| s.certificates == [2]).await;
    drop(session);
    let mut session = manager.welcome().await;
    session.until("the next leader is told", |s| s.certificates == [2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_knows_it() {
    let machine = Machine::new();
    let (_manager, mut agent, session) = machine.up().await;
    let ack = internal::HeartbeatAck { lease_ms: 3_000, draining: true, ..Default::default() };
    session.send(ToAgent::HeartbeatAck(ack)).await;
    let draining = agent.published.draining.wait_for(|draining| *draining);
    within("it is reported", draining).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_with_thousands_of_problems_keeps_its_session() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    // Together, they are larger than the largest message.
    let ports = (0..30_000).map(|port| format!("port {port} of service web is not open: busy"));
    let ports = ports.map(|text| NodeProblem::new(NodeProblemKind::PortUnavailable, text));
    let disk = NodeProblem::new(NodeProblemKind::DiskFull, "z".repeat(AGENT_BYTES_MAX));
    let (_problems, problems) = watch::channel(ports.chain([disk]).collect());
    let options = Options { problems, ..options(&machine.data(), machine.socket()) };
    let _agent = machine.agent_of(options, |agent| agent);
    let mut session = manager.welcome().await;
    session.until("a heartbeat arrives", |s| s.beat.is_some()).await;

    let reported = session.beat.unwrap().problems;
    assert_eq!(reported.len(), PROBLEMS_MAX);
    assert_eq!(reported[0].kind(), NodeProblemKind::DiskFull.into(), "ports don't hide it");
}

#[tokio::test(start_paused = true)]
async fn new_problem_does_not_wait_for_the_next_heartbeat() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (report, problems) = watch::channel(BTreeSet::new());
    let options = Options { problems, ..options(&machine.data(), machine.socket()) };
    let _agent = machine.agent_of(options, |agent| agent);
    let mut session = manager.welcome().await;
    session.until("a heartbeat arrives", |s| s.beat.is_some()).await;

    // Several in a row would take seconds, wherever they fall between two heartbeats.
    let began = tokio::time::Instant::now();
    for count in 1..=5 {
        let problem = NodeProblem::new(NodeProblemKind::PortUnavailable, format!("port {count}"));
        report.send_modify(|problems| problems.extend([problem]));
        let is_reported =
            |s: &Session| s.beat.as_ref().is_some_and(|beat| beat.problems.len() == count);
        session.until("it is reported", is_reported).await;
    }
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn request_counts_only_go_to_the_leader_that_asked() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (proxy, counts) = mpsc::channel(1);
    let mut agent = machine.agent_with(|agent| agent.with_counts(counts));
    let mut session = manager.welcome().await;
    let services = [("web".to_owned(), 7), ("No name".to_owned(), 7)].into();
    session.send(ToAgent::CountRequests(internal::CountRequests { services })).await;
    let asked = agent.published.count_requests.wait_for(|services| !services.is_empty());
    let asked = within("the leader asks", asked).await.unwrap().clone();
    assert_eq!(asked, [(ServiceName::parse("web").unwrap(), 7)].into());
    let counted = |task| {
        let tasks = vec![internal::TaskRequests { task, ..Default::default() }];
        internal::RequestCounts { service: "web".to_owned(), tasks, ..Default::default() }
    };
    proxy.send(counted(1)).await.unwrap();
    session.until("they are reported", |s| !s.counts.is_empty()).await;
    assert_eq!(session.counts, [counted(1)]);

    drop(session);
    let none = agent.published.count_requests.wait_for(BTreeMap::is_empty);
    within("nobody asks", none).await.unwrap();
    // There is room for the third one as soon as the agent has taken the second one.
    proxy.send(counted(2)).await.unwrap();
    proxy.send(counted(3)).await.unwrap();
    let mut session = manager.welcome().await;
    session.until("a heartbeat arrives", |s| s.beat.is_some()).await;
    proxy.send(counted(4)).await.unwrap();
    session.until("the next ones are sent", |s| s.counts.last() == Some(&counted(4))).await;
    // The leader would count the first one twice. The second one came while there was no session.
    let is_repeated = |counts: &internal::RequestCounts| counts.tasks[0].task < 3;
    assert!(!session.counts.iter().any(is_repeated), "{:?}", session.counts);
}

#[tokio::test(start_paused = true)]
async fn running_tasks_are_measured_for_a_leader_that_asks() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let tasks = session.ready_tasks(2).await;
    let query = |service: &str| internal::TaskQuery {
        service: service.to_owned(),
        container: true,
        ..Default::default()
    };
    let queries = vec![query("other"), query(tasks[0].name.as_str())];
    session.send(ToAgent::MeasureTasks(internal::MeasureTasks { queries })).await;
    session.until("both are read", |s| s.metrics.len() == 2).await;
    for metrics in &session.metrics {
        let memory = &metrics.series[0];
        assert_eq!((memory.name.as_str(), memory.value), ("memory", 0.25));
    }
    machine.sim.crash(1, 137, true);
    let is_killed =
        |series: &internal::MetricSeries| series.name == "oom_kills" && series.value > 0.0;
    let is_told = |metrics: &internal::TaskMetrics| metrics.series.iter().any(is_killed);
    session.until("the end of its run is counted", |s| s.metrics.iter().any(is_told)).await;
}

#[tokio::test(start_paused = true)]
async fn unreadable_traffic_data_forces_a_full_resync() {
    let machine = Machine::new();
    let (mut manager, mut agent, session) = machine.up().await;
    session.send(told(1, true)).await;
    within("it is accepted", agent.published.traffic.wait_for(|view| view.epoch == 1))
        .await
        .unwrap();
    session.send(ToAgent::Traffic(vec![0xff; 8])).await;
    within("the session ends", agent.published.connected.wait_for(|up| !up)).await.unwrap();
    // This delta builds on the unreadable one, so it can't be applied.
    session.send(told(3, false)).await;
    drop(session);
    let session = manager.welcome().await;
    assert_eq!(agent.published.traffic.borrow().epoch, 1);
    session.send(told(3, true)).await;
    within("the full view arrives", agent.published.traffic.wait_for(|view| view.epoch == 3))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn encryption_change_starts_a_new_session() {
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (told, encryption) = watch::channel(Encryption { wireguard: None, only: true });
    let options = Options { encryption, ..options(&machine.data(), machine.socket()) };
    let agent = machine.agent_of(options, |agent| agent);
    let session = manager.welcome().await;
    let said = |session: &Session| convert::node::encryption(session.hello.encryption.as_ref());
    assert_eq!(said(&session), Ok(*told.borrow()));
    let key = WireGuardKey([7; 32]);
    told.send_modify(|told| told.wireguard = Some(WireGuard { key, port: 7403 }));
    // The first session is still open here, so it's the agent that ends it.
    let next = manager.welcome().await;
    assert_eq!(said(&next), Ok(*told.borrow()));
    assert_eq!(next.hello.boot, session.hello.boot, "it is the same process");
    agent.end().await;
}

#[tokio::test(start_paused = true)]
async fn statuses_are_sent_until_they_are_acknowledged_and_to_every_new_leader() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = machine.up().await;
    session.acks = false;
    session.snapshot(1, &[task(1, 5)], None).await;
    session.until_ready(1).await;
    session.statuses.clear();
    session.during("the leader is busy", tokio::time::sleep(Duration::from_secs(30))).await;
    assert!(session.statuses.is_empty(), "a resend would add to its backlog");
    session.until_ready(1).await;
    drop(session);
    let mut session = manager.welcome().await;
    assert_eq!(session.hello.revision, 1);
    session.until_ready(1).await;
}

#[tokio::test(start_paused = true)]
async fn manager_of_another_cluster_is_rejected() {
    let machine = Machine::new();
    let (mut manager, mut agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 5)], None).await;
    session.until_ready(1).await;
    drop(session);
    let session = manager.accept().await;
    session.send(ToAgent::Welcome(internal::Welcome { cluster_id: 8, ..welcome(1) })).await;
    session.snapshot(2, &[], Some(10)).await;
    // The agent disconnects and redials with the same Hello as before.
    drop(session);
    let session = manager.accept().await;
    assert_eq!((session.hello.cluster_id, session.hello.revision), (7, 1));
    agent.until_ready(1, true).await;
    assert_eq!(machine.sim.running(), BTreeSet::from([1]));
}

#[tokio::test(start_paused = true)]
async fn tasks_can_be_removed_after_the_agent_exits() {
    let machine = Machine::new();
    let (mut manager, agent, mut session) = machine.up().await;
    session.ready_tasks(3).await;
    assert!(machine.sim.world().containers.values().all(|c| is_running(&c.listed)));
    agent.end().await;
    let Options { data_dir, files, .. } = options(&machine.data(), machine.socket());
    let soon = Duration::from_secs(10);
    assert_eq!(remove_tasks(&machine.sim, &data_dir, files, soon, true).await, Ok(3));
    assert!(machine.sim.world().containers.is_empty());
    assert_eq!(assigned_tasks(&data_dir).await, 3);
    let _agent = machine.agent();
    let mut session = manager.welcome().await;
    let again = session.until_status(1, "it starts again", |status| status.ready).await;
    assert_eq!(again.restarts, 0, "Warren itself had removed its container");
}
