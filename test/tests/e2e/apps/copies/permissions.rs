//! Who may copy, restore and remove whose data.

use super::Shop;
use crate::apps::project::Project;
use anyhow::{Context as _, ensure};
use warren_test::testbed;

#[tokio::test]
async fn each_role_only_reaches_its_part_of_the_data() {
    let test = concat!(module_path!(), "::each_role_only_reaches_its_part_of_the_data");
    let run = async {
        let shop = Shop::with_directory().await?;
        let setup = format!("backup setup {}", shop.project.path("bucket").display());
        shop.run(&format!("warren {setup}")).await?;
        let history = shop.project.json("warren volume history shop_db").await?;
        let backup = format!("shop_db@{}", history[0]["id"].as_str().context("an ID")?);

        // Each of these may do whatever those before them may.
        let users = [
            Project::logged_in(&shop.fleet, "stranger", "--role deployer --app blog").await?,
            Project::logged_in(&shop.fleet, "reader", "--role viewer").await?,
            Project::logged_in(&shop.fleet, "on-call", "--role operator").await?,
            Project::logged_in(&shop.fleet, "pipeline", "--role deployer --app shop").await?,
            Project::logged_in(&shop.fleet, "developer", "--role deployer").await?,
            Project::logged_in(&shop.fleet, "owner", "--role admin").await?,
        ];
        for (first_allowed, command) in [
            (1, "volume history shop_db"),
            (2, "volume snapshot shop_db"),
            (2, "backup run shop"),
            (2, "backup verify shop"),
            (3, &format!("volume restore {backup} --yes")),
            (4, &format!("volume restore {backup} --as other")),
            (5, "volume import imported --node m1 --from shop_db"),
            (5, &format!("volume rm {backup} --yes")),
            (5, &setup),
            (5, "backup pause"),
        ] {
            let line = format!("warren {command}");
            for (index, user) in users[..first_allowed].iter().enumerate() {
                ensure!(
                    !user.command(&line)?.output().await?.status.success(),
                    "user {index} may run `{line}`"
                );
            }
            users[first_allowed].expect(0, &line).await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
