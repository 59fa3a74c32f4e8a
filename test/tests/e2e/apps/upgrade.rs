//! `warren cluster upgrade`, from a laptop, on servers with systemd.

use super::project::Project;
use super::ssh::Servers;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use warren_test::http::Site;
use warren_test::images::Image;
use warren_test::load::PortLoad;
use warren_test::{binary, testbed, wait};

const COMPOSE: &str =
    "{name: shop, services: {web: {image: 'acme/web:v1', expose: [8080], deploy: {replicas: 3}}}}";
const UPGRADE: &str = "warren cluster upgrade --binary ./next --yes";
const ROLLED_BACK: i32 = 6;
/// Keeps a server from starting any binary but the one that it has now.
const ONLY_THE_OLD_BINARY: &str = "sha256sum /usr/local/bin/warr?n >/old.sum; mkdir /etc/systemd/system/warren.service.d; \
    printf \"[Service]\\nExecStartPre=/usr/bin/sha256sum -c /old.sum\\n\" >/etc/systemd/system/warren.service.d/old.conf";

/// Servers that run the shop, and clients of all of them.
struct Shop {
    servers: Servers,
    load: PortLoad,
}

impl Shop {
    /// `next` becomes `./next` on the laptop.
    async fn open(count: usize, next: &Path) -> anyhow::Result<Self> {
        let layers = tempfile::tempdir()?;
        let images = [Image::web("v1", layers.path())?];
        let mut servers = Servers::boot(count).await?;
        servers.publish_release().await?;

        for number in 1..=count {
            servers.load(&format!("m{number}"), &images).await?;
            servers.laptop.expect(0, &format!("warren node add ops@m{number} --yes")).await?;
        }
        let laptop = &servers.laptop;
        laptop.write("compose.yaml", COMPOSE)?;
        laptop.expect(0, "warren deploy --route web=shop.example").await?;

        // The kernel ignores trailing bytes, so this is another build even if `next` is the binary
        // under test.
        laptop.expect(0, &format!("cp '{}' next; echo >>next", next.display())).await?;

        let machines = servers.bed.machines().iter();
        let sites: Vec<_> = machines
            .map(|machine| Site::http((machine.address, 80).into(), "shop.example"))
            .collect();
        let load = PortLoad::start("shop-web", &sites, 3, Duration::from_hours(1)).await?;
        Ok(Self { servers, load })
    }

    async fn runs_next(&self, server: &str) -> anyhow::Result<bool> {
        let laptop = &self.servers.laptop;
        let running =
            format!("ssh root@{server} 'sha256sum </proc/$(systemctl show -P MainPID warren)/exe'");
        Ok(laptop.expect(0, &running).await? == laptop.expect(0, "sha256sum <next").await?)
    }

    /// A line for each container, which changes if its task is replaced or restarted.
    async fn containers(&self, servers: &[&str]) -> anyhow::Result<BTreeSet<String>> {
        let list = "docker inspect -f \"{{.Id}} {{.State.StartedAt}}\" $(docker ps -q)";
        let mut all = BTreeSet::new();
        for server in servers {
            let printed =
                self.servers.laptop.expect(0, &format!("ssh root@{server} '{list}'")).await?;
            all.extend(printed.lines().map(str::to_owned));
        }
        Ok(all)
    }
}

async fn leader(laptop: &Project) -> anyhow::Result<String> {
    let nodes = laptop.json("warren node ls").await?;
    let leader = nodes.as_array().context("nodes")?.iter().find(|node| node["leader"] == true);
    Ok(leader.and_then(|node| node["hostname"].as_str()).context("a leader")?.to_owned())
}

#[tokio::test]
async fn failed_server_gets_its_old_binary_and_no_request_fails() {
    let test = concat!(module_path!(), "::failed_server_gets_its_old_binary_and_no_request_fails");
    let run = async { upgrade_three_servers(binary::warren()?).await.map(drop) };
    testbed::or_skip(test, Box::pin(run).await);
}

async fn upgrade_three_servers(next: &Path) -> anyhow::Result<Shop> {
    let shop = Shop::open(3, next).await?;
    let laptop = &shop.servers.laptop;

    laptop.says(2, "warren node add ops@m2 --binary ./next", "warren cluster upgrade").await?;
    laptop
        .says(1, "warren cluster upgrade --binary /bin/false --yes", "nothing was changed")
        .await?;
    laptop.says(2, "warren cluster upgrade --binary ./next", "--yes").await?;

    // The leader comes last, so the others are done when it fails.
    let last = leader(laptop).await?;
    let others: Vec<_> = ["m1", "m2", "m3"].into_iter().filter(|server| *server != last).collect();
    let containers = shop.containers(&others).await?;

    // It may be away for so long that it counts as down, and loses its tasks.
    let tasks = laptop.json("warren service ps shop-web").await?;
    for task in tasks.as_array().context("tasks")?.iter().filter(|task| task["node"] == last) {
        shop.load.expect_loss(task["id"].as_str().context("an ID")?);
    }
    laptop.expect(0, &format!("ssh root@{last} '{ONLY_THE_OLD_BINARY}'")).await?;
    laptop.says(ROLLED_BACK, UPGRADE, "It's up again with its old binary").await?;
    for server in ["m1", "m2", "m3"] {
        ensure!(shop.runs_next(server).await? == (server != last), "{server}");
    }
    shop.load.nothing_lost("the upgrade that failed")?;

    let verify = "cd /var/backups/warren; /usr/local/bin/warr?n cluster backup --verify before-* --passphrase-file passphrase";
    laptop.says(0, &format!("ssh root@{last} '{verify}'"), "1 service, 3 nodes").await?;

    laptop
        .expect(0, &format!("ssh root@{last} rm -r /etc/systemd/system/warren.service.d"))
        .await?;
    laptop.says(0, UPGRADE, &format!("upgraded {last}\n")).await?;
    laptop.says(0, UPGRADE, "every server already runs this binary").await?;
    ensure!(shop.runs_next(&last).await?);

    shop.load.answered(100).await?;
    shop.load.nothing_lost("the upgrade")?;
    ensure!(shop.containers(&others).await?.is_superset(&containers), "tasks were restarted");
    laptop.expect(1, &format!("ssh root@{last} 'ls -A /usr/local/bin | grep ^.warren-'")).await?;
    Ok(shop)
}

#[tokio::test]
async fn only_server_comes_back_and_an_interrupted_upgrade_can_be_repeated() {
    let test = concat!(
        module_path!(),
        "::only_server_comes_back_and_an_interrupted_upgrade_can_be_repeated"
    );
    let run = async {
        let shop = Shop::open(1, binary::warren()?).await?;
        let laptop = &shop.servers.laptop;
        let containers = shop.containers(&["m1"]).await?;

        // No manager is left to ask while this one is down.
        laptop.expect(0, &format!("ssh root@m1 '{ONLY_THE_OLD_BINARY}'")).await?;
        laptop.says(ROLLED_BACK, UPGRADE, "It's up again with its old binary").await?;
        laptop.expect(0, "ssh root@m1 rm -r /etc/systemd/system/warren.service.d").await?;

        let mut upgrade = laptop.command(&format!("{UPGRADE} >progress 2>&1"))?.spawn()?;
        wait::until("it watches the node", SOON, async || {
            laptop.expect(0, "grep watching progress").await
        })
        .await?;
        upgrade.kill().await?;
        laptop.says(0, UPGRADE, "its upgrade was interrupted").await?;

        ensure!(shop.runs_next("m1").await?);
        ensure!(shop.containers(&["m1"]).await? == containers, "tasks were restarted");
        shop.load.answered(100).await?;
        shop.load.nothing_lost("the upgrade").map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

mod nightly {
    use super::*;
    use std::path::PathBuf;
    use warren_core::feature_level::FeatureLevel;

    const NEXT_LEVEL: u32 = FeatureLevel::OURS.0 + 1;

    fn next_release() -> anyhow::Result<PathBuf> {
        let path = std::env::var_os("WARREN_NEXT_BIN");
        Ok(path.context("WARREN_NEXT_BIN isn't set: run `make upgrade-test`")?.into())
    }

    #[tokio::test]
    async fn old_binary_does_not_return_once_the_level_has_risen() {
        let test = concat!(module_path!(), "::old_binary_does_not_return_once_the_level_has_risen");
        let run = async {
            let shop = Shop::open(1, &next_release()?).await?;
            let laptop = &shop.servers.laptop;

            let mut upgrade = laptop.command(&format!("{UPGRADE} >progress 2>&1"))?.spawn()?;
            wait::until("the level has risen", Duration::from_mins(5), async || {
                laptop.expect(0, "grep watching progress").await?;
                ensure!(laptop.json("warren cluster info").await?["feature_level"] == NEXT_LEVEL);
                Ok(())
            })
            .await?;
            laptop.expect(0, "ssh root@m1 'kill -9 $(systemctl show -P MainPID warren)'").await?;

            ensure!(upgrade.wait().await?.code() == Some(1));
            laptop.says(0, "cat progress", "feature level").await?;
            ensure!(shop.runs_next("m1").await?);
            laptop.says(0, "warren app ps shop", "shop-web").await?;
            shop.load.nothing_lost("the upgrade").map(drop)
        };
        testbed::or_skip(test, Box::pin(run).await);
    }

    #[tokio::test]
    async fn three_servers_move_to_the_next_release() {
        let test = concat!(module_path!(), "::three_servers_move_to_the_next_release");
        let run = async {
            let shop = upgrade_three_servers(&next_release()?).await?;

            let laptop = &shop.servers.laptop;
            let info = laptop.json("warren cluster info").await?;
            ensure!(info["feature_level"] == NEXT_LEVEL, "{info}");
            laptop.says(1, "warren cluster upgrade --yes", "older than the cluster allows").await
        };
        testbed::or_skip(test, Box::pin(run).await);
    }
}
