//! The state, resource usage and events of tasks.

use crate::runtime::process::files::{Root, blocking, not_found};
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
const LISTEN: Duration = Duration::from_millis(100);

/// The coarsest mtime resolution. If the last change is more recent than this, another one could get the same mtime.
const COARSE: Duration = Duration::from_millis(50);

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
    })
}

pub(super) async fn list(root: &Root, scope: &Scope) -> Result<Vec<Container>, RuntimeError> {
    let (at, scope) = (root.clone(), scope.clone());
    blocking(root, move || list_now(&at, &scope)).await
}

fn list_now(root: &Root, scope: &Scope) -> io::Result<Vec<Container>> {
    let mut containers = Vec::new();
    for (id, dir) in root.all()? {
        match dir.container(&id) {
            Ok(container) => containers.extend(container.filter(|c| c.labels.is_in(scope))),
            // A corrupt task directory must not hide the other tasks.
            Err(error) => tracing::warn!(container = %id, %error, "cannot read a task directory"),
        }
    }
    containers.sort_by_key(|container| container.labels.task);
    Ok(containers)
}

pub(super) async fn inspect(root: &Root, id: &ContainerKey) -> Result<Container, RuntimeError> {
    let dir = root.task(id)?;
    let this = id.clone();
    blocking(root, move || dir.container(&this)).await?.ok_or_else(|| not_found(id))
}

pub(super) async fn stats(root: &Root, id: &ContainerKey) -> Result<Stats, RuntimeError> {
    let dir = root.task(id)?;
    let look = move || {
        let Some(record) = dir.record()? else { return Ok(None) };
        let family = dir.live()?.map(|run| run.task.family()).unwrap_or_default();
        let found: Vec<_> = family.iter().filter_map(|pid| proc::stat(*pid).ok()).collect();
        let stats = Stats {
            cpu: found.iter().map(|stat| stat.cpu).sum(),
            memory: Bytes(proc::memory(&family)),
            memory_limit: record.memory_limit.map(Bytes),
            // A task over its limit is killed as a whole, so a live run has had no OOM kills.
            oom_kills: Some(0),
        };
        Ok(Some((!found.is_empty()).then_some(stats)))
    };
    let running = blocking(root, look).await?.ok_or_else(|| not_found(id))?;
    running.ok_or_else(|| idle(id))
}

pub(super) async fn processes(root: &Root, id: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
    let dir = root.task(id)?;
    let look = move || {
        let known = dir.record()?.is_some();
        let processes = dir.live()?.map(|run| run.task.family()).unwrap_or_default();
        Ok(known.then_some(processes))
    };
    let processes = blocking(root, look).await?.ok_or_else(|| not_found(id))?;
    if processes.is_empty() { Err(idle(id)) } else { Ok(processes) }
}

pub(super) async fn sockets(
    root: &Root,
    id: &ContainerKey,
) -> Result<Option<Sockets>, RuntimeError> {
    let Some(address) = inspect(root, id).await?.address else { return Ok(None) };
    let pids = processes(root, id).await?;
    blocking(root, move || of_processes(&pids, address).map(Some)).await
}

fn idle(id: &ContainerKey) -> RuntimeError {
    let (what, why) = (format!("container {id}"), "it is not running".to_owned());
    RuntimeError::Conflict { what, why }
}

/// An event listener's state.
struct Seen {
    root: Root,
    scope: Scope,
    /// The time of the last change, and the states of all started tasks at that time. `None` before the first poll.
    last: Option<(SystemTime, BTreeMap<ContainerKey, ContainerState>)>,
}

pub(super) fn events(root: &Root, scope: &Scope) -> BoxStream<()> {
    let seen = Seen { root: root.clone(), scope: scope.clone(), last: None };
    stream::try_unfold(seen, |mut seen| async move {
        loop {
            let root = seen.root.clone();
            let look = blocking(&root, move || seen.look().map(|has_changed| (has_changed, seen)));
            let (has_changed, looked) = look.await?;
            seen = looked;
            if has_changed {
                return Ok(Some(((), seen)));
            }
            tokio::time::sleep(LISTEN).await;
        }
    })
    .boxed()
}

impl Seen {
    /// Whether a task has started or exited since the last call.
    fn look(&mut self) -> io::Result<bool> {
        let changed = std::fs::metadata(self.root.changed())?.modified()?;
        let is_over = changed.elapsed().is_ok_and(|age| age > COARSE);
        if is_over && self.last.as_ref().is_some_and(|(last, _)| *last == changed) {
            return Ok(false);
        }
        let all = list_now(&self.root, &self.scope)?.into_iter();
        let started = all.filter(|task| task.state != ContainerState::Created);
        let now: BTreeMap<_, _> = started.map(|task| (task.id, task.state)).collect();
        let has_changed = self
            .last
            .as_ref()
            .is_some_and(|(_, before)| now.iter().any(|(id, state)| before.get(id) != Some(state)));
        self.last = Some((changed, now));
        Ok(has_changed)
    }
}
