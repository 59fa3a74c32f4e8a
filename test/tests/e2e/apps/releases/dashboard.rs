//! A broken app, as `status --check` and its page in the dashboard show it.

use super::Site;
use crate::node::SOON;
use anyhow::ensure;
use std::path::Path;
use std::time::Duration;
use warren_test::browser::{Browser, LOOKS};
use warren_test::testbed::{self, NotHere};
use warren_test::wait;

#[tokio::test]
async fn broken_app_is_flagged_and_rolled_back_from_its_page() {
    let test = concat!(module_path!(), "::broken_app_is_flagged_and_rolled_back_from_its_page");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let site = Site::new("    volumes: ['data:/data']\nvolumes: {data: {}}\n").await?;
    let browser =
        Browser::start().await?.ok_or_else(|| NotHere("there is no chromedriver".into()))?;
    site.prepare("v1", "")?;
    site.project.expect(0, "warren deploy").await?;
    site.project.expect(0, "warren status --check").await?;

    site.prepare("v1", "converts 500")?;
    site.project.expect(0, "warren deploy --analysis off").await?;
    let mut dashboard = site.fleet.node(0).dashboard()?;
    browser.look(LOOKS[0]).await?;
    browser.open(&dashboard.link().await?).await?;
    site.with_visits("/", Duration::from_secs(1), see_failure(&site, &browser)).await?;

    browser.click("Roll back").await?;
    browser.sees("Roll site back to release 1").await?;
    save_picture(&browser, "broken-app-rollback").await?;
    browser.click("Roll back").await?;
    site.serves("200 v1").await
}

async fn see_failure(site: &Site, browser: &Browser) -> anyhow::Result<()> {
    wait::until("the check fails", SOON, async || {
        site.project.says(1, "warren status --check", "of its requests failed").await
    })
    .await?;
    let overview = browser.sees("warren service logs site-web").await?;
    ensure!(!overview.contains('`'), "{overview}");
    save_picture(browser, "broken-overview").await?;

    browser.open(&format!("{}apps/site", browser.address().await?)).await?;
    for words in ["Failing requests", "site_data", "converting the data", "m ago"] {
        browser.sees(words).await?;
    }
    save_picture(browser, "broken-app").await
}

/// Saves a screenshot for reviewers, beside those of `make screenshots`.
async fn save_picture(browser: &Browser, name: &str) -> anyhow::Result<()> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("dashboard");
    std::fs::create_dir_all(&directory)?;
    Ok(std::fs::write(directory.join(format!("{name}.png")), browser.picture(true).await?)?)
}
