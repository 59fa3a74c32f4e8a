//! Measures what it costs the leader to judge the new versions of a thousand services at the same
//! time, and to measure five metrics of each. The managers are real. The nodes are simulated, and
//! report the requests of clients and the metrics of tasks.

use anyhow::ensure;
use futures::stream::{StreamExt as _, TryStreamExt as _};
use warren_core::analysis::request_counts::{
    Counts, EndpointCounts, HttpEndpoint, RequestOutcome, TaskCounts,
};
use warren_core::id::RevisionNumber;
use warren_test::api::Api;
use warren_test::cluster::Node;
use warren_test::rollout::{Settings, Web, steps};
use warren_test::wait;
use warren_wire::convert::request_counts::render;
use warren_wire::v1::{
    DeploymentStrategy, ListTasksRequest, Measuring, MetricCheck, PublishedPort, RolloutPhase,
    ServiceSpec, TaskPhase, UpdateServiceRequest,
};

use super::fleet::{Fleet, Requests};
use super::{CREATES_AT_ONCE, POOL, STEP_TIME_MAX, WATCHED, attach, create, spec, usage};
use crate::managers::{Managers, metric};
use crate::process::{pid, resident_mib};
use crate::{Figure, Unit, row, say};

const SERVICES: u16 = 1_000;
const REPLICAS: u32 = 3;
/// The nodes that forward requests. Each one reports on every service. A subnet has addresses for
/// 252 tasks, so fewer nodes would not hold three tasks and a canary of each service.
const NODES: usize = 16;
/// The first published port.
const FIRST_PORT: u16 = 20_000;
/// The address of the published ports. No machine has it, so the managers do not open a thousand
/// ports.
const NOWHERE: &str = "192.0.2.1";
/// How long the canaries hold their weight: longer than the measurement.
const HELD_MS: u64 = 3_600_000;
/// The requests to each task that a node forwards in two seconds. With all nodes, a service gets
/// 104 per second, and its new version has 8 % of them.
const TO_STABLE: u8 = 4;
const TO_NEW: u8 = 1;
/// The bucket of the fastest response. Each further one takes 9% longer.
const FASTEST: usize = 120;

/// Each canary's metrics, with thresholds that they never reach.
const METRICS: [(&str, &str); 5] = [
    ("error_rate", "1%"),
    ("latency_p95", "10s"),
    ("cpu", "80%"),
    ("memory", "90%"),
    ("queue_depth", "100"),
];

/// Judges the canaries by their requests only.
pub(crate) async fn judged() -> anyhow::Result<()> {
    run("while all canaries are judged", None).await
}

/// Measures the metrics of the canaries as well.
pub(crate) async fn measured() -> anyhow::Result<()> {
    run("while five metrics of each canary are measured", Some(metrics())).await
}

async fn run(when: &str, metrics: Option<Settings>) -> anyhow::Result<()> {
    let name = format!("{SERVICES} services");
    say(&format!(
        "| ({name} with {REPLICAS} tasks each, 3 real managers, {NODES} simulated nodes that \
         forward 104 requests/s to each service) | | | | |"
    ));
    let managers = Managers::start(Some(POOL)).await?;
    let fleet = attach(&managers, &format!("{NODES} simulated nodes"), NODES).await?;
    let leader = &managers.nodes[managers.leader().await?];
    let api = Api::of(leader);
    // Each one has a connection of its own, so only one exists at a time.
    let web = |service: &str| Web::of(leader, service, String::new());

    let created = (0..SERVICES).map(|number| create(&api, published(number)));
    let created = futures::stream::iter(created).buffer_unordered(CREATES_AT_ONCE);
    created.try_collect::<Vec<()>>().await?;
    let services: Vec<String> = (0..SERVICES).map(|number| published(number).name).collect();
    for service in &services {
        web(service).end().await?;
    }
    usage(&managers, &name, "without rollouts", "≤ 0.2/s").await?;
    memory(leader, &name, "without rollouts")?;

    let started = services.iter().map(|service| start_canary(&api, service, metrics.clone()));
    let started = futures::stream::iter(started).buffer_unordered(CREATES_AT_ONCE);
    started.try_collect::<Vec<()>>().await?;
    for service in &services {
        web(service).reach(RolloutPhase::Holding).await?;
    }
    send_requests(&api, &fleet).await?;
    if metrics.is_some() {
        // Until then, the memory of the leader grows.
        wait::until("the metrics are measured", STEP_TIME_MAX, async || {
            let good = metric(leader, "warren_canary_measurements_total{result=\"pass\"}").await?;
            let wanted = f64::from(SERVICES) * METRICS.len() as f64;
            ensure!(good >= wanted, "{good} of {wanted} measurements");
            Ok(())
        })
        .await?;
    }
    usage(&managers, &name, when, "–").await?;
    memory(leader, &name, when)
}

/// Each metric is measured once while the leader is watched, three times as often as by default.
fn metrics() -> Settings {
    let every = format!("{}ms", WATCHED.as_millis());
    let measuring = Measuring {
        interval: every.clone(),
        window: every,
        // The simulated nodes don't say before the rollout whether they know a metric.
        on_error: "continue".to_owned(),
        ..Measuring::default()
    };
    let checks = METRICS.iter().map(|(name, most)| MetricCheck {
        name: (*name).to_owned(),
        critical: Some(warren_wire::v1::Thresholds {
            max: (*most).to_owned(),
            ..Default::default()
        }),
        ..MetricCheck::default()
    });
    Settings { metrics: checks.collect(), measuring: Some(measuring), ..Settings::default() }
}

/// A service with a published port, because only requests to those are counted.
fn published(number: u16) -> ServiceSpec {
    let port = PublishedPort {
        address: NOWHERE.to_owned(),
        port: (FIRST_PORT + number).to_string(),
        to: "8080".to_owned(),
        protocol: "http".to_owned(),
        ..PublishedPort::default()
    };
    ServiceSpec { replicas: Some(REPLICAS), publish: vec![port], ..spec(number.into()) }
}

async fn start_canary(api: &Api, service: &str, metrics: Option<Settings>) -> anyhow::Result<()> {
    let config = Settings {
        steps: steps(&[(5, HELD_MS), (100, 0)]),
        min_ready_ms: Some(0),
        max_surge: Some(1),
        ..metrics.unwrap_or_default()
    };
    let request = UpdateServiceRequest {
        service_id: service.to_owned(),
        image: "simulated:v2".to_owned(),
        strategy: Some(DeploymentStrategy::Canary.into()),
        spec: Some(config.spec()),
        skip_resolve: true,
        ..UpdateServiceRequest::default()
    };
    api.services.clone().update_service(request).await?;
    Ok(())
}

/// Simulates client requests to all tasks. All responses are successful.
async fn send_requests(api: &Api, fleet: &Fleet) -> anyhow::Result<()> {
    let listed = api.tasks.clone().list_all_tasks(ListTasksRequest::default()).await?.into_inner();
    let mut requests = Requests::new();
    for task in listed.tasks.into_iter().filter(|task| task.phase() == TaskPhase::Running) {
        let count = if task.version == 1 { TO_STABLE } else { TO_NEW };
        let mut counts = Counts::default();
        counts.add(RequestOutcome::Ok, count.into());
        (0..count).for_each(|number| counts.latency.add(FASTEST + usize::from(number), 1));
        // The worst case: each request of a report goes to another endpoint.
        let endpoints = counts.latency.filled().filter_map(|(bucket, _)| {
            let mut counts = Counts::default();
            counts.record(RequestOutcome::Ok);
            counts.latency.add(bucket, 1);
            Some(EndpointCounts {
                relapse: None,
                endpoint: HttpEndpoint::parse(&format!("GET /page-{bucket}"))?,
                counts,
                status: 0,
            })
        });
        let endpoints = endpoints.collect();
        let (id, revision) = (task.id.parse()?, RevisionNumber(task.version));
        let counted = TaskCounts {
            task: id,
            revision,
            in_flight: 0,
            counts,
            endpoints,
            repeats: Counts::default(),
        };
        requests.entry(task.service).or_default().push(render(&counted));
    }
    fleet.forward(requests)
}

fn memory(leader: &Node, name: &str, when: &str) -> anyhow::Result<()> {
    let size = Figure { value: resident_mib(&pid(leader)?)?, unit: Unit::Mebibytes };
    row(&format!("{name}: the leader's memory {when}"), size, None, "–");
    Ok(())
}
