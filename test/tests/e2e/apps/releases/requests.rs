//! Versions that a plain comparison of their requests with the old one's would misjudge.

use super::{COMPOSE, ROLLED_BACK, Site};
use crate::apps::fleet_with;
use anyhow::ensure;
use hyper::{Request, header};
use std::time::Duration;
use warren_test::{http, testbed};

const OFTEN: Duration = Duration::from_millis(50);

/// Two replicas that share the traffic with a canary for long enough to be judged.
async fn canary_site(ports: &str) -> anyhow::Result<Site> {
    let site = Site::on(fleet_with(1, &["node:v1", "node:v2"]).await?, &canary_compose(ports))?;
    site.deploy("v1", "", 0, "is live").await?;
    Ok(site)
}

fn canary_compose(ports: &str) -> String {
    let steps =
        "{steps: [{weight: 25, hold: 10s}, {weight: 50, hold: 15s}, {weight: 100, hold: 5s}]}";
    let settings =
        format!("x-warren: {{ports: [{ports}], canary: {steps}, update: {{strategy: canary, ");
    COMPOSE.replace("x-warren: {update: {", &settings) + "    deploy: {replicas: 2}\n"
}

const HTTP_PORT: &str = "{name: http, container: 80}";

/// Loads pages and submits their forms forever, and records the version of each response.
async fn browse(site: &Site, versions: &mut Vec<String>) -> anyhow::Result<()> {
    let mut connection = http::Client::new(site.fleet.node(0).published(8000));
    let mut cookie = String::new();
    loop {
        let form = format!("/form/{}", versions.last().map_or("v1", String::as_str));
        for request in [Request::post(form).header(header::CONTENT_LENGTH, 0), Request::get("/")] {
            let request =
                request.header(header::ACCEPT, "text/html").header(header::COOKIE, &cookie);
            let response = connection.send(request.body(http::no_body())?).await?;
            if let Some(set) = response.headers().get(header::SET_COOKIE) {
                cookie = set.to_str()?.split(';').take(1).collect();
            }
            versions.push(format!("{:.2}", http::read(response).await?.1));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test]
async fn each_browser_changes_version_once() {
    let test = concat!(module_path!(), "::each_browser_changes_version_once");
    let run = async {
        let site = canary_site(HTTP_PORT).await?;
        let mut seen = vec![Vec::new(); 6];
        let browsers =
            futures::future::try_join_all(seen.iter_mut().map(|versions| browse(&site, versions)));
        tokio::select! {
            deployed = site.deploy("v2", "", 0, "is live") => deployed?,
            failed = browsers => drop(failed?),
        }
        ensure!(
            seen.iter().all(|versions| versions.len() > 10 && versions.is_sorted()),
            "{seen:?}"
        );
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn version_that_redirects_to_a_language_is_released() {
    let test = concat!(module_path!(), "::version_that_redirects_to_a_language_is_released");
    let run = async {
        let site = canary_site("").await?;
        site.with_visits("/", OFTEN, site.deploy("v2", "localized", 0, "errors 0.0% → 0.0%")).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn declaring_the_port_as_http_is_released() {
    let test = concat!(module_path!(), "::declaring_the_port_as_http_is_released");
    let run = async {
        let site = canary_site("").await?;
        site.project.write("compose.yaml", &canary_compose(HTTP_PORT))?;
        site.with_visits("/", OFTEN, site.deploy("v1", "", 0, "is live")).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn version_that_poisons_a_shared_cache_is_not_live() {
    let test = concat!(module_path!(), "::version_that_poisons_a_shared_cache_is_not_live");
    let run = async {
        let cache = "  cache: {image: 'node:v1', command: [node, /app/site.js], user: root}\n";
        let fleet = fleet_with(1, &["node:v1", "node:v2"]).await?;
        let site = Site::on(fleet, &(canary_compose("") + cache))?;
        site.deploy("v1", "", 0, "is live").await?;

        // The healthy release also gives the site a history of requests.
        let releases = async {
            site.deploy("v2", "", 0, "is live").await?;
            site.deploy("v2", "poisons", ROLLED_BACK, "requests to both versions failed").await
        };
        site.with_visits("/cached", OFTEN, releases).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn threshold_applies_without_requests() {
    let test = concat!(module_path!(), "::threshold_applies_without_requests");
    let run = async {
        // Node.js needs several megabytes.
        let metric = "{name: memory, critical: {max: 1%}, interval: 10s}";
        let settings =
            format!("mem_limit: 128m\n    x-warren: {{analysis: {{metrics: [{metric}]}}, ");
        let fleet = fleet_with(1, &["node:v1", "node:v2"]).await?;
        let site = Site::on(fleet, &COMPOSE.replace("x-warren: {", &settings))?;

        site.deploy("v1", "", 0, "is live").await?;
        site.deploy("v2", "", ROLLED_BACK, "memory").await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
