//! Per-caller concurrency limits, by the resource that a call uses. A caller who follows many logs
//! or resolves many images can't starve others of the same, or stop them from deploying.

use super::rate_limit::CallerKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::{Code, Status};
use warren_wire::status::ApiError;

/// The resource that a call uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Resource {
    /// Task logs. Each call sends a request to every node that has one of the tasks, and a node
    /// serves 128 at once.
    Logs,
    /// A command in a task, or a forwarded connection. A node runs 64 at once.
    Exec,
    /// Resolving an image or deleting a volume, for which a node asks a registry or its runtime. A
    /// node runs 64 of them at once.
    Lookup,
    /// A watch, which lasts until the caller leaves. Each change is rendered separately for each
    /// watcher.
    Watch,
    /// Everything else, which uses the leader's memory and the log.
    Call,
}

impl Resource {
    /// The resource that the call at `path` uses.
    pub(super) fn of(path: &str) -> Self {
        match path.rsplit('/').next().unwrap_or_default() {
            "Logs" => Self::Logs,
            "Exec" => Self::Exec,
            "CreateService" | "UpdateService" | "PlanUpdate" | "ValidateServices"
            | "DeleteVolume" | "PlanRelease" | "ApplyRelease" | "InspectImage" | "UploadBlob"
            | "PushImage" | "VerifyImages" | "PlanSource" | "SyncSource" => Self::Lookup,
            "ServerReflectionInfo" => Self::Watch,
            call if call.starts_with("Watch") => Self::Watch,
            _ => Self::Call,
        }
    }

    /// Maximum concurrent calls per caller: a quarter of a node's capacity, so it takes four
    /// callers to exhaust it.
    const fn limit(self) -> usize {
        match self {
            Self::Logs => 32,
            Self::Exec | Self::Lookup => 16,
            Self::Watch => 64,
            // Matches the per-connection limit.
            Self::Call => 128,
        }
    }

    const fn noun(self) -> &'static str {
        match self {
            Self::Logs => "requests for logs",
            Self::Exec => "commands in tasks or forwarded connections",
            Self::Lookup => "changes that ask a node",
            Self::Watch => "watches",
            Self::Call => "calls",
        }
    }
}

type Counts = BTreeMap<(CallerKey, Resource), usize>;

/// The open calls of all callers.
#[derive(Clone, Default)]
pub(super) struct CallQuotas(Arc<Mutex<Counts>>);

/// A permit for one open call, released on drop.
pub(super) struct CallPermit {
    of: CallQuotas,
    key: (CallerKey, Resource),
}

impl CallQuotas {
    /// Counts a call of `who` as open until the returned value is dropped.
    ///
    /// # Errors
    /// The caller is at its limit for this resource.
    pub(super) fn take(&self, who: CallerKey, kind: Resource) -> Result<CallPermit, Status> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry((who.clone(), kind)).or_default();
        if *count >= kind.limit() {
            let limit = kind.limit();
            let noun = kind.noun();
            let problem = format!("{who} has {limit} {noun} in progress, the limit for one caller");
            let error = ApiError::new(Code::ResourceExhausted, problem);
            return Err(error.hint("end some of them, or wait until they have ended").into());
        }
        *count += 1;
        Ok(CallPermit { of: self.clone(), key: (who, kind) })
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut counts = self.of.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(count) = counts.get_mut(&self.key) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use warren_wire::v1::FILE_DESCRIPTOR_SET;

    #[test]
    fn quotas_are_per_caller_and_per_resource() {
        let (shares, ann) = (CallQuotas::default(), CallerKey::Person("ann".to_owned()));
        let take = |who: &CallerKey, kind| shares.take(who.clone(), kind);
        let logs: Vec<_> = (0..32).map(|_| take(&ann, Resource::Logs).ok().unwrap()).collect();
        let refused = take(&ann, Resource::Logs).err().unwrap();
        assert!(
            refused.message().contains("ann has 32 requests for logs in progress"),
            "{refused}"
        );
        assert!(take(&ann, Resource::Lookup).is_ok() && take(&ann, Resource::Call).is_ok());
        assert!(take(&CallerKey::Person("bob".to_owned()), Resource::Logs).is_ok());
        drop(logs);
        assert!(take(&ann, Resource::Logs).is_ok());
        assert!(shares.0.lock().unwrap().is_empty());
    }

    #[test]
    fn calls_that_query_a_node_count_as_lookups() {
        for call in ["Services/UpdateService", "Volumes/DeleteVolume"] {
            assert_eq!(Resource::of(&format!("/warren.v1.{call}")), Resource::Lookup, "{call}");
        }
    }

    #[test]
    fn streaming_calls_are_not_classed_as_plain_calls() {
        let set = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        for service in set.file.iter().flat_map(|file| &file.service) {
            let streams = service.method.iter().filter(|method| method.server_streaming());
            for method in streams.map(|method| method.name()) {
                // For admins and nodes only.
                let trusted = [
                    "Backup",
                    "Attach",
                    "ReplyToRelay",
                    "FetchInput",
                    "FetchBlob",
                    "InstallSnapshot",
                ];
                assert!(
                    trusted.contains(&method) || Resource::of(method) != Resource::Call,
                    "{method}"
                );
            }
        }
    }
}
