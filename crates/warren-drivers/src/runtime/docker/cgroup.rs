//! Reads a container's cgroup, because the engine doesn't expose everything that the kernel knows.

use crate::runtime::ContainerKey;
use std::path::{Path, PathBuf};
use tokio::fs::read_to_string;

/// The cgroup that limits a container's memory.
pub(super) struct Cgroup {
    dir: PathBuf,
}

impl Cgroup {
    /// The cgroup of the container whose init process has this PID. `None` if it isn't on this
    /// machine, for example because the engine runs in a VM.
    pub(super) async fn of(container: &ContainerKey, pid: Option<i64>) -> Option<Self> {
        let groups = read_to_string(format!("/proc/{}/cgroup", pid?)).await.ok()?;
        Some(Self { dir: dir(&groups, container)? })
    }

    /// How many of the container's processes the kernel has OOM-killed.
    pub(super) async fn oom_kills(&self) -> Option<u64> {
        let text = match read_to_string(self.dir.join("memory.events")).await {
            Ok(text) => text,
            // The cgroup v1 equivalent.
            Err(_) => read_to_string(self.dir.join("memory.oom_control")).await.ok()?,
        };
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
    }

    /// The PIDs of its processes.
    pub(super) async fn processes(&self) -> Option<Vec<u32>> {
        let text = read_to_string(self.dir.join("cgroup.procs")).await.ok()?;
        Some(text.lines().filter_map(|line| line.parse().ok()).collect())
    }
}

/// Finds a container's cgroup in `/proc/PID/cgroup`. If the engine runs on another machine, the PID
/// may belong to something else, so the cgroup's path must contain the container's ID.
fn dir(groups: &str, container: &ContainerKey) -> Option<PathBuf> {
    let path_of = |controller: &str| {
        groups.lines().find_map(|line| {
            let (_, group) = line.split_once(':')?;
            let (controllers, path) = group.split_once(':')?;
            controllers.split(',').any(|listed| listed == controller).then_some(path)
        })
    };

    // cgroup v1 has a separate memory hierarchy; v2 has a single, unnamed one.
    let (mount, path) = match path_of("memory") {
        Some(path) => ("/sys/fs/cgroup/memory", path),
        None => ("/sys/fs/cgroup", path_of("")?),
    };

    // The container may have moved its init process into a child cgroup.
    let name = path.find(&container.0)?;
    let end = path[name..].find('/').map_or(path.len(), |length| name + length);
    Some(Path::new(mount).join(path[..end].trim_start_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_cgroup_is_found_in_v1_and_v2() {
        let found = |groups: &str| dir(groups, &ContainerKey("3f2a".to_owned()));
        let first = "9:name=systemd:/\n4:cpu,memory:/docker/3f2a\n0::/\n";
        assert_eq!(found(first), Some("/sys/fs/cgroup/memory/docker/3f2a".into()));
        let second = "0::/system.slice/docker-3f2a.scope\n";
        let group = PathBuf::from("/sys/fs/cgroup/system.slice/docker-3f2a.scope");
        assert_eq!(found(second), Some(group.clone()));
        let inner = "0::/system.slice/docker-3f2a.scope/init.scope\n";
        assert_eq!(found(inner), Some(group));
        for other in ["0::/user.slice\n", "4:memory:/\n0::/docker/3f2a\n", ""] {
            assert_eq!(found(other), None, "{other}");
        }
    }
}
