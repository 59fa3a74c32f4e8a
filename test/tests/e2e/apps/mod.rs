//! Third-party software, run the way people run it.

mod adopt;
mod adopted_binds;
mod bucket;
mod closed_ports;
mod compose;
mod copies;
mod deploy;
mod docker_run;
mod engines;
mod forward;
mod hazards;
mod history;
mod images;
mod interruptions;
mod isolation;
mod jobs;
mod logs;
mod notifications;
mod pipeline;
mod policy;
mod project;
mod pushed;
mod readme;
mod recovery;
mod releases;
mod routes;
mod shop;
mod short_names;
mod sources;
mod ssh;
mod stock;
mod tags;
mod upgrade;
mod visitors;
mod volumes;
mod workflow;

use anyhow::Context as _;
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines, Plan};

/// Starts a cluster with one manager, whose engines all have these images.
async fn fleet_with(machines: usize, names: &[&str]) -> anyhow::Result<Fleet> {
    // An image that isn't cached needs the real network, which the fleet's thread leaves.
    for name in names {
        Image::build(name).await?;
    }

    let fleet =
        Fleet::build(Plan { engines: Engines::Plain, ..Plan::machines(machines) }, 1, &[]).await?;
    load_images(&fleet, names).await?;
    Ok(fleet)
}

async fn load_images(fleet: &Fleet, names: &[&str]) -> anyhow::Result<()> {
    for name in names {
        let image = Image::build(name).await?;
        for machine in fleet.bed().machines() {
            image.load(&machine.engine.as_ref().context("an engine")?.client()?).await?;
        }
    }
    Ok(())
}

/// Runs the `docker` command against the engine of a machine.
fn docker(fleet: &Fleet, machine: usize, arguments: &[&str]) -> anyhow::Result<String> {
    let socket = fleet.bed().machine(machine).engine.as_ref().context("an engine")?.socket();
    testbed::run(
        "docker",
        &[&[&*format!("--host=unix://{}", socket.display())], arguments].concat(),
        "",
    )
}

/// The first code block of a guide that's in this language.
fn example(guide: &str, language: &str) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(warren_test::tree::root().join("docs/guides").join(guide))?;
    let rest = text.split_once(&format!("```{language}\n")).map(|(_, rest)| rest);
    let block = rest.and_then(|rest| rest.split("```").next());
    block.map(str::to_owned).with_context(|| format!("no {language} in {guide}"))
}
