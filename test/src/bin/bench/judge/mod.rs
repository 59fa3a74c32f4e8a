//! Measures how quickly a canary that returns errors is rolled back, with a real node and real
//! requests. Then measures what the canaries of a thousand services cost the leader.
//!
//! [`tables`] has the measurements with simulated requests.

mod replay;
mod summary;
pub(crate) mod tables;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hyper::Request;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::http::{self, Client};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_wire::v1::{DeploymentStrategy, RollbackCause, RolloutOutcome};

use crate::{Figure, Unit, median, row, scale};

/// The versions of the canary, one for each run.
const VERSIONS: [&str; 10] = ["v2", "v3", "v4", "v5", "v6", "v7", "v8", "v9", "v10", "v11"];
/// The canary's traffic weight, in percent.
const SHARE: u32 = 5;
/// How long it would hold this weight.
const HELD_MS: u64 = 600_000;
/// The error rates of the stable version and the canary.
const ERRORS: (&str, &str) = ("0.001", "0.5");
/// The number of tasks of the stable version.
const TASKS: u32 = 3;
/// The number of clients, and the time between two requests of each. Together, they send 200
/// requests per second.
const CLIENTS: u32 = 20;
const PACE: Duration = Duration::from_millis(100);
/// The minimum request rate, per second, for the result to count.
const RATE_MIN: f64 = 190.0;
/// The published port.
const PUBLISHED: u16 = 18_080;

/// When each version first and last responded, and how often.
type Answers = Mutex<BTreeMap<String, (Instant, Instant, u32)>>;

pub(crate) async fn run() -> anyhow::Result<()> {
    roll_back_canaries().await?;
    scale::rollouts::judged().await
}

async fn roll_back_canaries() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let web = Web::create_published(&node, Runtime::Process, "web", TASKS, PUBLISHED).await?;
    for address in web.addresses(1).await? {
        let fault = format!("error_rate={}", ERRORS.0);
        let (status, text) = http::post((address, PORT).into(), "/admin/faults", &fault).await?;
        ensure!(status == 200, "{status}: {text}");
    }
    let responses = Arc::new(Answers::default());
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let (address, delay) = (node.published(PUBLISHED), PACE * number / CLIENTS);
        clients.spawn(send_requests(address, delay, Arc::clone(&responses)));
    }
    let (begun, mut took) = (Instant::now(), Vec::new());
    for version in VERSIONS {
        took.push(roll_back(&web, version, &responses).await?);
    }
    let responses = responses.lock().unwrap_or_else(PoisonError::into_inner);
    let requests: u32 = responses.values().map(|(_, _, count)| count).sum();
    let rate = f64::from(requests) / begun.elapsed().as_secs_f64();
    ensure!(rate > RATE_MIN, "only {rate:.0} requests per second got a response");
    let what = format!(
        "canary with {SHARE} % of {rate:.0} requests/s, half of them fail: first → last response"
    );
    let worst = took.iter().copied().fold(0.0, f64::max);
    let figures = [("median", median(took), "≤ 15 s"), ("worst", worst, "≤ 30 s")];
    for (which, value, aim) in figures {
        let seconds = Figure { value, unit: Unit::Seconds };
        row(&format!("{what}, {which} of {} runs", VERSIONS.len()), seconds, None, aim);
    }
    Ok(())
}

/// Starts a canary that must be rolled back. Returns the seconds from its first response to its
/// last.
async fn roll_back(web: &Web, version: &'static str, responses: &Answers) -> anyhow::Result<f64> {
    let steps = steps(&[(SHARE, HELD_MS), (100, 0)]);
    let change = Change {
        version,
        faults: vec![("ERROR_RATE", ERRORS.1)],
        strategy: DeploymentStrategy::Canary,
        config: Settings { steps, ..Settings::default() },
        ..Change::default()
    };
    let ended = web.roll_out(&change).await?;
    ensure!(
        ended.outcome() == RolloutOutcome::RolledBack
            && ended.trigger() == RollbackCause::ErrorRate,
        "{ended:#?}"
    );
    let responses = responses.lock().unwrap_or_else(PoisonError::into_inner);
    let (first, last, _) = responses.get(version).context("the canary got no requests")?;
    Ok(last.duration_since(*first).as_secs_f64())
}

/// Sends requests on one connection, and records which version responds.
async fn send_requests(address: SocketAddr, delay: Duration, responses: Arc<Answers>) {
    sleep(delay).await;
    let (mut pace, mut client) = (interval(PACE), Client::new(address));
    loop {
        pace.tick().await;
        // If too many requests are lost, the rate shows it.
        if let Ok(version) = ask(&mut client).await {
            let now = Instant::now();
            let mut responses = responses.lock().unwrap_or_else(PoisonError::into_inner);
            let (_, last, count) = responses.entry(version).or_insert((now, now, 0));
            (*last, *count) = (now, *count + 1);
        }
    }
}

/// Returns the version that responds, even with an error.
async fn ask(client: &mut Client) -> anyhow::Result<String> {
    let response = client.send(Request::get("/").body(http::no_body())?).await?;
    let version = response.headers().get("x-version").context("no version")?.to_str()?.to_owned();
    http::read(response).await?;
    Ok(version)
}
