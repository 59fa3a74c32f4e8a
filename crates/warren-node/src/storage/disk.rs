//! Warns before the disk of the data directory or that of Docker fills up. Then a manager can't
//! write its log or be the leader, and tasks can't write to their volumes.

use crate::status::conditions::{self, Problems};
use nix::sys::statvfs::statvfs;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use warren_agent::History;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};

/// How often the node checks the disk. If a disk fills at 10 MB/s, the warning comes five minutes
/// before it is full.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum free space. Snapshots and pushes stop at 2 GiB, so the warning has to come before that.
const FREE_BYTES_MIN: u64 = 3 * 1024 * 1024 * 1024;
/// On a small disk, this fraction (one in N) is enough free space.
const FREE_PART_MIN: u64 = 10;
/// With less than this, a disk counts as full. Writes fail before the last block is gone, and free
/// a few as they do.
const FULL_BELOW_BYTES: u64 = 16 * 1024 * 1024;

/// Reports on `problems` while free space at one of `paths` is low, and records their use, until
/// `shutdown`.
pub(crate) async fn watch(
    paths: Vec<PathBuf>,
    problems: watch::Sender<Problems>,
    history: History,
    shutdown: CancellationToken,
) {
    let mut reported = Problems::new();
    loop {
        for problem in conditions::report(&problems, &mut reported, check(&paths).await) {
            tracing::warn!(problem, "the disk is nearly full");
        }
        history.record_disk(fullest(&paths).await);
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// A filesystem's space, in bytes.
pub(crate) struct Space {
    pub(crate) free: u64,
    pub(crate) total: u64,
}

/// Measures on a blocking thread, since a network disk may hang.
pub(crate) async fn space(path: &Path) -> Option<Space> {
    let path = path.to_owned();
    let disk = tokio::task::spawn_blocking(move || statvfs(&path)).await.ok()?.ok()?;
    let size = disk.fragment_size();
    Some(Space { free: disk.blocks_available() * size, total: disk.blocks() * size })
}

/// How much of the fullest disk isn't available, in thousandths. `None` if none can be measured.
async fn fullest(paths: &[PathBuf]) -> Option<u32> {
    let mut fullest = None;
    for path in paths {
        if let Some(Space { free, total }) = space(path).await {
            let used = u128::from(total.saturating_sub(free)) * 1_000;
            fullest = fullest.max(used.checked_div(total.into()));
        }
    }
    u32::try_from(fullest?).ok()
}

/// The problems of all disks. The paths are usually on the same one, which mustn't be reported
/// twice.
async fn check(paths: &[PathBuf]) -> Problems {
    let mut devices = BTreeSet::new();
    let mut found = Problems::new();
    for path in paths {
        let Ok(metadata) = tokio::fs::metadata(path).await else { continue };
        if devices.insert(metadata.dev())
            && let Some(space) = space(path).await
        {
            found.extend(problems(path, &space));
        }
    }
    found
}

/// A full disk is a second problem, so that it gets a notification even if the warning has been
/// open for weeks.
fn problems(path: &Path, space: &Space) -> Problems {
    let Some(warning) = problem(path, space.free, space.total) else { return Problems::new() };

    let mut problems = Problems::from([NodeProblem::new(NodeProblemKind::DiskLow, warning)]);
    if space.free < FULL_BELOW_BYTES {
        let text = "its disk has no space left, so tasks can't write or start there";
        problems.insert(NodeProblem::new(NodeProblemKind::DiskFull, text));
    }
    problems
}

pub(crate) fn problem(path: &Path, free: u64, total: u64) -> Option<String> {
    let is_low = free < FREE_BYTES_MIN && free < total / FREE_PART_MIN;
    is_low.then(|| {
        format!(
            "the disk of {} is nearly full: free some space, because tasks and managers stop working on a full disk",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1024 * 1024 * 1024;

    #[tokio::test]
    async fn low_disk_space_is_reported() {
        let path = Path::new("/var/lib/warren");
        assert_eq!(problem(path, 4 * GIB, 1_000 * GIB), None, "4 GiB is room");
        assert_eq!(problem(path, GIB / 2, 5 * GIB), None, "so is a tenth of a small disk");
        for (left, all) in [(2 * GIB, 1_000 * GIB), (GIB / 10, 5 * GIB), (0, GIB)] {
            let told = problem(path, left, all).unwrap();
            assert!(told.contains("/var/lib/warren is nearly full"), "{told}");
        }
        assert_eq!(check(&["/nowhere/at/all".into()]).await, Problems::new(), "not known");
    }

    #[test]
    fn full_disk_adds_to_the_warning() {
        let with_free = |free| problems(Path::new("/data"), &Space { free, total: 100 * GIB });
        let low = with_free(GIB);
        let full = with_free(4_096);

        assert!(low.is_subset(&full));
        let added: Vec<_> = full.difference(&low).map(|problem| problem.kind).collect();
        assert_eq!(added, [NodeProblemKind::DiskFull]);
    }

    /// Tests that need root to mount a tmpfs.
    mod needs_host {
        use super::*;
        use nix::mount::{MsFlags, mount, umount};

        /// A filesystem without any free space.
        struct FullDisk(tempfile::TempDir);

        impl FullDisk {
            fn mount() -> Self {
                let dir = tempfile::tempdir().unwrap();
                mount(Some("disk"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some("size=64k"))
                    .unwrap();
                let disk = Self(dir);
                std::fs::write(disk.0.path().join("filler"), vec![0; 64 * 1024]).unwrap();
                disk
            }
        }

        impl Drop for FullDisk {
            fn drop(&mut self) {
                let _ = umount(self.0.path());
            }
        }

        #[tokio::test]
        async fn each_full_disk_is_reported_once() {
            let disks = [FullDisk::mount(), FullDisk::mount()];
            let [data, docker] = disks.each_ref().map(|disk| disk.0.path().to_owned());

            let found = check(&[data.join("filler"), data, docker]).await;
            let warnings = found.iter().filter(|problem| problem.kind == NodeProblemKind::DiskLow);
            assert_eq!(warnings.count(), 2, "{found:?}");
        }
    }
}
