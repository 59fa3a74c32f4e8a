//! Container labels. They identify the task and its service, so that a restarted agent can find its
//! tasks.

use std::collections::{BTreeMap, HashMap};
use std::str::FromStr;
use warren_core::id::{NodeId, RevisionNumber, ServiceId, Slot, TaskId};
use warren_core::spec::ServiceName;

/// The label keys.
pub mod label {
    /// The cluster's id.
    pub const CLUSTER: &str = "warren.cluster";
    /// The cluster epoch: how many times the cluster was restored from a backup. Warren does not
    /// stop containers of another epoch.
    pub const EPOCH: &str = "warren.epoch";
    /// The service's name.
    pub const SERVICE: &str = warren_core::deployment_labels::SERVICE_LABEL;
    /// The service's id.
    pub const SERVICE_ID: &str = "warren.service.id";
    /// The task's id.
    pub const TASK: &str = warren_core::deployment_labels::TASK_LABEL;
    /// The slot that the task fills.
    pub const SLOT: &str = "warren.slot";
    /// The node that runs it.
    pub const NODE: &str = "warren.node";
    /// The number of the revision, as in `v2`.
    pub const VERSION: &str = "warren.deployment.version";
    /// The health check of the image, as JSON. Empty if it has none. Warren runs it instead of the
    /// container engine.
    pub const HEALTH: &str = "warren.health";
    /// Marks a container that runs restic.
    pub const RESTIC: &str = "warren.restic";
    /// Marks a volume that services may use.
    pub const VOLUME: &str = "warren.volume";
    /// Marks a volume that a mount with `driver_opts` has created.
    pub const DRIVER_OPTS: &str = "warren.volume.driver-opts";
}

/// The containers that a runtime sees: those of one node of one cluster. Two nodes that share an
/// engine never see each other's containers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scope {
    /// The cluster's id, 8 or more letters or digits.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
}

/// The cluster, service and task that a container belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Labels {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's epoch.
    pub epoch: u64,
    /// The service's name.
    pub service: ServiceName,
    /// The service's id.
    pub service_id: ServiceId,
    /// The task.
    pub task: TaskId,
    /// The slot that the task fills.
    pub slot: Slot,
    /// The node that runs it.
    pub node: NodeId,
    /// The number of the revision.
    pub version: RevisionNumber,
}

/// A label that is missing or cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLabels {
    /// The label is missing.
    #[error("label {0} is missing")]
    Missing(&'static str),
    /// Warren did not write this value.
    #[error("label {key} cannot be read: {value:?}")]
    Unreadable {
        /// The label.
        key: &'static str,
        /// Its value.
        value: String,
    },
}

impl Labels {
    /// The labels as a runtime keeps them.
    #[must_use]
    pub fn to_map(&self) -> BTreeMap<String, String> {
        [
            (label::CLUSTER, self.cluster.clone()),
            (label::EPOCH, self.epoch.to_string()),
            (label::SERVICE, self.service.to_string()),
            (label::SERVICE_ID, self.service_id.to_string()),
            (label::TASK, self.task.to_string()),
            (label::SLOT, self.slot.to_string()),
            (label::NODE, self.node.to_string()),
            (label::VERSION, self.version.to_string()),
        ]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
    }

    /// Reads the labels that [`to_map`](Self::to_map) wrote, and ignores others.
    ///
    /// # Errors
    /// The first label that is missing or unreadable.
    pub fn from_map(map: &HashMap<String, String>) -> Result<Self, InvalidLabels> {
        Ok(Self {
            cluster: text(map, label::CLUSTER)?.to_owned(),
            epoch: read(map, label::EPOCH)?,
            service: read(map, label::SERVICE)?,
            service_id: read(map, label::SERVICE_ID)?,
            task: read(map, label::TASK)?,
            slot: Slot(read(map, label::SLOT)?),
            node: read(map, label::NODE)?,
            version: read(map, label::VERSION)?,
        })
    }

    /// The container's name: `warren-<cluster, 8 characters>-<service>-<slot>-<task>`.
    #[must_use]
    pub fn container_name(&self) -> String {
        let cluster: String = self.cluster.chars().take(8).collect();
        format!("warren-{cluster}-{}-{}-{}", self.service, self.slot, self.task)
    }

    /// Whether both belong to the same task. The other labels of a task can change, as the epoch
    /// does after a restore.
    #[must_use]
    pub fn is_same_task(&self, other: &Self) -> bool {
        self.task == other.task && self.node == other.node && self.cluster == other.cluster
    }

    /// Whether the container belongs to the node and cluster of `scope`.
    #[must_use]
    pub fn is_in(&self, scope: &Scope) -> bool {
        self.cluster == scope.cluster && self.node == scope.node
    }
}

fn text<'a>(map: &'a HashMap<String, String>, key: &'static str) -> Result<&'a str, InvalidLabels> {
    map.get(key).map(String::as_str).ok_or(InvalidLabels::Missing(key))
}

fn read<T: FromStr>(map: &HashMap<String, String>, key: &'static str) -> Result<T, InvalidLabels> {
    let value = text(map, key)?;
    value.parse().map_err(|_| InvalidLabels::Unreadable { key, value: value.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels() -> Labels {
        Labels {
            cluster: "0123456789abcdef".into(),
            epoch: 2,
            service: ServiceName::parse("web").unwrap(),
            service_id: ServiceId(12),
            task: TaskId(34),
            slot: Slot(3),
            node: NodeId(1),
            version: RevisionNumber(2),
        }
    }

    #[test]
    fn labels_round_trip_and_ignore_foreign_keys() {
        let mut map: HashMap<_, _> = labels().to_map().into_iter().collect();
        map.insert("com.example.owner".into(), "me".into());
        assert_eq!(Labels::from_map(&map), Ok(labels()));
    }

    // req: B11
    #[test]
    fn containers_are_found_by_service_and_version() {
        let map = labels().to_map();
        assert_eq!((&*map["warren.service"], &*map["warren.deployment.version"]), ("web", "v2"));
    }

    #[test]
    fn missing_or_invalid_label_is_named_in_the_error() {
        for key in labels().to_map().keys() {
            let mut map: HashMap<_, _> = labels().to_map().into_iter().collect();
            map.remove(key);
            assert!(Labels::from_map(&map).unwrap_err().to_string().contains(key.as_str()));
            map.insert(key.clone(), "é".into());
            match Labels::from_map(&map) {
                Ok(read) => {
                    assert_eq!((key.as_str(), read.cluster.as_str()), (label::CLUSTER, "é"))
                }
                Err(error) => assert!(error.to_string().contains(key.as_str())),
            }
        }
    }

    #[test]
    fn a_container_is_named_after_its_task() {
        assert_eq!(labels().container_name(), "warren-01234567-web-3-t34");
    }
}
