//! A Django shop with PostgreSQL, Redis and a worker, on three machines that pull from a private registry.
//!
//! The cluster and the updates use Warren's default timings and settings, so this is what a new user gets.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, REAL_TIMINGS, Said};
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
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let mut images = Vec::new();
    for name in ["postgres:v1", "redis:v1", "shop:v1", "shop:v2", "shop:v4"] {
        images.push(Image::build(name).await?);
    }
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(3) };
    let fleet = Fleet::build(plan, 3, &[REAL_TIMINGS]).await?;
    let shop = Shop { registry: Registry::start().await?, fleet };
    let pushed = images.iter().map(|image| shop.registry.push(image));
    let pushed = pushed.collect::<anyhow::Result<Vec<_>>>()?;
    let [postgres, redis, v1, v2, v4] = &pushed[..] else { unreachable!() };

    shop.log_in(redis).await?;
    shop.deploy(postgres, redis, v1).await?;
    shop.check_out("v1").await?;

    let customers = PortLoad::browse("web", &shop.sites(), &PAGES, PAUSE)?;
    customers.answered(100).await?;
    let update = shop.update(v2).await?;
    ensure!(update.code == Some(0), "{}", update.talk);
    let seen = customers.nothing_lost("an update")?;
    ensure!(seen.of("v1") > 0 && seen.of("v2") > 0, "{seen}");
    shop.runs_only(2).await?;

    // v4 passes its health check, but every page fails because nobody ran its migration.
    let update = shop.update(v4).await?;
    ensure!(update.code == Some(ROLLED_BACK), "{}", update.talk);
    warren_test::say(&update.talk);
    let logs = shop.node().command(&["service", "logs", "web", "--tail", "200"]).await?.talk;
    ensure!(logs.contains("UndefinedColumn"), "it failed for another reason: {logs}");
    let during = customers.take();
    warren_test::say(&format!("web: a forgotten migration: {during}"));
    ensure!(during.failed > 0 && during.failed * 4 < during.requests, "{during}");
    customers.answered(100).await?;
    customers.nothing_lost("after the rollback")?;
    shop.runs_only(2).await?;
    drop(customers);
    shop.check_out("v2").await
}

impl Shop {
    fn node(&self) -> &Node {
        self.fleet.node(0)
    }

    fn sites(&self) -> Vec<Site> {
        self.fleet.nodes().iter().map(|node| node.published(PORT).into()).collect()
    }

    /// Checks that `image` can't be pulled without the password, then logs every node in.
    async fn log_in(&self, image: &str) -> anyhow::Result<()> {
        let refused =
            self.node().command(&["service", "create", "redis", "--image", image]).await?;
        ensure!(refused.code != Some(0) && refused.talk.contains("docker login"), "{refused:?}");
        let mut nodes = self.fleet.bed().machines().iter().zip(self.fleet.nodes());
        nodes.try_for_each(|(machine, node)| self.registry.log_in(machine, node))
    }

    async fn deploy(&self, postgres: &str, redis: &str, shop: &str) -> anyhow::Result<()> {
        let node = self.node();
        let secret =
            node.command_with_input(&["secret", "create", "db-password"], "s3cret").await?;
        ensure!(secret.code == Some(0), "{secret:?}");
        let manifest = include_str!("shop.yaml")
            .replace("$POSTGRES", postgres)
            .replace("$REDIS", redis)
            .replace("$SHOP", shop);
        let applied = node.command_with_input(&["apply", "--file", "-"], &manifest).await?;
        ensure!(applied.code == Some(0), "{}", applied.talk);
        node.ok(&["service", "exec", "web", "--", "./manage.py", "migrate"]).await?;
        for index in 0..self.fleet.nodes().len() {
            ensure!(!self.fleet.runs(index).await?.is_empty(), "an engine has pulled nothing");
        }
        Ok(())
    }

    async fn update(&self, image: &str) -> anyhow::Result<Said> {
        self.node().command(&["service", "update", "web", "--image", image]).await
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
            let revisions: Vec<_> = tasks.iter().map(|task| task["revision"].clone()).collect();
            ensure!(revisions == [revision; 3], "{tasks:#?}");
            Ok(())
        })
        .await
    }
}
