//! The part of the state that is written to snapshots.

use super::address_allocator::Allocator;
use super::cluster::Cluster;
use super::request_results::RequestResults;
use crate::audit::AuditLog;
use crate::id::{CopyId, HookCallId, LogIndex, NodeId, ServiceId, TaskId};
use crate::objects::app::App;
use crate::objects::backup::{BackupTarget, Catalog, Standing};
use crate::objects::certificate::{AcmeAccount, HostCertificate};
use crate::objects::credentials::{AccessToken, JoinToken, Trust};
use crate::objects::data_history::DataHistory;
use crate::objects::event::Event;
use crate::objects::hook_call::HookCall;
use crate::objects::image::{ImageFacts, PushedImage};
use crate::objects::node::Node;
use crate::objects::notification::{Channel, Problem, Queue};
use crate::objects::policy::{ImagePolicy, Verified};
use crate::objects::registry::{RegistryLogin, RegistryPrefix};
use crate::objects::secret::StoredFile;
use crate::objects::service::{Freeze, Service};
use crate::objects::source::Source;
use crate::objects::task::Task;
use crate::objects::transfer::Transfer;
use crate::objects::volume::Volume;
use crate::objects::volume_copy::VolumeCopy;
use crate::spec::{
    AnalysisTemplate, AppName, ChannelName, ClusterName, ClusterProxies, FileKind, FileName,
    MetricName, PinnedImage, RoleName, RouteHost, VolumeName,
};
use crate::time::{ClusterTime, WallTime};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The content of a snapshot: the state without its indexes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Stored {
    pub(super) applied: LogIndex,
    pub(super) time: ClusterTime,
    pub(super) last_id: u64,
    /// The highest generation of any deleted service. New services start above it, so that a
    /// generation which was read before a service was created again never matches.
    pub(super) last_deleted_generation: u64,
    pub(super) traffic_epoch: u64,
    pub(super) cluster: Option<Arc<Cluster>>,
    pub(super) services: OrdMap<ServiceId, Arc<Service>>,
    pub(super) nodes: OrdMap<NodeId, Arc<Node>>,
    /// The keys of the nodes that were last removed, oldest first.
    pub(super) removed_keys: Vector<String>,
    pub(super) tasks: OrdMap<TaskId, Arc<Task>>,
    pub(super) events: Vector<Arc<Event>>,
    /// The last entry whose events are no longer kept.
    pub(super) compacted: LogIndex,
    /// Webhook calls that still have to be made.
    pub(super) outbox: OrdMap<HookCallId, Arc<HookCall>>,
    /// The freeze of all rollouts.
    pub(super) freeze: Option<Freeze>,
    /// The CA that signs the certificates of nodes.
    pub(super) trust: Option<Arc<Trust>>,
    pub(super) join_tokens: Vector<Arc<JoinToken>>,
    pub(super) access_tokens: OrdMap<RoleName, Arc<AccessToken>>,
    /// Secrets and configs.
    pub(super) files: OrdMap<(FileKind, FileName), Arc<StoredFile>>,
    /// The audit log.
    pub(super) audit: AuditLog,
    /// The results of requests that callers may retry.
    pub(super) outcomes: RequestResults,
    /// The volumes.
    pub(super) volumes: OrdMap<VolumeName, Arc<Volume>>,
    /// The copies that tasks don't mount, oldest first. No list is empty.
    pub(super) copies: OrdMap<VolumeName, Vec<VolumeCopy>>,
    /// The histories of bind mounts, by path.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub(super) binds: OrdMap<String, Arc<BindHistory>>,
    /// The active transfers, and the last that have ended.
    pub(super) transfers: OrdMap<CopyId, Arc<Transfer>>,
    pub(super) backups: Backups,
    pub(super) notifications: Notifications,
    /// The certificates of hostnames, and the account at their ACME server.
    pub(super) certificates: Certificates,
    /// The allocator for virtual addresses.
    pub(super) virtual_addresses: Allocator,
    /// What people call the cluster.
    pub(super) name: Option<ClusterName>,
    /// The proxies in front of the cluster.
    pub(super) proxies: Arc<ClusterProxies>,
    /// The logins for registries.
    pub(super) logins: OrdMap<RegistryPrefix, RegistryLogin>,
    /// The image policy.
    pub(super) admission: Admission,
    /// The analysis templates.
    pub(super) analysis_templates: OrdMap<MetricName, Arc<AnalysisTemplate>>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub(super) apps: OrdMap<AppName, Arc<App>>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub(super) sources: OrdMap<AppName, Arc<Source>>,
    /// The pushed images, oldest first.
    #[serde(default, skip_serializing_if = "Vector::is_empty")]
    pub(super) images: Vector<Arc<PushedImage>>,
    pub(super) image_facts: OrdMap<PinnedImage, Arc<ImageFacts>>,
}

/// The history of a path on the nodes. Warren doesn't know on which of them it has data, so they
/// all share it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BindHistory {
    pub(super) history: DataHistory,
    /// When it was last changed.
    pub(super) changed: ClusterTime,
}

/// The certificates by hostname, and the account.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Certificates {
    pub(super) hosts: OrdMap<RouteHost, Arc<HostCertificate>>,
    pub(super) account: Option<Arc<AcmeAccount>>,
    /// The secrets that hostnames used before they switched to `tls=auto`, until their first order
    /// succeeds.
    pub(super) interim: OrdMap<RouteHost, FileName>,
}

/// The policy, and the images that have been checked against it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Admission {
    pub(super) policy: Option<Arc<ImagePolicy>>,
    pub(super) generation: u64,
    pub(super) results: OrdMap<String, Arc<Verified>>,
}

/// The bucket, and what's in it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Backups {
    pub(super) target: Option<Arc<BackupTarget>>,
    /// When the bucket was set up. Earlier scheduled times don't count as missed.
    pub(super) since: WallTime,
    pub(super) is_paused: bool,
    pub(super) standing: Standing,
    /// When the cluster was last restored from the bucket.
    pub(super) restored: WallTime,
    /// The tag of its last upload of the state.
    pub(super) last_writer: String,
    /// When it last found that another cluster had uploaded its state since.
    pub(super) rival_seen: Option<WallTime>,
    /// The jobs that a restore of the cluster has paused.
    pub(super) paused_jobs: BTreeSet<ServiceId>,
    /// The same for sources.
    pub(super) paused_sources: BTreeSet<AppName>,
    pub(super) volumes: OrdMap<VolumeName, Arc<Catalog>>,
    pub(super) cluster: Arc<Catalog>,
    /// The last entry that calls for a backup of the state, until the leader has tried to upload
    /// it.
    pub(super) state_request: Option<LogIndex>,
    /// Whether that upload is followed by a full check.
    pub(super) verifies_state: bool,
}

/// Who is notified, what they were told, and what they have yet to be told.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Notifications {
    pub(super) channels: OrdMap<ChannelName, Channel>,
    pub(super) open: OrdMap<String, Problem>,
    pub(super) queues: OrdMap<ChannelName, Queue>,
}
