//! Runs tasks on this machine.
//!
//! The agent uses Docker and plain processes through [`ContainerRuntime`]. Implementations keep no
//! state of their own, but read what's running from the runtime ([`ContainerRuntime::list`]), so a
//! restarted agent finds its tasks by their [`Labels`].

mod container;
#[cfg(any(test, feature = "testing"))]
pub mod contract;
mod data;
pub mod docker;
mod error;
mod image;
mod info;
mod instrumented;
mod labels;
pub mod process;
mod sockets;
mod stream;

pub use container::{Container, ContainerSpec, Dns, FileSet, Stats, unix_nanos};
pub use data::{Pause, Writer};
pub use error::RuntimeError;
pub use image::{BlobSource, BlobStream, Login, PullProgress};
pub use info::{NetworkSpec, RuntimeInfo, RuntimeKind};
pub use labels::{InvalidLabels, Labels, Scope, label};
pub use stream::{
    BoxStream, ExecControl, ExecSession, ExecSpec, LOG_LINE_BYTES_MAX, LogLine, LogOptions,
    OutputChunk, OutputStream, TtySize,
};
// Core makes decisions based on container states, so it defines them.
pub use warren_core::converge::{ContainerKey, ContainerState, Exit, Fingerprint, Interruption};

use self::docker::{Docker, DockerOptions};
use self::instrumented::Instrumented;
use self::process::{Process, ProcessOptions};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use warren_core::objects::directory::{Exchange, ExchangeOrder, Exchanged, PathFacts};
use warren_core::objects::restic::{ResticOrder, ResticReport};
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::smoke::Sockets;
use warren_core::spec::{Image, Mount, PinnedImage, PullPolicy, Signal, VolumeName};

/// Which runtime to open, and how.
#[derive(Clone, Debug)]
pub enum Options {
    /// A Docker engine.
    Docker(DockerOptions),
    /// Plain processes on this machine.
    Process(ProcessOptions),
}

/// Opens a runtime and measures its calls.
///
/// # Errors
/// [`RuntimeError::Unavailable`] if the runtime doesn't respond, [`RuntimeError::Refused`] if it
/// lacks something that Warren needs.
pub async fn open(options: Options) -> Result<Arc<dyn ContainerRuntime>, RuntimeError> {
    match options {
        Options::Docker(options) => {
            let inner = Docker::open(options).await?;
            Ok(Arc::new(Instrumented { kind: RuntimeKind::Docker, inner }))
        }
        Options::Process(options) => {
            let inner = Process::open(options).await?;
            Ok(Arc::new(Instrumented { kind: RuntimeKind::Process, inner }))
        }
    }
}

/// A container runtime. Each call is a single attempt with a timeout, and is safe to retry.
#[async_trait]
pub trait ContainerRuntime: Send + Sync {
    /// The runtime's version and the machine's resources.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] while the runtime isn't responding.
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError>;

    /// Creates the network that tasks get their addresses from, if it does not exist yet.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if something else uses the subnet, or if Warren's network of that
    /// name has another subnet.
    async fn prepare_network(&self, spec: &NetworkSpec) -> Result<(), RuntimeError>;

    /// Resolves an image name to its current digest: `name@sha256:…` if a registry knows it,
    /// `sha256:…` if only this machine does. It may query a registry, but it downloads nothing.
    ///
    /// # Errors
    /// [`RuntimeError::ImageMissing`] if neither this machine nor a registry has the image,
    /// [`RuntimeError::Refused`] if the registry rejects the credentials.
    async fn resolve(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, RuntimeError>;

    /// The image that was built or loaded here under `name` since that resolved to `running`, if
    /// there is one. A pull doesn't count, and an unreachable registry is no error.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if this machine has no image of that name.
    async fn find_rebuilt(
        &self,
        name: &Image,
        _running: &PinnedImage,
        _pull: PullPolicy,
    ) -> Result<Option<PinnedImage>, RuntimeError> {
        Err(RuntimeError::NotFound { what: format!("image {name}") })
    }

    /// Pulls `image` if this machine does not have it, and reports to `progress`. `name` is the
    /// name that `image` was resolved from. A runtime without registries checks whether `name`
    /// still has the same content on this machine.
    ///
    /// # Errors
    /// [`RuntimeError::ImageMissing`] if the image with this digest does not exist, or no longer
    /// does.
    async fn pull(
        &self,
        image: &PinnedImage,
        name: &Image,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError>;

    /// Like [`pull`](Self::pull), for an image that was pushed to the cluster.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] if `source` fails, [`RuntimeError::Refused`] if the runtime
    /// has no images.
    async fn pull_from(
        &self,
        _source: Arc<dyn BlobSource>,
        _image: &PinnedImage,
        name: &Image,
        _progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        let why = "this runtime can't run images".to_owned();
        Err(RuntimeError::Refused { what: name.to_string(), why })
    }

    /// A JSON object with the `Volumes` and the `Healthcheck` of an image that this machine has.
    ///
    /// # Errors
    /// [`RuntimeError::ImageMissing`] before a [`pull`](Self::pull).
    async fn image_config(&self, _: &PinnedImage, _name: &Image) -> Result<String, RuntimeError> {
        Ok("{}".to_owned())
    }

    /// The platforms of an image, such as `linux/amd64`, without pulling it. Empty if the runtime
    /// can't tell.
    ///
    /// # Errors
    /// Neither this machine nor the image's registry has it.
    async fn platforms(&self, _: &PinnedImage, _name: &Image) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    /// The names of those `volumes` that exist.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] while the runtime isn't responding.
    async fn find_volumes(&self, _volumes: &[VolumeName]) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    /// The names of a compose project's containers that write to a mount.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] while the runtime isn't responding.
    async fn find_project(&self, _project: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    /// The running containers that write to the file or directory at `path`, even if that has been
    /// renamed since they have mounted it. For a task, it's the name of its service, and otherwise
    /// a slash and the container's name.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] while the runtime isn't responding.
    async fn find_path_writers(&self, _path: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    /// Returns a handle to the same runtime that uses `login` to resolve and pull. `None` if it has
    /// no registries.
    ///
    /// # Errors
    /// None so far.
    async fn with_login(
        &self,
        _: Login,
    ) -> Result<Option<Arc<dyn ContainerRuntime>>, RuntimeError> {
        Ok(None)
    }

    /// Asks the registry whether it accepts `login`, without storing it.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] if it doesn't, [`RuntimeError::Unavailable`] if it's unreachable.
    async fn check_login(&self, login: &Login) -> Result<(), RuntimeError> {
        let why = "this runtime has no registries".to_owned();
        Err(RuntimeError::Refused { what: login.host.clone(), why })
    }

    /// Creates the container of a task without starting it. If the task already has a container,
    /// returns that one unchanged.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if something else has the container's name,
    /// [`RuntimeError::ImageMissing`] before a [`pull`](Self::pull),
    /// [`RuntimeError::VolumeMissing`] if a volume with data is gone, [`RuntimeError::Refused`] if
    /// the runtime does not support what the task needs.
    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerKey, RuntimeError>;

    /// Starts a container that was created or has exited. Does nothing if it is running.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if its address or a host port is in use,
    /// [`RuntimeError::Refused`] if its command cannot be run. With an init process, the container
    /// exits with 127 instead.
    async fn start(&self, container: &ContainerKey) -> Result<(), RuntimeError>;

    /// Starts a container that was created, connected to its input and output from the first byte.
    /// `tty` and `stdin` must match its template.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    async fn start_attached(
        &self,
        container: &ContainerKey,
        _tty: Option<TtySize>,
        _stdin: bool,
    ) -> Result<ExecSession, RuntimeError> {
        let why = "this runtime can't attach to a task".to_owned();
        Err(RuntimeError::Refused { what: format!("container {container}"), why })
    }

    /// Stops a container: sends `signal`, or else its image's, and SIGKILL if it still runs after
    /// `timeout`. Returns when the container has exited. Does nothing if it is not running.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if there is no such container.
    async fn stop(
        &self,
        container: &ContainerKey,
        signal: Option<Signal>,
        timeout: Duration,
    ) -> Result<(), RuntimeError>;

    /// Sends SIGKILL and returns when the container has exited.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if there is no such container.
    async fn kill(&self, container: &ContainerKey) -> Result<(), RuntimeError>;

    /// Deletes a container with its logs and files, and kills it first if it is running. Volumes
    /// stay. Does nothing if there is no such container.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn remove(&self, container: &ContainerKey) -> Result<(), RuntimeError>;

    /// All containers of this runtime's [`Scope`], running or not, in the order of task IDs.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`]. This does not mean that nothing runs.
    async fn list(&self) -> Result<Vec<Container>, RuntimeError>;

    /// The current state of one container.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if there is no such container.
    async fn inspect(&self, container: &ContainerKey) -> Result<Container, RuntimeError>;

    /// The container's output, oldest line first. With `follow`, the stream ends when the container
    /// exits. Otherwise, it ends after the existing output.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if there is no such container.
    async fn logs(
        &self,
        container: &ContainerKey,
        options: LogOptions,
    ) -> Result<BoxStream<LogLine>, RuntimeError>;

    /// Runs a command inside a running container.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if the container is not running, [`RuntimeError::Refused`] if the
    /// command cannot be run.
    async fn exec(
        &self,
        container: &ContainerKey,
        spec: ExecSpec,
    ) -> Result<ExecSession, RuntimeError>;

    /// The resource usage of a running container.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if the container is not running.
    async fn stats(&self, container: &ContainerKey) -> Result<Stats, RuntimeError>;

    /// The host PIDs of a running container's processes.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if the container is not running, [`RuntimeError::Refused`] if its
    /// processes run on another machine.
    async fn processes(&self, container: &ContainerKey) -> Result<Vec<u32>, RuntimeError>;

    /// The TCP ports that a running container listens on, without connecting to any. `None` if this
    /// machine's kernel doesn't know them.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if the container is not running.
    async fn sockets(&self, _: &ContainerKey) -> Result<Option<Sockets>, RuntimeError> {
        Ok(None)
    }

    /// Fingerprints the files in a container's writable mounts, running or not. This takes seconds
    /// at most.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] if they aren't on this machine, can't be read, or are too many.
    async fn scan_mounts(&self, container: &ContainerKey) -> Result<Fingerprint, RuntimeError> {
        let why = "this runtime has no mounts".to_owned();
        Err(RuntimeError::Refused { what: format!("container {container}"), why })
    }

    /// Hints that containers of this [`Scope`] have started or exited, so that the caller can call
    /// [`list`](Self::list). Hints can get lost and the stream can end.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`].
    async fn events(&self) -> Result<BoxStream<()>, RuntimeError>;

    /// Protects `image` from the runtime's own cleanup. `name` is the name that it was resolved
    /// from.
    ///
    /// # Errors
    /// [`RuntimeError::ImageMissing`] if the image is not on this machine.
    async fn pin(&self, image: &PinnedImage, name: &Image) -> Result<(), RuntimeError>;

    /// Removes every pin that is not in `keep`, and deletes unused images that Warren itself
    /// pulled. Users' own images stay. Returns the deleted images.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn cleanup(&self, keep: &[PinnedImage]) -> Result<Vec<PinnedImage>, RuntimeError>;

    /// Removes every pin, but no image. If a pin is the only name of an image, it stays: the image
    /// would be deleted with it.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn unpin(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Deletes a volume with its data, and any exited containers that mounted it. Does nothing if
    /// there is no such volume, or if the data is or was at a user's own path.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if a running container uses it, [`RuntimeError::Refused`] if it
    /// was neither created for services nor adopted.
    async fn remove_volume(&self, _name: &EngineVolume) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Measures a volume's disk usage. This takes a few seconds at most, and only reads one volume
    /// at a time. Returns `None` if the size is unknown, for example because the data is on another
    /// machine.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn measure_volume(
        &self,
        _name: &EngineVolume,
    ) -> Result<Option<VolumeSize>, RuntimeError> {
        Ok(None)
    }

    /// The directory on this machine that holds some data.
    ///
    /// # Errors
    /// [`RuntimeError::NotFound`] if it doesn't exist, [`RuntimeError::Refused`] if it isn't a
    /// plain directory here.
    async fn locate_data(&self, _: &DataSource) -> Result<PathBuf, RuntimeError> {
        Err(data::unsupported())
    }

    /// What is at a path of this machine. This measures it, and so takes a few seconds at most.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] if it can't be looked up.
    async fn inspect_path(&self, _path: &str) -> Result<PathFacts, RuntimeError> {
        Ok(PathFacts::NotData)
    }

    /// Maps each path to its canonical path. One with a link that Warren doesn't follow maps to
    /// itself.
    ///
    /// # Errors
    /// The runtime is unavailable.
    async fn resolve_paths(
        &self,
        _paths: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, String>, RuntimeError> {
        Ok(BTreeMap::new())
    }

    /// Checks that the paths of the `existing` volumes among `mounts` are still there, on disks
    /// that are mounted, before a container is started again. [`create`](Self::create) does that by
    /// itself.
    ///
    /// # Errors
    /// [`RuntimeError::VolumeMissing`] if one isn't.
    async fn check_paths_exist(
        &self,
        _mounts: &[Mount],
        _existing: &[VolumeName],
    ) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// An existing directory on the disk that would get the data for a path, or else for a new
    /// volume.
    ///
    /// # Errors
    /// As for [`locate_data`](Self::locate_data).
    async fn locate_disk(&self, _path: Option<&str>) -> Result<PathBuf, RuntimeError> {
        Err(data::unsupported())
    }

    /// Checks that no other process has a path mounted, or a file in it open.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] with that process.
    async fn check_unused(&self, _path: &str) -> Result<(), RuntimeError> {
        Err(data::unsupported())
    }

    /// Checks that a path could be exchanged once its tasks have stopped.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] with the reason.
    async fn check_exchange(&self, _: &Exchange) -> Result<(), RuntimeError> {
        Err(data::unsupported())
    }

    /// Puts staged copies at their paths. Repeating an order gives the same result.
    ///
    /// # Errors
    /// After any, the order may be half done, and has to be repeated.
    async fn exchange(&self, _: &ExchangeOrder) -> Result<Exchanged, RuntimeError> {
        Ok(Exchanged::Refused(data::unsupported().to_string()))
    }

    /// Creates a volume if it's missing, and returns its directory.
    ///
    /// # Errors
    /// As for [`locate_data`](Self::locate_data).
    async fn create_volume(&self, _: &EngineVolume) -> Result<PathBuf, RuntimeError> {
        Err(data::unsupported())
    }

    /// The containers that have ever started with a writable mount of some data, including those
    /// that aren't tasks.
    ///
    /// # Errors
    /// As for [`locate_data`](Self::locate_data).
    async fn writers(&self, _: &DataSource) -> Result<Vec<Writer>, RuntimeError> {
        Err(data::unsupported())
    }

    /// Makes [`start`](Self::start) treat a copy as missing from now on. It can still be read and
    /// deleted.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn mark_outdated(&self, _: &EngineVolume) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Pauses running containers for at most `limit`.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if one can't be paused. The others are resumed then.
    async fn pause(
        &self,
        _: &[ContainerKey],
        _limit: Duration,
    ) -> Result<Box<dyn Pause>, RuntimeError> {
        Err(data::unsupported())
    }

    /// Resumes all paused containers of this [`Scope`].
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] or [`RuntimeError::Timeout`].
    async fn resume_all(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Runs restic, and reports how many bytes it has read or written. Dropping the future stops
    /// it.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] if the bucket is unreachable, the key is wrong, or restic fails
    /// otherwise.
    async fn restic(
        &self,
        _: &ResticOrder,
        _progress: &watch::Sender<u64>,
    ) -> Result<ResticReport, RuntimeError> {
        Err(data::unsupported())
    }

    /// Deletes the networks of this [`Scope`]. Does nothing if there are none.
    ///
    /// # Errors
    /// [`RuntimeError::Conflict`] if a container that is not Warren's is still connected to one.
    async fn remove_networks(&self) -> Result<(), RuntimeError> {
        Ok(())
    }
}
