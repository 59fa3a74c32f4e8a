//! The metrics that tasks serve themselves.

use super::{Machine, task};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use warren_core::assignment::Assignment;
use warren_core::spec::{Port, Protocol};
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::internal::relay::Request as Ask;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::internal::{MetricSeries, TaskMetrics};

const PAGE: &str = "# TYPE jobs_total counter\njobs_total{queue=\"mail\"} 7\nother 1\n";

/// A task that responds to every request with `page`, for as long as the returned server lives.
async fn serving(id: u64, page: String) -> (Assignment, JoinSet<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let container = listener.local_addr().unwrap().port();
    let mut server = JoinSet::new();
    server.spawn(pace_clock());
    server.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let asked = stream.read(&mut [0; 1024]).await.unwrap();
            assert!(asked > 0, "it asks for something");
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", page.len());
            stream.write_all((head + &page).as_bytes()).await.unwrap();
        }
    });
    let mut task = task(id, 5);
    task.address = Ipv4Addr::LOCALHOST;
    task.template.ports = vec![Port { name: None, container, protocol: Protocol::Tcp, host: None }];
    (task, server)
}

/// Keeps a paused clock from running ahead of real time. The kernel may deliver a TCP segment a
/// little later, and the clock would meanwhile jump to the next timeout. A stall of any length
/// still counts as only one step.
#[expect(clippy::disallowed_methods, reason = "a paused clock waits for blocking tasks")]
async fn pace_clock() {
    const STEP: Duration = Duration::from_millis(5);
    loop {
        tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await.unwrap();
        tokio::time::sleep(STEP).await;
    }
}

fn scrape(target: &str) -> internal::Scrape {
    internal::Scrape { target: target.to_owned(), names: vec!["jobs_total".to_owned()] }
}

fn mail() -> MetricSeries {
    let labels = [("queue".to_owned(), "mail".to_owned())].into();
    MetricSeries { name: "jobs_total".to_owned(), labels, value: 7.0 }
}

#[tokio::test(start_paused = true)]
async fn a_leader_gets_the_metrics_that_it_needs_and_the_reason_if_some_are_missing() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let (task, _server) = serving(1, PAGE.to_owned()).await;
    session.snapshot(1, std::slice::from_ref(&task), None).await;
    session.until_ready(1).await;
    let (service, scrapes) = (task.name.to_string(), vec![scrape("/metrics"), scrape("1/metrics")]);
    let queries = vec![internal::TaskQuery { service, scrapes, ..Default::default() }];
    session.send(ToAgent::MeasureTasks(internal::MeasureTasks { queries })).await;
    session.until("it is read", |session| !session.metrics.is_empty()).await;
    let read = &session.metrics[0];
    assert_eq!(read.series, [mail()]);
    let problem = "metrics at 127.0.0.1:1/metrics: nothing listens";
    assert!(read.problem.starts_with(problem), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn oversized_metrics_page_does_not_end_the_session() {
    let machine = Machine::new();
    let (_manager, _agent, mut session) = machine.up().await;
    let labels: String = (0..29).map(|i| format!("l{i}=\"{}\",", "x".repeat(400))).collect();
    let page = (0..200).map(|i| format!("jobs_total{{series=\"{i}\",{labels}}} 1\n")).collect();
    let (task, _server) = serving(1, page).await;
    session.snapshot(1, std::slice::from_ref(&task), None).await;
    session.until_ready(1).await;
    let (service, scrapes) = (task.name.to_string(), vec![scrape("/metrics")]);
    let queries = vec![internal::TaskQuery { service, scrapes, ..Default::default() }];
    session.send(ToAgent::MeasureTasks(internal::MeasureTasks { queries })).await;
    session.until("it is read", |session| !session.metrics.is_empty()).await;
    let read = &session.metrics[0];
    assert!(read.series.is_empty() && read.problem.starts_with("jobs_total has too many series"));
}

#[tokio::test(start_paused = true)]
async fn a_leader_can_read_the_metrics_of_a_task_once() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = machine.up().await;
    let (task, _server) = serving(1, PAGE.to_owned()).await;
    session.snapshot(1, std::slice::from_ref(&task), None).await;
    session.until_ready(1).await;
    let ask = |id: &str| {
        let (task_id, scrapes) = (id.to_owned(), vec![scrape("/metrics")]);
        Ask::ReadMetrics(internal::ReadMetrics { task_id, scrapes })
    };
    let mut response = manager.ask(&mut session, ask("t1")).await;
    let replies = session.during("it is read", response.all()).await;
    let read = TaskMetrics { task: 1, series: vec![mail()], ..TaskMetrics::default() };
    assert_eq!(replies, [Reply::TaskMetrics(read), Reply::End(internal::RelayEnd {})]);
    let mut response = manager.ask(&mut session, ask("t9")).await;
    let refused = session.during("a refusal", response.all()).await;
    assert!(matches!(&refused[..], [Reply::Error(error)] if error.code == 9), "{refused:?}");
}
