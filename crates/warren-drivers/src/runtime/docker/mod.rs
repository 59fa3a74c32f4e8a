//! Runs tasks as containers on a Docker engine, version 20.10 (API 1.41) or newer.
//!
//! Warren keeps no state about the engine. It identifies its own containers, networks and images by
//! their labels and tags on every call.

mod auth;
mod cgroup;
mod client;
mod container;
mod data;
mod exec;
mod health;
mod image;
mod interruptions;
mod loopback;
mod mounts;
mod network;
mod options;
mod path_writers;
mod paths;
mod pause;
mod platforms;
mod progress;
mod read;
mod rebuilt;
mod restic;
mod store;
mod stream;
mod support;
mod volume;

pub use pause::{PAUSE_COMMAND, hold_paused};

use self::client::Client;
use self::interruptions::Interruptions;
use crate::host_paths::{Host, Intent, nearest_existing};
use crate::runtime::instrumented::Instrumented;
use crate::runtime::{
    BoxStream, Container, ContainerKey, ContainerRuntime, ContainerSpec, ExecSession, ExecSpec,
    Fingerprint, LogLine, LogOptions, Login, NetworkSpec, Pause, PullProgress, RuntimeError,
    RuntimeInfo, RuntimeKind, Scope, Stats, TtySize, Writer,
};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use warren_core::objects::directory::{Exchange, ExchangeOrder, Exchanged, PathFacts};
use warren_core::objects::restic::{ResticOrder, ResticReport};
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::{EngineVolume, Storage};
use warren_core::smoke::Sockets;
use warren_core::spec::{Image, Mount, PinnedImage, PullPolicy, Signal, VolumeName};
use warren_core::units::Bytes;

/// Options for the Docker runtime.
#[derive(Clone, Debug)]
pub struct DockerOptions {
    /// The engine's address: `unix:///var/run/docker.sock` or `tcp://HOST:PORT` (without TLS).
    pub endpoint: String,
    /// The cluster and node whose containers this runtime manages.
    pub scope: Scope,
    /// A Docker `config.json` with registry credentials. Warren reads only its `auths` and does not
    /// run credential helpers.
    pub registry_config: Option<PathBuf>,
    /// A login that takes precedence over `registry_config`.
    pub login: Option<Login>,
    /// Maximum log size per container. The log is rotated across three files, oldest deleted first.
    pub log_bytes_max: Bytes,
    /// The node's data directory, which no volume may stand for. Without one, paths can't be
    /// exchanged.
    pub data_dir: Option<PathBuf>,
}

impl DockerOptions {
    /// The default options: the engine's usual socket, no credentials, and 30 MiB of log for each
    /// container.
    #[must_use]
    pub fn new(scope: Scope) -> Self {
        Self {
            endpoint: "unix:///var/run/docker.sock".to_owned(),
            scope,
            registry_config: None,
            login: None,
            log_bytes_max: Bytes::from_mib(30),
            data_dir: None,
        }
    }
}

/// A Docker engine.
#[derive(Clone, Debug)]
pub struct Docker {
    client: Client,
    options: DockerOptions,
    /// Held while a volume is measured, so that a hung disk only blocks a single thread.
    measuring: Arc<Semaphore>,
    interruptions: Arc<Interruptions>,
}

impl Docker {
    /// Connects to the engine and negotiates the API version.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] if no engine responds, [`RuntimeError::Refused`] if it is too
    /// old.
    pub async fn open(options: DockerOptions) -> Result<Self, RuntimeError> {
        let client = Client::connect(&options.endpoint).await?;
        Ok(Self {
            client,
            options,
            measuring: Arc::new(Semaphore::new(1)),
            interruptions: Arc::default(),
        })
    }

    /// Refuses a remote engine, whose paths would name other data on this machine.
    fn check_local(&self) -> Result<(), RuntimeError> {
        if self.options.endpoint.starts_with("unix://") {
            Ok(())
        } else {
            Err(super::data::unsupported())
        }
    }
}

#[async_trait]
impl ContainerRuntime for Docker {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        self.client.info().await
    }

    async fn prepare_network(&self, spec: &NetworkSpec) -> Result<(), RuntimeError> {
        network::prepare(&self.client, &self.options.scope, spec).await
    }

    async fn resolve(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, RuntimeError> {
        image::resolve(&self.client, &self.options, image, pull).await
    }

    async fn find_rebuilt(
        &self,
        name: &Image,
        running: &PinnedImage,
        pull: PullPolicy,
    ) -> Result<Option<PinnedImage>, RuntimeError> {
        rebuilt::find_rebuilt(&self.client, &self.options, name, running, pull).await
    }

    async fn pull(
        &self,
        image: &PinnedImage,
        name: &Image,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        image::pull(&self.client, &self.options, image, name, progress).await
    }

    async fn pull_from(
        &self,
        source: Arc<dyn crate::runtime::BlobSource>,
        image: &PinnedImage,
        name: &Image,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        loopback::pull(&self.client, &self.options.scope, source, image, name, progress).await
    }

    async fn image_config(
        &self,
        image: &PinnedImage,
        name: &Image,
    ) -> Result<String, RuntimeError> {
        let found = image::locate(&self.client, &self.options.scope, image, name).await?;
        let config = found.ok_or_else(|| image::missing_locally(image))?.config.unwrap_or_default();
        let config = serde_json::to_value(config).unwrap_or_default();
        Ok(serde_json::json!({ "Volumes": config["Volumes"], "Healthcheck": config["Healthcheck"] }).to_string())
    }

    async fn platforms(
        &self,
        image: &PinnedImage,
        name: &Image,
    ) -> Result<Vec<String>, RuntimeError> {
        platforms::platforms(&self.client, &self.options, image, name).await
    }

    async fn find_volumes(&self, volumes: &[VolumeName]) -> Result<Vec<String>, RuntimeError> {
        volume::find_volumes(&self.client, volumes).await
    }

    async fn find_project(&self, project: &str) -> Result<Vec<String>, RuntimeError> {
        volume::find_project(&self.client, project).await
    }

    async fn find_path_writers(&self, path: &str) -> Result<Vec<String>, RuntimeError> {
        path_writers::find(&self.client, path).await
    }

    async fn with_login(
        &self,
        login: Login,
    ) -> Result<Option<Arc<dyn ContainerRuntime>>, RuntimeError> {
        let mut inner = self.clone();
        inner.options.login = Some(login);
        Ok(Some(Arc::new(Instrumented { kind: RuntimeKind::Docker, inner })))
    }

    async fn check_login(&self, login: &Login) -> Result<(), RuntimeError> {
        auth::check(&self.client, &self.options.endpoint, login).await
    }

    async fn start_attached(
        &self,
        container: &ContainerKey,
        tty: Option<TtySize>,
        stdin: bool,
    ) -> Result<ExecSession, RuntimeError> {
        data::check_current(&self.client, &self.options.scope, container).await?;
        exec::start_attached(&self.client, container, tty, stdin).await
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerKey, RuntimeError> {
        container::create(&self.client, &self.options, spec).await
    }

    async fn start(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        data::check_current(&self.client, &self.options.scope, container).await?;
        container::start(&self.client, container).await
    }

    async fn stop(
        &self,
        container: &ContainerKey,
        signal: Option<Signal>,
        timeout: Duration,
    ) -> Result<(), RuntimeError> {
        container::stop(&self.client, container, signal, timeout).await
    }

    async fn kill(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        container::kill(&self.client, container).await
    }

    async fn remove(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        container::remove(&self.client, container).await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        let mut containers = read::list(&self.client, &self.options.scope).await?;
        self.interruptions.retain(&containers).await;
        self.interruptions.mark(&self.client, &mut containers).await?;
        Ok(containers)
    }

    async fn inspect(&self, container: &ContainerKey) -> Result<Container, RuntimeError> {
        let mut container = read::inspect(&self.client, container).await?;
        self.interruptions.mark(&self.client, std::slice::from_mut(&mut container)).await?;
        Ok(container)
    }

    async fn logs(
        &self,
        container: &ContainerKey,
        options: LogOptions,
    ) -> Result<BoxStream<LogLine>, RuntimeError> {
        stream::logs(&self.client, container, &options).await
    }

    async fn exec(
        &self,
        container: &ContainerKey,
        spec: ExecSpec,
    ) -> Result<ExecSession, RuntimeError> {
        exec::exec(&self.client, container, spec).await
    }

    async fn stats(&self, container: &ContainerKey) -> Result<Stats, RuntimeError> {
        read::stats(&self.client, container).await
    }

    async fn processes(&self, container: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
        read::processes(&self.client, container).await
    }

    async fn sockets(&self, container: &ContainerKey) -> Result<Option<Sockets>, RuntimeError> {
        read::sockets(&self.client, container).await
    }

    async fn scan_mounts(&self, container: &ContainerKey) -> Result<Fingerprint, RuntimeError> {
        if !self.options.endpoint.starts_with("unix://") {
            let why = "its mounts are not on this machine".to_owned();
            return Err(RuntimeError::Refused { what: format!("container {container}"), why });
        }
        volume::scan_mounts(&self.client, container).await
    }

    async fn events(&self) -> Result<BoxStream<()>, RuntimeError> {
        Ok(stream::events(&self.client, &self.options.scope))
    }

    async fn pin(&self, image: &PinnedImage, name: &Image) -> Result<(), RuntimeError> {
        image::pin(&self.client, &self.options.scope, image, name).await
    }

    async fn cleanup(&self, keep: &[PinnedImage]) -> Result<Vec<PinnedImage>, RuntimeError> {
        image::cleanup(&self.client, &self.options.scope, keep).await
    }

    async fn unpin(&self) -> Result<(), RuntimeError> {
        image::unpin(&self.client, &self.options.scope).await
    }

    async fn remove_volume(&self, name: &EngineVolume) -> Result<(), RuntimeError> {
        match name.storage {
            Storage::Directory(_) => Ok(()),
            Storage::Staged(..) => data::discard_staged(&self.client, &self.options, name).await,
            _ => volume::remove(&self.client, &self.options.scope, name).await,
        }
    }

    async fn measure_volume(
        &self,
        name: &EngineVolume,
    ) -> Result<Option<VolumeSize>, RuntimeError> {
        // A remote engine's data isn't on this machine.
        if !self.options.endpoint.starts_with("unix://") {
            return Ok(None);
        }
        let Some(path) = name.storage.path() else {
            return volume::measure(&self.client, &self.measuring, name).await;
        };

        let PathFacts::Local(size) = self.inspect_path(path).await? else { return Ok(None) };
        Ok(size)
    }

    async fn inspect_path(&self, path: &str) -> Result<PathFacts, RuntimeError> {
        self.check_local()?;
        let permit = Arc::clone(&self.measuring).acquire_owned().await;
        let inspect = move |host: &Host, path: &str| {
            // The thread keeps running if the caller is canceled, and holds the permit until it's
            // done.
            let _permit = permit;
            host.inspect(path, volume::LIMITS)
        };
        paths::on_host(&self.client, &self.options, path, inspect).await
    }

    async fn resolve_paths(
        &self,
        paths: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, String>, RuntimeError> {
        self.check_local()?;
        let paths = paths.clone();
        let resolve = move |host: &Host, _: &str| Ok(host.resolve_all(paths));
        paths::on_host(&self.client, &self.options, "the mounted paths", resolve).await
    }

    async fn check_paths_exist(
        &self,
        mounts: &[Mount],
        existing: &[VolumeName],
    ) -> Result<(), RuntimeError> {
        paths::check_existing(&self.options, mounts, existing).await
    }

    async fn locate_disk(&self, path: Option<&str>) -> Result<PathBuf, RuntimeError> {
        self.check_local()?;
        let Some(path) = path else { return paths::engine_root(&self.client).await };

        let locate = |host: &Host, path: &str| {
            let resolved = host.resolve(path, Intent::Read)?;
            Ok(nearest_existing(resolved.parent().unwrap_or(&resolved))?.to_owned())
        };
        paths::on_host(&self.client, &self.options, path, locate).await
    }

    async fn check_unused(&self, path: &str) -> Result<(), RuntimeError> {
        paths::on_host(&self.client, &self.options, path, Host::check_unused).await
    }

    async fn check_exchange(&self, exchange: &Exchange) -> Result<(), RuntimeError> {
        self.check_local()?;
        let owned = exchange.clone();
        let check = move |host: &Host, _: &str| host.check_exchange(&owned);
        paths::on_host(&self.client, &self.options, &exchange.path, check).await
    }

    async fn exchange(&self, order: &ExchangeOrder) -> Result<Exchanged, RuntimeError> {
        paths::exchange(&self.client, &self.options, order).await
    }

    async fn locate_data(&self, source: &DataSource) -> Result<PathBuf, RuntimeError> {
        self.check_local()?;
        data::locate(&self.client, &self.options, source).await
    }

    async fn create_volume(&self, volume: &EngineVolume) -> Result<PathBuf, RuntimeError> {
        self.check_local()?;
        data::create(&self.client, &self.options, volume).await
    }

    async fn mark_outdated(&self, volume: &EngineVolume) -> Result<(), RuntimeError> {
        self.check_local()?;
        data::mark_outdated(&self.client, &self.options, volume).await
    }

    async fn writers(&self, source: &DataSource) -> Result<Vec<Writer>, RuntimeError> {
        data::writers(&self.client, &self.options, source).await
    }

    async fn pause(
        &self,
        containers: &[ContainerKey],
        limit: Duration,
    ) -> Result<Box<dyn Pause>, RuntimeError> {
        pause::start(&self.options.endpoint, containers, limit).await
    }

    async fn resume_all(&self) -> Result<(), RuntimeError> {
        pause::resume_all(&self.client, &self.options.scope).await
    }

    async fn restic(
        &self,
        order: &ResticOrder,
        progress: &watch::Sender<u64>,
    ) -> Result<ResticReport, RuntimeError> {
        self.check_local()?;
        image::ensure(&self.client, &self.options, order.image.as_str()).await?;
        Box::pin(restic::run(&self.client, &self.options, order, progress)).await
    }

    async fn remove_networks(&self) -> Result<(), RuntimeError> {
        network::remove(&self.client, &self.options.scope).await
    }
}
