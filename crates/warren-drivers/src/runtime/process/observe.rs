//! The state, resource usage and events of tasks.

use crate::runtime::process::files::{Root, blocking, not_found, read_task};
use crate::runtime::process::proc;
use crate::runtime::sockets::of_processes;
use crate::runtime::{
    BoxStream, Container, ContainerKey, ContainerState, RuntimeError, RuntimeInfo, RuntimeKind,
    Scope, Stats,
};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, SystemTime};
use warren_core::smoke::Sockets;
use warren_core::units::{Bytes, MilliCpu};

/// How often an event listener polls for changes. Each poll is one `stat`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The coarsest mtime resolution. If the last change is more recent than this, another one could
/// get the same mtime.
const MTIME_RESOLUTION: Duration = Duration::from_millis(50);

pub(super) fn info() -> io::Result<RuntimeInfo> {
    let name = rustix::system::uname();
    let machine = name.machine().to_string_lossy().into_owned();
    let cpus = u32::try_from(std::thread::available_parallelism()?.get()).unwrap_or(u32::MAX);
    let meminfo = std::fs::read_to_string("/proc/meminfo")?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    Ok(RuntimeInfo {
        kind: RuntimeKind::Process,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cpus: MilliCpu(cpus.saturating_mul(1000)),
        memory: Bytes(kib.unwrap_or_default().saturating_mul(1024)),
        platform: format!("linux/{}", crate::runtime::info::platform_arch(&machine)),
        hostname: name.nodename().to_string_lossy().into_owned(),
        data_root: None,
    })
}

pub(super) async fn list(root: &Root, scope: &Scope) -> Result<Vec<Container>, RuntimeError> {
    let owned_root = root.clone();
    let scope = scope.clone();
    blocking(root, move || list_blocking(&owned_root, &scope)).await
}

fn list_blocking(root: &Root, scope: &Scope) -> io::Result<Vec<Container>> {
    let mut containers = Vec::new();
    for (id, dir) in root.all()? {
        match dir.container(&id) {
            Ok(Some(container)) if container.labels.is_in(scope) => containers.push(container),
            Ok(_) => {}
            // A corrupt task directory must not hide the other tasks.
            Err(error) => tracing::warn!(container = %id, %error, "cannot read a task directory"),
        }
    }
    containers.sort_by_key(|container| container.labels.task);
    Ok(containers)
}

pub(super) async fn inspect(root: &Root, id: &ContainerKey) -> Result<Container, RuntimeError> {
    let dir = root.task(id)?;
    let owned_id = id.clone();
    blocking(root, move || dir.container(&owned_id)).await?.ok_or_else(|| not_found(id))
}

pub(super) async fn stats(root: &Root, id: &ContainerKey) -> Result<Stats, RuntimeError> {
    let stats = read_task(root, id, |dir, record| {
        let pids = dir.live()?.map(|run| run.task.process_tree()).unwrap_or_default();
        let found: Vec<_> = pids.iter().filter_map(|pid| proc::stat(*pid).ok()).collect();
        let stats = Stats {
            cpu: found.iter().map(|stat| stat.cpu).sum(),
            memory: Bytes(proc::memory(&pids)),
            memory_limit: record.memory_limit.map(Bytes),
            // A task over its limit is killed as a whole, so a live run has had no OOM kills.
            oom_kills: Some(0),
        };
        Ok((!found.is_empty()).then_some(stats))
    });
    stats.await?.ok_or_else(|| not_running(id))
}

pub(super) async fn processes(root: &Root, id: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
    let dir = root.task(id)?;
    let read = move || {
        let known = dir.record()?.is_some();
        let processes = dir.live()?.map(|run| run.task.process_tree()).unwrap_or_default();
        Ok(known.then_some(processes))
    };
    let processes = blocking(root, read).await?.ok_or_else(|| not_found(id))?;
    if processes.is_empty() { Err(not_running(id)) } else { Ok(processes) }
}

pub(super) async fn sockets(
    root: &Root,
    id: &ContainerKey,
) -> Result<Option<Sockets>, RuntimeError> {
    let Some(address) = inspect(root, id).await?.address else { return Ok(None) };
    let pids = processes(root, id).await?;
    blocking(root, move || of_processes(&pids, address).map(Some)).await
}

fn not_running(id: &ContainerKey) -> RuntimeError {
    RuntimeError::Conflict { what: format!("container {id}"), why: "it is not running".to_owned() }
}

/// An event listener's state.
struct Watcher {
    root: Root,
    scope: Scope,
    /// `None` before the first poll.
    last: Option<Snapshot>,
}

/// The states of all started tasks after the last change.
struct Snapshot {
    changed: SystemTime,
    states: BTreeMap<ContainerKey, ContainerState>,
}

pub(super) fn events(root: &Root, scope: &Scope) -> BoxStream<()> {
    let watcher = Watcher { root: root.clone(), scope: scope.clone(), last: None };
    stream::try_unfold(watcher, |mut watcher| async move {
        loop {
            let root = watcher.root.clone();
            let poll =
                blocking(&root, move || watcher.poll().map(|has_changed| (has_changed, watcher)));
            let (has_changed, polled) = poll.await?;
            watcher = polled;
            if has_changed {
                return Ok(Some(((), watcher)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .boxed()
}

impl Watcher {
    /// Whether a task has started or exited since the last call.
    fn poll(&mut self) -> io::Result<bool> {
        let changed = std::fs::metadata(self.root.changed())?.modified()?;
        let is_settled = changed.elapsed().is_ok_and(|age| age > MTIME_RESOLUTION);
        if is_settled && self.last.as_ref().is_some_and(|last| last.changed == changed) {
            return Ok(false);
        }

        let all = list_blocking(&self.root, &self.scope)?.into_iter();
        let started = all.filter(|task| task.state != ContainerState::Created);
        let states: BTreeMap<_, _> = started.map(|task| (task.id, task.state)).collect();
        let has_changed = self.last.as_ref().is_some_and(|last| {
            states.iter().any(|(id, state)| last.states.get(id) != Some(state))
        });
        self.last = Some(Snapshot { changed, states });
        Ok(has_changed)
    }
}
