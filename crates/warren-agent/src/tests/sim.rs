//! An in-memory container runtime with fault injection.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::{broadcast, watch};
use warren_core::id::TaskId;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Signal, VolumeName};
use warren_core::units::{Bytes as Size, MilliCpu};
use warren_drivers::runtime::*;

/// The runtime. Clones share their state, and its containers outlive every agent.
#[derive(Clone)]
pub(crate) struct Sim {
    world: Arc<Mutex<World>>,
    events: broadcast::Sender<()>,
    /// Incremented on every change, so that tests can wait for one.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
pub(crate) struct World {
    pub(crate) containers: BTreeMap<String, SimContainer>,
    /// The engine is unreachable.
    pub(crate) down: bool,
    /// The error that `create` returns.
    pub(crate) create_error: Option<RuntimeError>,
    /// A started container exits immediately with this code.
    pub(crate) crash_at_start: Option<i32>,
    /// A pull hangs until it's canceled.
    pub(crate) pull_hangs: bool,
    /// Tasks whose `check` command fails.
    pub(crate) failing: BTreeSet<TaskId>,
    pub(crate) starts: BTreeMap<TaskId, u32>,
    pub(crate) networks: u32,
    pub(crate) pulls_canceled: u32,
    pub(crate) cleaned: Vec<Vec<PinnedImage>>,
    pub(crate) volumes: BTreeSet<VolumeName>,
    pub(crate) volumes_removed: Vec<VolumeName>,
    /// The number of running commands.
    pub(crate) commands: u32,
    tick: u64,
}

#[derive(Clone)]
pub(crate) struct SimContainer {
    pub(crate) listed: Container,
    spec: ContainerSpec,
    pub(crate) lines: Vec<LogLine>,
}

struct CancelGuard(Arc<Mutex<World>>);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.lock().unwrap().pulls_canceled += 1;
    }
}

impl Sim {
    pub(crate) fn new() -> Self {
        let (events, _) = broadcast::channel(64);
        let (changed, _) = watch::channel(0);
        Self { world: Arc::default(), events, changed }
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    pub(crate) fn opener(&self) -> crate::OpenRuntime {
        let sim = self.clone();
        Box::new(move |_scope| {
            let runtime: Arc<dyn ContainerRuntime> = Arc::new(sim.clone());
            Box::pin(async { Ok(runtime) })
        })
    }

    /// Changes the world and wakes all waiters.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        let changed = change(&mut self.world());
        self.changed.send_modify(|n| *n += 1);
        changed
    }

    /// Waits until `condition` holds.
    pub(crate) async fn until(&self, what: &str, condition: impl Fn(&World) -> bool) {
        let mut changed = self.changed.subscribe();
        let wait = async {
            while !condition(&self.world()) {
                changed.changed().await.unwrap();
            }
        };
        super::within(what, wait).await;
    }

    /// The spec that a task's container was created from.
    pub(crate) fn spec(&self, task: u64) -> ContainerSpec {
        let world = self.world();
        let found = world.containers.values().find(|c| c.listed.labels.task.0 == task);
        found.unwrap().spec.clone()
    }

    pub(crate) fn running(&self) -> BTreeSet<u64> {
        let world = self.world();
        let running = world.containers.values().filter(|c| is_running(&c.listed));
        running.map(|container| container.listed.labels.task.0).collect()
    }

    /// Makes a task exit, with or without an event. Code 137 means an OOM kill.
    pub(crate) fn crash(&self, task: u64, code: i32, event: bool) {
        let task = TaskId(task);
        self.change(|world| {
            let at = unix_nanos(world.now());
            let container =
                world.containers.values_mut().find(|c| c.listed.labels.task == task).unwrap();
            let exit =
                Exit { at, code: Some(code), out_of_memory: code == 137, interruption: None };
            container.listed.state = ContainerState::Exited(exit);
        });
        if event {
            let _ = self.events.send(());
        }
    }

    pub(crate) fn write(&self, task: u64, text: &str) {
        self.change(|world| {
            let at = world.now();
            let bytes = Bytes::copy_from_slice(text.as_bytes());
            let line = LogLine { at, stream: OutputStream::Stdout, bytes };
            let mut all = world.containers.values_mut();
            all.find(|c| c.listed.labels.task.0 == task).unwrap().lines.push(line);
        });
    }

    fn ensure_up(&self) -> Result<(), RuntimeError> {
        if self.world().down {
            let why = "connection refused".to_owned();
            return Err(RuntimeError::Unavailable { runtime: "sim".to_owned(), why });
        }
        Ok(())
    }
}

pub(crate) fn is_running(container: &Container) -> bool {
    matches!(container.state, ContainerState::Running(_))
}

fn missing(container: &ContainerKey) -> RuntimeError {
    RuntimeError::NotFound { what: format!("container {container}") }
}

impl World {
    /// A unique timestamp.
    fn now(&mut self) -> SystemTime {
        self.tick += 1;
        SystemTime::now() + Duration::from_nanos(self.tick)
    }

    fn get(&mut self, id: &ContainerKey) -> Result<&mut SimContainer, RuntimeError> {
        self.containers.get_mut(&id.0).ok_or_else(|| missing(id))
    }

    fn end(&mut self, id: &ContainerKey, code: i32) -> Result<(), RuntimeError> {
        let at = unix_nanos(self.now());
        let container = self.get(id)?;
        if is_running(&container.listed) {
            let exit = Exit { at, code: Some(code), out_of_memory: false, interruption: None };
            container.listed.state = ContainerState::Exited(exit);
        }
        Ok(())
    }
}

#[async_trait]
impl ContainerRuntime for Sim {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        Ok(RuntimeInfo {
            kind: RuntimeKind::Process,
            version: "1".to_owned(),
            cpus: MilliCpu(1000),
            memory: Size::from_mib(1024),
            platform: "linux/amd64".to_owned(),
            hostname: "sim".to_owned(),
            data_root: None,
        })
    }

    async fn prepare_network(&self, _spec: &NetworkSpec) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.networks += 1);
        Ok(())
    }

    async fn resolve(&self, image: &Image, _pull: PullPolicy) -> Result<PinnedImage, RuntimeError> {
        self.ensure_up()?;
        if image.as_str() == "missing" {
            let why = "nobody has it: check the name".to_owned();
            return Err(RuntimeError::ImageMissing { image: image.to_string(), why });
        }
        Ok(PinnedImage(format!("sha256:{image}")))
    }

    async fn pull(
        &self,
        _image: &PinnedImage,
        _name: &Image,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        if self.world().pull_hangs {
            let _guard = CancelGuard(Arc::clone(&self.world));
            let bytes = 1024 * 1024;
            progress.send_replace(PullProgress {
                bytes_done: bytes / 2,
                bytes,
                ..Default::default()
            });
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerKey, RuntimeError> {
        self.ensure_up()?;
        self.change(|world| {
            if let Some(error) = &world.create_error {
                return Err(error.clone());
            }
            for name in spec.template.volumes(spec.labels.slot) {
                if !world.volumes.contains(&name) && spec.existing.contains(&name) {
                    return Err(RuntimeError::VolumeMissing { name });
                }
                world.volumes.insert(name);
            }
            let id = ContainerKey(spec.labels.container_name());
            let listed = Container {
                oom_kills: None,
                id: id.clone(),
                labels: spec.labels.clone(),
                address: Some(spec.address),
                state: ContainerState::Created,
                writable_volumes: spec.template.writable_volumes(spec.labels.slot).collect(),
                health: None,
            };
            let made = SimContainer { listed, spec: spec.clone(), lines: Vec::new() };
            world.containers.entry(id.0.clone()).or_insert(made);
            Ok(id)
        })
    }

    async fn start(&self, id: &ContainerKey) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| {
            let (since, crash) = (unix_nanos(world.now()), world.crash_at_start);
            let container = world.get(id)?;
            if is_running(&container.listed) {
                return Ok(());
            }
            container.listed.state = ContainerState::Running(since);
            let task = container.listed.labels.task;
            *world.starts.entry(task).or_default() += 1;
            if let Some(code) = crash {
                world.end(id, code)?;
            }
            Ok(())
        })?;
        let _ = self.events.send(());
        Ok(())
    }

    async fn stop(
        &self,
        id: &ContainerKey,
        _signal: Option<Signal>,
        _timeout: Duration,
    ) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.end(id, 143))
    }

    async fn kill(&self, id: &ContainerKey) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.end(id, 137))
    }

    async fn remove(&self, id: &ContainerKey) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.containers.remove(&id.0));
        Ok(())
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        self.ensure_up()?;
        Ok(self.world().containers.values().map(|container| container.listed.clone()).collect())
    }

    async fn inspect(&self, id: &ContainerKey) -> Result<Container, RuntimeError> {
        Ok(self.world().get(id)?.listed.clone())
    }

    async fn logs(
        &self,
        id: &ContainerKey,
        options: LogOptions,
    ) -> Result<BoxStream<LogLine>, RuntimeError> {
        let all = self.world().get(id)?.lines.clone();
        let fits = |line: &LogLine| options.since.is_none_or(|since| line.at >= since);
        let fitting = all.iter().filter(|line| fits(line)).count();
        let tail = options.tail.map_or(fitting, |tail| fitting.min(tail as usize));
        let from = all.len() - tail;
        let (sim, id) = (self.clone(), id.clone());
        let changed = self.changed.subscribe();
        let lines = futures::stream::unfold((from, changed), move |(at, mut changed)| {
            let (sim, id) = (sim.clone(), id.clone());
            async move {
                loop {
                    let (line, running) = {
                        let mut world = sim.world();
                        let container = world.get(&id).ok()?;
                        (container.lines.get(at).cloned(), is_running(&container.listed))
                    };
                    match line {
                        Some(line) => return Some((Ok(line), (at + 1, changed))),
                        None if !options.follow || !running => return None,
                        None => changed.changed().await.ok()?,
                    }
                }
            }
        });
        Ok(Box::pin(lines))
    }

    async fn exec(&self, id: &ContainerKey, spec: ExecSpec) -> Result<ExecSession, RuntimeError> {
        self.ensure_up()?;
        let task = self.world().get(id)?.listed.labels.task;
        let words: Vec<&str> = spec.command.iter().map(String::as_str).collect();
        let nothing: BoxStream<OutputChunk> = Box::pin(futures::stream::empty());
        let (near, far) = tokio::io::duplex(4096);
        let stdin: Pin<Box<dyn AsyncWrite + Send>> = Box::pin(near);
        let (stdin, output, code) = match words[..] {
            ["check"] => (None, nothing, i32::from(self.world().failing.contains(&task))),
            ["exit", code] => (None, nothing, code.parse().unwrap()),
            ["cat"] => (Some(stdin), echo(far), 0),
            // Reads one byte, and closes its input.
            ["head"] => (Some(stdin), echo(far.take(1)), 0),
            // Reads nothing, and never exits.
            ["stuck"] => {
                let output: BoxStream<OutputChunk> =
                    Box::pin(futures::stream::pending().chain(echo(far)));
                (Some(stdin), output, 0)
            }
            _ => {
                let (what, why) = (spec.command.join(" "), "not found".to_owned());
                return Err(RuntimeError::Refused { what, why });
            }
        };
        self.change(|world| world.commands += 1);
        Ok(ExecSession { stdin, output, control: Box::new(Control(code, self.clone())) })
    }

    async fn stats(&self, id: &ContainerKey) -> Result<Stats, RuntimeError> {
        if !is_running(&self.world().get(id)?.listed) {
            return Err(missing(id));
        }
        let (memory, memory_limit) = (Size::from_mib(32), Some(Size::from_mib(128)));
        Ok(Stats { cpu: Duration::ZERO, memory, memory_limit, oom_kills: Some(0) })
    }

    async fn processes(&self, _id: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
        Ok(vec![1])
    }

    async fn events(&self) -> Result<BoxStream<()>, RuntimeError> {
        self.ensure_up()?;
        let events = tokio_stream::wrappers::BroadcastStream::new(self.events.subscribe());
        Ok(Box::pin(events.filter_map(|event| async move { event.ok().map(Ok) })))
    }

    async fn pin(&self, _: &PinnedImage, _: &Image) -> Result<(), RuntimeError> {
        self.ensure_up()
    }

    async fn cleanup(&self, keep: &[PinnedImage]) -> Result<Vec<PinnedImage>, RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.cleaned.push(keep.to_vec()));
        Ok(Vec::new())
    }

    async fn remove_volume(&self, name: &EngineVolume) -> Result<(), RuntimeError> {
        self.ensure_up()?;
        self.change(|world| world.volumes_removed.push(name.volume.clone()));
        Ok(())
    }

    async fn measure_volume(
        &self,
        _name: &EngineVolume,
    ) -> Result<Option<VolumeSize>, RuntimeError> {
        self.ensure_up()?;
        Ok(Some(VolumeSize { bytes: Size::from_mib(7), is_partial: false }))
    }
}

fn echo(far: impl AsyncRead + Send + Unpin + 'static) -> BoxStream<OutputChunk> {
    Box::pin(futures::stream::unfold(far, |mut far| async move {
        let mut buffer = vec![0; 1024];
        let read = far.read(&mut buffer).await.ok().filter(|read| *read > 0)?;
        let bytes = Bytes::copy_from_slice(&buffer[..read]);
        Some((Ok(OutputChunk { stream: OutputStream::Stdout, bytes }), far))
    }))
}

struct Control(i32, Sim);

impl Drop for Control {
    fn drop(&mut self) {
        self.1.change(|world| world.commands -= 1);
    }
}

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, _size: TtySize) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        Ok(self.0)
    }
}
