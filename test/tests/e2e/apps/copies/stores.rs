//! Snapshots of four databases under load. `test/data/images/stores` writes and checks their data.

use crate::apps::project::Project;
use crate::apps::{docker, fleet_with};
use anyhow::{Context as _, ensure};
use warren_test::fleet::{Fleet, SOON};
use warren_test::{testbed, wait};

const IMAGE: &str = "stores:v1";

#[tokio::test]
async fn ten_snapshots_of_each_database_are_consistent_and_complete() {
    let test =
        concat!(module_path!(), "::ten_snapshots_of_each_database_are_consistent_and_complete");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = Project::new(&fleet, &[])?;
        for engine in ["postgres", "mariadb", "sqlite", "lmdb"] {
            check_snapshots(&fleet, &project, engine).await.context(engine)?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

async fn check_snapshots(fleet: &Fleet, project: &Project, engine: &str) -> anyhow::Result<()> {
    let service = format!(
        "{{image: '{IMAGE}', command: [write, {engine}], init: true, volumes: ['data:/data']}}"
    );
    project.write(
        "compose.yaml",
        &format!("{{name: {engine}, services: {{db: {service}}}, volumes: {{data: {{}}}}}}"),
    )?;
    project.expect(0, "warren deploy").await?;
    let container = docker(fleet, 0, &["ps", "--quiet"])?.trim().to_owned();

    let mut pauses_ms = Vec::new();
    let mut saved = 0;
    for _ in 0..10 {
        // A writer that had failed would start again from 0.
        let acknowledged = wait::until("the writer commits", SOON, async || {
            let log = docker(fleet, 0, &["logs", &container])?;
            let last: usize = log.lines().last().unwrap_or_default().parse()?;
            ensure!(last > saved && last + 1 == log.lines().count(), "{last} after {saved}");
            Ok(last)
        })
        .await?;

        let snapshot =
            project.json(&format!("warren volume snapshot {engine}_data 2>/dev/null")).await?;
        pauses_ms.push(snapshot["pause_ms"].as_u64().context("a pause")?);

        let mount = format!(
            "--volume={engine}_data.copy_{}:/data",
            snapshot["id"].as_str().context("an ID")?
        );
        saved = docker(
            fleet,
            0,
            &["run", "--rm", "--init", "--network=none", &mount, IMAGE, "check", engine],
        )?
        .trim()
        .parse()?;
        ensure!(saved >= acknowledged, "commit {acknowledged} is missing");
    }

    warren_test::say(&format!("{engine} was paused for {pauses_ms:?} ms"));
    project.expect(0, &format!("warren app rm {engine} --yes")).await.map(drop)
}
