//! Logs and exec through nodes, and node administration.

use super::*;
use std::collections::BTreeSet;
use tokio_stream::StreamExt;
use v1::exec_request::Message as In;
use v1::exec_response::Message as Out;
use warren_core::node_problem::{NodePort, NodeProblem, NodeProblemKind, PortUse, Subject};
use warren_core::observed::NodeObserved;
use warren_core::spec::{AddressMode, Protocol};
use warren_wire::v1::{NodeAvailability, NodeStatus};

fn logs(service: &str, follow: bool) -> v1::LogsRequest {
    v1::LogsRequest { service_id: service.to_owned(), follow, ..Default::default() }
}

#[tokio::test]
async fn unreachable_node_is_reported_alongside_other_logs() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.node("one").await, cluster.node("two").await);
    let (one, two) = if two == NodeId(2) { (one, two) } else { (two, one) };
    let service = cluster.service("web").await;
    let here = cluster.task(&service, 1, one).await;
    let there = cluster.task(&service, 2, two).await;
    let mut lines = cluster.tasks().logs(logs("web", false)).await.unwrap().into_inner();
    let mut seen = BTreeSet::new();
    cluster.nodes.log(one, here, 1, "hello").await;
    cluster.nodes.log(one, here, 2, "world").await;
    cluster.nodes.end_logs();
    let problem = next(&mut lines).await.unwrap().unwrap();
    assert_eq!((problem.task_id, problem.task.as_str()), (there.to_string(), "web.2"));
    assert_eq!(problem.problem, "n2 is not connected");
    while let Some(line) = next(&mut lines).await {
        let line = line.unwrap();
        assert_eq!(line.task, "web.1");
        seen.insert(String::from_utf8(line.line).unwrap());
    }
    assert_eq!(seen, BTreeSet::from(["hello".to_owned(), "world".to_owned()]));
    cluster.stop().await;
}

#[tokio::test]
async fn lines_are_ordered_by_time_and_tell_the_tasks_of_a_slot_apart() {
    let cluster = Cluster::start().await;
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        nodes.push(cluster.node(name).await);
    }
    nodes.retain(|node| *node != NodeId(2));
    let service = cluster.service("web").await;
    let old = cluster.task(&service, 1, nodes[0]).await;
    let edge = warren_core::command::TaskEdge { task: old, phase: TaskPhase::Failed, end: None };
    cluster.propose(Command::ReportTasks { node: nodes[0], edges: vec![edge] }).await;
    let new = cluster.task(&service, 1, nodes[1]).await;
    let mut lines = cluster.tasks().logs(logs("web", false)).await.unwrap().into_inner();
    for (node, task, at) in [(0, old, 1), (0, old, 4), (1, new, 2), (1, new, 3), (1, new, 5)] {
        cluster.nodes.log(nodes[node], task, at, "line").await;
    }
    cluster.nodes.end_logs();
    let mut seen = Vec::new();
    while let Some(line) = next(&mut lines).await {
        let line = line.unwrap();
        assert_eq!((line.task.as_str(), line.version), ("web.1", 1));
        seen.push((line.at_unix_ns, line.task_id.parse().unwrap()));
    }
    assert_eq!(seen, [(1, old), (2, new), (3, new), (4, old), (5, new)]);
    cluster.stop().await;
}

#[tokio::test]
async fn logs_can_be_limited_to_a_node_and_a_revision() {
    let cluster = Cluster::start().await;
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        nodes.push((name, cluster.node(name).await));
    }
    nodes.retain(|(_, id)| *id != NodeId(2));
    let [(name, first), (_, second), ..] = nodes[..] else { panic!("{nodes:?}") };
    let service = cluster.service("web").await;
    let task = cluster.task(&service, 1, first).await;
    cluster.task(&service, 2, second).await;
    let asked = |revision| v1::LogsRequest {
        node_id: name.to_owned(),
        version: revision,
        ..logs("web", false)
    };
    let mut lines = cluster.tasks().logs(asked(1)).await.unwrap().into_inner();
    cluster.nodes.log(first, task, 1, "hello").await;
    cluster.nodes.end_logs();
    let line = next(&mut lines).await.unwrap().unwrap();
    assert_eq!((line.task.as_str(), line.node.as_str()), ("web.1", name));
    assert!(next(&mut lines).await.is_none(), "only this node was asked");
    let mut none = cluster.tasks().logs(asked(2)).await.unwrap().into_inner();
    assert!(next(&mut none).await.is_none(), "no task runs v2");
    cluster.stop().await;
}

#[tokio::test]
async fn logs_follow_tasks_that_start_later() {
    let cluster = Cluster::start().await;
    let one = cluster.node("one").await;
    let service = cluster.service("web").await;
    let mut lines = cluster.tasks().logs(logs("web", true)).await.unwrap().into_inner();
    let task = cluster.task(&service, 1, one).await;
    cluster.nodes.log(one, task, 1, "late").await;
    let line = next(&mut lines).await.unwrap().unwrap();
    assert_eq!((line.task.as_str(), line.line.as_slice()), ("web.1", b"late".as_slice()));
    cluster.stop().await;
}

#[tokio::test]
async fn logs_of_unknown_targets_are_rejected_by_name() {
    let cluster = Cluster::start().await;
    cluster.service("web").await;
    let error = refusal(cluster.tasks().logs(v1::LogsRequest::default()).await);
    assert_eq!(error.field.as_deref(), Some("service_id"));
    let task = |task_id: &str| v1::LogsRequest { task_id: task_id.into(), ..Default::default() };
    let error = refusal(cluster.tasks().logs(task("web.7")).await);
    assert_eq!(error.message, "service web has no task 7");
    let error = refusal(cluster.tasks().logs(task("t99")).await);
    assert_eq!(error.message, "there is no task t99");
    let mut none = cluster.tasks().logs(logs("web", false)).await.unwrap().into_inner();
    assert!(next(&mut none).await.is_none(), "a service without tasks has no lines");
    cluster.stop().await;
}

fn started(task: &str) -> v1::ExecRequest {
    let start = v1::ExecStart {
        task_id: task.to_owned(),
        command: vec!["cat".to_owned()],
        ..Default::default()
    };
    v1::ExecRequest { message: Some(In::Start(start)) }
}

#[tokio::test]
async fn exec_streams_both_ways_and_ends_with_the_exit_code() {
    let cluster = Cluster::start().await;
    let one = cluster.node("one").await;
    let service = cluster.service("web").await;
    let task = cluster.task(&service, 1, one).await;
    let (typed, keyboard) = mpsc::channel(4);
    let requests = tokio_stream::once(started("web.1")).chain(ReceiverStream::new(keyboard));
    let mut output = cluster.tasks().exec(requests).await.unwrap().into_inner();
    let greeting = next(&mut output).await.unwrap().unwrap().message;
    assert_eq!(greeting, Some(Out::Stdout(task.to_string().into_bytes())));
    for piece in ["a", "b"] {
        let stdin = In::Stdin(piece.as_bytes().to_vec());
        typed.send(v1::ExecRequest { message: Some(stdin) }).await.unwrap();
        let echoed = next(&mut output).await.unwrap().unwrap().message;
        assert_eq!(echoed, Some(Out::Stdout(piece.as_bytes().to_vec())));
    }
    let end = v1::ExecRequest { message: Some(In::StdinEnd(v1::ExecEnd {})) };
    typed.send(end).await.unwrap();
    let code = next(&mut output).await.unwrap().unwrap().message;
    assert_eq!(code, Some(Out::ExitCode(3)));
    assert!(next(&mut output).await.is_none(), "the exit code is the last message");
    cluster.stop().await;
}

#[tokio::test]
async fn exec_without_a_running_task_is_rejected() {
    let cluster = Cluster::start().await;
    cluster.service("web").await;
    let exec = async |first| refusal(cluster.tasks().exec(tokio_stream::once(first)).await);
    let error = exec(started("web")).await;
    assert_eq!(error.code, Code::FailedPrecondition);
    assert_eq!(error.message, "web has no tasks");
    let mut empty = started("web");
    if let Some(In::Start(start)) = &mut empty.message {
        start.command.clear();
    }
    assert_eq!(exec(empty).await.field.as_deref(), Some("start.command"));
    let stdin = v1::ExecRequest { message: Some(In::Stdin(vec![1])) };
    assert_eq!(exec(stdin).await.field.as_deref(), Some("start"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_silent_node_is_shown_as_suspect_before_it_is_down() {
    let cluster = Cluster::start().await;
    let node = cluster.node("one").await;
    let get = || v1::GetNodeRequest { node_id: "one".into() };
    let mut nodes = cluster.nodes();
    let silence = Duration::from_secs(12);
    let reached = vec!["w2".to_owned(), "w4".to_owned()];
    let suspect = Suspect { node, silence, asked: reached.clone(), reached };
    for (suspects, status) in [(vec![], NodeStatus::Up), (vec![suspect], NodeStatus::Suspect)] {
        cluster.publish_with(Observed::default(), Report::default(), suspects);
        let shown = nodes.get_node(get()).await.unwrap().into_inner().node.unwrap();
        assert_eq!(shown.status(), status);
        let told = shown.problems.iter().map(ToString::to_string).collect::<String>();
        assert_eq!(
            told.contains("silent for 12s, but w2 and w4 reach it"),
            status != NodeStatus::Up
        );
        let all = v1::ExplainServiceRequest::default();
        let waits = cluster.services().explain_service(all).await.unwrap().into_inner().waits;
        let waits: Vec<_> = waits.into_iter().map(|wait| (wait.subject, wait.reason)).collect();
        assert_eq!(waits, if told.is_empty() { vec![] } else { vec![("one".to_owned(), told)] });
    }
    cluster.propose(Command::SetNodeUp { node, up: false }).await;
    let shown = nodes.get_node(get()).await.unwrap().into_inner().node.unwrap();
    assert_eq!(shown.status(), NodeStatus::Down);
    cluster.stop().await;
}

#[tokio::test]
async fn unresponsive_manager_is_not_shown_as_up() {
    let cluster = Cluster::start().await;
    let one = cluster.node("one").await;
    let two = cluster.node("two").await;
    cluster.raft.add_learner(two, "10.0.0.2:7400").await.unwrap();
    let is_noticed = async {
        loop {
            let asked = v1::GetClusterRequest {};
            let shown = cluster.clusters().get_cluster(asked).await.unwrap().into_inner();
            let up = shown.managers.into_iter().filter(|manager| manager.up);
            let up: Vec<String> = up.map(|manager| manager.node_id).collect();
            if up == [one.to_string()] {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(SOON, is_noticed).await.unwrap();
    let asked = v1::GetNodeRequest { node_id: "two".into() };
    let shown = cluster.nodes().get_node(asked).await.unwrap().into_inner().node.unwrap();
    assert_eq!(shown.status(), NodeStatus::Suspect, "its node is up");
    let told = shown.problems.iter().map(ToString::to_string).collect::<String>();
    assert!(told.starts_with("has not responded to the leader for "), "{told}");
    assert!(told.ends_with("this manager runs alone"), "with the reason: {told}");
    cluster.stop().await;
}

#[tokio::test]
async fn ca_rotation_does_not_wait_for_unresponsive_nodes() {
    let cluster = Cluster::start().await;
    let mut nodes = Vec::new();
    for name in ["here", "silent", "down", "renewed"] {
        nodes.push(cluster.node(name).await);
    }
    cluster.propose(Command::SetNodeUp { node: nodes[2], up: false }).await;
    let old = NodeObserved { signer: vec![1], ..NodeObserved::default() };
    let mut observed = Observed::default();
    for node in &nodes[..3] {
        observed.nodes.insert(*node, old.clone());
    }
    observed.nodes.insert(nodes[3], NodeObserved::default());
    let (silence, asked, reached) = (Duration::from_secs(12), Vec::new(), Vec::new());
    let suspect = Suspect { node: nodes[1], silence, asked, reached };
    cluster.publish_with(observed, Report::default(), vec![suspect]);
    let progress = cluster.clusters().rotate_ca(v1::RotateCaRequest { start: false }).await;
    let progress = progress.unwrap().into_inner();
    assert_eq!(progress.nodes_to_renew, ["here"]);
    assert_eq!(progress.nodes_away, ["silent", "down"]);
    cluster.stop().await;
}

#[tokio::test]
async fn nodes_are_drained_labelled_and_named() {
    let cluster = Cluster::start().await;
    cluster.node("one").await;
    let mut nodes = cluster.nodes();
    let set = |availability: NodeAvailability| v1::SetNodeAvailabilityRequest {
        accept: Vec::new(),
        node_id: "one".into(),
        availability: availability.into(),
        within_ms: None,
    };
    let drained =
        nodes.set_node_availability(set(NodeAvailability::Drain)).await.unwrap().into_inner();
    assert_eq!(drained.node.unwrap().availability(), NodeAvailability::Drain);
    let error = refusal(nodes.set_node_availability(set(NodeAvailability::Unspecified)).await);
    assert_eq!(error.field.as_deref(), Some("availability"));

    let label = |key: &str, remove: &[&str]| v1::LabelNodeRequest {
        node_id: "one".into(),
        set: BTreeMap::from([(key.to_owned(), "x".to_owned())]),
        remove: remove.iter().map(ToString::to_string).collect(),
    };
    let node = nodes.label_node(label("disk", &[])).await.unwrap().into_inner().node.unwrap();
    assert_eq!(node.labels["disk"], "x");
    let node = nodes.label_node(label("zone", &["disk"])).await.unwrap().into_inner().node;
    assert!(!node.unwrap().labels.contains_key("disk"));
    let own = refusal(nodes.label_node(label("warren.node", &[])).await);
    assert_eq!(own.field.as_deref(), Some("set"));
    let both = refusal(nodes.label_node(label("a", &["a"])).await);
    assert_eq!(both.field.as_deref(), Some("remove"));
    let get = v1::GetNodeRequest { node_id: "onne".into() };
    let error = refusal(nodes.get_node(get).await);
    assert_eq!(error.message, "there is no node onne; did you mean one?");
    cluster.stop().await;
}

#[tokio::test]
async fn explain_reports_a_published_port_that_a_node_cannot_open() {
    let cluster = Cluster::start().await;
    let node = cluster.node("one").await;
    let closed = |port_use| {
        let port = NodePort { number: 80, protocol: Protocol::Tcp, port_use };
        let text = format!("{port} is not open");
        NodeProblem { kind: NodeProblemKind::PortUnavailable, subject: Subject::Port(port), text }
    };
    let published = ["web-2", "web"].map(|name| closed(PortUse::Published(name.parse().unwrap())));
    let ports = published.each_ref().map(ToString::to_string);
    let mut problems = published.to_vec();
    problems.push(NodeProblem::new(NodeProblemKind::DiskLow, "the disk is nearly full"));
    problems.push(closed(PortUse::Routes));
    let heard = NodeObserved { connected: true, problems, ..NodeObserved::default() };
    let observed =
        Observed { nodes: BTreeMap::from([(node, heard)]).into(), ..Observed::default() };
    for name in ["web", "web-2"] {
        cluster.service(name).await;
    }
    cluster.publish(observed, Report::default());
    for (name, expected) in [("web", &ports[1..]), ("web-2", &ports[..1]), ("", &ports[..])] {
        let asked = v1::ExplainServiceRequest { service_id: name.to_owned() };
        let waits = cluster.services().explain_service(asked).await.unwrap().into_inner().waits;
        assert!(waits.iter().all(|wait| wait.subject == "one"), "{waits:?}");
        let reasons: Vec<_> = waits.into_iter().map(|wait| wait.reason).collect();
        assert_eq!(reasons, expected, "{name}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn problems_are_listed_with_their_kinds() {
    let cluster = Cluster::start().await;
    let node = cluster.node("one").await;
    let problems = vec![NodeProblem::new(NodeProblemKind::DiskLow, "the disk is nearly full")];
    let heard = NodeObserved { connected: true, problems, ..NodeObserved::default() };
    let nodes = BTreeMap::from([(node, heard)]).into();
    cluster.publish(Observed { nodes, ..Observed::default() }, Report::default());

    let listed =
        cluster.clusters().list_problems(v1::ListProblemsRequest::default()).await.unwrap();
    let [problem] = &listed.get_ref().problems[..] else { panic!("{listed:?}") };
    assert_eq!(problem.kind(), v1::ProblemKind::NodeReported);
    assert_eq!(problem.name, node.to_string());
    assert_eq!(problem.subject, "one");
    assert_eq!(problem.node_problem.as_ref().unwrap().kind(), v1::NodeProblemKind::DiskLow);
    cluster.stop().await;
}

#[tokio::test]
async fn explain_reports_a_route_that_shadows_virtual_addresses() {
    let cluster = Cluster::start().await;
    let node = cluster.node("one").await;
    let mut web = crate::api::update::parse(&spec("web", "web:v1")).unwrap();
    web.address = AddressMode::Tasks;
    let spec = Some(warren_wire::convert::spec::render(&web));
    let create = v1::CreateServiceRequest { spec, skip_resolve: true, accept: Vec::new() };
    cluster.services().create_service(create).await.unwrap();
    cluster.service("api").await;
    let hidden = "another route covers the virtual addresses".to_owned();
    let problems = vec![NodeProblem::new(NodeProblemKind::VirtualAddresses, &hidden)];
    let heard = NodeObserved { connected: true, problems, ..NodeObserved::default() };
    let observed =
        Observed { nodes: BTreeMap::from([(node, heard)]).into(), ..Observed::default() };
    cluster.publish(observed, Report::default());
    for (name, expected) in [("api", vec![hidden]), ("web", vec![])] {
        let asked = v1::ExplainServiceRequest { service_id: name.to_owned() };
        let waits = cluster.services().explain_service(asked).await.unwrap().into_inner().waits;
        let reasons: Vec<_> = waits.into_iter().map(|wait| wait.reason).collect();
        assert_eq!(reasons, expected, "{name}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn explain_reports_nodes_that_reach_no_task_only_per_service() {
    let cluster = Cluster::start().await;
    let there = cluster.node_with("there", "docker").await;
    for number in 1..=6 {
        cluster.node_with(&format!("away{number}"), "process").await;
    }
    let mut web = crate::api::update::parse(&spec("web", "web:v1")).unwrap();
    web.publish = vec!["8080:80".parse().unwrap()];
    let spec = Some(warren_wire::convert::spec::render(&web));
    let create = v1::CreateServiceRequest { spec, skip_resolve: true, accept: Vec::new() };
    let created = cluster.services().create_service(create).await.unwrap();
    let web = created.into_inner().service.unwrap();
    let closed = async |name: &str| {
        let asked = v1::ExplainServiceRequest { service_id: name.to_owned() };
        let waits = cluster.services().explain_service(asked).await.unwrap().into_inner().waits;
        let mut closed = waits.into_iter().filter(|wait| wait.reason.starts_with("port 8080 "));
        closed.next().map(|wait| wait.subject)
    };
    assert_eq!(closed("web").await, None, "there is no task yet");
    cluster.task(&web, 1, there).await;
    let away = "away1, away2, away3, away4, away5 and 1 more";
    assert_eq!(closed("web").await.as_deref(), Some(away));
    assert_eq!(closed("").await, None);
    cluster.stop().await;
}
