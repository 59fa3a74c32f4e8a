//! Black-box tests of one real node: its commands, DNS and tasks, and what survives when it exits.
//!
//! Each test takes a runtime and runs once with processes and once with containers.

mod api;
mod api_guide;
mod apply;
mod autoscaling;
mod busy;
mod checks;
mod clock;
mod commands;
mod completion;
mod disk;
mod engine;
mod examples;
mod expectations;
mod faults;
mod formats;
mod guide;
mod hostile;
mod input;
mod jobs;
mod metrics;
mod output;
mod passphrase;
mod prometheus;
mod rollouts;
mod secrets;
mod service;
mod simulate;
mod survive;
mod templates;
mod top;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::{dns, wait};

/// A generous timeout for anything that a single node does.
pub(crate) const SOON: Duration = Duration::from_secs(60);

/// Generates two tests from each `async fn(Runtime) -> anyhow::Result<()>`. After `nightly:`, only
/// `make nightly` runs the one with Docker. That's for scenarios that start dozens of containers to
/// test decisions of the leader.
macro_rules! on_each_runtime {
    ($($name:ident),* $(,)?) => {
        crate::node::on_each_runtime!(docker: $($name),*);
    };
    ($docker:ident: $($name:ident),* $(,)?) => {
        mod process {
            $(#[tokio::test]
            async fn $name() {
                let runtime = warren_test::cluster::Runtime::Process;
                super::$name(runtime).await.unwrap();
            })*
        }
        mod $docker {
            $(#[tokio::test]
            async fn $name() {
                if warren_test::image::docker().await.is_none() {
                    let name = concat!(module_path!(), "::", stringify!($name));
                    return warren_test::skip(name, "Docker isn't running");
                }
                let runtime = warren_test::cluster::Runtime::Docker;
                super::$name(runtime).await.unwrap();
            })*
        }
    };
}
pub(crate) use on_each_runtime;

/// Creates a web service and waits, as the command does, until it runs.
pub(crate) async fn create_web(
    node: &Node,
    runtime: Runtime,
    name: &str,
    arguments: &[&str],
) -> anyhow::Result<()> {
    let image = runtime.web_image("v1").await?;
    create_of(node, &image, name, arguments).await
}

/// The start of a manifest with the same template as the service `web` of [`create_web`] on the
/// process runtime.
pub(crate) async fn web_manifest(version: &str) -> anyhow::Result<String> {
    let image = Runtime::Process.web_image(version).await?;
    let ports = "ports: [{name: http, container: 8080}]";
    let health = "health: {http: {port: 8080, path: /health}, interval: 500ms}";
    Ok(format!("name: web\nimage: {image}\n{ports}\n{health}\n"))
}

/// Like [`create_web`], with an existing image.
async fn create_of(node: &Node, image: &str, name: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let create = ["service", "create", name, "--image", image, "--port", "http=8080"];
    let fast = ["--health-http", "8080/health", "--health-interval", "500ms"];
    let patient = ["--min-ready", "0s", "--wait-timeout", "60s"];
    node.ok(&[&create[..], &fast, &patient, arguments].concat()).await?;
    Ok(())
}

/// The tasks of a service that should be running.
pub(crate) async fn tasks(node: &Node, service: &str) -> anyhow::Result<Vec<Value>> {
    let tasks = node.json(&["service", "ps", service]).await?;
    Ok(tasks.as_array().context("a list of tasks")?.clone())
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Waits until a name resolves to this many addresses, and returns them sorted.
pub(crate) async fn resolve(
    node: &Node,
    name: &str,
    count: usize,
) -> anyhow::Result<Vec<SocketAddr>> {
    let server = node.dns_address()?;
    wait::until(&format!("{name} has {count} addresses"), SOON, async || {
        let mut found = dns::addresses(server, name).await?;
        found.sort_unstable();
        ensure!(found.len() == count, "{found:?}");
        Ok(found.into_iter().map(|address| SocketAddr::new(address, PORT)).collect())
    })
    .await
}
