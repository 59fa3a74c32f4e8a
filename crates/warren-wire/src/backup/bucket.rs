//! The key and the credentials of a bucket (ADR-049).

use crate::pki::hex;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use warren_core::objects::backup::{Bucket, Repository};
use warren_core::objects::restic::{ResticAction, ResticOrder};
use warren_core::spec::{FieldError, Image};
use zeroize::Zeroizing;

/// The backup file in a snapshot of [`Repository::Cluster`]. Its passphrase is that repository's
/// password.
pub const STATE_FILE: &str = "state";
/// The directory with the blobs of pushed images, both in such a snapshot and in a manager's data
/// directory.
pub const IMAGES_DIRECTORY: &str = "images";

/// The length of a key. Workers know HMACs under it, so it has to withstand offline guessing.
const KEY_BYTES: RangeInclusive<usize> = 32..=256;
/// The maximum size of all variables. A session token takes about 2 KB.
const ENV_BYTES_MAX: usize = 16 << 10;

/// What's sealed in the cluster's state.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketSecrets {
    key: String,
    env: BTreeMap<String, String>,
}

/// Everything that it takes to use a bucket.
pub struct BucketAccess {
    /// The bucket.
    pub bucket: Bucket,
    /// The image that runs restic.
    pub image: Image,
    /// Its key and credentials.
    pub secrets: BucketSecrets,
}

impl BucketSecrets {
    /// Validates a key, and the variables of an env file.
    ///
    /// # Errors
    /// The key is too short, or a variable isn't for S3. Others could make restic run any command.
    pub fn new(key: String, env: BTreeMap<String, String>) -> Result<Self, FieldError> {
        if !KEY_BYTES.contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(FieldError::new(
                "key",
                "write only the key: 32 to 256 characters, without spaces",
            ));
        }

        for (name, value) in &env {
            let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let is_known = name.starts_with("AWS_")
                || name.starts_with("RESTIC_AWS_")
                || name.ends_with("_PROXY");
            if !is_plain || !is_known || value.contains(char::is_control) {
                let problem = format!(
                    "{name:.64} isn't a setting for S3: write AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and perhaps \
                     AWS_DEFAULT_REGION, each on one line"
                );
                return Err(FieldError::new("env", problem));
            }
        }

        if env.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > ENV_BYTES_MAX {
            return Err(FieldError::new("env", "is larger than 16 KiB"));
        }
        Ok(Self { key, env })
    }

    /// Reads what [`Self::encode`] has written.
    ///
    /// # Errors
    /// It's something else.
    pub fn decode(bytes: &[u8]) -> Result<Self, FieldError> {
        crate::convert::decode("secrets", bytes)
    }

    /// The plaintext to seal.
    #[must_use]
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(crate::convert::encode(self))
    }

    /// The key, from which all passwords are derived.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The hex HMAC-SHA-256 of a repository's path. A node only learns those of its own volumes.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "HMAC takes a key of any length")]
    pub fn password(&self, repository: &Repository) -> String {
        let mac = Hmac::<Sha256>::new_from_slice(self.key.as_bytes()).expect("any length will do");
        hex(&mac.chain_update(repository.to_string()).finalize().into_bytes())
    }
}

impl BucketAccess {
    /// An order that only opens `repository`.
    #[must_use]
    pub fn order(&self, repository: Repository, action: ResticAction) -> ResticOrder {
        let mut env = self.secrets.env.clone();
        env.insert("RESTIC_PASSWORD".to_owned(), self.secrets.password(&repository));
        ResticOrder {
            image: self.image.clone(),
            bucket: self.bucket.clone(),
            repository,
            env,
            action,
        }
    }
}
