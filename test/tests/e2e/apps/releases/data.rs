//! Migrations are left to finish, and an old image only gets changed data if the user says so.

use super::{FAILED, ROLLED_BACK, Site};
use anyhow::ensure;
use warren_test::testbed;

const NEEDS_CONFIRMATION: i32 = 2;
const VOLUME: &str = "    volumes: ['data:/data']\nvolumes: {data: {}}\n";

/// Warren never restores this site by itself. `apps::visitors` tests the default.
fn compose() -> String {
    super::COMPOSE.replace("probation: 1m", "probation: 1m, on_changed_data: pause") + VOLUME
}

async fn live_site() -> anyhow::Result<Site> {
    let site = Site::new(VOLUME).await?;
    site.project.write("compose.yaml", &compose())?;
    site.deploy("v1", "converts", 0, "is live").await?;
    Ok(site)
}

/// Runs a JavaScript expression in the task, and returns its value.
async fn evaluate(site: &Site, expression: &str) -> anyhow::Result<String> {
    site.project
        .expect(0, &format!("warren service exec site-web -- node -p \"{expression}\""))
        .await
}

/// The versions that have started with the fault `converts`, in order.
async fn conversions(site: &Site) -> anyhow::Result<Vec<String>> {
    let text = evaluate(site, "fs.readFileSync('/data/conversions', 'utf8')").await?;
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

#[tokio::test]
async fn migration_outlasts_its_deadline() {
    let test = concat!(module_path!(), "::migration_outlasts_its_deadline");
    let run = async {
        let site = live_site().await?;
        site.deploy("v2", "converts waits", FAILED, "converting the data").await?;
        site.project.says(FAILED, "warren deploy", "the task keeps running").await?;
        for command in ["warren app rollback site", "export TAG=v3; warren deploy"] {
            site.project.says(NEEDS_CONFIRMATION, command, "may be migrating").await?;
        }

        evaluate(&site, "fs.writeFileSync('/data/done', '')").await?;
        site.serves("200 v2").await?;
        site.project.expect(0, "warren deploy").await?;
        ensure!(conversions(&site).await? == ["v1", "v2"]);
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn changed_data_waits_for_a_fix() {
    let test = concat!(module_path!(), "::changed_data_waits_for_a_fix");
    let run = async {
        let site = live_site().await?;
        site.deploy("v2", "converts crashes", FAILED, "paused to protect its data").await?;
        site.deploy("v1", "converts", NEEDS_CONFIRMATION, "--accept older-image:site-web").await?;
        site.deploy("v3", "crashes", FAILED, "paused to protect its data").await?;
        site.deploy("v3", "converts", 0, "is live").await?;

        let mut versions = conversions(&site).await?;
        versions.dedup();
        ensure!(versions == ["v1", "v2", "v3"], "{versions:?}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn only_task_serves_until_the_user_rolls_back() {
    let test = concat!(module_path!(), "::only_task_serves_until_the_user_rolls_back");
    let run = async {
        let site = live_site().await?;

        // At standard timings, the shortened deadline would pass before the smoke test has failed.
        site.project.write("compose.yaml", &compose().replace("healthy_deadline: 20s, ", ""))?;

        site.deploy("v2", "converts no-script", FAILED, "paused to protect its data").await?;
        site.serves("200 v2").await?;

        // A restore starts the broken version again, which is no success.
        let restore = "warren volume restore site_data --yes";
        site.project.says(FAILED, restore, "hasn't passed its checks").await?;

        site.project.says(NEEDS_CONFIRMATION, "warren app rollback site", "older image").await?;
        site.project.expect(0, "warren app rollback site --accept older-image").await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn unchanged_data_or_image_still_rolls_back() {
    let test = concat!(module_path!(), "::unchanged_data_or_image_still_rolls_back");
    let run = async {
        let site = live_site().await?;
        for (tag, faults) in [("v2", "crashes"), ("v2", "500"), ("v1", "converts crashes")] {
            site.deploy(tag, faults, ROLLED_BACK, "was rolled back").await?;
            site.serves("200 v1").await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn renamed_volume_needs_confirmation() {
    let test = concat!(module_path!(), "::renamed_volume_needs_confirmation");
    let run = async {
        let volume = |name| format!("    volumes: ['{name}:/data']\nvolumes: {{{name}: {{}}}}\n");
        let site = Site::new(&volume("data")).await?;
        site.deploy("v1", "", 0, "is live").await?;

        site.project.write("compose.yaml", &format!("{}{}", super::COMPOSE, volume("dta")))?;
        site.deploy("v2", "", 2, "/data is the volume site_data now").await?;
        site.serves("200 v1").await?;
        site.project.says(0, "warren deploy --accept leaves-data", "is live").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn naming_an_anonymous_volume_needs_confirmation() {
    let test = concat!(module_path!(), "::naming_an_anonymous_volume_needs_confirmation");
    let run = async {
        let site = Site::new("    volumes: [/data]\n").await?;
        site.deploy("v1", "", 0, "is live").await?;

        let named = "    volumes: ['data:/data']\nvolumes: {data: {}}\n";
        site.project.write("compose.yaml", &format!("{}{named}", super::COMPOSE))?;
        site.deploy("v2", "", 2, "would be the volume site_data").await?;
        site.serves("200 v1").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
