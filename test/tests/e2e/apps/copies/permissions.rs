//! Who may copy, restore and remove whose data.

use super::Shop;
use crate::apps::project::Project;
use anyhow::{Context as _, ensure};
use warren_test::testbed;

async fn log_in(shop: &Shop, name: &str, flags: &str) -> anyhow::Result<Project> {
    let token = shop.run(&format!("warren token create {name} {flags} --quiet")).await?;

    let mut user = Project::new(&shop.fleet, &[])?;
    user.environment =
        ["HOME", "XDG_CONFIG_HOME"].map(|name| (name, user.path("").display().to_string())).into();
    user.expect(
        0,
        &format!("echo {} | warren login {}", token.trim(), shop.fleet.node(0).listen()),
    )
    .await?;
    Ok(user)
}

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
            log_in(&shop, "stranger", "--role deployer --app blog").await?,
            log_in(&shop, "reader", "--role viewer").await?,
            log_in(&shop, "on-call", "--role operator").await?,
            log_in(&shop, "pipeline", "--role deployer --app shop").await?,
            log_in(&shop, "developer", "--role deployer").await?,
            log_in(&shop, "owner", "--role admin").await?,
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
