//! Watching one service or release.

use super::*;
use warren_core::analysis::request_counts::{Counts, RequestOutcome, ServiceCounts, TaskCounts};
use warren_core::observed::TaskObserved;
use warren_core::report::{ServiceReport, ServiceStatus};

fn watch(name: &str) -> v1::WatchServiceRequest {
    v1::WatchServiceRequest { service_id: name.to_owned() }
}

#[tokio::test(start_paused = true)]
async fn a_watch_shows_each_change_of_its_service_and_ends_with_it() {
    let cluster = Cluster::start().await;
    let node = cluster.node("one").await;
    let service = cluster.service("web").await;
    let mut services = cluster.services();
    let mut pictures = services.watch_service(watch("web")).await.unwrap().into_inner();
    let first = next(&mut pictures).await.unwrap().unwrap();
    assert_eq!(first.service.unwrap().generation, 1);

    // Another service's change isn't sent: the next message is about this one's task.
    cluster.service("other").await;
    let task = cluster.task(&service, 1, node).await;
    let mut picture = next(&mut pictures).await.unwrap().unwrap();
    while picture.tasks.first().is_none_or(|task| task.phase() != v1::TaskPhase::Running) {
        picture = next(&mut pictures).await.unwrap().unwrap();
    }
    assert!(!picture.tasks[0].ready());

    // Observed state that isn't in the log is sent too.
    let heard = TaskObserved {
        healthy: Some(true),
        restarts: 2,
        detail: "fine".to_owned(),
        ..TaskObserved::running(Some(cluster.raft.now()))
    };
    let observed =
        Observed { tasks: BTreeMap::from([(task, heard)]).into(), ..Observed::default() };
    let id: ServiceId = service.id.parse().unwrap();
    let standing = ServiceReport {
        generation: generation(&service),
        status: ServiceStatus::Running,
        desired: 1,
        running: 1,
        ready: 1,
        ..ServiceReport::default()
    };
    cluster.publish(
        observed,
        Report { services: BTreeMap::from([(id, standing)]), ..Report::default() },
    );
    let picture = next(&mut pictures).await.unwrap().unwrap();
    let task = &picture.tasks[0];
    let shown = (task.ready, task.health(), task.restarts);
    assert_eq!(shown, (Some(true), v1::TaskHealth::Healthy, Some(2)));
    assert_eq!(picture.service.unwrap().status(), v1::ServiceStatus::Running);

    let by = warren_core::objects::service::Actor::named("test".to_owned());
    cluster.propose(Command::DeleteService { service: id, by }).await;
    let edge = warren_core::command::TaskEdge {
        task: task.id.parse().unwrap(),
        phase: TaskPhase::Stopped,
        end: None,
    };
    cluster.propose(Command::ReportTasks { node, edges: vec![edge] }).await;
    cluster.propose(Command::ForgetService { service: id }).await;
    let mut last = next(&mut pictures).await.unwrap().unwrap();
    while last.service.is_some() {
        last = next(&mut pictures).await.unwrap().unwrap();
    }
    assert!(next(&mut pictures).await.is_none(), "nothing follows the end of a service");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_watcher_skips_to_the_latest_state() {
    let cluster = Cluster::start().await;
    cluster.service("web").await;
    let mut services = cluster.services();
    let mut pictures = services.watch_service(watch("web")).await.unwrap().into_inner();
    for replicas in 1..=50 {
        let request = v1::ScaleServiceRequest {
            service_id: "web".into(),
            replicas,
            expect_generation: 0,
            for_ms: 0,
            accept: Vec::new(),
        };
        services.scale_service(request).await.unwrap();
    }
    let (mut seen, mut desired) = (0, 0);
    while desired != 50 {
        desired = next(&mut pictures).await.unwrap().unwrap().service.unwrap().desired;
        seen += 1;
    }
    assert!(seen < 50, "{seen} pictures of 50 changes");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_open_streams() {
    let cluster = Cluster::start().await;
    cluster.service("web").await;
    let mut pictures = cluster.services().watch_service(watch("web")).await.unwrap().into_inner();
    next(&mut pictures).await.unwrap().unwrap();
    let follow = v1::WatchEventsRequest { follow: true, ..Default::default() };
    let mut events = cluster.events().watch_events(follow).await.unwrap().into_inner();
    while next(&mut events).await.unwrap().unwrap().events[0].action != "created" {}
    cluster.shutdown.cancel();
    let ended = next(&mut pictures).await.unwrap().unwrap_err();
    assert_eq!(ended.code, Code::Unavailable);
    let mut ended = next(&mut events).await.unwrap();
    while ended.is_ok() {
        ended = next(&mut events).await.unwrap();
    }
    assert_eq!(ended.unwrap_err().code, Code::Unavailable);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn live_traffic_is_shown_by_revision_and_counted_only_while_somebody_watches() {
    let cluster = Cluster::start().await;
    let watch = |name: &str| v1::WatchTrafficRequest { service_id: name.to_owned() };
    cluster.service("inside").await;
    let error = refusal(cluster.services().watch_traffic(watch("inside")).await);
    assert_eq!(error.code, Code::FailedPrecondition);
    assert!(error.message.contains("no published port"), "{error}");

    let mut web = crate::api::update::parse(&spec("web", "web:v1")).unwrap();
    web.publish = vec!["8080:80".parse().unwrap()];
    let by = warren_core::objects::service::Actor::named("test");
    cluster.propose(Command::CreateService { spec: Box::new(web), by }).await;
    let mut messages = cluster.services().watch_traffic(watch("web")).await.unwrap().into_inner();
    assert_eq!(cluster.watched.names(), ["web"]);
    let mut counts = Counts::default();
    counts.add(RequestOutcome::Ok, 45);
    counts.add(RequestOutcome::ServerError, 15);
    counts.latency.record(Duration::from_millis(100));
    let (task, revision) = (TaskId(1), RevisionNumber(1));
    let counted = ServiceCounts {
        service: "web".parse().unwrap(),
        split_epoch: 1,
        span: Duration::from_secs(60),
        tasks: vec![TaskCounts {
            task,
            revision,
            in_flight: 3,
            counts,
            endpoints: Vec::new(),
            repeats: Counts::default(),
        }],
    };
    cluster.watched.add(NodeId(1), &counted, cluster.raft.now());
    let message = next(&mut messages).await.unwrap().unwrap();
    let [shown] = &message.versions[..] else { panic!("{message:?}") };
    assert_eq!((message.nodes, shown.version, shown.in_flight, shown.per_mille), (1, 1, 3, None));
    let rates = (shown.requests_per_second, shown.errors_per_second, shown.error_share);
    assert_eq!(rates, (1.0, 0.25, 0.25));
    assert!(shown.p99_ms() >= 100.0 && shown.p50_ms() < 110.0, "{shown:?}");

    let mut names = cluster.watched.subscribe();
    drop(messages);
    timeout(SOON, names.wait_for(|names| names.is_empty())).await.unwrap().unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn release_watch_follows_its_number_or_the_newest_and_ends_with_the_app() {
    let cluster = Cluster::start().await;
    cluster.node("one").await;
    let apps = || v1::apps_client::AppsClient::new(cluster.channel.clone());
    let deploy = async |image: &str| {
        cluster.nodes.has(image, &format!("sha256:{:064x}", image.len()));
        let spec =
            v1::ServiceSpec { name: "shop-web".into(), image: image.into(), ..Default::default() };
        let members = vec![v1::Member { spec: Some(spec), ..Default::default() }];
        let request = v1::ReleaseRequest { app: "shop".into(), members, ..Default::default() };
        apps().apply_release(request).await.unwrap();
    };
    let request = |number| v1::WatchReleaseRequest { app: "shop".into(), number };
    let next_status = async |stream: &mut tonic::Streaming<v1::WatchReleaseResponse>| {
        let release = next(stream).await.unwrap().unwrap().release?;
        Some((release.number, release.status()))
    };

    deploy("web:v1").await;
    assert_eq!(apps().watch_release(request(2)).await.unwrap_err().code(), Code::NotFound);
    let mut first = apps().watch_release(request(1)).await.unwrap().into_inner();
    let mut newest = apps().watch_release(request(0)).await.unwrap().into_inner();
    assert_eq!(next_status(&mut first).await, Some((1, v1::ReleaseStatus::Deploying)));
    assert_eq!(next_status(&mut newest).await, Some((1, v1::ReleaseStatus::Deploying)));

    deploy("web:v10").await;
    assert_eq!(next_status(&mut first).await, Some((1, v1::ReleaseStatus::Superseded)));
    assert_eq!(next_status(&mut newest).await, Some((2, v1::ReleaseStatus::Deploying)));

    apps()
        .delete_app(v1::DeleteAppRequest { app: "shop".into(), accept: Vec::new() })
        .await
        .unwrap();
    assert_eq!(next_status(&mut first).await, None);
    assert!(matches!(first.message().await, Ok(None)));
}
