//! Compose's containers on this machine.

use crate::error::{Error, Exit, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::process::Stdio;
use warren_core::deployment_labels::TASK_LABEL;

/// A part of `docker container inspect`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    name: String,
    /// The ID of its image.
    pub(super) image: String,
    pub(super) config: Config,
    pub(super) state: State,
    host_config: HostConfig,
    pub(super) mounts: Vec<Mount>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Config {
    /// The name of its image.
    pub(super) image: String,
    pub(super) hostname: String,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct State {
    pub(super) running: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    restart_policy: RestartPolicy,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Mount {
    /// The name of its volume, if it has one.
    pub(super) name: Option<String>,
    /// Its path on this machine. Empty for a tmpfs.
    pub(super) source: String,
    pub(super) destination: String,
    #[serde(rename = "RW")]
    pub(super) is_writable: bool,
}

/// A part of `docker image inspect`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Image {
    pub(super) repo_digests: Option<Vec<String>>,
    pub(super) config: serde_json::Value,
}

impl Container {
    pub(super) fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// Whether it's a replica of the service at this key of the compose file, rather than a
    /// `docker compose run`.
    pub(super) fn belongs_to(&self, key: &str) -> bool {
        key.strip_prefix("services.") == self.label("service")
            && self.label("oneoff") != Some("True")
    }

    /// The argument of `docker update` that restores its restart policy.
    pub(super) fn restart_flag(&self) -> String {
        let RestartPolicy { name, maximum_retry_count } = &self.host_config.restart_policy;
        match (name.as_str(), maximum_retry_count) {
            ("", _) => "--restart=no".to_owned(),
            (_, 0) => format!("--restart={name}"),
            _ => format!("--restart={name}:{maximum_retry_count}"),
        }
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.config.labels.get(&format!("com.docker.compose.{name}")).map(String::as_str)
    }
}

/// The containers of a project, running or not, with each service's replicas in order.
pub(super) async fn list(project: &str) -> Result<Vec<Container>> {
    let filter = format!("--filter=label=com.docker.compose.project={project}");
    let mut containers: Vec<Container> = Vec::new();
    for id in docker(&["ps", "--all", "--quiet", &filter]).await?.lines() {
        containers.push(inspect("container", id).await?);
    }

    // Other containers inherit the project's label from an image that Compose has built.
    containers.retain(|container| {
        container.label("oneoff").is_some() && !container.config.labels.contains_key(TASK_LABEL)
    });
    containers.sort_by_key(|container| {
        container.label("container-number").and_then(|number| number.parse::<u32>().ok())
    });
    Ok(containers)
}

pub(super) async fn inspect<T: DeserializeOwned>(kind: &str, name: &str) -> Result<T> {
    let parsed: serde_json::Result<[T; 1]> =
        serde_json::from_str(&docker(&[kind, "inspect", name]).await?);
    let [details] = parsed.map_err(|error| {
        Error::new(Exit::Failed, format!("docker {kind} inspect {name}: {error}"))
    })?;
    Ok(details)
}

/// Runs `docker`, and returns its output. The terminal's signals don't reach it, so none leaves a
/// change half done.
pub(super) async fn docker(arguments: &[&str]) -> Result<String> {
    let mut command = tokio::process::Command::new("docker");
    let output = command.args(arguments).stdin(Stdio::null()).process_group(0).output().await;
    let output =
        output.map_err(|error| Error::new(Exit::Failed, format!("can't run docker: {error}")))?;

    if !output.status.success() {
        return Err(Error::new(Exit::Failed, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
