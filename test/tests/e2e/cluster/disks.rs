//! One of three managers has a full disk. It doesn't lead, the others continue, and it catches up
//! once there's space.

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::history::story::Story;
use warren_test::testbed::disk::Disk;
use warren_test::wait;

use super::{SOON, joined, leader, voters};

async fn fill(managers: &mut Vec<Node>, disk: &Disk) -> anyhow::Result<()> {
    managers[0].resume().await?;
    for name in ["m2", "m3"] {
        let manager = joined(&managers[0], "manager", name).await?;
        managers.push(manager);
    }
    voters(&managers[0], 3).await?;
    let story = Story::begin(&managers.iter().collect::<Vec<_>>()).await?;
    // The first time it's the leader, since nobody else has led yet. The second time it's a
    // follower.
    ensure!(leader(managers, 1).await? == 0, "the first manager leads");
    for _ in 0..2 {
        let ballast = disk.fill()?;
        // A manager with free space leads, and writes continue through all the others.
        wait::until("another manager leads", SOON, async || {
            let leader = leader(managers, 1).await?;
            ensure!(leader != 0, "a manager with a full disk leads");
            Ok(())
        })
        .await?;
        for place in [1, 2] {
            story.goes_on(place).await?;
        }
        std::fs::remove_file(ballast)?;
        let (now, mut ended) = (story.now(), Vec::new());
        wait::until("it continues with room", SOON, async || {
            // It may have exited if it couldn't even persist its vote. If so, restart it as systemd
            // would.
            if managers[0].has_ended()? {
                ended.push(managers[0].log_end());
                managers[0].resume().await?;
            }
            story.went_on(0, now)
        })
        .await?;
        for log in ended {
            ensure!(log.contains("no space left"), "it says why it stopped: {log}");
        }
        for place in [1, 2] {
            story.goes_on(place).await?;
        }
    }
    story.check().await
}

#[tokio::test]
async fn manager_with_a_full_disk_steps_down_and_catches_up() {
    let name = concat!(module_path!(), "::manager_with_a_full_disk_steps_down_and_catches_up");
    let mut managers = vec![Node::stopped(Runtime::Process, &["--hostname", "m1"]).unwrap()];
    let Some(disk) = Disk::mount(&managers[0].make_data_dir().unwrap()) else {
        return warren_test::skip(name, "this user may not mount a small disk");
    };
    fill(&mut managers, &disk).await.unwrap();
}
