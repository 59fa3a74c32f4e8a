//! Follows `docs/guides/compose.md` on three machines, and then makes its releases fail.

use super::bucket::{Bucket, RESTIC};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::fleet::Fleet;
use warren_test::http::Site;
use warren_test::images::Image;
use warren_test::load::PortLoad;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::wait;

use super::project::Project;
use super::{docker, example};
use crate::node::{SOON, tasks};

const ROLLED_BACK: i32 = 6;

struct Shop {
    fleet: Fleet,
    project: Project,
}

#[tokio::test]
async fn compose_guide_works_and_updates_without_a_failed_request() {
    let test =
        concat!(module_path!(), "::compose_guide_works_and_updates_without_a_failed_request");
    let run = async {
        let shop = Shop::follow_guide(1).await?;
        let (project, front) = (&shop.project, shop.task_ids("shop-front").await?);
        let customers = shop.customers().await?;
        shop.write_code("v2")?;
        let said = tokio::select! {
            said = project.expect(0, "warren deploy") => said?,
            failed = shop.watch_workers() => return failed,
        };
        ensure!(said.contains("sent 0 of") && said.contains("Release 2 is live"), "{said}");
        ensure!(said.contains(" → web@"), "two builds can't be told apart: {said}");
        ensure!(customers.nothing_lost("a release")?.of("v2") > 0);
        ensure!(shop.task_ids("shop-front").await? == front, "nginx was restarted");
        project.says(0, "warren deploy", "shop is up to date").await?;
        project
            .says(
                ROLLED_BACK,
                "export MIGRATE='./manage.py migrate shop 0099'; warren deploy",
                "Cannot find a migration",
            )
            .await?;
        customers.nothing_lost("a failed migration")?;
        drop(customers);
        shop.check_out("v2").await?;
        for view in [
            "service inspect shop-db",
            "service ls -o json",
            "app history shop -o json",
            "events",
            "audit",
        ] {
            let seen = project.command(&format!("warren {view}"))?.output().await?;
            ensure!(
                seen.status.success() && !String::from_utf8(seen.stdout)?.contains("correct-horse"),
                "{view}"
            );
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn shop_comes_back_from_its_bucket_after_every_node_is_lost() {
    let test =
        concat!(module_path!(), "::shop_comes_back_from_its_bucket_after_every_node_is_lost");
    let run = async {
        Image::build(RESTIC).await?;
        let mut shop = Shop::follow_guide(1).await?;
        let _bucket = Bucket::start(&shop.fleet, &shop.project).await?;
        Bucket::set_up(&shop.project).await?;
        let page = shop.front_page().await?;
        shop.wipe().await?;

        let restore = Bucket::localize(
            "export WARREN_DOCKER_SOCKET=${DOCKER_HOST#unix://}; \
             warren cluster restore s3:https://s3.example.com/acme --env-file s3.env",
        );
        shop.project.write("wrong.key", &"k".repeat(64))?;
        shop.project.says(1, &format!("{restore} --key-file wrong.key"), "another key").await?;
        shop.project.expect(0, &format!("{restore} --key-file backup.key")).await?;
        shop.fleet.resume(&[0]).await?;

        shop.project.expect(0, "warren volume restore --all --accept-loss --yes").await?;
        let restored = shop.front_page().await?;
        ensure!(
            restored["order"] == page["order"] && page["order"].is_number(),
            "{restored} instead of {page}"
        );
        shop.check_out("v1").await?;

        shop.project.says(1, "warren backup run", "backups are paused").await?;
        shop.project.expect(0, "warren backup resume --yes").await?;
        shop.project.expect(0, "warren backup run").await?;

        let without_warren =
            Bucket::localize(&example("backups.md", "sh")?).replace("shop_db", "shop_data");
        shop.project.expect(0, &format!("export RESTIC_CACHE_DIR=cache; {without_warren}")).await?;
        ensure!(shop.project.path("restored/data/PG_VERSION").exists());
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

impl Shop {
    /// The images are those of `test/data/images` under the guide's names, and the route has no
    /// certificate.
    async fn follow_guide(managers: usize) -> anyhow::Result<Self> {
        let mut images = Vec::new();
        for name in ["nginx:1.27", "postgres:17", "redis:7", "shop:base"] {
            images.push(Image::build(name).await?);
        }
        let fleet =
            Fleet::build(Plan { engines: Engines::Plain, ..Plan::machines(3) }, managers, &[])
                .await?;
        for (index, machine) in fleet.bed().machines().iter().enumerate() {
            // Only the machine that builds has the shop.
            for image in &images[..if index == 0 { 4 } else { 3 }] {
                image.load(&machine.engine.as_ref().context("an engine")?.client()?).await?;
            }
        }
        let block = |language| example("compose.md", language);
        let env = block("ini")?.replace(",tls=auto", "");
        let files =
            [("compose.yaml", &*block("yaml")?), ("nginx.conf", &block("nginx")?), (".env", &env)];
        let shop = Self { project: Project::new(&fleet, &files)?, fleet };
        shop.write_code("v1")?;
        for line in block("console")?.lines().filter_map(|line| line.strip_prefix("$ ")) {
            shop.project.expect(0, line).await?;
        }
        shop.check_out("v1").await?;
        Ok(shop)
    }

    /// Loses two machines, and leaves the first with nothing but public images.
    async fn wipe(&mut self) -> anyhow::Result<()> {
        self.fleet.node_mut(0).crash()?;
        for machine in [1, 2] {
            self.fleet.lose(machine).await?;
        }

        for line in [
            "docker ps -aq | xargs -r docker rm --force",
            "docker volume ls -q | xargs -r docker volume rm",
            "docker images -q | uniq | while read id; do \
             ! docker inspect $id | grep -qE 'VERSION=(v1|base)' || docker rmi --force $id; done",
            "findmnt -rno TARGET | grep \"^$WARREN_DATA_DIR\" | xargs -r umount --lazy",
        ] {
            self.project.expect(0, line).await?;
        }
        Ok(std::fs::remove_dir_all(self.fleet.node(0).data_dir())?)
    }

    async fn front_page(&self) -> anyhow::Result<Value> {
        wait::until("the shop responds", SOON, async || {
            Ok(serde_json::from_str(&self.sites()[0].get("/").await?.1)?)
        })
        .await
    }

    fn write_code(&self, version: &str) -> anyhow::Result<()> {
        self.project.write("Dockerfile", &format!("FROM shop:base\nENV VERSION={version}\n"))
    }

    fn sites(&self) -> Vec<Site> {
        self.fleet
            .nodes()
            .iter()
            .map(|node| Site::http(node.published(80), "shop.example"))
            .collect()
    }

    async fn customers(&self) -> anyhow::Result<PortLoad> {
        let load = PortLoad::browse(
            "web",
            &self.sites(),
            &["/", "/checkout"],
            Duration::from_millis(250),
        )?;
        load.answered(20).await?;
        Ok(load)
    }

    async fn task_ids(&self, service: &str) -> anyhow::Result<Vec<(Value, Value)>> {
        let tasks = tasks(self.fleet.node(0), service).await?;
        Ok(tasks.iter().map(|task| (task["id"].clone(), task["restarts"].clone())).collect())
    }

    /// Fails as soon as the engines run two workers.
    async fn watch_workers(&self) -> anyhow::Result<()> {
        let mut pace = tokio::time::interval(Duration::from_secs(1));
        loop {
            pace.tick().await;
            let running =
                (0..3).map(|machine| docker(&self.fleet, machine, &["ps", "--format={{.Names}}"]));
            let running = running.collect::<anyhow::Result<Vec<_>>>()?.join("\n");
            ensure!(running.matches("shop-worker").count() <= 1, "{running}");
        }
    }

    /// Places an order and waits for the worker to ship it.
    async fn check_out(&self, version: &str) -> anyhow::Result<()> {
        let site = &self.sites()[0];
        let get = async |path| -> anyhow::Result<Value> {
            Ok(serde_json::from_str(&site.get(path).await?.1)?)
        };
        let placed =
            wait::until("an order is placed", SOON, async || get("/checkout").await).await?;
        ensure!(placed["version"] == version, "{placed}");
        wait::until("the worker ships the order", SOON, async || {
            let last = get("/").await?;
            ensure!(
                last["order"].as_u64() >= placed["order"].as_u64() && last["shipped"] == true,
                "{last}"
            );
            Ok(())
        })
        .await
    }
}

mod nightly {
    use super::*;

    #[tokio::test]
    async fn failed_releases_roll_back_and_killed_ones_go_on() {
        let test = concat!(module_path!(), "::failed_releases_roll_back_and_killed_ones_go_on");
        testbed::or_skip(test, Box::pin(run()).await);
    }

    async fn run() -> anyhow::Result<()> {
        let mut shop = Shop::follow_guide(3).await?;
        let (project, customers) = (&shop.project, shop.customers().await?);
        shop.write_code("v2")?;
        project
            .says(
                ROLLED_BACK,
                "export WORKER='./manage.py wroker'; warren deploy",
                "Unknown command",
            )
            .await?;
        customers.nothing_lost("a failed worker")?;
        // Without its migration, this version reads a column that doesn't exist.
        shop.write_code("v5")?;
        project.says(ROLLED_BACK, "export MIGRATE=true; warren deploy", "✗ web ").await?;
        drop(customers);
        shop.check_out("v1").await?;

        project.write("nginx.conf", "server { listen 80; return 200 changed; }")?;
        shop.write_code("v1")?;
        project.expect(0, "warren deploy").await?;
        ensure!(shop.sites()[0].get("/").await?.1 == "changed");
        project.expect(0, "warren app rollback shop").await?;
        shop.check_out("v1").await?;

        project.write(
            "nginx.conf",
            "server { listen 80; location / { proxy_pass http://web:8000; } }",
        )?;
        shop.write_code("v3")?;
        let runs = async |shop: &Shop| {
            anyhow::Ok(
                shop.project.json("warren job runs shop-migrate").await?.as_array().map(Vec::len),
            )
        };
        let before = runs(&shop).await?.context("a list")?;
        project.expect(0, "warren deploy --detach").await?;
        for reached in [
            ["stopped", "running", "updating", "done"].as_slice(),
            &["updating", "done"],
            &["done"],
        ] {
            wait::until(&format!("the worker is {}", reached[0]), SOON, async || {
                let history = shop.project.json("warren app history shop").await?;
                let steps = history
                    .as_array()
                    .and_then(|all| all.last()?["steps"].as_array())
                    .context("steps")?;
                let worker = steps
                    .iter()
                    .find(|step| step["service"] == "shop-worker")
                    .context("a worker")?;
                ensure!(reached.iter().any(|progress| worker["progress"] == *progress), "{worker}");
                Ok(())
            })
            .await?;
            let leader = shop.fleet.leader(0).await?;
            shop.fleet.node_mut(leader).crash()?;
            shop.fleet.resume(&[leader]).await?;
        }
        shop.project.expect(0, "warren deploy").await?;
        ensure!(runs(&shop).await? == Some(before + 1), "the migration didn't run exactly once");
        shop.check_out("v3").await
    }
}
