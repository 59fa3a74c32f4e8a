//! Live traffic, from the nodes' proxies to a watcher.

use super::POLL_INTERVAL;
use super::agent::Agent;
use super::site::{service, with_node};
use tokio::time::sleep;
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::objects::service::Actor;
use warren_core::spec::{ServiceName, ServiceSpec};
use warren_wire::internal;
use warren_wire::internal::agent_message::Message as FromAgent;

#[tokio::test(start_paused = true)]
async fn nodes_count_watched_services_and_unknown_tasks_are_dropped() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    let up = site.until("it runs", |state| state.tasks_of(web).any(|task| task.is_routable()));
    let state = node.during("it runs", up).await;
    let task = state.tasks_of(web).next().unwrap().id;
    let watcher = site.handle.watched.watch(&ServiceName::parse("web").unwrap()).unwrap();
    node.until("the leader asks", |agent| agent.counted == ["web"]).await;

    let known = internal::TaskRequests {
        task: task.0,
        revision: 1,
        outcomes: vec![60],
        ..internal::TaskRequests::default()
    };
    let unknown = [
        internal::TaskRequests { task: task.0 + 1_000, ..known.clone() },
        internal::TaskRequests { revision: 2, ..known.clone() },
    ];
    let counts = internal::RequestCounts {
        service: "web".to_owned(),
        split_epoch: 1,
        span_ms: 60_000,
        tasks: unknown.into_iter().chain([known]).collect(),
        history: None,
    };
    let others = internal::RequestCounts { service: "api".to_owned(), ..counts.clone() };
    node.send(FromAgent::RequestCounts(others)).await;
    node.send(FromAgent::RequestCounts(counts)).await;
    let rates = node.during("the counts arrive", async {
        loop {
            let rates = watcher.rates(site.raft.now());
            if rates.nodes > 0 {
                return rates;
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    let rates = rates.await;
    assert!(rates.revisions.keys().eq([&RevisionNumber(1)]));
    assert!((rates.revisions[&RevisionNumber(1)].requests - 1.0).abs() < 1e-9, "{rates:?}");

    let mut other = Agent::new("b").attach(&site).await;
    other.until("a new session is asked as well", |agent| agent.counted == ["web"]).await;
    drop(watcher);
    node.until("nobody watches", |agent| agent.counted.is_empty()).await;
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn published_services_are_counted_without_a_watcher() {
    let (_home, site, mut node) = with_node("a").await;
    site.create("inside", 0).await;
    let spec = ServiceSpec { publish: vec!["8080:80".parse().unwrap()], ..service("web", 0) };
    let create = Command::CreateService { spec: Box::new(spec), by: Actor::named("test") };
    site.apply(create).await.unwrap();
    node.until("the leader asks", |agent| agent.counted == ["web"]).await;
    site.stop().await;
}
