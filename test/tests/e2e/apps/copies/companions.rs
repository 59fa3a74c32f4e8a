//! Restores a task that has a second volume, whose name isn't in the compose file.

use super::{COMPOSE, Shop};
use anyhow::{Context as _, ensure};
use warren_test::testbed;

#[tokio::test]
async fn restore_offers_a_tasks_other_volumes() {
    let test = concat!(module_path!(), "::restore_offers_a_tasks_other_volumes");
    testbed::or_skip(test, Box::pin(restore_by_one_name()).await);
}

async fn restore_by_one_name() -> anyhow::Result<()> {
    let compose = COMPOSE.replace("/data']", "/data', /notes]");
    let mut shop = Shop::start_with(2, &compose).await?;
    write_note(&shop, "old").await?;
    let volumes = shop.project.json("warren volume ls").await?;
    let volumes = volumes.as_array().context("a list")?;
    let mut names = volumes.iter().filter_map(|volume| volume["name"].as_str());
    let anonymous = names.find(|name| *name != "shop_db").context("a second volume")?;
    shop.run(&format!("warren volume snapshot shop_db {anonymous} --node m1")).await?;

    shop.sql("drop table orders").await?;
    write_note(&shop, "new").await?;
    shop.project.says(2, "warren volume restore shop_db shop_db --yes", "named twice").await?;
    shop.project.says(1, "warren volume restore shop_db --yes", "different times").await?;
    shop.project.says(1, &answer_once("n", "warren volume restore shop_db"), "also mounts").await?;
    ensure!(!shop.has_orders_table().await?);

    shop.run(&answer_once("y", "warren volume restore shop_db")).await?;
    ensure!(shop.has_orders_table().await?);
    ensure!(read_note(&shop).await? == "old");

    // The volumes of a dead node have no tasks that would show which belong together.
    shop.fleet.lose(1).await?;
    shop.fleet.is(0, 1, "down").await?;
    shop.run(&answer_once("y", "warren volume restore shop_db --accept-loss")).await?;
    ensure!(shop.has_orders_table().await?);
    ensure!(read_note(&shop).await? == "old");
    Ok(())
}

/// A shell command that runs `command` on a terminal. A second question would get no answer, which
/// means no.
fn answer_once(answer: &str, command: &str) -> String {
    format!("echo {answer} | script --quiet --return --command '{command}' /dev/null")
}

async fn write_note(shop: &Shop, text: &str) -> anyhow::Result<()> {
    shop.run(&format!("warren service exec shop-db -- sh -c 'echo {text} >/notes/note'")).await?;
    Ok(())
}

async fn read_note(shop: &Shop) -> anyhow::Result<String> {
    let note = shop.run("warren service exec shop-db -- cat /notes/note").await?;
    Ok(note.trim().to_owned())
}
