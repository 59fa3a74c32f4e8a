//! A wrapper that times every runtime call, so that all runtimes are instrumented the same way.

use crate::metrics::warren_runtime_call_seconds;
use crate::runtime::{
    BoxStream, Container, ContainerKey, ContainerRuntime, ContainerSpec, ExecSession, ExecSpec,
    Fingerprint, LogLine, LogOptions, Login, NetworkSpec, Pause, PullProgress, RuntimeError,
    RuntimeInfo, RuntimeKind, Stats, TtySize, Writer,
};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use warren_core::objects::directory::{Exchange, ExchangeOrder, Exchanged, PathFacts};
use warren_core::objects::restic::{ResticOrder, ResticReport};
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::smoke::Sockets;
use warren_core::spec::{Image, Mount, PinnedImage, PullPolicy, Signal, VolumeName};

/// A runtime whose calls are measured. For a stream, only the call that opens it is measured.
pub(crate) struct Instrumented<R> {
    pub(crate) kind: RuntimeKind,
    pub(crate) inner: R,
}

impl<R> Instrumented<R> {
    async fn measure<T>(
        &self,
        call: &'static str,
        work: impl Future<Output = Result<T, RuntimeError>>,
    ) -> Result<T, RuntimeError> {
        let begin = Instant::now();
        let outcome = work.await;
        let result = outcome.as_ref().map_or_else(RuntimeError::kind, |_| "ok");
        let runtime = self.kind.to_string();
        warren_runtime_call_seconds(runtime, call, result).record(begin.elapsed());
        if let Err(error) = &outcome {
            tracing::debug!(call, %error, "runtime call failed");
        }
        outcome
    }
}

/// Implements the trait by delegating each method to the inner runtime and timing it under its
/// name.
macro_rules! measured {
    ($($call:ident($($argument:ident: $type:ty),*) -> $output:ty;)+) => {
        #[async_trait]
        impl<R: ContainerRuntime> ContainerRuntime for Instrumented<R> {
            $(
                async fn $call(&self, $($argument: $type),*) -> Result<$output, RuntimeError> {
                    self.measure(stringify!($call), self.inner.$call($($argument),*)).await
                }
            )+
        }
    };
}

measured! {
    info() -> RuntimeInfo;
    prepare_network(spec: &NetworkSpec) -> ();
    resolve(image: &Image, pull: PullPolicy) -> PinnedImage;
    find_rebuilt(name: &Image, running: &PinnedImage, pull: PullPolicy) -> Option<PinnedImage>;
    pull(image: &PinnedImage, name: &Image, progress: &watch::Sender<PullProgress>) -> ();
    with_login(login: Login) -> Option<std::sync::Arc<dyn ContainerRuntime>>;
    check_login(login: &Login) -> ();
    pull_from(
        source: std::sync::Arc<dyn crate::runtime::BlobSource>, image: &PinnedImage, name: &Image,
        progress: &watch::Sender<PullProgress>
    ) -> ();
    platforms(image: &PinnedImage, name: &Image) -> Vec<String>;
    image_config(image: &PinnedImage, name: &Image) -> String;
    find_volumes(volumes: &[VolumeName]) -> Vec<String>;
    find_project(project: &str) -> Vec<String>;
    find_path_writers(path: &str) -> Vec<String>;
    start_attached(container: &ContainerKey, tty: Option<TtySize>, stdin: bool) -> ExecSession;
    create(spec: &ContainerSpec) -> ContainerKey;
    start(container: &ContainerKey) -> ();
    stop(container: &ContainerKey, signal: Option<Signal>, timeout: Duration) -> ();
    kill(container: &ContainerKey) -> ();
    remove(container: &ContainerKey) -> ();
    list() -> Vec<Container>;
    inspect(container: &ContainerKey) -> Container;
    logs(container: &ContainerKey, options: LogOptions) -> BoxStream<LogLine>;
    exec(container: &ContainerKey, spec: ExecSpec) -> ExecSession;
    stats(container: &ContainerKey) -> Stats;
    processes(container: &ContainerKey) -> Vec<u32>;
    sockets(container: &ContainerKey) -> Option<Sockets>;
    scan_mounts(container: &ContainerKey) -> Fingerprint;
    events() -> BoxStream<()>;
    pin(image: &PinnedImage, name: &Image) -> ();
    cleanup(keep: &[PinnedImage]) -> Vec<PinnedImage>;
    unpin() -> ();
    remove_volume(name: &EngineVolume) -> ();
    measure_volume(name: &EngineVolume) -> Option<VolumeSize>;
    locate_data(source: &DataSource) -> PathBuf;
    inspect_path(path: &str) -> PathFacts;
    resolve_paths(paths: &BTreeSet<String>) -> BTreeMap<String, String>;
    check_paths_exist(mounts: &[Mount], existing: &[VolumeName]) -> ();
    locate_disk(path: Option<&str>) -> PathBuf;
    check_unused(path: &str) -> ();
    check_exchange(exchange: &Exchange) -> ();
    exchange(order: &ExchangeOrder) -> Exchanged;
    create_volume(volume: &EngineVolume) -> PathBuf;
    writers(source: &DataSource) -> Vec<Writer>;
    pause(containers: &[ContainerKey], limit: Duration) -> Box<dyn Pause>;
    resume_all() -> ();
    mark_outdated(volume: &EngineVolume) -> ();
    restic(order: &ResticOrder, progress: &watch::Sender<u64>) -> ResticReport;
    remove_networks() -> ();
}
