//! Encrypts (seals) new secrets, and decrypts those that a node may read.

use crate::access::Principal;
use std::sync::{Arc, OnceLock};
use warren_core::State;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::backup::BackupTarget;
use warren_core::objects::notification::Channel;
use warren_core::objects::registry::{RegistryLogin, RegistryPrefix};
use warren_core::objects::secret::{StoredContent, StoredFile};
use warren_core::prefetch::WhichImage;
use warren_core::spec::{ChannelName, FileKind, FileName, FileVersion};
use warren_outbound::notify::Destination;
use warren_wire::backup::{BucketAccess, BucketSecrets};
use warren_wire::convert::{file, text};
use warren_wire::internal;
use warren_wire::pki::SealKeys;
use warren_wire::status::{ApiError, Code};
use zeroize::Zeroizing;

/// Encrypts and decrypts secrets, once the manager has the cluster's seal keys. Clones share the
/// keys.
#[derive(Clone, Debug, Default)]
pub struct Secrets {
    keys: Arc<OnceLock<SealKeys>>,
    /// The private key of this manager (PEM), for backups.
    node_key: Arc<OnceLock<Zeroizing<String>>>,
}

impl Secrets {
    /// Sets the seal keys and the private key (PEM) of this manager. A second call changes nothing.
    pub fn unlock(&self, keys: SealKeys, node_key: Zeroizing<String>) {
        let _ = self.node_key.set(node_key);
        let _ = self.keys.set(keys);
    }

    /// The private key of this manager (PEM).
    pub(crate) fn node_key(&self) -> String {
        self.node_key.get().map(|key| key.to_string()).unwrap_or_default()
    }

    /// The keys that decrypt the cluster's sealed data.
    pub(crate) fn keys(&self) -> Result<&SealKeys, ApiError> {
        self.keys.get().ok_or_else(|| {
            ApiError::unavailable(
                "this manager does not have the key for secrets yet: try again shortly",
            )
        })
    }

    /// Whether this manager can decrypt what's sealed in `state`. After a rotation, a manager gets
    /// the new key slightly later than the state.
    pub(crate) fn can_unseal(&self, state: &State) -> bool {
        let has_newest =
            |keys: &SealKeys| state.trust().is_none_or(|trust| keys.has(trust.seal_id()));
        self.keys.get().is_some_and(has_newest)
    }

    /// Converts content to its stored form. A secret's ciphertext is bound to this version; a
    /// config is stored as is.
    pub(crate) fn seal_file(
        &self,
        kind: FileKind,
        name: &FileName,
        version: FileVersion,
        plain: &[u8],
    ) -> Result<StoredContent, ApiError> {
        match kind {
            FileKind::Config => Ok(StoredContent(plain.to_vec())),
            FileKind::Secret => self.seal(&StoredFile::purpose(name, version), plain),
        }
    }

    /// Encrypts `plain`, bound to `purpose`.
    pub(crate) fn seal(&self, purpose: &str, plain: &[u8]) -> Result<StoredContent, ApiError> {
        self.keys()?.seal(purpose, plain).map(StoredContent).map_err(|error| {
            ApiError::new(Code::Internal, format!("the secret cannot be sealed: {error}"))
        })
    }

    /// Decrypts what [`Self::seal`] has encrypted.
    pub(crate) fn unseal(
        &self,
        purpose: &str,
        sealed: &StoredContent,
    ) -> Result<Zeroizing<Vec<u8>>, ApiError> {
        let opened = self.keys()?.open(purpose, &sealed.0);
        opened.map_err(|error| ApiError::new(Code::DataLoss, format!("{purpose}: {error}")))
    }

    /// Decrypts the key and the credentials of the cluster's bucket.
    pub(crate) fn bucket_access(&self, state: &State) -> Result<BucketAccess, ApiError> {
        let Some(target) = state.backup_target() else {
            return Err(ApiError::new(Code::FailedPrecondition, "backups aren't set up"));
        };
        let secrets = BucketSecrets::decode(&self.unseal(BackupTarget::PURPOSE, &target.secrets)?)?;
        Ok(BucketAccess { bucket: target.bucket.clone(), image: target.image.clone(), secrets })
    }

    /// Encrypts where the messages of the channel `name` go.
    pub(crate) fn seal_destination(
        &self,
        name: &ChannelName,
        destination: &Destination,
    ) -> Result<StoredContent, ApiError> {
        let plain = serde_json::to_vec(destination)
            .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        self.seal(&Channel::purpose(name), &Zeroizing::new(plain))
    }

    /// Decrypts what [`Self::seal_destination`] has encrypted.
    pub(crate) fn destination(
        &self,
        name: &ChannelName,
        channel: &Channel,
    ) -> Result<Destination, ApiError> {
        let plain = self.unseal(&Channel::purpose(name), &channel.destination)?;
        // serde's error could quote the secret.
        serde_json::from_slice(&plain)
            .map_err(|_| ApiError::new(Code::DataLoss, format!("channel {name} is unreadable")))
    }

    /// Decrypts a registry login.
    pub(crate) fn credentials(
        &self,
        (prefix, login): (&RegistryPrefix, &RegistryLogin),
    ) -> Result<internal::Credentials, ApiError> {
        let password = self.unseal(&prefix.purpose(), &login.password)?;
        Ok(internal::Credentials {
            host: prefix.host().to_owned(),
            username: login.username.clone(),
            password: String::from_utf8_lossy(&password).into_owned(),
        })
    }

    /// The login for the image of a live task on the caller's node, if the cluster has one. `own`
    /// is as in [`Self::file_for_node`].
    pub(crate) fn login_for_node(
        &self,
        state: &State,
        principal: Option<&Principal>,
        own: NodeId,
        task: TaskId,
        which: WhichImage,
    ) -> Result<Option<internal::Credentials>, ApiError> {
        let node = node_of(state, principal, own);
        let found = state.task(task).filter(|task| Some(task.node) == node && task.is_live());
        let found = found.ok_or_else(|| {
            ApiError::new(Code::PermissionDenied, format!("this node has no live task {task}"))
        })?;
        state.login_of(found, which).map(|login| self.credentials(login)).transpose()
    }

    /// Re-encrypts other sealed data with the current key.
    pub(crate) fn reseal(
        &self,
        purpose: &str,
        sealed: &StoredContent,
    ) -> Result<StoredContent, ApiError> {
        self.seal(purpose, &self.unseal(purpose, sealed)?)
    }

    /// Re-encrypts a version of a secret with the current key.
    pub(crate) fn reseal_file(
        &self,
        name: &FileName,
        version: FileVersion,
        sealed: &StoredContent,
    ) -> Result<StoredContent, ApiError> {
        let plain = self.unseal_file(FileKind::Secret, name, version, sealed)?;
        self.seal_file(FileKind::Secret, name, version, &plain)
    }

    /// Decrypts a version of a secret. A config is returned as is.
    pub(crate) fn unseal_file(
        &self,
        kind: FileKind,
        name: &FileName,
        version: FileVersion,
        body: &StoredContent,
    ) -> Result<Zeroizing<Vec<u8>>, ApiError> {
        match kind {
            FileKind::Config => Ok(Zeroizing::new(body.0.clone())),
            FileKind::Secret => {
                let opened = self.keys()?.open(&StoredFile::purpose(name, version), &body.0);
                opened.map_err(|_| {
                    let why = format!("secret {name} does not open with this manager's key");
                    ApiError::new(Code::DataLoss, why).hint(
                        "compare pki/seal.key with that of another manager, or give the secret a new version",
                    )
                })
            }
        }
    }

    /// The requested secret or config, if a live task on the caller's node uses it. `own` is the
    /// node of this process, whose agent uses a socket of its own without a certificate.
    pub(crate) fn file_for_node(
        &self,
        state: &State,
        principal: Option<&Principal>,
        own: NodeId,
        request: &internal::FetchFileRequest,
    ) -> Result<Zeroizing<Vec<u8>>, ApiError> {
        let node = node_of(state, principal, own);
        let task: TaskId = text("task_id", &request.task_id)?;
        let kind = file::kind("kind", request.kind)?;
        let name: FileName = text("name", &request.name)?;
        let version = FileVersion(request.version);

        let content =
            node.and_then(|node| state.content_for_task(node, task, kind, &name, version));
        let content = content.ok_or_else(|| {
            let why =
                format!("no live task {task} of this node uses {kind} {name}, version {version}");
            ApiError::new(Code::PermissionDenied, why)
        })?;
        self.unseal_file(kind, &name, version, &content.body)
    }
}

pub(crate) fn node_of(state: &State, principal: Option<&Principal>, own: NodeId) -> Option<NodeId> {
    match principal {
        None => Some(own),
        Some(Principal::Node { key, .. }) => {
            state.node_with_key(&key.to_string()).map(|node| node.id)
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::pki::SealKey;

    #[test]
    fn sealed_secret_is_bound_to_its_name_and_version() {
        let secrets = Secrets::default();
        let (name, one, two) = (FileName::parse("db").unwrap(), FileVersion(1), FileVersion(2));
        let locked = secrets.seal_file(FileKind::Secret, &name, one, b"canary").unwrap_err();
        assert_eq!(locked.code, Code::Unavailable);
        let keys = SealKeys::new(SealKey::generate().unwrap());
        secrets.unlock(keys.clone(), Zeroizing::default());
        let sealed = secrets.seal_file(FileKind::Secret, &name, one, b"canary").unwrap();
        assert!(!sealed.0.windows(6).any(|part| part == b"canary"), "it is sealed");
        let again = secrets.seal_file(FileKind::Secret, &name, one, b"canary").unwrap();
        assert_ne!(sealed, again, "equal secrets do not look equal");
        assert_eq!(
            **secrets.unseal_file(FileKind::Secret, &name, one, &sealed).unwrap(),
            *b"canary"
        );
        let other = FileName::parse("other").unwrap();
        for (name, version) in [(&name, two), (&other, one)] {
            let refused =
                secrets.unseal_file(FileKind::Secret, name, version, &sealed).unwrap_err();
            assert_eq!(refused.code, Code::DataLoss, "{name} {version}");
        }
        keys.add(SealKey::generate().unwrap());
        let resealed = secrets.reseal_file(&name, one, &sealed).unwrap();
        keys.forget_old();
        assert!(secrets.unseal_file(FileKind::Secret, &name, one, &sealed).is_err());
        assert_eq!(
            **secrets.unseal_file(FileKind::Secret, &name, one, &resealed).unwrap(),
            *b"canary"
        );
        let plain = secrets.seal_file(FileKind::Config, &name, one, b"plain").unwrap();
        assert_eq!(plain.0, b"plain");
    }
}
