//! Services with a volume, whose old task has to stop before the new one starts.

use super::{FAILED, ROLLED_BACK, Site, WEB, browse, stateless_backend, visit};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use warren_test::fleet::SOON;
use warren_test::{http, testbed, wait};

const READS_AND_WRITES: [&str; 2] = ["/", "POST"];

/// Without `DB_HOST`, nothing suggests a database elsewhere.
pub(super) fn compose() -> String {
    let web = WEB.replace(", DB_HOST: '${DB_HOST:-}'", "");
    format!("{web}    volumes: ['data:/data']\nvolumes: {{data: {{}}}}\n")
}

/// The same with a stateless service on port 8001.
pub(super) fn with_peer() -> String {
    let peer = "services:
  peer:
    image: stores:v1
    entrypoint: [python3, -u, /notes.py]
    environment: {FAULT: uploads}
    ports: ['8001:8000']
";
    compose().replace("services:\n", peer)
}

async fn live_site(machines: usize, faults: &str) -> anyhow::Result<Site> {
    let site = Site::new(machines, &compose(), &[]).await?;
    site.deploy("v1", faults, 0, "is live").await?;
    Ok(site)
}

#[tokio::test]
async fn healthy_releases_fail_no_request() {
    let test = concat!(module_path!(), "::healthy_releases_fail_no_request");
    let run = async {
        let site = live_site(2, "").await?;
        site.project.expect(0, "warren deploy --route web=site.test").await?;
        let releases = async {
            site.deploy("v2", "slow ignores-sigterm", 0, "requests waited up to").await?;

            // Neither of these connections would ever end by itself.
            let _idle = TcpStream::connect(site.address(0)).await?;
            let mut events = TcpStream::connect(site.address(0)).await?;
            events.write_all(b"GET /events HTTP/1.1\r\nhost: site\r\n\r\n").await?;
            let update = "warren service update site-web --image stores:v3 --env FAULT=";
            site.project.expect(0, update).await?;

            site.project.expect(0, "warren service restart site-web").await.map(drop)
        };

        let entries = [site.port(0), site.port(1), site.route(0), site.route(1)];
        let visits = visit(&entries, &READS_AND_WRITES, releases).await?;
        visits.none_failed()?;
        site.has_notes(&visits).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn version_that_ruins_its_database_is_undone_unnoticed() {
    let test = concat!(module_path!(), "::version_that_ruins_its_database_is_undone_unnoticed");
    let run = async {
        let site = live_site(1, "").await?;
        let release = site.deploy("v2", "ruins exits", ROLLED_BACK, "its data was restored");
        let first = site.visit(&READS_AND_WRITES, release).await?;
        first.none_failed()?;

        // This one may be migrating, so it gets longer than a request waits on a slow machine.
        let release = site.deploy("v2", "ruins 500", ROLLED_BACK, "its data was restored");
        let second = site.visit(&READS_AND_WRITES, release).await?;

        site.serves("v1").await?;
        site.has_notes(&first).await?;
        site.has_notes(&second).await?;
        site.project.says(0, "warren volume history site_data", "replaced").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn write_from_the_node_itself_rules_out_a_restore() {
    let test = concat!(module_path!(), "::write_from_the_node_itself_rules_out_a_restore");
    let run = async {
        let site = live_site(1, "").await?;
        let write = async {
            let task = wait::until("the new task", SOON, async || {
                let tasks = site.project.json("warren service ps site-web").await?;
                let is_new = |task: &&Value| task["version"] == 2;
                let task = tasks.as_array().and_then(|all| all.iter().find(is_new));
                Ok(task.and_then(|task| task["address"].as_str()).context("no task")?.to_owned())
            })
            .await?;

            let curl =
                ["-sf", "--noproxy", "*", "-d", "", &format!("http://{task}:8000/notes/direct")];
            let node = &site.fleet.bed().machine(0).namespace;
            wait::until("a write", SOON, async || node.run("curl", &curl, "")).await
        };

        // Only its pages fail.
        let release = site.deploy("v2", "ruins /", FAILED, "paused to protect its data");
        futures::future::try_join(release, write).await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn connection_just_before_an_exit_rules_out_a_restore() {
    let test = concat!(module_path!(), "::connection_just_before_an_exit_rules_out_a_restore");
    let run = async {
        let site = Site::new(1, &with_peer(), &[]).await?;
        site.deploy("v1", "", 0, "is live").await?;
        site.deploy("v2", "ruins calls-peer exits", FAILED, "paused to protect its data").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn no_way_back_succeeds_while_the_pages_fail() {
    let test = concat!(module_path!(), "::no_way_back_succeeds_while_the_pages_fail");
    let run = async {
        let site = live_site(1, "").await?;
        let fails = async |line| site.project.says(FAILED, line, "GET / on site-web").await;
        let exec = async |command: &str| {
            site.project.expect(0, &format!("warren service exec site-web -- {command}")).await
        };

        exec("touch /data/damaged").await?;
        site.project.expect(0, "warren volume snapshot site_data").await?;
        fails("warren app restart site").await?;
        exec("rm /data/damaged").await?;
        site.project.says(0, "warren service restart site-web", "is up").await?;

        fails("warren volume restore site_data --yes").await?;
        exec("rm /data/damaged").await?;
        site.project.expect(0, "warren app restart site").await?;

        // A release is still waiting for a decision when its service is rolled back.
        let pauses = "    x-warren: {update: {on_changed_data: pause}}\n    volumes:";
        site.project.write("compose.yaml", &compose().replace("    volumes:", pauses))?;
        site.deploy("v3", "renames-column exits", FAILED, "paused to protect its data").await?;
        site.project.expect(0, "warren run site-web --entrypoint touch -- /data/damaged").await?;
        fails("warren service rollback site-web --accept older-image").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn rollback_to_a_closed_port_does_not_wait_for_the_healthy_deadline() {
    let test = concat!(
        module_path!(),
        "::rollback_to_a_closed_port_does_not_wait_for_the_healthy_deadline"
    );
    let run = async {
        let patient =
            "    x-warren: {update: {healthy_deadline: 1h, progress_deadline: 2h}}\n    volumes:";
        let site = Site::new(1, &compose().replace("    volumes:", patient), &[]).await?;
        site.deploy("v1", "", 0, "is live").await?;
        site.deploy("v1", "saves-port", FAILED, "the site is down").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn start_first_alone_does_not_share_a_volume() {
    let test = concat!(module_path!(), "::start_first_alone_does_not_share_a_volume");
    let run = async {
        let site = live_site(1, "uploads").await?;
        let with = |setting: &str| {
            let compose =
                compose().replace("    volumes:", &format!("    {setting}\n    volumes:"));
            site.project.write("compose.yaml", &compose)
        };

        with("deploy: {update_config: {order: start-first}}")?;
        site.deploy("v2", "uploads", 0, "share_volumes: true").await?;
        with("x-warren: {update: {share_volumes: true}}")?;
        site.deploy("v3", "uploads", 0, "rolling update, start-first").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn migration_that_returns_500s_is_left_to_finish() {
    let test = concat!(module_path!(), "::migration_that_returns_500s_is_left_to_finish");
    let run = async {
        let site = live_site(1, "").await?;
        site.deploy("v2", "long-migration", 0, "is live").await?;

        let (_, notes) = http::get(site.address(0), "/notes").await?;
        ensure!(notes.split(' ').count() == 120, "{notes}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn uploads_do_not_prevent_a_rollback() {
    let test = concat!(module_path!(), "::uploads_do_not_prevent_a_rollback");
    let run = async {
        let site = live_site(1, "uploads").await?;
        let release = site.deploy("v2", "uploads 500", ROLLED_BACK, "returns 500");
        site.visit(&READS_AND_WRITES, release).await?.none_failed()?;
        site.deploy("v2", "uploads loopback", ROLLED_BACK, "must bind to 0.0.0.0").await?;

        // The front page works, so visitors upload files to this version before it fails.
        let releases = async {
            browse().await?;
            site.project.write(".env", "TAG=v3\nFAULT=uploads /gallery\n")?;
            site.project.command("warren deploy")?.output().await?;
            site.serves("v1").await
        };
        let visits = site.visit(&["/gallery/a", "POST", "/gallery/b"], releases).await?;
        ensure!(!visits.failures.is_empty(), "the bad version has never served");
        site.has_notes(&visits).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn database_that_visitors_have_written_to_is_never_restored() {
    let test =
        concat!(module_path!(), "::database_that_visitors_have_written_to_is_never_restored");
    let run = async {
        let site = live_site(1, "").await?;
        let release = async {
            browse().await?;
            site.deploy("v2", "/gallery", FAILED, "paused to protect its data").await
        };
        let visits = site.visit(&["/gallery/a", "POST", "/gallery/b"], release).await?;

        site.serves("v2").await?;
        site.has_notes(&visits).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn caddy_waits_for_a_backend_that_restarts() {
    let test = concat!(module_path!(), "::caddy_waits_for_a_backend_that_restarts");
    let run = async {
        let services = "    volumes: ['data:/data']
  caddy:
    image: caddy:2
    command: reverse-proxy --from :80 --to web:8000
    ports: ['8000:80']
    depends_on: [web]
volumes: {data: {}}
";
        let site = Site::new(1, &(stateless_backend() + services), &["caddy:2"]).await?;
        site.deploy("v1", "", 0, "is live").await?;

        let releases = async {
            site.deploy("v2", "slow", 0, "requests waited up to").await?;
            site.deploy("v3", "ruins exits", ROLLED_BACK, "its data was restored").await
        };
        let visits = site.visit(&READS_AND_WRITES, releases).await?;
        visits.none_failed()?;
        site.has_notes(&visits).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
