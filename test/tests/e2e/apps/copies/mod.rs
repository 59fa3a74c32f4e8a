//! Snapshots, restores, imports and moves of a real PostgreSQL.

mod attributes;
mod backups;
mod companions;
mod drain;
mod paths;
mod permissions;
mod releases;
mod stores;
mod upgrade;

use anyhow::{Context as _, ensure};
use std::path::PathBuf;
use warren_test::fleet::{Fleet, SOON};
use warren_test::{testbed, wait};

use super::project::Project;
use super::{docker, fleet_with};

const COMPOSE: &str = "
name: shop
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['db:/var/lib/postgresql/data']
volumes:
  db: {}
";

/// Appends a line to its output for each commit that PostgreSQL has acknowledged, until a statement
/// fails.
const WRITER: &str = "warren service exec shop-db -- sh -c \
    \"while echo 'insert into orders default values returning id;'; do sleep 0.02; done \
    | psql -U postgres -qAt -v ON_ERROR_STOP=1\" >acknowledged 2>errors";

struct Shop {
    fleet: Fleet,
    project: Project,
}

impl Shop {
    /// The database is on the last machine.
    async fn start(machines: usize) -> anyhow::Result<Self> {
        Self::start_with(machines, COMPOSE).await
    }

    /// Like [`Self::start`], with a variant of [`COMPOSE`].
    async fn start_with(machines: usize, compose: &str) -> anyhow::Result<Self> {
        let fleet = fleet_with(machines, &["postgres:17"]).await?;
        let project = Project::new(&fleet, &[("compose.yaml", compose)])?;
        if machines > 1 {
            project.expect(0, &format!("warren volume create shop_db --node m{machines}")).await?;
        }
        project.expect(0, "warren deploy").await?;

        let shop = Self { fleet, project };
        shop.sql("create table orders (id serial primary key)").await?;
        Ok(shop)
    }

    async fn run(&self, line: &str) -> anyhow::Result<String> {
        self.project.expect(0, line).await
    }

    /// PostgreSQL listens while it's still recovering, so this retries.
    async fn sql(&self, statement: &str) -> anyhow::Result<String> {
        let line = format!("warren service exec shop-db -- psql -U postgres -qAtc \"{statement}\"");
        let output = wait::until(statement, SOON, async || self.run(&line).await).await?;
        Ok(output.trim().to_owned())
    }

    async fn has_orders_table(&self) -> anyhow::Result<bool> {
        Ok(self.sql("select to_regclass('orders') is not null").await? == "t")
    }

    async fn order_count(&self) -> anyhow::Result<usize> {
        Ok(self.sql("select count(*) from orders").await?.parse()?)
    }

    fn acknowledged(&self) -> usize {
        std::fs::read_to_string(self.project.path("acknowledged"))
            .map_or(0, |ids| ids.lines().count())
    }

    /// Waits for another commit, and returns their number.
    async fn next_commit(&self) -> anyhow::Result<usize> {
        let before = self.acknowledged();
        wait::until("the writer commits", SOON, async || {
            ensure!(
                self.acknowledged() > before,
                "{:?}",
                std::fs::read_to_string(self.project.path("errors"))
            );
            Ok(self.acknowledged())
        })
        .await
    }

    /// The directory of the volume's current copy.
    async fn directory(&self, machine: usize) -> anyhow::Result<PathBuf> {
        self.directory_of("shop_db", machine).await
    }

    /// The same for any volume.
    async fn directory_of(&self, volume: &str, machine: usize) -> anyhow::Result<PathBuf> {
        let volume = self.project.json(&format!("warren volume inspect {volume}")).await?;
        let name = volume["docker_volume"].as_str().context("its name in Docker")?;
        Ok(docker(&self.fleet, machine, &["volume", "inspect", "--format={{.Mountpoint}}", name])?
            .trim()
            .into())
    }

    /// Waits until a Docker command prints this many lines.
    async fn lists(&self, machine: usize, arguments: &[&str], count: usize) -> anyhow::Result<()> {
        wait::until(&format!("{arguments:?} lists {count}"), SOON, async || {
            let listed = docker(&self.fleet, machine, arguments)?;
            ensure!(listed.lines().count() == count, "{listed}");
            Ok(())
        })
        .await
    }
}

const VOLUMES: &[&str] = &["volume", "ls", "--quiet"];
const PAUSED: &[&str] = &["ps", "--quiet", "--filter=status=paused"];

#[tokio::test]
async fn snapshots_hold_every_commit_and_restores_can_be_undone() {
    let test = concat!(module_path!(), "::snapshots_hold_every_commit_and_restores_can_be_undone");
    testbed::or_skip(test, Box::pin(snapshot_and_restore()).await);
}

async fn snapshot_and_restore() -> anyhow::Result<()> {
    let shop = Shop::start(1).await?;
    let _writer = shop.project.command(WRITER)?.spawn()?;

    let mut commit_counts = Vec::new();
    for _ in 0..3 {
        commit_counts.push(shop.next_commit().await?);
        shop.project.says(0, "warren volume snapshot shop_db", "tasks were paused for").await?;
    }
    shop.project
        .says(1, "warren volume snapshot shop_db --max-pause 1ms", "raise --max-pause")
        .await?;
    shop.next_commit().await.context("the client's connection survives")?;
    shop.lists(0, VOLUMES, 4).await?;

    shop.sql("drop table orders").await?;
    shop.project.says(2, "warren volume restore shop_db", "--yes").await?;
    let said = shop.run("warren volume restore shop_db --yes").await?;
    ensure!(shop.order_count().await? >= commit_counts[2]);

    let undo = said.split('`').find(|part| part.starts_with("warren volume restore"));
    shop.run(&format!("{} --yes", undo.context("a way back")?)).await?;
    ensure!(!shop.has_orders_table().await?);

    let copies = shop.project.json("warren volume history shop_db").await?;
    let oldest = format!("shop_db@{}", copies[0]["id"].as_str().context("an ID")?);
    shop.run(&format!("warren volume restore {oldest} --yes")).await?;
    ensure!((commit_counts[0]..=commit_counts[1] + 1).contains(&shop.order_count().await?));

    shop.run("warren volume history shop_db").await?;
    shop.run(&format!("warren volume rm {oldest} --yes")).await?;
    shop.lists(0, VOLUMES, 6).await
}

#[tokio::test]
async fn move_loses_no_commit_and_a_snapshot_outlives_its_volumes_node() {
    let test =
        concat!(module_path!(), "::move_loses_no_commit_and_a_snapshot_outlives_its_volumes_node");
    testbed::or_skip(test, Box::pin(move_and_recover()).await);
}

async fn move_and_recover() -> anyhow::Result<()> {
    let mut shop = Shop::start(2).await?;
    let mut writer = shop.project.command(WRITER)?.spawn()?;
    shop.next_commit().await?;
    shop.project
        .says(0, "warren node drain m2 --move-volumes --wait", "moved shop_db to m1")
        .await?;
    writer.wait().await?;
    let count = shop.order_count().await?;
    ensure!(count >= shop.acknowledged());

    // The old node still has the data from before this row.
    shop.sql("insert into orders default values").await?;
    shop.project.says(1, "warren volume move shop_db --to m2", "draining").await?;
    shop.run("warren node activate m2").await?;
    shop.run("warren volume move shop_db --to m2").await?;
    ensure!(shop.order_count().await? == count + 1);

    shop.run("warren volume snapshot shop_db --node m1").await?;
    shop.fleet.lose(1).await?;
    shop.fleet.is(0, 1, "down").await?;
    shop.project.says(1, "warren volume restore shop_db --yes", "--accept-loss").await?;
    shop.run("warren volume restore shop_db --yes --accept-loss").await?;
    ensure!(shop.order_count().await? == count + 1);
    Ok(())
}

#[tokio::test]
async fn forgotten_data_only_returns_on_request() {
    let test = concat!(module_path!(), "::forgotten_data_only_returns_on_request");
    testbed::or_skip(test, Box::pin(forget_and_import()).await);
}

async fn forget_and_import() -> anyhow::Result<()> {
    let shop = Shop::start(1).await?;
    let import = format!(
        "warren volume import shop_db --node m1 --yes --from {}",
        shop.directory(0).await?.display()
    );
    shop.project.says(1, &import, "stop it first").await?;
    shop.project.says(1, &format!("{import}/typo"), "there is no directory").await?;

    shop.run("warren app stop shop").await?;
    shop.run("warren volume forget shop_db --yes").await?;
    shop.run("warren app start shop").await?;
    ensure!(!shop.has_orders_table().await?, "the node's leftover is stale");

    shop.run(&import).await?;
    ensure!(shop.has_orders_table().await?);

    // Naming somebody else's Docker volume doesn't allow deleting it, but adopting it does.
    for (name, flags, code) in [("foreign", "", 1), ("adopted", "--adopt", 0)] {
        docker(&shop.fleet, 0, &["volume", "create", name])?;
        shop.run(&format!("warren volume create {name} --node m1 {flags}")).await?;
        shop.project.expect(code, &format!("warren volume rm {name} --yes")).await?;
        ensure!(docker(&shop.fleet, 0, VOLUMES)?.contains(name) == (code != 0));
    }
    Ok(())
}

#[tokio::test]
async fn nothing_stays_paused_after_a_crash() {
    let test = concat!(module_path!(), "::nothing_stays_paused_after_a_crash");
    testbed::or_skip(test, Box::pin(crash_while_paused()).await);
}

async fn crash_while_paused() -> anyhow::Result<()> {
    let mut shop = Shop::start(1).await?;
    let container = docker(&shop.fleet, 0, &["ps", "--quiet", "--no-trunc"])?.trim().to_owned();

    // Every pass sends each symlink again, so these make the pause last long enough to catch it.
    let ballast = shop.directory(0).await?.join("ballast");
    std::fs::create_dir(&ballast)?;
    for number in 0..20_000 {
        std::os::unix::fs::symlink("nowhere", ballast.join(number.to_string()))?;
    }

    for kills_helper in [false, true] {
        shop.run("warren volume snapshot shop_db --max-pause 10m --detach").await?;
        shop.lists(0, PAUSED, 1).await?;
        if kills_helper {
            testbed::run("pkill", &["-KILL", "--full", &format!("__pause .* {container}")], "")?;
        }
        shop.fleet.node_mut(0).crash()?;
        shop.lists(0, PAUSED, usize::from(kills_helper)).await?;

        shop.fleet.resume(&[0]).await?;
        shop.lists(0, PAUSED, 0).await?;
        shop.lists(0, VOLUMES, 1).await.context("the incomplete copy is deleted")?;
    }

    shop.run("warren volume snapshot shop_db --max-pause 10m --detach").await?;
    shop.lists(0, VOLUMES, 2).await?;
    shop.run("warren volume cancel shop_db").await?;
    shop.lists(0, VOLUMES, 1).await?;

    std::fs::remove_dir_all(ballast)?;
    shop.run("warren volume snapshot shop_db").await?;
    ensure!(shop.has_orders_table().await?);
    ensure!(docker(&shop.fleet, 0, &["ps", "--quiet", "--no-trunc"])?.trim() == container);
    Ok(())
}

#[tokio::test]
async fn restored_cluster_does_not_serve_a_copy_that_was_replaced_since() {
    let test =
        concat!(module_path!(), "::restored_cluster_does_not_serve_a_copy_that_was_replaced_since");
    let run = async {
        let mut shop = Shop::start(1).await?;
        shop.project.environment.push(("WARREN_BACKUP_PASSPHRASE", "correct horse".to_owned()));
        shop.run("warren volume snapshot shop_db").await?;
        shop.run("warren cluster backup state").await?;
        let marker = shop.directory(0).await?.with_file_name("warren-outdated");

        shop.run("warren volume restore shop_db --yes").await?;
        shop.sql("insert into orders default values").await?;
        let current = shop.directory(0).await?;
        shop.run("warren app stop shop").await?;
        wait::until("the node knows", SOON, async || Ok(std::fs::read(&marker)?)).await?;

        shop.fleet.node_mut(0).crash()?;
        shop.run("mv $WARREN_DATA_DIR $WARREN_DATA_DIR.old; warren cluster restore state").await?;
        shop.fleet.resume(&[0]).await?;
        wait::until("the task waits", SOON, async || {
            shop.project.says(0, "sleep 1; warren volume ls", "is missing").await
        })
        .await?;

        shop.run(&format!(
            "warren volume import shop_db --node m1 --yes --from {}",
            current.display()
        ))
        .await?;
        ensure!(shop.order_count().await? == 1);
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn renaming_a_service_keeps_its_data_or_needs_consent() {
    let test = concat!(module_path!(), "::renaming_a_service_keeps_its_data_or_needs_consent");
    let run = async {
        let shop = Shop::start(1).await?;
        let renamed = COMPOSE.replace("services:\n  db:", "services:\n  store:");
        let deploy = "warren deploy --prune --yes";

        // The first also renames the volume, and the second leaves the data to the image's VOLUME.
        let without_volume = renamed.replace("    volumes: ['db:/var/lib/postgresql/data']\n", "");
        for lossy in [renamed.replace("db:", "store:"), without_volume] {
            shop.project.write("compose.yaml", &lossy)?;
            shop.project.says(2, deploy, "would start without its data").await?;
        }

        // A failure brings the old name back.
        shop.project.write(
            "compose.yaml",
            &renamed.replace("    image:", "    command: 'false'\n    image:"),
        )?;
        shop.project.expect(6, deploy).await?;
        ensure!(shop.has_orders_table().await?);

        shop.project.write("compose.yaml", &renamed)?;
        shop.run(deploy).await?;
        let query = "warren service exec shop-store -- psql -U postgres -c 'table orders'";
        shop.project.says(0, query, "0 rows").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn snapshot_that_docker_has_pruned_is_reported() {
    let test = concat!(module_path!(), "::snapshot_that_docker_has_pruned_is_reported");
    let run = async {
        let shop = Shop::start(1).await?;
        shop.run("warren volume snapshot db").await?;
        let listed = docker(&shop.fleet, 0, VOLUMES)?;
        let snapshot = listed.lines().find(|name| name.contains(".copy_")).context("a snapshot")?;
        docker(&shop.fleet, 0, &["volume", "rm", snapshot])?;

        wait::until("it's reported", 2 * SOON, async || {
            shop.project.says(1, "sleep 1; warren status --check", "has deleted its snapshot").await
        })
        .await?;
        shop.project.says(0, "warren volume history db", "(deleted from m1)").await?;
        shop.run(&format!("warren volume rm {} --yes", snapshot.replace(".copy_", "@"))).await?;
        shop.run("warren status --check").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}
