//! What visitors see of releases, with the waits that users get, and compose files without
//! `x-warren` or health checks.

mod crowd;
mod databases;
mod faults;
mod servers;
mod volumes;

use super::load_images;
use super::project::Project;
use anyhow::ensure;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::{Request, header};
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};
use warren_test::cluster::REAL_WAITS;
use warren_test::fleet::{Fleet, SOON};
use warren_test::images::Image;
use warren_test::testbed::{Engines, Plan};
use warren_test::{http, wait};

const FAILED: i32 = 1;
const ROLLED_BACK: i32 = 6;
/// Longer than Warren holds a request.
const PATIENCE: Duration = Duration::from_secs(45);
const IMAGES: [&str; 3] = ["stores:v1", "stores:v2", "stores:v3"];

/// The start of every compose file. The app is `test/data/images/stores/files/notes.py`.
const WEB: &str = "
name: site
services:
  web:
    image: stores:${TAG}
    entrypoint: [python3, -u, /notes.py]
    environment: {FAULT: '${FAULT}', DB_HOST: '${DB_HOST:-}'}
    ports: ['8000:8000']
";

struct Site {
    fleet: Fleet,
    project: Project,
}

/// What a visitor has seen.
#[derive(Debug, Default)]
struct Visits {
    total: usize,
    failures: Vec<String>,
    /// The notes that the site has acknowledged.
    saved: Vec<String>,
}

impl Site {
    /// A cluster of managers with this compose file, which isn't deployed yet.
    async fn new(machines: usize, compose: &str, more_images: &[&str]) -> anyhow::Result<Self> {
        let images = [&IMAGES[..], more_images].concat();
        // An image that isn't cached needs the real network, which the fleet's thread leaves.
        for name in &images {
            Image::build(name).await?;
        }

        let plan = Plan { engines: Engines::Plain, ..Plan::machines(machines) };
        let fleet = Fleet::build(plan, machines, &[REAL_WAITS]).await?;
        load_images(&fleet, &images).await?;
        let project = Project::new(&fleet, &[("compose.yaml", compose)])?;
        Ok(Self { fleet, project })
    }

    /// Deploys an image tag with these faults, and checks the exit code and a part of the output.
    async fn deploy(&self, tag: &str, faults: &str, code: i32, says: &str) -> anyhow::Result<()> {
        self.project.write(".env", &format!("TAG={tag}\nFAULT={faults}\n"))?;
        self.project.says(code, "warren deploy", says).await
    }

    fn address(&self, machine: usize) -> SocketAddr {
        self.fleet.node(machine).published(8000)
    }

    async fn serves(&self, version: &str) -> anyhow::Result<()> {
        wait::until(version, SOON, || async {
            let seen = http::get(self.address(0), "/").await?;
            ensure!(seen == (200, version.to_owned()), "{seen:?}");
            Ok(())
        })
        .await
    }

    /// The published port of a machine.
    fn port(&self, machine: usize) -> http::Site {
        self.address(machine).into()
    }

    /// The route that `--route web=site.test` adds, on a machine.
    fn route(&self, machine: usize) -> http::Site {
        http::Site::http(self.fleet.node(machine).published(80), "site.test")
    }

    /// Visits `paths` in turn during `work`, through each machine's published port in turn.
    async fn visit(
        &self,
        paths: &[&str],
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Visits> {
        let ports: Vec<_> = (0..self.fleet.nodes().len()).map(|at| self.port(at)).collect();
        visit(&ports, paths, work).await
    }

    /// Checks that the site has each acknowledged note exactly once.
    async fn has_notes(&self, visits: &Visits) -> anyhow::Result<()> {
        let (_, notes) = http::get(self.address(0), "/notes").await?;
        for note in &visits.saved {
            let count = notes.split(' ').filter(|other| other == note).count();
            ensure!(count == 1, "{note} is there {count} times: {notes}");
        }
        Ok(())
    }
}

impl Visits {
    fn none_failed(&self) -> anyhow::Result<()> {
        ensure!(self.total > 0 && self.failures.is_empty(), "{self:?}");
        Ok(())
    }
}

/// Sends a request every second during `work`, without waiting for the previous one. The path
/// `POST` adds a note.
async fn visit(
    entries: &[http::Site],
    paths: &[&str],
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Visits> {
    let run = UNIX_EPOCH.elapsed()?.as_millis();
    let mut visits = Visits::default();
    let mut results = Vec::new();
    let mut in_flight = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            done = &mut work => break done?,
            Some(result) = in_flight.next() => results.push(result),
            _ = ticks.tick() => {
                let number = visits.total;
                let entry = entries[number / paths.len() % entries.len()].clone();
                let note = format!("{run}-{number}");
                in_flight.push(request(entry, paths[number % paths.len()], note));
                visits.total += 1;
            }
        }
    }

    results.extend(in_flight.collect::<Vec<_>>().await);
    for result in results {
        match result {
            Ok(note) => visits.saved.extend(note),
            Err(error) => visits.failures.push(format!("{error:#}")),
        }
    }
    warren_test::say(&format!("{} of {} requests failed", visits.failures.len(), visits.total));
    Ok(visits)
}

/// Returns the note if it has saved it.
async fn request(entry: http::Site, path: &str, note: String) -> anyhow::Result<Option<String>> {
    let is_post = path == "POST";
    let head = if is_post {
        Request::post(format!("/notes/{note}")).header(header::CONTENT_LENGTH, 0)
    } else {
        Request::get(path)
    };

    let mut client = http::Client::new(entry);
    let response = client.send_within(head.body(http::no_body())?, PATIENCE).await?;
    let (status, body) = http::read(response).await?;
    ensure!(status == 200, "{path}: {status} {body:.200}");
    Ok(is_post.then_some(note))
}

/// A compose file in which `web` has no port and no data.
fn stateless_backend() -> String {
    WEB.replace(", DB_HOST: '${DB_HOST:-}'", "").replace("    ports: ['8000:8000']\n", "")
}

/// Lets a visitor request each of five pages.
async fn browse() -> anyhow::Result<()> {
    tokio::time::sleep(Duration::from_secs(6)).await;
    Ok(())
}
