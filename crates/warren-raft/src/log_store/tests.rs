//! Runs openraft's storage test suite against every engine.

use super::*;
use crate::db::memory::MemoryDisk;
use crate::db::redb::RedbLog;
use crate::db::sled::SledLog;
use crate::snapshot::SnapshotStore;
use crate::state_machine::StateMachine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

#[derive(Clone, Copy)]
enum Engine {
    Redb,
    Sled,
    Memory,
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Engine {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let disk = MemoryDisk::new();
        let (db, snapshots): (Arc<dyn LogDb>, _) = match self {
            Self::Redb => (Arc::new(RedbLog::open(&path).unwrap()), None),
            Self::Sled => (Arc::new(SledLog::open(&path).unwrap()), None),
            Self::Memory => (Arc::new(disk.clone()), Some(SnapshotStore::Memory(disk))),
        };
        let watermark = WatermarkFile::open(&dir.path().join("mark")).unwrap();
        let (open, _) = watch::channel(());
        let faults = FaultCell::default();
        let log =
            LogStore::open(db, path, Some(watermark), None, faults.clone(), None, open).unwrap();
        let snapshots = snapshots.unwrap_or_else(|| SnapshotStore::Dir(dir.path().to_owned()));
        let (state_machine, _) = StateMachine::open(snapshots, faults).unwrap();
        Ok((dir, log, state_machine))
    }
}

#[tokio::test(start_paused = true)]
async fn redb_passes_openraft_suite() {
    Suite::test_all(Engine::Redb).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn sled_passes_openraft_suite() {
    Suite::test_all(Engine::Sled).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn memory_passes_openraft_suite() {
    Suite::test_all(Engine::Memory).await.unwrap();
}
