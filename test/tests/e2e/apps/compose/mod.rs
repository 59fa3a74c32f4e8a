//! A compose project behaves as it does under Compose.

mod data;
mod differential;
mod facts;
mod habits;
mod refusals;
mod reports;
mod schema;
mod traefik;

use std::path::PathBuf;

use anyhow::Context as _;
use warren_test::fleet::Fleet;
use warren_test::testbed::{self, NotHere};
use warren_test::tree;

use super::project::Project;

/// The image of these tests. `busybox TOOL` runs the tools that have no link in it.
const IMAGE: &str = "musl:v1";

/// A compose file in which `<<: *idle` gives a service an image that does nothing.
fn file(services: &str) -> String {
    format!(
        "name: shop\nx-idle: &idle {{image: '{IMAGE}', command: sleep 1d, stop_grace_period: 0s}}\nservices:{services}"
    )
}

fn project(fleet: &Fleet, services: &str) -> anyhow::Result<Project> {
    Project::new(fleet, &[("compose.yaml", &file(services))])
}

/// A file of the differential test's project.
fn fixture(name: &str) -> PathBuf {
    tree::root().join("test/data/compose/differential").join(name)
}

fn compose_binary() -> Result<PathBuf, NotHere> {
    match testbed::run("sh", &["-c", "command -v docker-compose"], "") {
        Ok(path) => Ok(path.trim().into()),
        Err(_) => Err(NotHere("`docker-compose` is not installed".to_owned())),
    }
}

/// The text below a heading of the compose guide.
fn guide_section(heading: &str) -> anyhow::Result<String> {
    let guide = std::fs::read_to_string(tree::root().join("docs/guides/compose.md"))?;
    let (_, rest) = guide
        .split_once(&format!("# {heading}\n"))
        .with_context(|| format!("no section {heading}"))?;
    Ok(rest.split("\n#").next().unwrap_or_default().to_owned())
}
