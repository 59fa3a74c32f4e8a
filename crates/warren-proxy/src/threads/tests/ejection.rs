//! Outlier ejection of unresponsive tasks and nodes.

use super::*;
use socket2::{Domain, Socket, Type};

/// Tasks of one revision on these nodes and loopback addresses, all with this port. Each test has
/// its own second address, where no other test can have taken the port.
fn route_to(engine: &Engine, port: u16, tasks: &[(u64, u8)]) {
    let at = |host: u8| SocketAddr::from(([127, 0, 0, host], port));
    let endpoints = (1..).zip(tasks).map(|(task, &(node, host))| Endpoint {
        node: NodeId(node),
        ..endpoint(task, 1, at(host))
    });
    engine.route_to_endpoints(endpoints.collect(), &[(1, at(1))], &[]);
}

#[tokio::test]
async fn a_frozen_task_is_ejected_while_its_sibling_responds() {
    let engine = Engine::start("http", &Limits { long_wait: SHORT * 5, ..patient_limits() });
    let port = task(|stream| reply(stream, "hello")).await.port();
    // Like a stopped process, it has a listening socket and never accepts.
    let _frozen = std::net::TcpListener::bind(("127.0.0.3", port)).unwrap();
    route_to(&engine, port, &[(1, 1), (1, 3)]);
    let is_ejected = async || {
        let report = engine.threads.report().await;
        report
            .services
            .values()
            .any(|tasks| tasks.get(&TaskId(2)).is_some_and(|one| one.is_ejected))
    };
    let impatient = async {
        // The clock only runs until the ejection, which would otherwise expire.
        engine.freeze_clock().await;
        while !is_ejected().await {
            engine.resume_clock().await;
            join_all((0..8).map(|_| timeout(SHORT * 7, engine.ask(GET)))).await;
            engine.freeze_clock().await;
        }
    };
    soon(impatient).await;
    for _ in 0..20 {
        assert!(engine.ask(GET).await.ends_with("hello"));
    }
}

#[tokio::test]
async fn all_tasks_of_an_unreachable_node_are_ejected() {
    let engine = Engine::start("http", &Limits { connect: SHORT, ..patient_limits() });
    let port = task(|stream| reply(stream, "hello")).await.port();
    // With a full backlog, the kernel drops SYNs as a broken link would.
    let unreachable = SocketAddr::from(([127, 0, 0, 4], port));
    let full = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    full.bind(&unreachable.into()).unwrap();
    full.listen(0).unwrap();
    let _queued = TcpStream::connect(unreachable).await.unwrap();
    route_to(&engine, port, &[(1, 1), (2, 4), (2, 4), (2, 4), (2, 4)]);
    let timeouts = async || {
        let report = engine.threads.report().await;
        let tasks = report.services.values().flat_map(|tasks| tasks.values());
        tasks.map(|task| task.usage.counts().of(RequestOutcome::Connect)).sum::<u64>()
    };
    let eject = async {
        while timeouts().await < 3 {
            engine.ask(GET).await;
        }
    };
    soon(eject).await;
    let before = timeouts().await;
    for _ in 0..20 {
        assert!(engine.ask(GET).await.ends_with("hello"));
    }
    assert!(timeouts().await <= before + 1, "more than a probe after the first ejection");
}
