//! A release that has been accepted is still rolled back for its own faults, and only for those.

use super::{ROLLED_BACK, Site};
use crate::apps::fleet_with;
use std::time::Duration;
use warren_test::testbed;

const DEPLOY_AND_WAIT: &str = "warren deploy --wait-probation";
const WATCH: &str = "warren rollout watch site-web";

/// Few enough requests that the rollout doesn't wait for them.
const SELDOM: Duration = Duration::from_millis(700);
const OFTEN: Duration = Duration::from_millis(30);

/// The site's port is neither published nor a usual web port, so only the server in front shows
/// whether it works.
const BEHIND_NGINX: &str = "
name: site
services:
  web:
    image: node:${TAG}
    command: [node, /app/site.js]
    user: root
    environment: {FAULT: 'other-port ${FAULT}'}
    x-warren: {update: {min_ready: 2s, probation: 1m}}
  front:
    image: nginx:1
    ports: ['8000:80']
    depends_on: [web]
    configs: [{source: front, target: /etc/nginx/conf.d/default.conf}]
configs:
  front: {content: 'server { listen 80; location / { proxy_pass http://web:81; } }'}
";

#[tokio::test]
async fn crashes_undo_the_release() {
    let test = concat!(module_path!(), "::crashes_undo_the_release");
    let run = async {
        let site = Site::new("    volumes: ['trigger:/trigger']\nvolumes: {trigger: {}}\n").await?;
        site.deploy("v1", "", 0, "is live").await?;
        site.deploy("v1", "fragile", 0, "Warren rolls it back if it fails within 1m.").await?;

        let trigger =
            "warren service exec site-web -- node -e \"fs.writeFileSync('/trigger/crash', '')\"";
        site.project.expect(0, trigger).await?;
        site.project.says(ROLLED_BACK, WATCH, "on probation, its tasks exited").await?;
        site.project.says(0, "warren app history site", "its tasks exited").await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn failing_page_is_rolled_back_despite_a_noisy_client() {
    let test = concat!(module_path!(), "::failing_page_is_rolled_back_despite_a_noisy_client");
    let run = async {
        let site = Site::new("").await?;
        site.deploy("v1", "", 0, "is live").await?;

        site.prepare("v2", "flaky")?;
        let deploy = site.project.says(ROLLED_BACK, DEPLOY_AND_WAIT, "requests");
        site.with_visits("/?page=x", OFTEN, site.with_visits("/cart", SELDOM, deploy)).await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn healthy_release_survives_a_noisy_client_and_a_reboot() {
    let test = concat!(module_path!(), "::healthy_release_survives_a_noisy_client_and_a_reboot");
    let run = async {
        let mut site = Site::new("").await?;
        site.deploy("v1", "", 0, "is live").await?;
        site.deploy("v2", "", 0, "is live").await?;

        site.fleet.lose(0).await?;
        site.fleet.power_up(0).await?;

        site.serves("200 v2").await?;
        site.with_visits("/?page=x", OFTEN, site.project.says(0, WATCH, "on probation")).await?;
        site.serves("200 v2").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn broken_backend_is_rolled_back() {
    let test = concat!(module_path!(), "::broken_backend_is_rolled_back");
    let run = async {
        let site =
            Site::on(fleet_with(1, &["node:v1", "node:v2", "nginx:1"]).await?, BEHIND_NGINX)?;
        site.deploy("v1", "", 0, "is live").await?;

        let why = "GET / on site-front returns 500";
        site.deploy("v2", "500", ROLLED_BACK, why).await?;
        site.serves("200 v1").await?;
        let update = "warren service update site-web --env 'FAULT=other-port 500'";
        site.project.says(ROLLED_BACK, update, why).await?;
        site.serves("200 v1").await?;

        site.deploy("v2", "404", ROLLED_BACK, "`--analysis off`").await?;
        site.project.says(0, "warren deploy --analysis off", "is live").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
