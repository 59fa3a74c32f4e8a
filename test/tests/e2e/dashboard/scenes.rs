//! What people do with the dashboard, one scene after the other.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use warren_test::rollout::{Change, Settings, steps};
use warren_test::wait;
use warren_wire::v1::{ApprovalRule, DeploymentStrategy, RolloutOutcome, RolloutPhase, Step};

use super::Stage;
use super::people::{Person, Way};

/// The timeout for anything that depends on a rollout.
const ROLLOUT_TIME_MAX: Duration = Duration::from_secs(90);
/// Longer than this test, so only a person can end a step with this hold.
const FOR_LONG_MS: u64 = 3_600_000;
/// The label of the field on the rollout forms.
const REASON: &str = "Reason, for the history";
/// The link from a rollout to its tasks' logs.
const LOGS: &str = "Logs of all tasks";
/// The pages that no scene visits, each with a name for its screenshots.
const OTHER_PAGES: [(&str, &str); 13] = [
    ("apps", "apps"),
    ("jobs", "jobs"),
    ("rollouts", "rollouts"),
    ("services", "services"),
    ("service", "services/web"),
    ("delete", "services/web/delete"),
    ("history", "history/web"),
    ("nodes", "nodes?service=web"),
    ("node", "nodes/n1"),
    ("data", "data"),
    ("routes", "routes"),
    ("events", "events"),
    ("audit", "audit"),
];

pub(super) async fn play(stage: &mut Stage) -> anyhow::Result<()> {
    for person in stage.people() {
        person.sees("No problems.").await?;
    }
    watch_a_canary(stage).await.context("a canary")?;
    search_logs(stage).await.context("a search in the logs")?;
    approve(stage).await.context("an approval")?;
    see_a_rollback(stage).await.context("a bad version")?;
    roll_back_without_scripts(stage).await.context("a rollback without JavaScript")?;
    for (name, page) in OTHER_PAGES {
        stage.visit(page).await?;
        stage.show(name, None).await?;
    }
    lose_the_cluster(stage).await.context("a broken stream")?;
    leave(stage).await.context("the end")
}

/// A canary's page updates itself until the rollout ends, without moving the focus.
async fn watch_a_canary(stage: &Stage) -> anyhow::Result<()> {
    let Stage { mouse, keyboard, web, .. } = stage;
    for person in stage.people() {
        person.open_rollout().await?;
    }
    mouse.browser.script("window.isOld = true").await?;
    keyboard.skip_menu().await?;
    keyboard.browser.tab_to(LOGS).await?;
    // The charts need two samples of the traffic, and there is one every ten seconds.
    update(stage, "v2", steps(&[(25, 30_000), (100, 0)])).await?;
    for person in stage.people() {
        person.sees("v2 gets 100% of the traffic").await?;
    }
    wait::until("the charts have both versions", ROLLOUT_TIME_MAX, async || {
        let lines = "return document.querySelectorAll('figure > svg polyline.new').length";
        ensure!(mouse.browser.script(lines).await?.as_u64() > Some(0), "there is only the old one");
        Ok(())
    })
    .await?;
    mouse.sees("What changed").await?;
    mouse.sees("GET /").await?;
    stage.show("rollout", None).await?;
    for person in stage.people() {
        person.sees("v2 has all traffic and is the stable version.").await?;
    }
    let is_old = mouse.browser.script("return window.isOld").await?;
    ensure!(is_old == true, "the page was loaded again");
    let focused = keyboard.browser.focused().await?;
    ensure!(focused == LOGS, "the focus was on {LOGS:?}, and is on {focused:?}");
    let outcome = web.end().await?.outcome();
    ensure!(outcome == RolloutOutcome::Completed, "{outcome}");
    Ok(())
}

/// The logs include all tasks, even those that have exited, and new lines appear automatically.
async fn search_logs(stage: &Stage) -> anyhow::Result<()> {
    const LINE: &str = "web v2 listens on";
    let mut before = 0;
    for person in stage.people() {
        person.choose(LOGS).await?;
        person.sees("web v1 listens on").await?;
        person.search("V2 listens").await?;
        let text = person.sees("lines with").await?;
        ensure!(text.contains(LINE) && !text.contains("web v1 listens on"), "{text}");
        before = text.matches(LINE).count();
    }
    stage.web.scale(3).await?;
    for person in stage.people() {
        let has_more = |text: &str| text.matches(LINE).count() > before;
        person.reads("there is the line of another task", has_more).await?;
    }
    stage.show("logs", None).await
}

/// Each person finds a step that waits for an approval, and gives it.
async fn approve(stage: &Stage) -> anyhow::Result<()> {
    let Stage { web, .. } = stage;
    let mut steps = steps(&[(25, 0), (50, 0), (75, 0), (100, 0)]);
    for step in &mut steps[..3] {
        step.approve = Some(ApprovalRule { roles: Vec::new(), min: Some(1) });
    }
    update(stage, "v3", steps).await?;
    for (person, per_mille) in stage.people().into_iter().zip([250, 500, 750]) {
        web.asked(per_mille).await?;
        person.choose("Overview").await?;
        person.sees("Approve or roll back").await?;
        if person.way == Way::Mouse {
            stage.show("attention", Some("narrow")).await?;
        }
        person.choose("web v2 → v3").await?;
        person.choose("Approve").await?;
        person.fill(REASON, "fine").await?;
        person.choose("Approve").await?;
    }
    for person in stage.people() {
        person.sees("v3 has all traffic and is the stable version.").await?;
    }
    let approvals = web.rollout().await?.approvals;
    let have_reason = approvals.iter().all(|approval| approval.ends_with(": fine"));
    ensure!(approvals.len() == 3 && have_reason, "{approvals:?}");
    Ok(())
}

/// A version crashes. The page shows its last output, and then that the old version is back.
async fn see_a_rollback(stage: &Stage) -> anyhow::Result<()> {
    let Stage { web, .. } = stage;
    web.end().await?;
    for person in stage.people() {
        person.open_rollout().await?;
    }
    let faults = vec![("CRASH_AFTER_S", "0")];
    let config = Settings { healthy_deadline_ms: Some(10_000), ..Settings::default() };
    web.update(&Change { version: "v4", faults, config, ..Change::default() }).await?;
    for words in ["web v4 listens on", "v4 was rolled back"] {
        for person in stage.people() {
            person.sees(words).await?;
        }
    }
    stage.show("rolled-back", None).await
}

/// Links and forms are enough to return to the version before.
async fn roll_back_without_scripts(stage: &Stage) -> anyhow::Result<()> {
    let Stage { no_scripts, web, .. } = stage;
    web.end().await?;
    update(stage, "v5", steps(&[(25, FOR_LONG_MS), (100, 0)])).await?;
    web.reach(RolloutPhase::Holding).await?;
    no_scripts.open_rollout().await?;
    no_scripts.choose("Roll back").await?;
    no_scripts.fill(REASON, "checkout is slow").await?;
    no_scripts.choose("Roll back").await?;
    let is_back =
        |text: &str| text.contains("v5 was rolled back") && text.contains("checkout is slow");
    no_scripts.reads("the page shows the rollback", is_back).await.map(drop)
}

/// When the cluster is unreachable, an open page shows how stale it is and resumes when the cluster
/// returns. A newly opened page explains the outage, and loads as soon as it can.
async fn lose_the_cluster(stage: &mut Stage) -> anyhow::Result<()> {
    const SILENT: &str = "The cluster does not respond";
    for person in stage.people() {
        person.open_rollout().await?;
    }
    for person in [&stage.mouse, &stage.keyboard] {
        person.sees("Live").await?;
    }
    stage.node.crash()?;
    for person in [&stage.mouse, &stage.keyboard] {
        person.sees("As of ").await?;
        let is_marked = "return document.body.classList.contains('lost')";
        ensure!(person.browser.script(is_marked).await? == true, "old data looks current");
    }
    stage.keyboard.choose("Rollouts").await?;
    tokio::try_join!(stage.keyboard.sees(SILENT), stage.no_scripts.sees(SILENT))?;
    stage.node.resume().await?;
    stage.mouse.sees("Live").await?;
    stage.keyboard.sees("Other services").await?;
    stage.no_scripts.sees("Timeline").await?;
    Ok(())
}

/// Reusing a link closes the dashboard that it opened, and so does logging out.
async fn leave(stage: &Stage) -> anyhow::Result<()> {
    let Person { browser, link, .. } = &stage.mouse;
    browser.open(link).await?;
    // The open page may reload itself first, because its session has ended.
    browser.sees("You do not have access").await?;
    stage.visit("rollouts/web").await?;
    browser.sees("this dashboard belongs to the person who has started it").await?;

    let mut dashboard = stage.node.dashboard()?;
    browser.open(&dashboard.link().await?).await?;
    browser.click("Log out").await?;
    browser.sees("You have logged out").await?;
    Ok(())
}

/// Starts a canary with these steps.
async fn update(stage: &Stage, version: &'static str, steps: Vec<Step>) -> anyhow::Result<()> {
    let config = Settings { steps, ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    stage.web.update(&Change { version, config, strategy, ..Change::default() }).await
}
