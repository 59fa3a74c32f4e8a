//! The runtime that runs the tasks of this node. It is chosen once and then never changes.

use crate::SUPERVISE;
use crate::config::{NodeConfig, RuntimeChoice};
use crate::error::{Error, Kind, Result};
use crate::network::subnet;
use crate::storage::data_dir::{DataDir, StoredRuntime, runtime_in};
use ipnet::Ipv4Net;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;
use warren_agent::OpenRuntime;
use warren_core::id::NodeId;
use warren_core::units::Bytes;
use warren_drivers::runtime::docker::DockerOptions;
use warren_drivers::runtime::process::ProcessOptions;
use warren_drivers::runtime::{self, Options, RuntimeError, RuntimeInfo, RuntimeKind, Scope};

/// The timeout for a runtime to describe itself. An engine under load takes seconds.
const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum log size per task: enough to see what happened, and small enough for hundreds of tasks.
const LOG_BYTES_MAX: Bytes = Bytes::from_mib(30);

/// The runtime of this node.
pub(crate) struct NodeRuntime {
    /// What the runtime reports about itself.
    pub(crate) info: RuntimeInfo,
    /// The addresses for the node's tasks, if the cluster does not choose them.
    pub(crate) subnet: Option<Ipv4Net>,
    recipe: Recipe,
}

/// How to open the runtime for a cluster and a node.
#[derive(Clone)]
enum Recipe {
    Docker { endpoint: String, data_dir: PathBuf },
    Process { directory: PathBuf },
}

/// The command that supervises tasks. It's the running binary, even after an upgrade has replaced
/// the file.
pub(crate) fn supervisor() -> Vec<OsString> {
    vec!["/proc/self/exe".into(), SUPERVISE.into()]
}

impl Recipe {
    fn options(&self, scope: Scope) -> Options {
        match self {
            Self::Docker { endpoint, data_dir } => Options::Docker(DockerOptions {
                data_dir: Some(data_dir.clone()),
                endpoint: endpoint.clone(),
                log_bytes_max: LOG_BYTES_MAX,
                registry_config: registry_config(),
                ..DockerOptions::new(scope)
            }),
            Self::Process { directory } => Options::Process(ProcessOptions {
                scope,
                dir: directory.clone(),
                supervisor: supervisor(),
                log_bytes_max: LOG_BYTES_MAX,
            }),
        }
    }

    /// Adds what to do about an engine that doesn't respond.
    fn with_hint(&self, failure: Error) -> Error {
        match self {
            Self::Docker { .. } if failure.kind != Kind::Usage => failure.hint(
                "start Docker, set its socket with --docker-socket, or run tasks as processes with \
                 --runtime process",
            ),
            Self::Docker { .. } | Self::Process { .. } => failure,
        }
    }

    async fn info(&self) -> Result<RuntimeInfo> {
        // An empty scope is enough: nothing is listed or created before the node knows its cluster.
        let scope = Scope { cluster: String::new(), node: NodeId(0) };
        let call = async { runtime::open(self.options(scope)).await?.info().await };
        match timeout(INFO_TIMEOUT, call).await {
            Ok(Ok(info)) => Ok(info),
            Ok(Err(error @ RuntimeError::Refused { .. })) => Err(Error::usage(error)),
            Ok(Err(error)) => Err(Error::new(Kind::Failed, error)),
            Err(_) => {
                let why = format!("the runtime did not respond within {INFO_TIMEOUT:?}");
                Err(Error::new(Kind::Failed, why))
            }
        }
    }
}

/// The directory for the binaries and files of process tasks. It's a sibling of the data directory,
/// which those tasks can't access.
pub fn tasks_dir(data_dir: &Path) -> PathBuf {
    let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
    data_dir.with_file_name(format!("{name}-tasks"))
}

/// Where `docker login` stores registry credentials. The file may not exist yet. Under systemd
/// there's no `HOME`, so the home directory may come from the passwd database.
fn registry_config() -> Option<PathBuf> {
    let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let directory = directory.or_else(|| std::env::home_dir().map(|home| home.join(".docker")));
    directory.map(|directory| directory.join("config.json"))
}

impl NodeRuntime {
    /// Chooses the runtime: the one that the node used before, or the one in the settings. Without
    /// `has_joined`, the node has run no tasks yet, and an earlier attempt to join does not matter.
    ///
    /// # Errors
    /// The runtime doesn't respond, or the node has already run tasks with a different one.
    pub(crate) async fn choose(
        config: &NodeConfig,
        dir: &DataDir,
        has_joined: bool,
    ) -> Result<Self> {
        let stored = dir.stored_runtime()?;
        let in_use = if has_joined { stored.as_ref() } else { None };
        let recipe = Self::recipe(config, dir.path(), in_use).await?;
        let info = recipe.info().await.map_err(|failure| recipe.with_hint(failure))?;

        let subnet = match info.kind {
            RuntimeKind::Docker => None,
            RuntimeKind::Process => Some(subnet::loopback(stored.as_ref(), config.process_subnet)?),
        };
        let chosen = StoredRuntime { runtime: info.kind.to_string(), subnet };
        if stored.as_ref() != Some(&chosen) {
            dir.store_runtime(&chosen)?;
        }
        Ok(Self { info, subnet, recipe })
    }

    /// The engine that [`Self::choose`] would use, without storing anything. `None` if tasks would
    /// be processes.
    ///
    /// # Errors
    /// As for [`Self::choose`].
    pub(crate) async fn find_engine(
        config: &NodeConfig,
        has_joined: bool,
    ) -> Result<Option<RuntimeInfo>> {
        let stored = if has_joined { runtime_in(&config.data_dir) } else { None };
        match Self::recipe(config, &config.data_dir, stored.as_ref()).await? {
            Recipe::Process { .. } => Ok(None),
            docker @ Recipe::Docker { .. } => {
                docker.info().await.map(Some).map_err(|failure| docker.with_hint(failure))
            }
        }
    }

    async fn recipe(
        config: &NodeConfig,
        data_dir: &Path,
        stored: Option<&StoredRuntime>,
    ) -> Result<Recipe> {
        let docker = Recipe::Docker {
            endpoint: format!("unix://{}", config.docker_socket.display()),
            data_dir: data_dir.to_owned(),
        };
        let process = Recipe::Process { directory: tasks_dir(data_dir) };

        let previous = stored.map(|stored| stored.runtime.as_str());
        match (config.runtime, previous) {
            (RuntimeChoice::Docker, Some("process")) | (RuntimeChoice::Process, Some("docker")) => {
                let previous = previous.unwrap_or_default();
                let why = format!("--runtime: this node already runs its tasks with {previous}");
                Err(Error::new(Kind::Usage, why)
                    .hint("leave --runtime out, or start a new node with another --data-dir"))
            }
            (RuntimeChoice::Docker, _) | (RuntimeChoice::Auto, Some("docker")) => Ok(docker),
            (RuntimeChoice::Process, _) | (RuntimeChoice::Auto, Some(_)) => Ok(process),
            (RuntimeChoice::Auto, None) => match docker.info().await {
                Ok(_) => Ok(docker),
                // Don't fall back to processes if there's an unusable engine: its owner expects
                // containers.
                Err(failure) if failure.kind == Kind::Usage => Err(failure),
                Err(failure) => {
                    tracing::info!(why = %failure, "docker does not respond, running tasks as processes");
                    Ok(process)
                }
            },
        }
    }

    /// Whether tasks are containers, with a network and DNS settings of their own.
    pub(crate) fn has_containers(&self) -> bool {
        self.info.kind == RuntimeKind::Docker
    }

    /// The directory for tasks' secrets and configs. The engine mounts them into containers, and
    /// processes open them directly.
    pub(crate) fn files(&self, dir: &DataDir) -> PathBuf {
        match self.info.kind {
            RuntimeKind::Docker => dir.agent().join("files"),
            RuntimeKind::Process => tasks_dir(dir.path()).join("files"),
        }
    }

    /// Returns the function that the agent opens the runtime with. The agent retries it if the
    /// runtime doesn't respond.
    pub(crate) fn opener(&self) -> OpenRuntime {
        let recipe = self.recipe.clone();
        Box::new(move |scope| Box::pin(runtime::open(recipe.options(scope))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[tokio::test]
    async fn machine_that_failed_to_join_can_retry_with_another_runtime() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("data");
        let dir = DataDir::claim(&path).await.unwrap();
        dir.store_runtime(&StoredRuntime { runtime: "docker".to_owned(), subnet: None }).unwrap();
        let runtime = RuntimeChoice::Process;
        let config = NodeConfig { data_dir: path, runtime, ..NodeConfig::example() };
        let refused = NodeRuntime::choose(&config, &dir, true).await.err().unwrap();
        assert!(refused.message.contains("tasks with docker"), "{refused}");
        let chosen = NodeRuntime::choose(&config, &dir, false).await.unwrap();
        assert_eq!(chosen.info.kind, RuntimeKind::Process);
        assert_eq!(dir.stored_runtime().unwrap().unwrap().runtime, "process");
    }

    // Under systemd there's no `HOME`. A test can't change its own environment, so it re-executes
    // itself.
    #[test]
    fn the_credentials_of_docker_login_are_found_without_home() {
        if std::env::var_os("HOME").is_none() {
            let found = registry_config().expect("passwd has the home directory");
            assert!(found.is_absolute() && found.ends_with(".docker/config.json"), "{found:?}");
            return;
        }
        let name = "runtime::tests::the_credentials_of_docker_login_are_found_without_home";
        let mut itself = Command::new(std::env::current_exe().unwrap());
        let itself = itself.args(["--exact", name]).env_remove("HOME").env_remove("DOCKER_CONFIG");
        let ended = itself.output().unwrap();
        let said = String::from_utf8_lossy(&ended.stdout);
        assert!(ended.status.success() && said.contains("1 passed"), "{said}");
    }
}
