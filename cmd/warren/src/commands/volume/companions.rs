//! Finds the volumes that have to be restored along with those that the user has named.
//!
//! Managers refuse to restart a task on half of a snapshot, such as a database's tables without
//! their WAL (`State::check_complete`). The user may not even know of the other half, because an
//! image's `VOLUME` isn't in their compose file. If this module misses a volume, that refusal names
//! it.

use super::history;
use crate::client::{Client, read_spec, request};
use crate::error::Result;
use std::collections::{BTreeMap, BTreeSet};
use warren_core::id::Slot;
use warren_core::spec::ServiceSpec;
use warren_wire::v1;

/// A copy that was taken together with a chosen one.
pub(super) struct Companion {
    pub(super) copy: v1::VolumeCopy,
    /// A task that mounts both volumes, as in `web.1`.
    pub(super) task: String,
}

/// The volumes that one task mounts.
struct TaskVolumes {
    task: String,
    volumes: BTreeSet<String>,
}

/// The cluster's volumes, their copies and who mounts them.
struct Storage {
    tasks: Vec<TaskVolumes>,
    /// The node ID of each volume that exists, and is restored with others.
    homes: BTreeMap<String, String>,
    copies: Vec<v1::VolumeCopy>,
}

/// Returns the copies that `chosen` lacks to be a whole snapshot for every task that will restart.
pub(super) async fn find(client: &Client, chosen: &[v1::VolumeCopy]) -> Result<Vec<Companion>> {
    let listed =
        client.services().list_all_services(request(v1::ListServicesRequest::default())).await?;

    // Use the specs rather than `Volume.tasks`, which is empty while the volume's node is down.
    let mut tasks = Vec::new();
    for service in listed.into_inner().services {
        if service.status() == v1::ServiceStatus::Stopped {
            continue;
        }

        // A spec that's too new for this client mustn't block a restore. The manager checks it
        // anyway.
        if let Ok(spec) = read_spec(service.spec) {
            tasks.extend(task_volumes(&spec));
        }
    }

    let listed =
        client.volumes().list_all_volumes(request(v1::ListVolumesRequest::default())).await?;
    let volumes = listed.into_inner().volumes;
    let together = volumes.into_iter().filter(|volume| volume.restored_with_others);
    let homes = together.map(|volume| (volume.name, volume.node_id)).collect();

    let copies = history::list(client, "").await?;
    Ok(Storage { tasks, homes, copies }.companions(chosen))
}

/// Empty for jobs and global services, which have no replicas and are exempt from the managers'
/// rule.
fn task_volumes(spec: &ServiceSpec) -> Vec<TaskVolumes> {
    let mut tasks = Vec::new();
    for slot in (1..=spec.mode.replicas().unwrap_or(0)).map(Slot) {
        let volumes = spec.template.mounts.iter().filter_map(|mount| mount.volume(slot));
        tasks.push(TaskVolumes {
            task: slot.task_name(&spec.name),
            volumes: volumes.map(String::from).collect(),
        });
    }
    tasks
}

impl Storage {
    /// The other copies of each chosen snapshot that tasks link to it, directly or through another
    /// companion.
    fn companions(&self, chosen: &[v1::VolumeCopy]) -> Vec<Companion> {
        let mut found = Vec::new();
        let mut included: BTreeSet<_> = chosen.iter().map(|copy| &copy.volume).collect();

        let mut unvisited: Vec<_> = chosen.iter().collect();
        while let Some(restored) = unvisited.pop() {
            for copy in self.copies.iter().filter(|copy| copy.id == restored.id) {
                let Some(task) = self.linking_task(&restored.volume, &copy.volume) else {
                    continue;
                };

                if included.insert(&copy.volume) {
                    found.push(Companion { copy: copy.clone(), task: task.to_owned() });
                    unvisited.push(copy);
                }
            }
        }
        found
    }

    /// A task that mounts both volumes. `None` unless they exist on the same node, because the user
    /// may be halfway through restoring them one by one.
    fn linking_task(&self, first: &str, second: &str) -> Option<&str> {
        if self.homes.get(first)? != self.homes.get(second)? {
            return None;
        }

        let mounts_both =
            |task: &&TaskVolumes| task.volumes.contains(first) && task.volumes.contains(second);
        Some(&self.tasks.iter().find(mounts_both)?.task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{Mode, Mount, MountKind};

    fn service(name: &str, mode: Mode, mounts: Vec<MountKind>) -> Vec<TaskVolumes> {
        let mut spec = ServiceSpec::new(name.parse().unwrap(), "app:v1".parse().unwrap());
        spec.mode = mode;
        spec.template.mounts = mounts.into_iter().map(|kind| Mount::new(kind, "/data")).collect();
        task_volumes(&spec)
    }

    fn shared(name: &str) -> MountKind {
        MountKind::Volume(name.parse().unwrap())
    }

    fn per_task(name: &str) -> MountKind {
        MountKind::VolumePerTask(name.parse().unwrap())
    }

    fn copies(references: &str) -> Vec<v1::VolumeCopy> {
        let parse = |reference: &str| {
            let (volume, id) = reference.split_once('@').unwrap();
            v1::VolumeCopy { volume: volume.to_owned(), id: id.to_owned(), ..Default::default() }
        };
        references.split(' ').map(parse).collect()
    }

    /// All volumes are on one node.
    fn storage(tasks: Vec<TaskVolumes>, references: &str) -> Storage {
        let copies = copies(references);
        let homes = copies.iter().map(|copy| (copy.volume.clone(), "n1".to_owned())).collect();
        Storage { tasks, homes, copies }
    }

    fn added(storage: &Storage, chosen: &str) -> Vec<String> {
        let found = storage.companions(&copies(chosen));
        found.iter().map(|companion| history::reference(&companion.copy)).collect()
    }

    const ONE: Mode = Mode::Replicated { replicas: 1 };

    #[test]
    fn companions_are_those_of_the_same_snapshot_and_of_restarting_tasks() {
        let mut tasks = service("web", ONE, vec![shared("uploads"), shared("media")]);
        tasks.extend(service("worker", ONE, vec![shared("media"), shared("index")]));
        tasks.extend(service("dump", Mode::Job, vec![shared("uploads"), shared("dumps")]));
        tasks.extend(service("db", ONE, vec![shared("db")]));
        let storage = storage(tasks, "uploads@a media@a index@a dumps@a db@a uploads@b media@c");

        assert_eq!(added(&storage, "uploads@a"), ["media@a", "index@a"]);
        assert_eq!(added(&storage, "uploads@a media@a"), ["index@a"]);
        assert!(added(&storage, "uploads@b").is_empty());
        assert!(added(&storage, "db@a").is_empty());
    }

    #[test]
    fn other_replicas_keep_their_volumes() {
        let two = Mode::Replicated { replicas: 2 };
        let tasks = service("db", two, vec![per_task("data"), per_task("wal")]);
        let storage = storage(tasks, "data-1@a data-2@a wal-1@a wal-2@a");

        assert_eq!(added(&storage, "data-2@a"), ["wal-2@a"]);
    }

    #[test]
    fn volumes_that_are_elsewhere_or_gone_have_no_companions() {
        let tasks = service("db", ONE, vec![shared("data"), shared("wal")]);
        let mut storage = storage(tasks, "data@a wal@a");

        storage.homes.insert("data".to_owned(), "n2".to_owned());
        assert!(added(&storage, "data@a").is_empty());

        storage.homes.remove("data");
        assert!(added(&storage, "data@a").is_empty());
    }
}
