//! A Django shop behind nginx, with PostgreSQL, Redis and a worker, on three machines that pull
//! from a private registry.
//!
//! The cluster has Warren's default waits. With the default settings too, the healthy update waits
//! for 600 requests, which takes three to ten minutes, so only the nightly variant does that.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, REAL_WAITS, Said};
use warren_test::fleet::Fleet;
use warren_test::http::Site;
use warren_test::images::{Image, Registry};
use warren_test::load::PortLoad;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::wait;

use crate::node::{SOON, tasks};

const PORT: u16 = 8000;
/// Each of the three nodes gets two customers, who together send about 20 requests per second.
const PAGES: [&str; 2] = ["/", "/checkout"];
const PAUSE: Duration = Duration::from_millis(250);
/// nginx resolves this upstream once, when it starts.
const SITE: &str = "server { listen 80; location / { proxy_pass http://web:8000; } }";
/// The exit code of an update that was rolled back.
const ROLLED_BACK: i32 = 6;

struct Shop {
    // Dropped first, while the hub still exists.
    registry: Registry,
    fleet: Fleet,
}

#[tokio::test]
async fn shop_survives_an_update_and_a_forgotten_migration() {
    let test = concat!(module_path!(), "::shop_survives_an_update_and_a_forgotten_migration");
    testbed::or_skip(test, Box::pin(run(&["--analysis=observe", "--monitor=1s"])).await);
}

mod nightly {
    #[tokio::test]
    async fn shop_passes_the_default_analysis() {
        let test = concat!(module_path!(), "::shop_passes_the_default_analysis");
        super::testbed::or_skip(test, Box::pin(super::run(&[])).await);
    }
}

async fn run(healthy_update: &[&str]) -> anyhow::Result<()> {
    let mut images = Vec::new();
    for name in ["postgres:v1", "redis:v1", "nginx:v1", "musl:v1", "shop:v1", "shop:v2", "shop:v4"]
    {
        images.push(Image::build(name).await?);
    }
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(3) };
    let fleet = Fleet::build(plan, 3, &[REAL_WAITS]).await?;
    let shop = Shop { registry: Registry::start().await?, fleet };
    let pushed = images.iter().map(|image| shop.registry.push(image));
    let pushed = pushed.collect::<anyhow::Result<Vec<_>>>()?;
    let [postgres, redis, nginx, musl, v1, v2, v4] = &pushed[..] else { unreachable!() };

    shop.log_in(redis).await?;
    shop.deploy([
        ("$POSTGRES", postgres),
        ("$REDIS", redis),
        ("$NGINX", nginx),
        ("$MUSL", musl),
        ("$SHOP", v1),
    ])
    .await?;
    shop.check_out("v1").await?;

    let customers = PortLoad::browse("web", &shop.sites(), &PAGES, PAUSE)?;
    customers.answered(100).await?;
    let update = tokio::select! {
        update = shop.update(v2, healthy_update) => update?,
        failed = shop.load_pages() => return failed,
    };
    ensure!(update.code == Some(0), "{}", update.talk);
    let seen = customers.nothing_lost("an update")?;
    ensure!(seen.of("v1") > 0 && seen.of("v2") > 0, "{seen}");
    shop.runs_only(2).await?;

    let broken = "--set=pre_start=[{args: [./manage.py, migrate, shop, '0099']}]";
    let update = shop.update(v4, &[broken]).await?;
    ensure!(
        update.code == Some(1) && update.talk.contains("Cannot find a migration"),
        "{}",
        update.talk
    );
    ensure!(customers.nothing_lost("a failed migration")?.of("v4") == 0);

    // v4 passes its health check, but every page fails without its migration.
    let update = shop.update(v4, &["--set=pre_start="]).await?;
    let during = customers.nothing_lost("a forgotten migration")?;
    ensure!(update.code == Some(ROLLED_BACK), "{}", update.talk);
    warren_test::say(&update.talk);
    let logs = shop.node().command(&["service", "logs", "web", "--tail", "200"]).await?.talk;
    ensure!(logs.contains("UndefinedColumn"), "it failed for another reason: {logs}");
    warren_test::say(&format!("web: a forgotten migration: {during}"));
    ensure!(during.of("v4") == 0, "{during}");
    customers.answered(100).await?;
    customers.nothing_lost("after the rollback")?;
    shop.runs_only(2).await?;
    drop(customers);
    shop.check_out("v2").await?;
    shop.update_database().await
}

impl Shop {
    fn node(&self) -> &Node {
        self.fleet.node(0)
    }

    fn sites(&self) -> Vec<Site> {
        self.fleet.nodes().iter().map(|node| node.published(PORT).into()).collect()
    }

    /// Checks that `image` can't be pulled without the password, then stores that in the cluster.
    async fn log_in(&self, image: &str) -> anyhow::Result<()> {
        let refused =
            self.node().command(&["service", "create", "redis", "--image", image]).await?;
        ensure!(
            refused.code != Some(0) && refused.talk.contains("warren registry login"),
            "{refused:?}"
        );
        let wrong = Registry::store_login(self.node(), Some("guess")).await?;
        ensure!(wrong.code != Some(0) && wrong.talk.contains("rejected"), "{wrong:?}");
        let right = Registry::store_login(self.node(), None).await?;
        ensure!(right.code == Some(0), "{right:?}");
        Ok(())
    }

    async fn deploy(&self, images: [(&str, &str); 5]) -> anyhow::Result<()> {
        let node = self.node();
        let secret =
            node.command_with_input(&["secret", "create", "db-password"], "s3cret").await?;
        ensure!(secret.code == Some(0), "{secret:?}");
        node.command_with_input(&["config", "create", "site"], SITE).await?;
        let manifest = include_str!("shop.yaml").to_owned();
        let manifest =
            images.iter().fold(manifest, |text, (name, image)| text.replace(name, image));
        let applied = node.command_with_input(&["apply", "--file", "-"], &manifest).await?;
        ensure!(applied.code == Some(0), "{}", applied.talk);
        ensure!(applied.talk.contains("Applying shop.0001_initial"), "{}", applied.talk);
        for index in 0..self.fleet.nodes().len() {
            ensure!(!self.fleet.runs(index).await?.is_empty(), "an engine has pulled nothing");
        }
        Ok(())
    }

    async fn update(&self, image: &str, options: &[&str]) -> anyhow::Result<Said> {
        self.node()
            .command(&[&["service", "update", "web", "--image", image], options].concat())
            .await
    }

    /// Loads a page and then its script, like a browser, until one is missing.
    async fn load_pages(&self) -> anyhow::Result<()> {
        let (site, mut pace) = (&self.sites()[0], tokio::time::interval(PAUSE));
        loop {
            pace.tick().await;
            let (status, page) = site.get("/").await?;
            let page: Value =
                serde_json::from_str(&page).with_context(|| format!("{status}: {page}"))?;
            let (status, _) = site.get(page["script"].as_str().context("a script")?).await?;
            if status != 200 {
                // The old files go with the last old task, which may have been between the page and
                // its script.
                let tasks = tasks(self.node(), "web").await?;
                let serves = |task: &Value| task["version"] == 1 && task["desired"] == "run";
                let is_gone = page["version"] == "v1" && !tasks.iter().any(serves);
                ensure!(is_gone, "{status} for the script of {page}: {tasks:#?}");
            }
        }
    }

    /// PostgreSQL only shuts down in time if it gets its image's stop signal, because Django's
    /// connections are open.
    async fn update_database(&self) -> anyhow::Result<()> {
        let node = self.node();
        let update = node.command(&["service", "update", "db", "--env=TZ=UTC"]).await?;
        ensure!(update.code == Some(0) && !update.talk.contains("killed"), "{}", update.talk);
        let logs = node.command(&["service", "logs", "db", "--version=v2"]).await?.talk;
        ensure!(logs.contains("database system was shut down at"), "it ran crash recovery: {logs}");
        // Each of Django's threads fails once before it reconnects.
        wait::until("a musl client gets a page", SOON, async || {
            let page =
                node.ok(&["service", "exec", "client", "--", "fetch", "front", "80"]).await?;
            ensure!(page.contains("nginx") && page.contains(r#""version": "v2""#), "{page}");
            Ok(())
        })
        .await
    }

    /// Places an order and waits for the worker to ship it, which takes all four services.
    async fn check_out(&self, version: &str) -> anyhow::Result<()> {
        let site = &self.sites()[0];
        let get = async |path| -> anyhow::Result<Value> {
            let (status, body) = site.get(path).await.context(path)?;
            ensure!(status == 200, "{path}: {status}: {body}");
            Ok(serde_json::from_str(&body)?)
        };
        let placed = get("/checkout").await?;
        ensure!(placed["version"] == version, "{placed}");
        let order = placed["order"].as_u64().context("an order number")?;
        wait::until("the worker ships the order", SOON, async || {
            let last = get("/").await?;
            ensure!(last["order"].as_u64() >= Some(order) && last["shipped"] == true, "{last}");
            Ok(())
        })
        .await
    }

    /// Waits until `web` has three tasks, all of this revision.
    async fn runs_only(&self, revision: u32) -> anyhow::Result<()> {
        wait::until(&format!("only v{revision} runs"), SOON, async || {
            let tasks = tasks(self.node(), "web").await?;
            let revisions: Vec<_> = tasks.iter().map(|task| task["version"].clone()).collect();
            ensure!(revisions == [revision; 3], "{tasks:#?}");
            Ok(())
        })
        .await
    }
}
