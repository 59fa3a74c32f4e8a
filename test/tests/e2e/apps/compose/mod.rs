//! A compose project behaves as it does under Compose.

mod data;
mod differential;
mod habits;
mod refusals;

use warren_test::fleet::Fleet;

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
