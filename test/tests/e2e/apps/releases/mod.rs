//! Good and bad releases of an ordinary compose file: one replica, a plain `ports:` and no health
//! check.

mod dashboard;
mod data;
mod ports;
mod probation;
mod protocols;
mod requests;
mod smoke;

use super::fleet_with;
use super::project::Project;
use crate::node::SOON;
use anyhow::ensure;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_test::fleet::Fleet;
use warren_test::{http, wait};

const FAILED: i32 = 1;
const ROLLED_BACK: i32 = 6;

/// Its `x-warren` only shortens waits. Nothing ever opens the second port.
const COMPOSE: &str = "
name: site
services:
  web:
    image: node:${TAG}
    command: [node, /app/site.js]
    user: root
    environment: {FAULT: '${FAULT}'}
    ports: ['8000:80', '8443:443']
    x-warren: {update: {healthy_deadline: 20s, min_ready: 2s, probation: 1m}}
";

/// An app that runs `test/data/images/node/files/app/site.js`.
struct Site {
    fleet: Fleet,
    project: Project,
}

impl Site {
    /// `more` is appended to the compose file. Nothing is deployed yet.
    async fn new(more: &str) -> anyhow::Result<Self> {
        let fleet = fleet_with(1, &["node:v1", "node:v2", "node:v3"]).await?;
        Self::on(fleet, &format!("{COMPOSE}{more}"))
    }

    fn on(fleet: Fleet, compose: &str) -> anyhow::Result<Self> {
        let project = Project::new(&fleet, &[("compose.yaml", compose)])?;
        Ok(Self { fleet, project })
    }

    /// Chooses the image tag and the faults of the next deploy.
    fn prepare(&self, tag: &str, faults: &str) -> anyhow::Result<()> {
        self.project.write(".env", &format!("TAG={tag}\nFAULT={faults}\n"))
    }

    /// Requests a path at this interval during `work`.
    async fn with_visits(
        &self,
        path: &str,
        every: Duration,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let visits = async {
            loop {
                let _ = http::get(self.fleet.node(0).published(8000), path).await;
                tokio::time::sleep(every).await;
            }
        };
        tokio::select! {
            done = Box::pin(work) => done,
            never = visits => never,
        }
    }

    /// Deploys an image tag with these faults, and checks the exit code and a part of the output.
    async fn deploy(&self, tag: &str, faults: &str, code: i32, says: &str) -> anyhow::Result<()> {
        self.prepare(tag, faults)?;
        self.project.says(code, "warren deploy", says).await
    }

    /// The status and the version of the front page, as in `200 v1`.
    async fn visit(&self) -> String {
        match http::get(self.fleet.node(0).published(8000), "/").await {
            Ok((status, body)) => format!("{status} {body:.2}"),
            Err(error) => format!("{error:#}"),
        }
    }

    async fn serves(&self, expected: &str) -> anyhow::Result<()> {
        wait::until(expected, SOON, || async {
            let seen = self.visit().await;
            ensure!(seen == expected, "{seen}");
            Ok(())
        })
        .await
    }

    /// Visits the site five times a second during `work`, and checks that every visit was one of
    /// `allowed`.
    async fn only_serves(
        &self,
        allowed: &[&str],
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let mut seen = BTreeSet::new();
        let visits = async {
            loop {
                seen.insert(self.visit().await);
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            done = Box::pin(work) => done?,
            never = visits => never,
        }

        ensure!(
            !seen.is_empty() && seen.iter().all(|visit| allowed.contains(&visit.as_str())),
            "{seen:?}"
        );
        Ok(())
    }
}

#[tokio::test]
async fn release_without_replicas_says_that_it_is_untried() -> anyhow::Result<()> {
    let site = Site::new("    deploy: {replicas: 0}\n").await?;
    site.deploy("v1", "", 0, "web has no replicas, so its new version is untried").await
}
