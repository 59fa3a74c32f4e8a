//! Runs the project in `test/data/compose/differential` with Compose and with Warren, and compares
//! what becomes of it after a deploy, a redeploy, a reboot and removal. Everything must be equal,
//! except what `differences.txt` lists.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::{say, testbed, wait};

use super::facts::{Facts, containers, describe};
use super::{IMAGE, compose_binary, fixture, guide_section};
use crate::apps::fleet_with;
use crate::apps::project::Project;
use crate::node::SOON;

/// The commands of one of the two tools.
struct Tool {
    name: &'static str,
    create_externals: &'static str,
    deploy: &'static str,
    remove: &'static str,
}

const COMPOSE: Tool = Tool {
    name: "Compose",
    create_externals: "docker network create proxy && docker volume create library",
    deploy: "docker-compose --progress quiet up --detach --build",
    remove: "docker-compose --progress quiet down --volumes",
};

const WARREN: Tool = Tool {
    name: "Warren",
    create_externals: "warren volume create library --node m1",
    deploy: "warren deploy --in-place",
    remove: "warren app rm options --volumes --yes",
};

/// Writes a file to each kind of lasting mount. Most containers lack most of them.
const WRITE_DATA: &str = "docker ps --quiet | xargs -I ID docker exec ID sh -c \
    'for name in data named outside anonymous of-image relative absolute; do echo kept >/mnt/$name/row; done 2>&-; :'";

#[tokio::test]
async fn lifecycle_matches_compose() {
    let run = async {
        compose_binary()?;
        let reference = Box::pin(run_lifecycle(&COMPOSE)).await?;
        let ours = Box::pin(run_lifecycle(&WARREN)).await?;

        let mut differences = BTreeMap::<String, Vec<&str>>::new();
        for (stage, expected) in &reference {
            say(&format!("{} facts after {stage}", expected.len()));
            for fact in expected.symmetric_difference(&ours[stage]) {
                let tool = if expected.contains(fact) { COMPOSE.name } else { WARREN.name };
                differences.entry(format!("{tool} {fact}")).or_default().push(*stage);
            }
        }
        check_documented(&differences)
    };
    testbed::or_skip(concat!(module_path!(), "::lifecycle_matches_compose"), Box::pin(run).await);
}

/// The facts after each stage, on a new server.
async fn run_lifecycle(tool: &Tool) -> anyhow::Result<BTreeMap<&'static str, Facts>> {
    let mut fleet = fleet_with(1, &[IMAGE]).await?;
    let project = prepare(&mut fleet).await?;
    let mut stages = BTreeMap::new();

    project.expect(0, tool.create_externals).await?;
    // There's no registry, so this shows that `build.pull` arrives.
    project
        .says(1, &format!("export PULL=true; {}", tool.deploy), "resolve source metadata")
        .await?;
    project.expect(0, tool.deploy).await?;
    project.expect(0, WRITE_DATA).await?;
    stages.insert("deploy", describe(&fleet, &project).await?);

    let before = containers(&fleet)?;
    project.expect(0, &format!("export VERSION=2; {}", tool.deploy)).await?;
    let redeployed = describe(&fleet, &project).await?;
    let mut facts = redeployed.clone();
    for container in containers(&fleet)? {
        let is_kept = before.iter().any(|old| old.started_at() == container.started_at());
        facts.insert(format!("{} keeps running: {is_kept}", container.service));
    }
    stages.insert("redeploy", facts);

    reboot(&mut fleet).await?;
    wait::until("everything is as before the reboot", 3 * SOON, async || {
        let found = describe(&fleet, &project).await?;
        ensure!(
            found == redeployed,
            "{:#?}",
            found.symmetric_difference(&redeployed).collect::<Vec<_>>()
        );
        Ok(())
    })
    .await?;

    project.expect(0, tool.remove).await?;
    // Compose loses track of anonymous volumes in a redeploy, and leaves them behind.
    let listing =
        "docker volume ls --quiet | grep -vE '^[0-9a-f]{64}$'; find relative absolute lib";
    let left = project.expect(0, listing).await?;
    let mut facts = describe(&fleet, &project).await?;
    facts.extend(left.lines().map(|name| format!("server keeps: {name}")));
    stages.insert("removal", facts);
    Ok(stages)
}

async fn prepare(fleet: &mut Fleet) -> anyhow::Result<Project> {
    // If it finds this hook at its start, Docker accepts requests for GPUs, and puts them in the
    // environment.
    let hook = fleet.bed_mut().engine(0).socket().with_file_name("nvidia-container-runtime-hook");
    std::os::unix::fs::symlink("/bin/true", hook)?;
    reboot(fleet).await?;

    let mut project = Project::new(fleet, &[])?;
    project.expect(0, &format!("cp -R '{}' . && sh prepare.sh", fixture(".").display())).await?;

    let client = project.path("client").display().to_string();
    project.environment.push(("PATH", format!("{client}:{}", std::env::var("PATH")?)));
    project.environment.push(("DOCKER_CONFIG", client));
    project.environment.push(("DOCKER_BUILDKIT", "1".to_owned()));
    Ok(project)
}

async fn reboot(fleet: &mut Fleet) -> anyhow::Result<()> {
    fleet.node_mut(0).crash()?;
    fleet.bed_mut().engine(0).stop().await?;
    fleet.power_up(0).await
}

/// Checks that the differences, each with its stages, are exactly those of `differences.txt` and of
/// the guide.
fn check_documented(differences: &BTreeMap<String, Vec<&str>>) -> anyhow::Result<()> {
    let list = std::fs::read_to_string(fixture("differences.txt"))?;
    let allowed: Vec<_> = list.lines().filter_map(|line| line.strip_prefix("  ")).collect();

    let mut problems = Vec::new();
    for (fact, stages) in differences {
        if !allowed.iter().any(|part| fact.contains(part)) {
            problems.push(format!("only under {fact} (after {})", stages.join(", ")));
        }
    }
    for part in allowed {
        if !differences.keys().any(|fact| fact.contains(part)) {
            problems.push(format!("no longer differs: {part}"));
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));

    let headings: BTreeSet<_> =
        list.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', ' '])).collect();
    let section = guide_section("Inside a container")?;
    let (_, table) = section.split_once("|---|---|").context("a table")?;
    let rows: BTreeSet<_> =
        table.lines().filter_map(|row| Some(row.split('|').nth(1)?.trim())).collect();
    ensure!(rows == headings, "the guide has {rows:?} instead of {headings:?}");
    Ok(())
}
