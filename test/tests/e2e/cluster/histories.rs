//! Checks that the history of concurrent clients is linearizable while leaders are killed and
//! frozen, and that every watcher receives every change.

use anyhow::ensure;
use warren_test::cluster::QUICK_DETECTION;
use warren_test::history::story::Story;

use super::{leader, three_managers_with};

/// Checks that a new write is acknowledged through every manager.
async fn all_go_on(story: &Story) -> anyhow::Result<()> {
    for place in 0..3 {
        story.goes_on(place).await?;
    }
    Ok(())
}

async fn killed_and_hung() -> anyhow::Result<()> {
    let mut managers = three_managers_with(&[QUICK_DETECTION]).await?;
    let story = Story::begin(&managers.iter().collect::<Vec<_>>()).await?;
    all_go_on(&story).await?;
    for hung in [false, true, false, true] {
        let lost = leader(&managers, 0).await?;
        let rest = [0, 1, 2].into_iter().filter(|place| *place != lost);
        if hung {
            managers[lost].hang(true)?
        } else {
            managers[lost].crash()?
        }
        for place in rest.clone() {
            story.goes_on(place).await?;
        }
        let next = leader(&managers, rest.clone().next().unwrap_or_default()).await?;
        ensure!(next != lost, "writes continue under another leader");
        if hung {
            managers[lost].hang(false)?
        } else {
            managers[lost].resume().await?
        }
        all_go_on(&story).await?;
    }
    story.check().await
}

#[tokio::test]
async fn history_is_linearizable_across_leader_kills_and_stalls() {
    killed_and_hung().await.unwrap();
}
