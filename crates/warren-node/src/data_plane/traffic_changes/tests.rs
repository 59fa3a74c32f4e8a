//! Which changes a node accepts, and when they end.

use super::*;
use tokio::task::JoinSet;
use warren_core::id::NodeId;
use warren_core::traffic::{Endpoint, ServiceTraffic};
use warren_wire::internal;

/// `web` with a task of each of two revisions, and only that of the second is ready.
fn view() -> TrafficView {
    let endpoint = |revision: u32| Endpoint {
        task: TaskId(revision.into()),
        revision: RevisionNumber(revision),
        node: NodeId(1),
        address: [10, 210, 0, 2].into(),
        ready: revision == 2,
    };
    let web = ServiceTraffic { endpoints: vec![endpoint(1), endpoint(2)], ..Default::default() };
    let services = [(ServiceName::parse("web").unwrap(), Arc::new(web))].into();
    TrafficView { epoch: 7, services, ..TrafficView::default() }
}

fn change(service: &str, shares: &[(u32, u32)]) -> internal::TrafficChange {
    let weights = shares.iter().map(|(revision, per_mille)| warren_wire::v1::VersionWeight {
        version: *revision,
        per_mille: *per_mille,
    });
    let (service, user) = (service.to_owned(), "ann".to_owned());
    internal::TrafficChange { service, weights: weights.collect(), user }
}

#[test]
fn a_version_without_a_ready_task_gets_no_traffic() {
    let validate_change = |service: &str, shares: &[(u32, u32)], down: &[u64]| {
        let readiness = down.iter().map(|task| (TaskId(*task), false)).collect();
        validate_change(change(service, shares), &view(), &readiness).map(|(_, weights)| weights)
    };
    let full = vec![(RevisionNumber(2), Weight::FULL)];
    assert_eq!(validate_change("web", &[(2, 1_000)], &[]), Ok(full));
    assert_eq!(validate_change("web", &[], &[]), Ok(Vec::new()), "it ends");
    assert!(validate_change("web", &[(1, 0), (2, 1_000)], &[]).is_ok());
    for (service, shares, down, why) in [
        ("db", &[(2, 1_000)][..], &[][..], "no service named db"),
        ("web", &[(2, 900)], &[], "add up to 100%"),
        ("web", &[(2, 1_001)], &[], "write 0 to 1000"),
        ("web", &[(1, 100), (2, 900)], &[], "v1 of web has no ready task"),
        ("web", &[(2, 1_000)], &[2], "v2 of web has no ready task"),
    ] {
        let refused = validate_change(service, shares, down).unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
}

/// A value that never changes.
fn fixed<T>(value: T) -> watch::Receiver<T> {
    watch::channel(value).1
}

/// What the agent of a node without a session publishes, and the sender that says whether it has
/// one.
fn agent() -> (watch::Sender<bool>, Published) {
    let (connected, is_connected) = watch::channel(false);
    let agent = Published {
        traffic: fixed(Arc::new(view())),
        readiness: fixed(Arc::default()),
        usage: fixed(Arc::default()),
        own_dns: fixed(Vec::new()),
        scoped: fixed(Vec::new()),
        membership: fixed(None),
        network: fixed(None),
        runtime_problem: fixed(String::new()),
        connected: is_connected,
        traffic_lease: fixed(None),
        role: fixed(None),
        draining: fixed(false),
        managers: fixed(None),
        count_requests: fixed([].into()),
        certificates: fixed(Arc::default()),
        leader: fixed(None),
    };
    (connected, agent)
}

#[tokio::test(start_paused = true)]
async fn change_applies_until_a_leader_returns_and_is_kept_until_recorded() {
    let home = tempfile::tempdir().unwrap();
    let dir = Arc::new(DataDir::claim(home.path()).await.unwrap());
    let (connected, agent) = agent();
    let start = || {
        let changes = TrafficChanges::open(&dir).unwrap();
        let (splits, shutdown) = (changes.splits(), CancellationToken::new());
        let mut running = JoinSet::new();
        running.spawn(changes.run(agent.clone(), shutdown.clone()));
        (splits, shutdown, running)
    };
    let (splits, shutdown, mut running) = start();
    let full = vec![(RevisionNumber(2), Weight::FULL)];
    let set = Splits::from([(ServiceName::parse("web").unwrap(), full)]);
    set_traffic(home.path(), change("web", &[(2, 1_000)])).await.unwrap();
    assert_eq!(**splits.borrow(), set);
    shutdown.cancel();
    running.join_next().await;

    let (mut splits, shutdown, mut running) = start();
    assert_eq!(**splits.borrow(), set, "another process continues with it");
    connected.send_replace(true);
    splits.wait_for(|splits| splits.is_empty()).await.unwrap();
    let refused = set_traffic(home.path(), change("web", &[(2, 1_000)])).await.unwrap_err();
    assert!(refused.message.contains("only works while no manager leads"), "{refused}");
    set_traffic(home.path(), change("web", &[])).await.unwrap();
    shutdown.cancel();
    running.join_next().await;

    let TrafficChanges { changes, .. } = TrafficChanges::open(&dir).unwrap();
    let report = changes[0].report().unwrap();
    assert_eq!(report.change, Some(change("web", &[(2, 1_000)])));
    assert!(report.ended_unix_ms >= report.begun_unix_ms);
}
