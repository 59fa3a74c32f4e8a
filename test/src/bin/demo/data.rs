//! A bad release of an app with data: an ordinary compose file, a visitor who writes, and a
//! migration that destroys what's there.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use tokio_util::sync::CancellationToken;
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client};
use warren_test::image;

use crate::{ROLLED_BACK, run, say, step};

const PUBLISHED_PORT: u16 = 8090;
const COMPOSE_FILE: &str = "\
name: APP
services:
  web:
    image: IMAGE
    ports: ['8090:8080']
    volumes: ['data:/data']
volumes:
  data:
";
/// The pause between the visitor's requests.
const PAUSE: Duration = Duration::from_millis(200);
/// How long Warren holds a request while the app restarts.
const HOLD_TIME_MAX: Duration = Duration::from_secs(30);

/// What the visitor has seen.
#[derive(Default)]
struct Visits {
    /// The notes that the app has acknowledged.
    saved: Vec<String>,
    failed: usize,
    longest_wait: Duration,
}

pub(crate) async fn show(node: &Node) -> anyhow::Result<()> {
    step("An app with data: a compose file with a port and a volume, and no health check.");
    let template = COMPOSE_FILE.replace("APP", &app_name());
    let good = template.replace("IMAGE", &Runtime::Docker.web_image("v1").await?);
    for line in good.lines() {
        say(&format!("   {line}"));
    }
    deploy(node, &good, 0).await?;

    step(
        "A bad release: its migration deletes the data and crashes. A visitor keeps writing notes.",
    );
    let image = Runtime::Docker.web_image("v2").await?;
    let bad =
        template.replace("IMAGE", &format!("{image}\n    environment: [FAULT_BAD_MIGRATION=1]"));
    let site = node.published(PUBLISHED_PORT);
    write_note(site, "from before the release").await?;

    let is_over = CancellationToken::new();
    let release = async {
        let _end_the_visit = is_over.drop_guard_ref();
        deploy(node, &bad, ROLLED_BACK).await
    };
    let (released, mut visits) = tokio::join!(release, visit(site, &is_over));
    released?;

    visits.saved.push("from before the release".to_owned());
    report(site, &visits).await
}

/// Removes the app's volume and its copies, which outlive the node by design.
pub(crate) async fn remove_volumes() -> anyhow::Result<()> {
    let Some(docker) = image::docker().await else { return Ok(()) };
    let listed = docker.list_volumes(None::<ListVolumesOptions>).await?;
    for volume in listed.volumes.unwrap_or_default() {
        if volume.name.starts_with(&format!("{}_", app_name())) {
            docker.remove_volume(&volume.name, None::<RemoveVolumeOptions>).await?;
        }
    }
    Ok(())
}

/// Volumes are named after their app, and the demo mustn't mount one that belongs to the user.
fn app_name() -> String {
    format!("warren-demo-{}", std::process::id())
}

async fn deploy(node: &Node, compose_file: &str, code: i32) -> anyhow::Result<()> {
    let path = node.scratch("compose.yaml");
    std::fs::write(&path, compose_file)?;
    run(node, &["deploy", "--file", &path.to_string_lossy()], code).await
}

/// Writes one note after the other until `is_over`.
async fn visit(site: SocketAddr, is_over: &CancellationToken) -> Visits {
    let mut visits = Visits::default();
    while !is_over.is_cancelled() {
        let note = format!("note {}", visits.saved.len() + visits.failed);
        let start = Instant::now();
        match write_note(site, &note).await {
            Ok(()) => visits.saved.push(note),
            Err(_) => visits.failed += 1,
        }
        visits.longest_wait = visits.longest_wait.max(start.elapsed());
        is_over.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
    }
    visits
}

async fn write_note(site: SocketAddr, note: &str) -> anyhow::Result<()> {
    let body = Full::from(note.to_owned()).boxed_unsync();
    let request = Request::post("/notes").header("connection", "close").body(body)?;
    let mut client = Client::new(site).allowing_hold(HOLD_TIME_MAX);
    let (status, text) = http::read(client.send(request).await?).await?;
    ensure!(status == 201, "{status} {text}");
    Ok(())
}

/// Asks the app itself whether it still has every note.
async fn report(site: SocketAddr, visits: &Visits) -> anyhow::Result<()> {
    let Visits { saved, failed, longest_wait } = visits;
    let requests = saved.len() + failed;
    let wait = longest_wait.as_secs_f64();
    say(&format!(
        "   The visitor: {failed} of {requests} requests failed; the longest took {wait:.1}s."
    ));

    let (_, stored) = http::get(site, "/notes").await?;
    let kept = saved.iter().filter(|note| stored.lines().any(|line| line == *note)).count();
    say(&format!("   The app has {kept} of the {} notes that it acknowledged.", saved.len()));
    ensure!(kept == saved.len(), "notes were lost");
    Ok(())
}
