//! The permission that each call requires. Calls missing from the table are denied; a test checks
//! it against the protobuf descriptors.

/// The permission that a call needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Permission {
    /// None. Anyone may call, even without a certificate; the handler does its own checks.
    Nothing,
    /// To read.
    View,
    /// To change services and to roll them out.
    Deploy,
    /// To roll back. It's a separate permission so that it can be granted to whoever is on call.
    Rollback,
    /// To approve a step of a rollout. The step names the roles that may.
    Approve,
    /// To give services access to the nodes themselves. Whether a call needs it depends on the
    /// service.
    Host,
    /// To change the cluster itself.
    Admin,
    /// Only for nodes of the cluster.
    Node,
    /// Only for managers of the cluster.
    Manager,
}

impl Permission {
    /// The name in metrics and in the API.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::View => "view",
            Self::Deploy => "deploy",
            Self::Rollback => "rollback",
            Self::Approve => "approve",
            Self::Host => "host",
            Self::Admin => "admin",
            Self::Node => "node",
            Self::Manager => "manager",
        }
    }
}

/// Which manager handles a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServedBy {
    /// The manager that receives the call.
    Here,
    /// The leader.
    Leader,
    /// The leader, or the manager that receives the call if the caller accepts stale data.
    Read,
}

use Permission::{Admin, Approve, Deploy, Manager, Node, Nothing, Rollback, View};
use ServedBy::{Here, Leader, Read};

/// Every call's path, its required permission, and which manager handles it.
const TABLE: &[(&str, Permission, ServedBy)] = &[
    ("/grpc.health.v1.Health/Check", Nothing, Here),
    ("/grpc.health.v1.Health/List", Nothing, Here),
    // The caller can hold this stream open indefinitely, so it requires authentication.
    ("/grpc.health.v1.Health/Watch", View, Here),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", View, Here),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", View, Here),
    ("/warren.internal.v1.Membership/GetManagers", Nothing, Leader),
    ("/warren.internal.v1.Membership/Join", Nothing, Leader),
    ("/warren.internal.v1.Membership/Leave", Node, Here),
    ("/warren.internal.v1.Membership/Renew", Node, Here),
    ("/warren.internal.v1.Raft/Append", Manager, Here),
    ("/warren.internal.v1.Raft/InstallSnapshot", Manager, Here),
    ("/warren.internal.v1.Raft/PreVote", Manager, Here),
    ("/warren.internal.v1.Raft/Probe", Manager, Here),
    ("/warren.internal.v1.Raft/TransferLeader", Manager, Here),
    ("/warren.internal.v1.Raft/Vote", Manager, Here),
    ("/warren.internal.v1.Sessions/Attach", Node, Here),
    ("/warren.internal.v1.Sessions/FetchBlob", Node, Here),
    ("/warren.internal.v1.Sessions/FetchFile", Node, Here),
    ("/warren.internal.v1.Sessions/FetchInput", Node, Here),
    ("/warren.internal.v1.Sessions/FetchRegistryLogin", Node, Here),
    ("/warren.internal.v1.Sessions/ReplyToRelay", Node, Here),
    ("/warren.internal.v1.Sessions/ReportTrafficChange", Node, Here),
    ("/warren.internal.v1.Sessions/SyncBlobs", Manager, Here),
    ("/warren.v1.AnalysisTemplates/ApplyAnalysisTemplate", Deploy, Leader),
    ("/warren.v1.AnalysisTemplates/DeleteAnalysisTemplate", Deploy, Leader),
    ("/warren.v1.AnalysisTemplates/GetAnalysisTemplate", View, Read),
    ("/warren.v1.AnalysisTemplates/ListAnalysisTemplates", View, Read),
    ("/warren.v1.AnalysisTemplates/TestAnalysisTemplate", Deploy, Leader),
    ("/warren.v1.Apps/ApplyRelease", Deploy, Leader),
    ("/warren.v1.Apps/DeleteApp", Deploy, Leader),
    ("/warren.v1.Apps/GetApp", View, Read),
    ("/warren.v1.Apps/ListApps", View, Read),
    ("/warren.v1.Apps/MoveApp", Permission::Host, Leader),
    ("/warren.v1.Apps/PlanRelease", Deploy, Leader),
    ("/warren.v1.Apps/PlanRollback", Rollback, Leader),
    ("/warren.v1.Apps/RollbackApp", Rollback, Leader),
    ("/warren.v1.Apps/SetStopped", Deploy, Leader),
    ("/warren.v1.Apps/WatchRelease", View, Leader),
    ("/warren.v1.Backups/BackUpState", Rollback, Leader),
    ("/warren.v1.Backups/BackUpVolume", Rollback, Leader),
    ("/warren.v1.Backups/FindLostVolumes", Deploy, Leader),
    ("/warren.v1.Backups/GetBackups", View, Read),
    ("/warren.v1.Backups/PauseBackups", Admin, Leader),
    ("/warren.v1.Backups/SetUpBackups", Admin, Leader),
    ("/warren.v1.Backups/VerifyBackup", Rollback, Leader),
    ("/warren.v1.Clusters/Backup", Admin, Leader),
    ("/warren.v1.Clusters/CreateAccessToken", Admin, Leader),
    ("/warren.v1.Clusters/CreateJoinToken", Admin, Leader),
    ("/warren.v1.Clusters/GetCaller", View, Here),
    ("/warren.v1.Clusters/GetCluster", View, Here),
    ("/warren.v1.Clusters/ListAccessTokens", View, Leader),
    ("/warren.v1.Clusters/ListAudit", View, Read),
    ("/warren.v1.Clusters/ListProblems", View, Read),
    ("/warren.v1.Clusters/RaiseFeatureLevel", Admin, Leader),
    ("/warren.v1.Clusters/RevokeAccessToken", Admin, Leader),
    ("/warren.v1.Clusters/RevokeJoinTokens", Admin, Leader),
    ("/warren.v1.Clusters/RotateCa", Admin, Leader),
    ("/warren.v1.Clusters/UpdateCluster", Admin, Leader),
    ("/warren.v1.Events/WatchEvents", View, Leader),
    ("/warren.v1.Files/CreateFile", Deploy, Leader),
    ("/warren.v1.Files/DeleteFile", Deploy, Leader),
    ("/warren.v1.Files/GetFile", View, Leader),
    ("/warren.v1.Files/ListFiles", View, Leader),
    ("/warren.v1.Files/UpdateFile", Deploy, Leader),
    ("/warren.v1.ImagePolicies/GetImagePolicy", View, Read),
    ("/warren.v1.ImagePolicies/SetImagePolicy", Admin, Leader),
    ("/warren.v1.ImagePolicies/VerifyImages", Deploy, Leader),
    ("/warren.v1.Images/DeleteImage", Deploy, Leader),
    ("/warren.v1.Images/FindBlobs", Deploy, Leader),
    ("/warren.v1.Images/InspectImage", Deploy, Leader),
    ("/warren.v1.Images/ListImages", View, Leader),
    ("/warren.v1.Images/PushImage", Deploy, Leader),
    ("/warren.v1.Images/UploadBlob", Deploy, Leader),
    ("/warren.v1.Jobs/GetRun", View, Leader),
    ("/warren.v1.Jobs/ListJobs", View, Read),
    ("/warren.v1.Jobs/ListRuns", View, Read),
    ("/warren.v1.Jobs/PauseSchedule", Deploy, Leader),
    ("/warren.v1.Jobs/StartRun", Deploy, Leader),
    ("/warren.v1.Jobs/StopRun", Deploy, Leader),
    ("/warren.v1.Nodes/GetNode", View, Read),
    ("/warren.v1.Nodes/GetNodeHistory", View, Leader),
    ("/warren.v1.Nodes/LabelNode", Admin, Leader),
    ("/warren.v1.Nodes/ListNodes", View, Read),
    ("/warren.v1.Nodes/RemoveNode", Admin, Leader),
    ("/warren.v1.Nodes/SetNodeAvailability", Admin, Leader),
    ("/warren.v1.Nodes/SetNodeRole", Admin, Leader),
    ("/warren.v1.Notifications/AddChannel", Admin, Leader),
    ("/warren.v1.Notifications/DeleteChannel", Admin, Leader),
    ("/warren.v1.Notifications/ListChannels", View, Read),
    ("/warren.v1.Notifications/TestChannel", Admin, Leader),
    ("/warren.v1.Registries/DeleteRegistryLogin", Admin, Leader),
    ("/warren.v1.Registries/ListRegistryLogins", View, Read),
    ("/warren.v1.Registries/SetRegistryLogin", Admin, Leader),
    ("/warren.v1.Rollouts/ApproveRollout", Approve, Leader),
    ("/warren.v1.Rollouts/GetRollout", View, Read),
    ("/warren.v1.Rollouts/ListFreezes", View, Read),
    ("/warren.v1.Rollouts/ListRollouts", View, Read),
    ("/warren.v1.Rollouts/PauseRollout", Deploy, Leader),
    ("/warren.v1.Rollouts/PromoteRollout", Deploy, Leader),
    ("/warren.v1.Rollouts/ResumeRollout", Deploy, Leader),
    ("/warren.v1.Rollouts/RetryRollout", Deploy, Leader),
    ("/warren.v1.Rollouts/RollbackService", Rollback, Leader),
    ("/warren.v1.Rollouts/SetFreeze", Admin, Leader),
    ("/warren.v1.Rollouts/WatchRollout", View, Leader),
    ("/warren.v1.Services/CreateService", Deploy, Leader),
    ("/warren.v1.Services/DeleteService", Deploy, Leader),
    ("/warren.v1.Services/ExplainRoute", View, Leader),
    ("/warren.v1.Services/ExplainService", View, Read),
    ("/warren.v1.Services/GetService", View, Read),
    ("/warren.v1.Services/GetServiceHistory", View, Leader),
    ("/warren.v1.Services/GetServiceVersion", View, Read),
    ("/warren.v1.Services/GetTrafficHistory", View, Leader),
    ("/warren.v1.Services/ListProfiles", View, Leader),
    ("/warren.v1.Services/ListServices", View, Read),
    ("/warren.v1.Services/ListVersions", View, Read),
    ("/warren.v1.Services/PlanRebalance", View, Leader),
    ("/warren.v1.Services/PlanUpdate", Deploy, Leader),
    ("/warren.v1.Services/Rebalance", Deploy, Leader),
    ("/warren.v1.Services/RestartService", Deploy, Leader),
    ("/warren.v1.Services/ScaleService", Deploy, Leader),
    ("/warren.v1.Services/UpdateService", Deploy, Leader),
    ("/warren.v1.Services/ValidateServices", Deploy, Leader),
    ("/warren.v1.Services/WatchService", View, Leader),
    ("/warren.v1.Services/WatchTraffic", View, Leader),
    ("/warren.v1.Sources/AddSource", Admin, Leader),
    ("/warren.v1.Sources/DeleteSource", Admin, Leader),
    ("/warren.v1.Sources/ListSources", View, Leader),
    ("/warren.v1.Sources/PlanSource", Deploy, Leader),
    ("/warren.v1.Sources/SteerSource", Deploy, Leader),
    ("/warren.v1.Sources/SyncSource", Rollback, Leader),
    ("/warren.v1.Tasks/Exec", Deploy, Leader),
    ("/warren.v1.Tasks/ListTasks", View, Read),
    ("/warren.v1.Tasks/Logs", View, Leader),
    ("/warren.v1.TlsCertificates/ListCertificates", View, Leader),
    ("/warren.v1.TlsCertificates/RenewCertificate", Deploy, Leader),
    ("/warren.v1.Volumes/CancelTransfer", Rollback, Leader),
    ("/warren.v1.Volumes/CreateVolume", Deploy, Leader),
    ("/warren.v1.Volumes/DeleteCopy", Deploy, Leader),
    ("/warren.v1.Volumes/DeleteVolume", Deploy, Leader),
    ("/warren.v1.Volumes/ForgetVolume", Deploy, Leader),
    ("/warren.v1.Volumes/GetTransfer", View, Leader),
    ("/warren.v1.Volumes/GetVolume", View, Read),
    ("/warren.v1.Volumes/ImportVolume", Deploy, Leader),
    ("/warren.v1.Volumes/ListCopies", View, Read),
    ("/warren.v1.Volumes/ListVolumes", View, Read),
    ("/warren.v1.Volumes/MoveVolume", Deploy, Leader),
    ("/warren.v1.Volumes/RestoreVolume", Deploy, Leader),
    ("/warren.v1.Volumes/SnapshotVolumes", Rollback, Leader),
];

/// The permission for the call at `path`, and which manager handles it. `None` for an unknown call.
pub(crate) fn need(path: &str) -> Option<(Permission, ServedBy)> {
    let at = TABLE.binary_search_by_key(&path, |(known, _, _)| known).ok()?;
    TABLE.get(at).map(|(_, need, place)| (*need, *place))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use warren_wire::v1::FILE_DESCRIPTOR_SET;

    /// Every call that the descriptors have, as a path.
    fn methods() -> Vec<String> {
        let set = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        let services = set.file.iter().flat_map(|file| {
            file.service.iter().map(|service| (file.package().to_owned(), service))
        });
        let calls = services.flat_map(|(package, service)| {
            let path = move |call: &str| format!("/{package}.{}/{call}", service.name());
            service.method.iter().map(move |method| path(method.name()))
        });
        calls.collect()
    }

    #[test]
    fn table_matches_the_protobuf_descriptors() {
        let mut sorted = TABLE.to_vec();
        sorted.sort_unstable_by_key(|(path, _, _)| *path);
        assert_eq!(sorted, TABLE, "binary search needs a sorted table");
        let calls = methods();
        assert!(calls.len() > 40, "{}", calls.len());
        for call in &calls {
            assert!(need(call).is_some(), "{call} has no row: who may call it?");
        }
        let ours = TABLE.iter().filter(|(path, _, _)| path.starts_with("/warren."));
        for (path, _, _) in ours {
            assert!(calls.iter().any(|call| call == path), "there is no call {path}");
        }
        assert_eq!(need("/warren.v1.Services/Nothing"), None);
        assert_eq!(need(""), None);
    }

    #[test]
    fn view_permission_allows_only_reads() {
        for (path, need, place) in TABLE.iter().filter(|(path, _, _)| path.starts_with("/warren."))
        {
            let call = path.rsplit('/').next().unwrap();
            let looks = ["Get", "List", "Watch", "Explain", "Plan", "Logs"];
            // Previewing an update requires permission to update.
            let looks = looks.iter().any(|start| call.starts_with(start))
                && !["PlanUpdate", "PlanRelease", "PlanRollback", "PlanSource"].contains(&call);
            // Clients discover the managers before they authenticate.
            assert_eq!(*need == View || call == "GetManagers", looks, "{path}");
            let internal = matches!(need, Manager | Node);
            let anywhere = ["GetCluster", "GetCaller"].contains(&call);
            let placed = *place == Leader || (*place == Read && *need == View);
            assert!(internal || placed || anywhere, "{path}");
        }
    }
}
