//! Removes what a test's node leaves behind: the processes and containers that outlive it by
//! design.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bollard::query_parameters::{
    ListContainersOptionsBuilder, ListNetworksOptionsBuilder, RemoveContainerOptionsBuilder,
};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use warren_drivers::network::kernel::Kernel;
use warren_drivers::network::{Change, NodeNetwork as _, Owner};

use crate::image;

/// How long a killed process may take to exit. That's milliseconds, unless the kernel is writing
/// its memory to disk.
const GONE_TIME_MAX: Duration = Duration::from_secs(10);

/// Kills the tasks and data planes of the node that had this data directory, and waits for them to
/// exit. A task is any process whose working directory is under `dir`, or whose arguments contain
/// that path: the process runtime starts its tasks there and passes the path to their supervisors.
pub fn processes_below(dir: &Path) {
    let start = Instant::now();
    loop {
        let found = running_below(dir);
        if found.is_empty() || start.elapsed() > GONE_TIME_MAX {
            return;
        }
        for pid in found {
            let _ = kill(pid, Signal::SIGKILL);
        }
        std::thread::yield_now();
    }
}

fn running_below(dir: &Path) -> Vec<Pid> {
    let belongs = |process: &Path| {
        let directory = std::fs::read_link(process.join("cwd"));
        directory.is_ok_and(|directory| directory.starts_with(dir))
            || arguments(process).contains(&*dir.to_string_lossy())
            || is_data_plane_below(process, dir)
    };
    processes(belongs)
}

/// The data planes of the node whose data is under `dir`. Only root can find them. Otherwise, they
/// exit by themselves once the directory is gone.
#[must_use]
pub fn data_planes_below(dir: &Path) -> Vec<Pid> {
    processes(|process| is_data_plane_below(process, dir))
}

/// The standard input of a data plane is a socket in the data directory of its node.
fn is_data_plane_below(process: &Path, dir: &Path) -> bool {
    if !arguments(process).contains("__data-plane") {
        return false;
    }
    let input = std::fs::read_link(process.join("fd/0")).unwrap_or_default();
    let sockets = std::fs::read_to_string(process.join("net/unix")).unwrap_or_default();
    sockets.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [.., inode, path] = fields[..] else { return false };
        input.as_os_str() == &*format!("socket:[{inode}]") && Path::new(path).starts_with(dir)
    })
}

/// A process's command line, with each argument NUL-terminated.
pub(crate) fn arguments(process: &Path) -> String {
    let words = std::fs::read(process.join("cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&words).into_owned()
}

/// All processes whose `/proc` directory matches the predicate.
pub(crate) fn processes(is_wanted: impl Fn(&Path) -> bool) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            is_wanted(&entry.path()).then(|| Pid::from_raw(pid))
        })
        .collect()
}

/// Unmounts the tmpfs where a node kept its tasks' secrets. Its directory couldn't be removed
/// otherwise.
pub fn memory_of(files: &Path) {
    let _ = umount2(&files.join("memory"), MntFlags::MNT_DETACH);
}

/// Removes the containers and networks with the label of this cluster, and its image tags. It has
/// its own thread and runtime, because a destructor calls it, possibly inside another runtime.
pub fn containers_of(cluster: &str) {
    let cluster = cluster.to_owned();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Ok(runtime) = runtime {
            let _ = runtime.block_on(remove_all_of(&cluster));
        }
    });
    let _ = thread.join();
}

/// Deletes the nftables tables for the virtual addresses of this cluster.
fn nat_tables_of(cluster: &str) {
    let nft = |arguments: &str| std::process::Command::new("nft").arg(arguments).output();
    let Ok(listed) = nft("list tables") else { return };
    let ours = format!(" warren-{cluster:.8}-");
    for table in
        String::from_utf8_lossy(&listed.stdout).lines().filter(|table| table.contains(&ours))
    {
        let _ = nft(&format!("delete {table}"));
    }
}

async fn remove_all_of(cluster: &str) -> anyhow::Result<()> {
    nat_tables_of(cluster);
    // Chains are found by their tag alone.
    let owner = Owner { tag: format!("{cluster:.8}"), pool: ipnet::Ipv4Net::default() };
    let _ = Kernel::new(owner).change(&Change::RemoveRules).await;

    let Some(docker) = image::docker().await else { return Ok(()) };
    let label = &*format!("warren.cluster={cluster}");
    let filters = HashMap::from([("label", vec![label])]);
    let all = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    for container in docker.list_containers(Some(all)).await? {
        let force = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        let id = container.id.unwrap_or_default();
        let _ = docker.remove_container(&id, Some(force)).await;
    }
    let all = ListNetworksOptionsBuilder::new().filters(&filters).build();
    for network in docker.list_networks(Some(all)).await? {
        let _ = docker.remove_network(&network.id.unwrap_or_default()).await;
    }
    // The tag with which a node keeps an image that has no other tag.
    let pins = format!("warren-pin/{}-", &cluster[..8.min(cluster.len())]);
    image::untag(&docker, &pins).await
}
