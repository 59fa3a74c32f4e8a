//! The agent's on-disk cache, which lets it work without a manager. It's a single file that's
//! replaced atomically. Nothing in it is the only copy, so a corrupt cache just costs one resync.

use crate::metrics;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use warren_core::ClusterId;
use warren_core::assignment::{Assignment, Assignments, Want};
use warren_core::codec;
use warren_core::id::{NodeId, TaskId};
use warren_core::spec::{PinnedImage, RestartCondition, ServiceName};
use warren_core::traffic::TrafficView;
use warren_drivers::private;
use warren_wire::pki::sha256;

/// The file format version. A cache with any other version is replaced by an empty one. A new field
/// doesn't change it.
const FORMAT: u32 = 7;

/// This node's identity in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The node's ID.
    pub node: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster epoch, which increases with every restore from a backup.
    pub epoch: u32,
    /// The subnet from which its tasks get addresses.
    pub subnet: Ipv4Net,
    /// The DNS zone for services, without leading or trailing dots.
    pub zone: String,
}

impl Membership {
    /// The node's own address in its subnet. It's the tasks' gateway, and the DNS server listens
    /// there.
    #[must_use]
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.subnet.network()) + 1)
    }
}

/// The contents of the cache.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cached {
    pub(crate) membership: Option<Membership>,
    /// The revision of the assignments.
    pub(crate) revision: u64,
    pub(crate) assignments: Arc<Assignments>,
    pub(crate) traffic: Arc<TrafficView>,
    /// The runs that were ready, so that a restarted agent doesn't take them out of DNS answers.
    pub(crate) ready: BTreeMap<TaskId, u64>,
    /// The images of each service's recent revisions, newest last.
    pub(crate) images: BTreeMap<ServiceName, Vec<PinnedImage>>,
}

/// An agent's cache file.
pub(crate) struct Cache {
    path: PathBuf,
    /// What the file currently contains.
    pub(crate) stored: Arc<Cached>,
}

impl Cache {
    /// Reads the cache in `dir`. A corrupt cache is moved aside and replaced by an empty one.
    pub(crate) async fn open(dir: &Path) -> Self {
        let path = dir.join("cache");
        let stored = match read(&path).await {
            Ok(stored) => Arc::new(stored),
            Err(error) => {
                let aside = path.with_extension("damaged");
                tracing::warn!(
                    %error,
                    moved_to = %aside.display(),
                    "local cache is damaged, starting with an empty one"
                );
                metrics::warren_agent_cache_rebuilds_total().increment(1);
                // If this fails, the next write replaces the file.
                let _ = tokio::fs::rename(&path, &aside).await;
                Arc::default()
            }
        };
        Self { path, stored }
    }

    /// Writes every published change until `shutdown`, then flushes the last one.
    pub(crate) async fn run(
        mut self,
        mut updates: watch::Receiver<Arc<Cached>>,
        shutdown: CancellationToken,
    ) {
        loop {
            let is_last = tokio::select! {
                () = shutdown.cancelled() => true,
                changed = updates.changed() => changed.is_err(),
            };
            let next = updates.borrow_and_update().clone();
            if self.stored != next {
                self.store(next).await;
            }
            if is_last {
                return;
            }
        }
    }

    /// Forgets the runs of removed tasks that will start again. Otherwise the next agent would
    /// count that as a restart.
    pub(crate) async fn forget_removed(&mut self) {
        let mut next = Cached::clone(&self.stored);
        let Cached { assignments, ready, .. } = &mut next;
        let starts_again = |task: &Assignment| {
            task.want == Want::Run && task.restart.condition != RestartCondition::Never
        };
        ready.retain(|task, _| !assignments.get(task).is_some_and(starts_again));
        if next != *self.stored {
            self.store(Arc::new(next)).await;
        }
    }

    async fn store(&mut self, next: Arc<Cached>) {
        let path = self.path.clone();
        let cached = Arc::clone(&next);
        let written = spawn_blocking(move || write(&path, &cached)).await;
        self.stored = match written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(()) => next,
            Err(error) => {
                tracing::warn!(%error, "cannot write the local cache, continuing without it");
                Arc::default()
            }
        };
    }
}

/// The number of tasks that a node should run, according to the cache in `data_dir`. Its agent
/// doesn't have to be running. Returns 0 if the cache is missing or corrupt.
pub async fn assigned_tasks(data_dir: &Path) -> usize {
    let cached = read(&data_dir.join("cache")).await.unwrap_or_default();
    cached.assignments.values().filter(|task| task.want != Want::Keep).count()
}

/// Reads the file: a checksum, the format, and the content.
async fn read(path: &Path) -> io::Result<Cached> {
    let file = match tokio::fs::read(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Cached::default()),
        file => file?,
    };

    let damaged = |why: &str| io::Error::new(ErrorKind::InvalidData, why);
    let (checksum, content) =
        file.split_first_chunk::<32>().ok_or_else(|| damaged("the file is cut short"))?;
    if sha256(content) != *checksum {
        return Err(damaged("its checksum does not match"));
    }

    let (format, content) = codec::decode_prefix::<u32>(content).map_err(io::Error::other)?;
    if format != FORMAT {
        return Err(damaged("another version of Warren wrote it"));
    }
    codec::decode(content).map_err(io::Error::other)
}

fn write(path: &Path, cached: &Cached) -> io::Result<()> {
    let mut content = codec::encode(&FORMAT).map_err(io::Error::other)?;
    codec::append(&mut content, cached).map_err(io::Error::other)?;
    let file = [&sha256(&content)[..], &content].concat();

    let written = private::replace(path, &file, 0o600);
    if written.is_err() {
        // A stale cache would resurrect tasks that have since been stopped.
        let _ = std::fs::remove_file(path);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Cached {
        Cached {
            membership: Some(Membership {
                node: NodeId(1),
                cluster: ClusterId(7),
                epoch: 1,
                subnet: "10.210.0.0/24".parse().unwrap(),
                zone: "warren".to_owned(),
            }),
            revision: 12,
            traffic: Arc::new(TrafficView { epoch: 3, ..TrafficView::default() }),
            ready: BTreeMap::from([(TaskId(4), 99)]),
            images: BTreeMap::from([(
                ServiceName::parse("web").unwrap(),
                vec![PinnedImage("sha256:1".to_owned())],
            )]),
            assignments: Arc::default(),
        }
    }

    async fn written(dir: &Path, cached: Cached) {
        let cache = Cache::open(dir).await;
        let (sender, news) = watch::channel(Arc::new(Cached::default()));
        sender.send_replace(Arc::new(cached));
        drop(sender);
        cache.run(news, CancellationToken::new()).await;
    }

    #[tokio::test]
    async fn cache_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        written(dir.path(), some()).await;
        assert_eq!(*Cache::open(dir.path()).await.stored, some());
    }

    #[tokio::test]
    async fn all_corruption_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cache");
        written(dir.path(), some()).await;
        let whole = std::fs::read(&path).unwrap();
        let flipped = (0..whole.len()).map(|at| {
            let mut file = whole.clone();
            file[at] ^= 0x10;
            file
        });
        let cut = (0..whole.len()).map(|length| whole[..length].to_vec());
        for file in flipped.chain(cut) {
            std::fs::write(&path, &file).unwrap();
            assert_eq!(*Cache::open(dir.path()).await.stored, Cached::default());
            assert_eq!(std::fs::read(path.with_extension("damaged")).unwrap(), file);
        }
        written(dir.path(), some()).await;
        assert_eq!(*Cache::open(dir.path()).await.stored, some(), "the cache is rebuilt");
    }

    #[tokio::test]
    async fn cache_with_another_format_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let mut content = codec::encode(&(FORMAT + 1)).unwrap();
        codec::append(&mut content, &some()).unwrap();
        let file = [&sha256(&content)[..], &content].concat();
        std::fs::write(dir.path().join("cache"), file).unwrap();
        assert_eq!(*Cache::open(dir.path()).await.stored, Cached::default());
    }

    #[tokio::test]
    async fn a_cache_that_cannot_be_written_is_removed_because_it_is_outdated() {
        let dir = tempfile::tempdir().unwrap();
        written(dir.path(), some()).await;
        // A directory at the temporary file's path makes the write fail.
        std::fs::create_dir(dir.path().join("cache.new")).unwrap();
        written(dir.path(), Cached { revision: 13, ..some() }).await;
        assert_eq!(*Cache::open(dir.path()).await.stored, Cached::default());
    }
}
