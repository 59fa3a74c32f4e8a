//! Sites behind their own web server, and in front of a database.

use super::{FAILED, ROLLED_BACK, Site, WEB, browse, stateless_backend};
use anyhow::{Context as _, ensure};
use std::time::Duration;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

const DATABASE: &str = "    depends_on: [db]
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['db:/var/lib/postgresql/data']
volumes: {db: {}}
";
const PAGES: [&str; 5] = ["/", "/about", "/blog", "/cart", "/deals"];

async fn live_site(faults: &str) -> anyhow::Result<Site> {
    let compose = WEB.replace("${DB_HOST:-}", "db") + DATABASE;
    let site = Site::new(1, &compose, &["postgres:17"]).await?;
    site.deploy("v1", faults, 0, "is live").await?;
    Ok(site)
}

/// The command with this text that Warren has suggested.
fn advised(output: &str, text: &str) -> anyhow::Result<String> {
    let mut quoted = output.split('`').skip(1).step_by(2);
    let command = quoted.find(|command| command.contains(text));
    Ok(command.with_context(|| format!("no advice with {text}: {output}"))?.to_owned())
}

#[tokio::test]
async fn client_that_never_reconnects_is_restarted_once() {
    let test = concat!(module_path!(), "::client_that_never_reconnects_is_restarted_once");
    let run = async {
        let site = live_site("keeps-connection").await?;

        // A client that has only just started is left alone, because it may be migrating.
        tokio::time::sleep(Duration::from_secs(15)).await;
        site.project.expect(0, "warren service restart site-db").await?;
        site.serves("v1").await?;

        let events = site.project.expect(0, "warren events").await?;
        ensure!(events.matches("hasn't recovered from a restart").count() == 1, "{events}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn worker_with_a_volume_is_restarted_after_a_restore() {
    let test = concat!(module_path!(), "::worker_with_a_volume_is_restarted_after_a_restore");
    let run = async {
        let worker = "services:
  worker:
    image: stores:v1
    entrypoint: [python3, -c, 'import time; time.sleep(3600)']
    stop_grace_period: 1s
    volumes: ['files:/data']
    depends_on: [db]
";
        let compose = WEB.replace("${DB_HOST:-}", "db").replace("services:\n", worker)
            + &DATABASE.replace("{db: {}}", "{db: {}, files: {}}");
        let site = Site::new(1, &compose, &["postgres:17"]).await?;
        site.deploy("v1", "", 0, "is live").await?;

        // A worker that has only just started is left alone, because it may be migrating.
        tokio::time::sleep(Duration::from_secs(15)).await;
        site.project.expect(0, "warren volume snapshot site_db").await?;
        site.project.expect(0, "warren volume restore site_db --yes").await?;
        wait::until("the worker's restart", SOON, async || {
            site.project.says(0, "warren events", "site-worker restarted, because").await
        })
        .await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn new_connections_wait_for_a_restarting_database() {
    let test = concat!(module_path!(), "::new_connections_wait_for_a_restarting_database");
    let run = async {
        let site = live_site("").await?;
        let restart = async {
            site.project.expect(0, "warren service restart site-db").await?;
            browse().await
        };

        // PostgreSQL itself refuses logins for a moment after it listens, and ends the queries in
        // flight.
        let mut visits = site.visit(&["/"], restart).await?;
        visits.failures.retain(|why| !why.contains("FATAL") && !why.contains("server closed"));
        visits.none_failed()
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn old_version_does_not_return_after_a_migration_has_broken_it() {
    let test =
        concat!(module_path!(), "::old_version_does_not_return_after_a_migration_has_broken_it");
    let run = async {
        let site = live_site("").await?;
        let before = site.visit(&["POST"], browse()).await?;
        site.deploy("v2", "renames-column", 0, "saved site_db@").await?;

        let mut way_back = String::new();
        let rollback = async {
            let said = site.project.expect(ROLLED_BACK, "warren app rollback site").await?;
            ensure!(said.contains("--accept older-image"), "{said}");
            way_back = advised(&said, "--with-data")?;
            Ok(())
        };
        site.visit(&["/"], rollback).await?.none_failed()?;
        site.serves("v2").await?;

        site.project.expect(0, &format!("{way_back} --yes")).await?;
        site.serves("v1").await?;
        site.has_notes(&before).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn migration_that_breaks_a_page_fails_and_stays() {
    let test = concat!(module_path!(), "::migration_that_breaks_a_page_fails_and_stays");
    let run = async {
        let site = live_site("").await?;
        let release = async {
            browse().await?;
            site.deploy("v2", "renames-column /cart", FAILED, "GET /cart").await
        };
        site.visit(&PAGES, release).await?;
        site.serves("v2").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn rollback_that_leaves_the_site_down_says_so() {
    let test = concat!(module_path!(), "::rollback_that_leaves_the_site_down_says_so");
    let run = async {
        let site = live_site("").await?;
        let before = site.visit(&["POST"], browse()).await?;
        site.project.write(".env", "TAG=v2\nFAULT=renames-column exits\n")?;

        let update =
            "warren service update site-web --image stores:v3 --env FAULT='renames-column exits'";
        for (command, remedy) in [("warren deploy", "--with-data"), (update, "restore site_db@")] {
            let said = site.project.expect(FAILED, command).await?;
            ensure!(said.contains("the site is down"), "{said}");

            site.project.expect(0, &format!("{} --yes", advised(&said, remedy)?)).await?;
            site.serves("v1").await?;
            site.has_notes(&before).await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn backend_behind_nginx_is_tested_before_it_serves() {
    let test = concat!(module_path!(), "::backend_behind_nginx_is_tested_before_it_serves");
    let run = async {
        let nginx = "  proxy:
    image: nginx:1
    ports: ['8000:80']
    volumes: ['./site.conf:/etc/nginx/conf.d/default.conf:ro']
    depends_on: [web]
";
        let site = Site::new(1, &(stateless_backend() + nginx), &["nginx:1"]).await?;
        site.project.write("site.conf", "server { location / { proxy_pass http://web:8000; } }")?;
        site.deploy("v1", "uploads", 0, "is live").await?;

        let release = site.deploy("v2", "uploads 500", ROLLED_BACK, "GET / returns 500");
        site.visit(&["/"], release).await?.none_failed()
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn version_that_exits_until_its_new_cache_listens_is_released() {
    let test =
        concat!(module_path!(), "::version_that_exits_until_its_new_cache_listens_is_released");
    let run = async {
        let web = stateless_backend() + "    ports: ['8000:8000']\n";
        let site = Site::new(1, &web, &["node:v1"]).await?;
        site.deploy("v1", "uploads", 0, "is live").await?;

        let cache = "  cache:
    image: node:v1
    command: [node, -e, 'setTimeout(() => net.createServer().listen(8000), 8000)']
";
        site.project.write("compose.yaml", &(web + cache))?;
        let release = site.deploy("v2", "uploads needs-cache", 0, "is live");
        site.visit(&["/"], release).await?.none_failed()
    };
    testbed::or_skip(test, Box::pin(run).await);
}
