//! Describes the containers of the differential test, from inside and outside, in a form that can
//! be compared.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::fleet::Fleet;
use warren_test::http;

use crate::apps::docker;
use crate::apps::project::Project;

/// Lines of the form `SERVICE NAME: VALUE`.
pub(super) type Facts = BTreeSet<String>;

/// A running container.
pub(super) struct Container {
    /// The name in the compose file.
    pub(super) service: String,
    id: String,
    inspected: Value,
}

impl Container {
    pub(super) fn started_at(&self) -> &Value {
        &self.inspected["State"]["StartedAt"]
    }
}

pub(super) fn containers(fleet: &Fleet) -> anyhow::Result<Vec<Container>> {
    let mut containers = Vec::new();
    for id in docker(fleet, 0, &["ps", "--quiet"])?.lines() {
        let inspected: Value =
            serde_json::from_str(&docker(fleet, 0, &["inspect", "--format={{json .}}", id])?)?;
        let label = |key: &str| inspected["Config"]["Labels"][key].as_str();
        let service = label("warren.service")
            .or_else(|| label("com.docker.compose.service"))
            .context("a service")?;
        let service = service.trim_start_matches("options-").to_owned();
        containers.push(Container { service, id: id.to_owned(), inspected });
    }
    Ok(containers)
}

pub(super) async fn describe(fleet: &Fleet, project: &Project) -> anyhow::Result<Facts> {
    let containers = containers(fleet)?;
    let insides = containers.iter().map(|container| look_inside(project, container));
    let insides = futures::future::try_join_all(insides).await?;

    let skipped = std::fs::read_to_string(project.path("ignored-fields.txt"))?;
    let skipped: Vec<_> =
        skipped.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();

    let mut facts = Facts::new();
    for (Container { service, inspected, .. }, mut lines) in containers.iter().zip(insides) {
        let replicas = containers.iter().filter(|other| other.service == *service).count();
        lines.push(format!("replicas: {replicas}"));
        for section in ["Config", "HostConfig"] {
            flatten(section, &inspected[section], &mut lines);
        }

        lines.retain(|line| !skipped.iter().any(|start| line.starts_with(start)));
        facts.extend(lines.iter().map(|line| format!("{service} {line}")));
    }

    for port in 8000..=8004 {
        let response = http::get(fleet.node(0).published(port), "/").await;
        facts.insert(format!("server port {port}: {:?}", response.ok()));
    }
    let tags = docker(fleet, 0, &["images", "built", "--format={{.Tag}}"])?;
    facts.extend(tags.lines().map(|tag| format!("server tag: {tag}")));
    Ok(facts)
}

async fn look_inside(project: &Project, container: &Container) -> anyhow::Result<Vec<String>> {
    let command = format!("docker exec {} sh -c \"$(cat inside.sh)\" 2>/dev/null", container.id);
    let output = project.command(&command)?.output().await?;
    ensure!(output.status.success(), "{}: {output:?}", container.service);
    Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
}

/// Adds a line for each value, except for those that Docker treats like an absent one.
fn flatten(path: &str, value: &Value, lines: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, inner) in map {
                flatten(&format!("{path}.{key}"), inner, lines);
            }
        }
        // Only in a command does the order matter.
        Value::Array(items) if !["Config.Cmd", "Config.Entrypoint"].contains(&path) => {
            for item in items {
                flatten(path, item, lines);
            }
        }
        _ if ["null", "false", "0", "\"\""].contains(&value.to_string().as_str()) => {}
        _ => lines.push(format!("{path}: {value}")),
    }
}
