//! Limits the open calls of each caller, by the resource that a call uses. One caller who follows many logs or resolves
//! many images cannot keep others from doing the same, or from deploying.

use super::rate_limit::Who;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::{Code, Status};
use warren_wire::status::ApiError;

/// The resource that a call uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Resource {
    /// Logs of tasks. Each call sends a request to every node of the tasks, and a node answers 128 at once.
    Logs,
    /// A command in a task. A node runs 64 at once.
    Exec,
    /// Resolving an image or deleting a volume, for which a node asks a registry or its runtime. A node runs 64 of them
    /// at once.
    Lookup,
    /// A stream of changes that lasts as long as the caller stays. Each change is rendered separately for each watcher.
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
            "CreateService" | "UpdateService" | "PlanUpdate" | "DeleteVolume" => Self::Lookup,
            "ServerReflectionInfo" => Self::Watch,
            call if call.starts_with("Watch") => Self::Watch,
            _ => Self::Call,
        }
    }

    /// The most open calls of one caller: a quarter of what a node does at once. So it takes four callers to use all of
    /// it.
    const fn most(self) -> usize {
        match self {
            Self::Logs => 32,
            Self::Exec | Self::Lookup => 16,
            Self::Watch => 64,
            // The same as the limit of a connection.
            Self::Call => 128,
        }
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Logs => "requests for logs",
            Self::Exec => "commands in tasks",
            Self::Lookup => "changes that ask a node",
            Self::Watch => "watches",
            Self::Call => "calls",
        }
    }
}

type Counts = BTreeMap<(Who, Resource), usize>;

/// The open calls of all callers.
#[derive(Clone, Default)]
pub(super) struct Shares(Arc<Mutex<Counts>>);

/// An open call. Dropping it ends the call.
pub(super) struct Share {
    of: Shares,
    key: (Who, Resource),
}

impl Shares {
    /// Counts a call of `who` as open until the returned value is dropped.
    ///
    /// # Errors
    /// The caller already has the most open calls of this kind.
    pub(super) fn take(&self, who: Who, kind: Resource) -> Result<Share, Status> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry((who.clone(), kind)).or_default();
        if *count >= kind.most() {
            let (name, most, word) = (&who, kind.most(), kind.word());
            let problem = format!("{name} has {most} {word} in progress, the limit for one caller");
            let error = ApiError::new(Code::ResourceExhausted, problem);
            return Err(error.hint("end some of them, or wait until they have ended").into());
        }
        *count += 1;
        Ok(Share { of: self.clone(), key: (who, kind) })
    }
}

impl Drop for Share {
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
    fn a_caller_has_a_share_of_each_kind_and_leaves_the_rest_to_others() {
        let (shares, ann) = (Shares::default(), Who::Person("ann".to_owned()));
        let take = |who: &Who, kind| shares.take(who.clone(), kind);
        let logs: Vec<_> = (0..32).map(|_| take(&ann, Resource::Logs).ok().unwrap()).collect();
        let refused = take(&ann, Resource::Logs).err().unwrap();
        assert!(
            refused.message().contains("ann has 32 requests for logs in progress"),
            "{refused}"
        );
        assert!(take(&ann, Resource::Lookup).is_ok() && take(&ann, Resource::Call).is_ok());
        assert!(take(&Who::Person("bob".to_owned()), Resource::Logs).is_ok());
        drop(logs);
        assert!(take(&ann, Resource::Logs).is_ok());
        assert!(shares.0.lock().unwrap().is_empty());
    }

    #[test]
    fn whatever_asks_a_node_counts_as_a_lookup() {
        for call in ["Services/UpdateService", "Volumes/DeleteVolume"] {
            assert_eq!(Resource::of(&format!("/warren.v1.{call}")), Resource::Lookup, "{call}");
        }
    }

    #[test]
    fn whatever_may_last_is_no_simple_call() {
        let set = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        for service in set.file.iter().flat_map(|file| &file.service) {
            let streams = service.method.iter().filter(|method| method.server_streaming());
            for method in streams.map(|method| method.name()) {
                // For admins and nodes only.
                let trusted = ["Backup", "Attach", "AnswerRelay", "FetchInput", "InstallSnapshot"];
                assert!(
                    trusted.contains(&method) || Resource::of(method) != Resource::Call,
                    "{method}"
                );
            }
        }
    }
}
