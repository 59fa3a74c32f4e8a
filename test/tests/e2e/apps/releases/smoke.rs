//! A new version only gets traffic once it listens and serves its front page.

use super::{FAILED, ROLLED_BACK, Site};
use crate::apps::fleet_with;
use crate::apps::project::Project;
use anyhow::ensure;
use warren_test::testbed;

async fn live_site() -> anyhow::Result<Site> {
    let site = Site::new("").await?;
    site.deploy("v1", "", 0, "GET / 200, 1 script loads").await?;
    Ok(site)
}

/// Each fault must be rejected with its explanation, without any visitor noticing.
async fn rejects(faults: &[(&str, &str)]) -> anyhow::Result<()> {
    let site = live_site().await?;
    for (fault, why) in faults {
        site.only_serves(&["200 v1"], site.deploy("v2", fault, ROLLED_BACK, why)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn slow_start_costs_no_request() {
    let test = concat!(module_path!(), "::slow_start_costs_no_request");
    let run = async {
        let site = live_site().await?;
        site.only_serves(&["200 v1", "200 v2"], site.deploy("v2", "slow", 0, "is live")).await?;
        site.only_serves(&["200 v2", "200 v3"], site.deploy("v3", "warms-up", 0, "is live"))
            .await?;
        site.serves("200 v3").await?;

        let rollback = site.project.says(0, "warren app rollback site", "is live");
        site.only_serves(&["200 v3", "200 v2"], rollback).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn broken_pages_are_rejected() {
    let test = concat!(module_path!(), "::broken_pages_are_rejected");
    let run = async {
        rejects(&[
            ("500", "GET / returns 500"),
            ("400", "GET / returns 400"),
            ("sluggish", "GET / takes over 2s"),
            ("empty", "empty page"),
            ("loop", "redirects in a loop"),
            ("no-script", "/app.js returns 404"),
        ])
        .await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn versions_that_do_not_listen_are_rejected() {
    let test = concat!(module_path!(), "::versions_that_do_not_listen_are_rejected");
    let run = async {
        rejects(&[
            ("other-port", "listens on port 81, but not on 80"),
            ("loopback", "only at 127.0.0.1"),
            ("exits", "must keep running"),
        ])
        .await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn failing_first_deploy_stays_for_inspection() {
    let test = concat!(module_path!(), "::failing_first_deploy_stays_for_inspection");
    let run = async {
        let site = Site::new("").await?;
        site.deploy("v1", "500", FAILED, "GET / returns 500").await?;
        site.serves("500 v1").await?;
        site.deploy("v2", "404", 0, "listening; pages not checked").await?;
        site.deploy("v3", "404", 0, "listening; pages not checked").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn redis_gets_no_request() {
    let test = concat!(module_path!(), "::redis_gets_no_request");
    let run = async {
        let fleet = fleet_with(1, &["redis:6", "redis:7"]).await?;
        let compose = "{name: kv, services: {db: {image: 'redis:${TAG}', ports: ['8080:6379']}}}";
        let project = Project::new(&fleet, &[("compose.yaml", compose)])?;
        for tag in [6, 7] {
            project
                .says(0, &format!("export TAG={tag}; warren deploy"), "listening on 6379")
                .await?;
        }

        // Redis logs a `Host:` line as a cross-protocol attack.
        let logs = project.expect(0, "warren app logs kv").await?;
        ensure!(logs.contains("Ready to accept") && !logs.contains("SECURITY ATTACK"), "{logs}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn user_overrules_one_release() {
    let test = concat!(module_path!(), "::user_overrules_one_release");
    let run = async {
        let site = live_site().await?;
        site.deploy("v2", "404", ROLLED_BACK, "`--analysis off`").await?;
        site.project.says(0, "warren deploy --analysis off", "is live").await?;
        site.serves("404 v2").await?;
        site.project.says(0, "warren deploy", "up to date").await?;
        site.deploy("v3", "500", ROLLED_BACK, "GET / returns 500").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn rollback_waits_for_the_web_port() {
    let test = concat!(module_path!(), "::rollback_waits_for_the_web_port");
    let run = async {
        let site = Site::new("").await?;
        site.deploy("v1", "slow second-port", 0, "is live").await?;
        site.serves("200 v1").await?;
        site.deploy("v2", "second-port", 0, "is live").await?;

        let rollback = site.project.says(0, "warren service rollback site-web", "site-web");
        site.only_serves(&["200 v2", "200 v1"], rollback).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
