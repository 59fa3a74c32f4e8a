//! Backups with the real restic, to SeaweedFS and to a directory.

use super::{COMPOSE, PAUSED, Shop, VOLUMES, WRITER};
use crate::apps::bucket::{Bucket, RESTIC, load_restic};
use crate::apps::{docker, example};
use anyhow::{Context as _, ensure};
use std::time::Duration;
use warren_test::fleet::SOON;
use warren_test::images::Image;
use warren_test::testbed::clock::Clock;
use warren_test::testbed::disk::Disk;
use warren_test::{testbed, wait};

const RESTICS: &[&str] = &["ps", "--all", "--quiet", "--filter=label=warren.restic"];
const UPLOADING: &[&str] =
    &["ps", "--quiet", "--filter=label=warren.restic=volumes/shop_db", "--filter=volume=/data"];

impl Shop {
    /// Its backups go to the directory `bucket`.
    pub(super) async fn with_directory() -> anyhow::Result<Self> {
        Image::build(RESTIC).await?;
        let shop = Self::start(1).await?;
        load_restic(&shop.fleet).await?;
        std::fs::create_dir(shop.project.path("bucket"))?;
        Ok(shop)
    }

    async fn backup_count(&self) -> anyhow::Result<usize> {
        Ok(self.run("warren volume history shop_db").await?.matches("(bucket)").count())
    }

    /// Adds data that neither compresses nor is in the bucket yet.
    async fn add_ballast(&self, mebibytes: u32) -> anyhow::Result<()> {
        let file = self.directory(0).await?.join("ballast");
        self.run(&format!("head -c {mebibytes}M /dev/urandom >{}", file.display())).await.map(drop)
    }
}

#[tokio::test]
async fn scheduled_backup_brings_back_the_volume_of_a_lost_node() {
    let test = concat!(module_path!(), "::scheduled_backup_brings_back_the_volume_of_a_lost_node");
    let run = async {
        Image::build(RESTIC).await?;
        let mut shop = Shop::start(2).await?;
        let _bucket = Bucket::start(&shop.fleet, &shop.project).await?;
        shop.project.says(0, "warren status", "warren backup setup").await?;

        shop.run("sed s/change-me/wrong/ s3.env >wrong.env").await?;
        for (arguments, complaint) in [
            ("s3:https://s3.example.com/acme --env-file wrong.env", "signature"),
            ("s3:http://127.0.0.1:1/acme --env-file s3.env", "connection refused"),
            ("/not/mounted", "there is no directory"),
        ] {
            shop.project
                .says(1, &Bucket::localize(&format!("warren backup setup {arguments}")), complaint)
                .await?;
        }
        shop.project.says(0, "warren backup ls", "backups: none").await?;
        Bucket::set_up(&shop.project).await?;

        let _writer = shop.project.command(WRITER)?.spawn()?;
        let committed = shop.next_commit().await?;
        let volumes = example("backups.md", "yaml")?.replace("0 3 * * *", "* * * * *");
        shop.project.write("compose.yaml", &COMPOSE.replace("volumes:\n  db: {}\n", &volumes))?;
        shop.run("warren deploy").await?;

        wait::until("the schedule makes a backup", Duration::from_secs(240), async || {
            let copies = shop.project.json("warren volume history shop_db").await?;
            ensure!(copies[1]["cause"] == "backup", "{copies}");
            Ok(())
        })
        .await?;
        shop.next_commit().await.context("neither the setting nor the pause ends a connection")?;
        shop.run("warren backup pause").await?;

        shop.fleet.lose(1).await?;
        shop.fleet.is(0, 1, "down").await?;
        shop.project.says(1, "warren volume restore --all --yes", "power it off").await?;
        shop.project
            .says(0, "warren volume restore --all --yes --accept-loss", "restored shop_db on m1")
            .await?;
        ensure!(shop.order_count().await? >= committed);

        shop.fleet.power_up(1).await?;
        shop.fleet.is(0, 1, "up").await?;
        shop.project.says(0, "warren volume restore --all", "nothing to restore").await?;
        ensure!(
            docker(&shop.fleet, 1, VOLUMES)?.lines().any(|name| name == "shop_db"),
            "its newer data is kept"
        );

        let removal = "warren node rm m2 --force --yes --accept loses-copies";
        shop.project.says(0, removal, "Revoke the bucket's credentials").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn failures_of_the_bucket_are_reported_and_change_nothing() {
    let test = concat!(module_path!(), "::failures_of_the_bucket_are_reported_and_change_nothing");
    let run = async {
        let shop = Shop::with_directory().await?;
        let project = &shop.project;
        let disk = Disk::mount(&project.path("bucket")).context("a small disk")?;
        shop.run("warren backup setup $PWD/bucket").await?;
        project.write("other.key", &"k".repeat(64))?;
        project
            .says(1, "warren backup setup $PWD/bucket --key-file other.key", "another key")
            .await?;

        shop.run("mv bucket/cluster bucket/away").await?;
        project.says(1, "warren backup run shop", "is it mounted").await?;
        project.says(0, "warren status", "its last backup failed").await?;
        shop.run("mv bucket/away bucket/cluster").await?;

        let ballast = disk.fill()?;
        project.says(1, "warren backup run shop", "no space left").await?;
        std::fs::remove_file(ballast)?;
        ensure!(shop.backup_count().await? == 1);

        // The backup after a removal deletes it from the bucket.
        shop.run("warren backup run").await?;
        let copies = project.json("warren volume history shop_db").await?;
        let first = copies[0]["id"].as_str().context("a backup")?;
        shop.run(&format!("warren volume rm shop_db@{first} --yes")).await?;
        shop.run("warren backup run").await?;
        let stored = std::fs::read_dir(project.path("bucket/volumes/shop_db/snapshots"))?.count();
        ensure!(stored == 2 && shop.backup_count().await? == 2, "{stored} snapshots");

        shop.sql("insert into orders default values").await?;
        shop.run("dd if=/dev/zero of=$(ls -S bucket/volumes/shop_db/data/*/* | head -1) bs=1M count=1 conv=notrunc").await?;
        for command in ["warren backup verify", "warren volume restore shop_db --yes"] {
            project.says(1, command, "may be damaged").await?;
        }
        project.says(1, "warren backup run shop", "may be damaged").await?;
        ensure!(shop.order_count().await? == 1);

        shop.run("mv bucket/volumes/shop_db bucket/damaged").await?;
        project.says(0, "warren backup run shop", "no longer in the bucket").await?;
        ensure!(shop.backup_count().await? == 1);
        project.says(0, "warren volume history shop_db", "(not found in the bucket)").await?;
        shop.run("warren backup verify").await?;
        shop.lists(0, VOLUMES, 1).await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn next_backup_succeeds_whatever_interrupts_an_upload() {
    let test = concat!(module_path!(), "::next_backup_succeeds_whatever_interrupts_an_upload");
    let run = async {
        let mut shop = Shop::with_directory().await?;
        shop.run("warren backup setup $PWD/bucket").await?;

        for interruption in ["cancel", "restic", "node"] {
            shop.add_ballast(200).await?;
            let backup = shop.project.command("warren backup run shop")?.spawn()?;
            shop.lists(0, UPLOADING, 1).await?;
            let restic = docker(&shop.fleet, 0, UPLOADING)?.trim().to_owned();
            ensure!(!docker(&shop.fleet, 0, &["inspect", &restic])?.contains("PASSWORD"));

            match interruption {
                "cancel" => drop(shop.run("warren volume cancel shop_db").await?),
                "restic" => drop(docker(&shop.fleet, 0, &["kill", &restic])?),
                _ => {
                    shop.fleet.node_mut(0).crash()?;
                    shop.lists(0, RESTICS, 0).await?;
                    shop.fleet.resume(&[0]).await?;
                }
            }
            drop(backup);

            shop.lists(0, VOLUMES, 1).await.context(interruption)?;
            shop.lists(0, RESTICS, 0).await?;
            shop.lists(0, PAUSED, 0).await?;
            ensure!(shop.backup_count().await? == 1, "{interruption}");
        }

        // The bucket's secrets have to survive this too.
        shop.run("warren cluster rotate-ca --yes").await?;
        shop.add_ballast(1).await?;
        shop.run("warren backup run shop").await?;
        shop.run("warren backup verify").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn live_backup_pauses_nothing_and_cannot_capture_its_own_secrets() {
    let test =
        concat!(module_path!(), "::live_backup_pauses_nothing_and_cannot_capture_its_own_secrets");
    let run = async {
        let shop = Shop::with_directory().await?;
        shop.project.write(
            "compose.yaml",
            &COMPOSE.replace("db: {}", "db: {x-warren: {backup: {live: true}}}"),
        )?;
        shop.run("warren deploy").await?;
        for name in ["environ", "upload"] {
            std::fs::write(shop.directory(0).await?.join(name), "content")?;
        }

        ensure!(!shop.run("warren backup setup $PWD/bucket").await?.contains("paused"));
        shop.run("warren app stop shop").await?;
        shop.run("warren volume restore shop_db --yes").await?;
        let restored = shop.directory(0).await?;
        ensure!(restored.join("upload").exists() && !restored.join("environ").exists());
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn backup_fails_if_the_bucket_has_lost_a_file_that_it_needs() {
    let test =
        concat!(module_path!(), "::backup_fails_if_the_bucket_has_lost_a_file_that_it_needs");
    let run = async {
        let shop = Shop::with_directory().await?;
        shop.run("warren backup setup $PWD/bucket").await?;

        shop.run("rm $(ls -S bucket/volumes/shop_db/data/*/* | head -1)").await?;
        shop.project.says(1, "warren backup run shop", "may be damaged").await?;
        shop.project.says(1, "warren status --check", "may be damaged").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn backup_that_was_deleted_from_the_bucket_is_reported() {
    let test = concat!(module_path!(), "::backup_that_was_deleted_from_the_bucket_is_reported");
    let run = async {
        let shop = Shop::with_directory().await?;
        shop.run("warren backup setup $PWD/bucket").await?;

        shop.run("rm bucket/volumes/shop_db/snapshots/*").await?;
        shop.project.command("warren backup run shop")?.output().await?;
        shop.project.says(1, "warren status --check", "no longer in the bucket").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn deleted_backups_come_back_from_a_versioned_bucket() {
    let test = concat!(module_path!(), "::deleted_backups_come_back_from_a_versioned_bucket");
    let run = async {
        Image::build(RESTIC).await?;
        let shop = Shop::start(1).await?;
        let _bucket = Bucket::start(&shop.fleet, &shop.project).await?;

        // rclone gets the same settings as in the guide. `backup setup` has a question that a
        // person would answer.
        let recipe = Bucket::localize(&example("backups.md", "bash")?);
        let recipe = format!("{} --yes", recipe.trim_end());
        let settings = recipe.lines().take(2).collect::<Vec<_>>().join("; ");
        let rclone = async |arguments| shop.run(&format!("{settings}; rclone {arguments}")).await;
        wait::until("the bucket exists", SOON, async || rclone("mkdir :s3:acme").await).await?;
        rclone("backend versioning :s3:acme Enabled").await?;

        shop.sql("insert into orders default values").await?;
        Bucket::set_up(&shop.project).await?;
        let copies = shop.project.json("warren volume history shop_db").await?;
        let backup = copies[0]["id"].as_str().context("a backup")?;

        // S3 has whole seconds.
        let before = shop.run("sleep 2; date --utc +%FT%TZ; sleep 2").await?;
        rclone("delete :s3:acme").await?;
        shop.sql("drop table orders").await?;
        let restore = format!("warren volume restore shop_db@{backup} --yes");
        shop.project.expect(1, &restore).await?;

        // Changing the credentials must not make Warren forget the backups.
        let setup = "warren backup setup s3:https://s3.example.com/acme --env-file s3.env";
        shop.project.says(1, &Bucket::localize(setup), "recover them first").await?;

        shop.run(&format!("set -e; BEFORE={}; {recipe}", before.trim())).await?;
        shop.run(&restore).await?;
        ensure!(shop.order_count().await? == 1);
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// Writes a dump for half of every minute, with the same schedule as the backups of its volume.
const DUMP: &str = "
name: dump
services:
  dump:
    image: postgres:17
    command: sh -c '{ echo begun; sleep 30; echo complete; } >/dumps/db.sql'
    volumes: ['dumps:/dumps']
    x-warren: {schedule: '* * * * *'}
volumes:
  dumps: {x-warren: {backup: {schedule: '* * * * *'}}}
";

#[tokio::test]
async fn backup_has_the_whole_dump_of_a_job_with_its_schedule() {
    let test = concat!(module_path!(), "::backup_has_the_whole_dump_of_a_job_with_its_schedule");
    let run = async {
        let shop = Shop::with_directory().await?;
        shop.run("warren backup setup $PWD/bucket").await?;
        shop.project.write("dump.yaml", DUMP)?;
        shop.run("warren deploy -f dump.yaml").await?;

        let backup = wait::until("it's backed up", Duration::from_secs(400), async || {
            let copies = shop.project.json("warren volume history").await?;
            let mut copies = copies.as_array().into_iter().flatten();
            let copy = copies.find(|copy| copy["volume"] == "dump_dumps").context("no backup")?;
            Ok(copy["id"].as_str().context("its ID")?.to_owned())
        })
        .await?;

        shop.run("warren backup pause").await?;
        let restore = format!("warren volume restore dump_dumps@{backup} --as look");
        wait::until("it's restored", SOON, async || shop.run(&restore).await).await?;
        let dump = std::fs::read_to_string(shop.directory_of("look", 0).await?.join("db.sql"))?;
        ensure!(dump == "begun\ncomplete\n", "{dump:?}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn small_app_is_backed_up_every_hour_without_losing_a_connection() {
    let test =
        concat!(module_path!(), "::small_app_is_backed_up_every_hour_without_losing_a_connection");
    let run = async {
        let mut shop = Shop::with_directory().await?;
        let clock = Clock::make(shop.fleet.bed().machine(0).directory())?;
        shop.fleet.node_mut(0).crash()?;
        shop.fleet.node_mut(0).set_clock(clock.clone());
        shop.fleet.resume(&[0]).await?;

        shop.sql("select 1").await?;
        shop.run("warren backup setup $PWD/bucket").await?;
        let _writer = shop.project.command(WRITER)?.spawn()?;

        // At most one of these can be the nightly backup.
        for hour in 1..=2 {
            shop.next_commit().await?;
            clock.show(hour * 3_900)?;
            wait::until("the next backup is made", Duration::from_secs(240), async || {
                ensure!(shop.backup_count().await? == 1 + usize::try_from(hour)?);
                Ok(())
            })
            .await?;
        }
        shop.next_commit().await?;
        shop.project.says(0, "warren backup ls", "hourly").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
