//! Tokens that are limited to some apps.
//!
//! Such a token may only make the calls listed here, and their handlers get a state with nothing
//! but its apps in it. So a lookup can't find another app's service, and a list can't show it, even
//! in a handler that knows nothing of scopes.

use std::sync::Arc;
use warren_core::State;
use warren_core::objects::credentials::TokenScope;

tokio::task_local! {
    static SCOPE: Option<Arc<TokenScope>>;
}

/// The calls that look up their target in the restricted state, or check the scope themselves.
const CALLS: [(&str, &str); 11] = [
    (
        "Apps",
        "ApplyRelease DeleteApp GetApp ListApps PlanRelease PlanRollback RollbackApp SetStopped WatchRelease",
    ),
    ("Backups", "BackUpVolume VerifyBackup"),
    ("Clusters", "GetCaller GetCluster ListProblems"),
    ("Events", "WatchEvents"),
    ("Files", "GetFile ListFiles"),
    ("Images", "DeleteImage FindBlobs InspectImage ListImages PushImage UploadBlob"),
    ("Jobs", "GetRun ListJobs ListRuns PauseSchedule StartRun StopRun"),
    (
        "Rollouts",
        "ApproveRollout GetRollout ListRollouts PauseRollout PromoteRollout ResumeRollout RetryRollout \
         RollbackService WatchRollout",
    ),
    (
        "Services",
        "ExplainService GetService GetServiceHistory GetServiceVersion GetTrafficHistory ListServices ListVersions \
         RestartService ScaleService WatchService WatchTraffic",
    ),
    ("Tasks", "Exec ListTasks Logs"),
    (
        "Volumes",
        "CancelTransfer DeleteCopy DeleteVolume GetTransfer GetVolume ListCopies ListVolumes RestoreVolume \
         SnapshotVolumes",
    ),
];

/// Whether a scoped token may make the call at `path`.
pub(super) fn allows(path: &str) -> bool {
    let call = path.strip_prefix("/warren.v1.").and_then(|call| call.split_once('/'));
    call.is_some_and(|(service, method)| {
        CALLS
            .iter()
            .any(|(known, all)| *known == service && all.split(' ').any(|name| name == method))
    })
}

/// Runs a call's handler with its caller's scope.
pub(crate) fn within<F: Future>(
    scope: Option<Arc<TokenScope>>,
    call: F,
) -> impl Future<Output = F::Output> {
    SCOPE.scope(scope, call)
}

/// The scope of the call that's being handled. A response stream runs outside of it, and must keep
/// a copy.
pub(crate) fn current() -> Option<Arc<TokenScope>> {
    SCOPE.try_with(Clone::clone).ok().flatten()
}

/// What a caller with this scope may see.
pub(crate) fn restrict(scope: Option<&TokenScope>, state: Arc<State>) -> Arc<State> {
    match scope {
        Some(scope) => Arc::new(state.restricted(scope)),
        None => state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_call_exists() {
        for (service, methods) in CALLS {
            for path in methods.split(' ').map(|method| format!("/warren.v1.{service}/{method}")) {
                assert!(
                    allows(&path) && crate::access::permissions::need(&path).is_some(),
                    "{path}"
                );
            }
        }
        assert!(
            !allows("/warren.v1.Services/UpdateService") && !allows("/warren.v1.Clusters/Backup")
        );
    }
}
