//! The backup file format: a plaintext header, followed by the restore data, encrypted with a
//! passphrase.
//!
//! ```text
//! WARRENBK | format, 2 bytes | length of the header, 4 | header, JSON | sealed | SHA-256 of all before
//! ```
//! Numbers are little-endian. The digest distinguishes a corrupt file from a wrong passphrase. The
//! AEAD tag also authenticates the header. The sealed part contains the cluster's seal key as 64
//! hex digits, the manager's key, and the state.

mod bucket;

pub use bucket::{BucketAccess, BucketSecrets, IMAGES_DIRECTORY, STATE_FILE};

use crate::pki::{SealKey, TrustError, hex, random, sha256, unhex};
use crate::v1;
use argon2::{Algorithm, Argon2, Params, Version};
use serde::{Deserialize, Serialize};
use warren_core::codec::FORMAT;
use zeroize::Zeroizing;

const MAGIC: &[u8; 8] = b"WARRENBK";

/// The length of the part before the header: magic, format, and length of the header.
const PREFIX_BYTES: usize = 14;

/// Maximum header size. A normal one is a few hundred bytes.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// Maximum file size, enough for a state with millions of tasks. The whole file is held in memory
/// while it's encrypted.
pub const FILE_BYTES_MAX: usize = 1 << 30;

/// Minimum passphrase length. Anything shorter can be brute-forced.
pub const PASSPHRASE_BYTES_MIN: usize = 8;

/// Maximum passphrase length. Anything longer is a mistake, such as the contents of the wrong file.
pub const PASSPHRASE_BYTES_MAX: usize = 1_024;

/// The length of the seal key as hexadecimal digits.
const KEY_BYTES: usize = 64;

/// The encryption overhead: a 24-byte nonce and a 16-byte tag.
const SEAL_BYTES: usize = 40;

const DIGEST_BYTES: usize = 32;

/// The part of a backup that is readable without the passphrase.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    /// The cluster ID, 16 hexadecimal digits.
    pub cluster: String,
    /// The cluster epoch.
    pub epoch: u32,
    /// The last log entry that the backup includes.
    pub index: u64,
    /// The Raft term in which the state was read.
    pub term: u64,
    /// The manager that provided the backup, for example `n1`.
    pub node: String,
    /// When the backup was created, by its creator's clock, in milliseconds since 1970.
    pub made_unix_ms: u64,
    /// The version of Warren that provided the backup.
    pub version: String,
    /// How the key is derived from the passphrase.
    pub kdf: Kdf,
    /// The length of the sealed part.
    pub sealed_bytes: u64,
}

/// The key derivation parameters, for Argon2id version 19.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kdf {
    /// The algorithm: `argon2id`.
    pub name: String,
    /// Memory, in KiB.
    pub memory_kib: u32,
    /// The number of passes over the memory.
    pub passes: u32,
    /// The number of lanes.
    pub lanes: u32,
    /// The salt: 16 random bytes as hexadecimal digits.
    pub salt: String,
}

/// The parameters of RFC 9106 §4 for machines with little memory: 64 MiB and three passes. They
/// take a third of a second.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;

/// Upper bounds on the parameters that a file may request, so that a forged one can't exhaust
/// memory or CPU time.
const MEMORY_KIB_MAX: u32 = 1 << 20;
const PASSES_MAX: u32 = 16;
const LANES_MAX: u32 = 16;

impl Kdf {
    /// Returns the current default parameters with a new salt.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn generate() -> Result<Self, BackupError> {
        let salt = random::<16>().map_err(|error| BackupError::Seal(error.to_string()))?;
        Ok(Self {
            name: "argon2id".to_owned(),
            memory_kib: MEMORY_KIB,
            passes: PASSES,
            lanes: LANES,
            salt: hex(&salt),
        })
    }

    fn key(&self, passphrase: &[u8]) -> Result<SealKey, BackupError> {
        let out_of_range = |what: &str| BackupError::Header(format!("kdf.{what} is out of range"));
        if self.name != "argon2id" {
            return Err(BackupError::Header(format!("kdf.name {:?} is not known", self.name)));
        }
        let salt = unhex::<16>(&self.salt).ok_or_else(|| out_of_range("salt"))?;
        if self.memory_kib > MEMORY_KIB_MAX {
            return Err(out_of_range("memory_kib"));
        }
        if self.passes > PASSES_MAX {
            return Err(out_of_range("passes"));
        }
        if self.lanes > LANES_MAX {
            return Err(out_of_range("lanes"));
        }

        let params = Params::new(self.memory_kib, self.passes, self.lanes, Some(32));
        let params = params.map_err(|error| BackupError::Header(format!("kdf: {error}")))?;
        let mut key = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase, &salt, key.as_mut_slice())
            .map_err(|error| BackupError::Seal(error.to_string()))?;
        Ok(SealKey::from_bytes(key))
    }
}

/// The data for a restore.
pub struct Contents {
    /// The key that decrypts the CA's key and the secrets in the state.
    pub seal_key: SealKey,
    /// The key of the manager that made the backup, PEM. Nodes recognise managers by their keys, so
    /// the restored manager needs the same key.
    pub node_key: Zeroizing<String>,
    /// The state, encoded as in the managers' log.
    pub state: Zeroizing<Vec<u8>>,
}

/// Why a backup cannot be read, decrypted or created.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("it is not a backup of Warren")]
    Foreign,
    /// An older or a newer build created the file.
    #[error(
        "it has format {found}, and this build of Warren only reads format {FORMAT}: restore it with the build that \
         created it. Backups of volumes don't need that build: see \"Restore without Warren\" in docs/guides/backups.md"
    )]
    OtherFormat {
        /// The format version of the file.
        found: u16,
    },
    /// The file is truncated.
    #[error("it is incomplete: it has {found} of {wanted} bytes")]
    Short {
        /// The number of bytes in the file.
        found: usize,
        /// The expected number of bytes, as far as it is known.
        wanted: usize,
    },
    /// There are extra bytes after the end.
    #[error("it has {0} extra bytes at its end")]
    Long(usize),
    /// The file is larger than a backup may be.
    #[error("it has {0} bytes, and the limit for a backup is {FILE_BYTES_MAX}")]
    TooLarge(u64),
    /// The checksum does not match.
    #[error("it is damaged: its checksum does not match")]
    Damaged,
    /// The header cannot be read.
    #[error("its header cannot be read: {0}")]
    Header(String),
    /// The passphrase is wrong.
    #[error("the passphrase is wrong")]
    Passphrase,
    /// The passphrase is too short or too long.
    #[error(
        "a passphrase needs {PASSPHRASE_BYTES_MIN} to {PASSPHRASE_BYTES_MAX} bytes, and this one has {0}"
    )]
    PassphraseLength(usize),
    /// The backup cannot be sealed.
    #[error("cannot encrypt it: {0}")]
    Seal(String),
}

/// Checks the length of a passphrase before it is used.
///
/// # Errors
/// It is too short or too long.
pub fn check_passphrase(passphrase: &[u8]) -> Result<(), BackupError> {
    match passphrase.len() {
        PASSPHRASE_BYTES_MIN..=PASSPHRASE_BYTES_MAX => Ok(()),
        other => Err(BackupError::PassphraseLength(other)),
    }
}

/// Sorts what a manager provides into the two parts of a file.
///
/// # Errors
/// The seal key is invalid, or the OS random number generator failed.
pub fn assemble(
    head: v1::BackupHead,
    state: Zeroizing<Vec<u8>>,
    made_unix_ms: u64,
) -> Result<(Header, Contents), BackupError> {
    let seal_key = SealKey::parse(&Zeroizing::new(head.seal_key));
    let seal_key =
        seal_key.ok_or_else(|| BackupError::Header("the seal key is invalid".to_owned()))?;

    let header = Header {
        cluster: head.cluster_id,
        epoch: head.epoch,
        index: head.index,
        term: head.term,
        node: head.node_id,
        made_unix_ms,
        version: head.version,
        kdf: Kdf::generate()?,
        sealed_bytes: 0,
    };
    Ok((header, Contents { seal_key, node_key: Zeroizing::new(head.node_key), state }))
}

/// Creates the bytes of a backup file, and sets `sealed_bytes` in the header.
///
/// # Errors
/// The passphrase is too short or too long, or the contents are too large.
pub fn seal(
    mut header: Header,
    contents: &Contents,
    passphrase: &[u8],
) -> Result<Vec<u8>, BackupError> {
    check_passphrase(passphrase)?;

    let node_key = contents.node_key.as_bytes();
    let node_key_bytes =
        u16::try_from(node_key.len()).map_err(|error| BackupError::Seal(error.to_string()))?;
    let plaintext_bytes = KEY_BYTES + size_of::<u16>() + node_key.len() + contents.state.len();
    header.sealed_bytes = (plaintext_bytes + SEAL_BYTES) as u64;
    let header_json =
        serde_json::to_vec(&header).map_err(|e| BackupError::Header(e.to_string()))?;
    let header_bytes =
        u32::try_from(header_json.len()).map_err(|e| BackupError::Header(e.to_string()))?;
    let bytes_max = FILE_BYTES_MAX - HEADER_BYTES_MAX - PREFIX_BYTES - DIGEST_BYTES;
    if header.sealed_bytes > bytes_max as u64 {
        return Err(BackupError::TooLarge(header.sealed_bytes));
    }

    let mut file = Vec::with_capacity(
        plaintext_bytes + SEAL_BYTES + header_json.len() + PREFIX_BYTES + DIGEST_BYTES,
    );
    file.extend_from_slice(MAGIC);
    file.extend_from_slice(&FORMAT.to_le_bytes());
    file.extend_from_slice(&header_bytes.to_le_bytes());
    file.extend_from_slice(&header_json);

    let mut plaintext = Zeroizing::new(Vec::with_capacity(plaintext_bytes));
    plaintext.extend_from_slice(contents.seal_key.to_text().as_bytes());
    plaintext.extend_from_slice(&node_key_bytes.to_le_bytes());
    plaintext.extend_from_slice(node_key);
    plaintext.extend_from_slice(&contents.state);
    let sealed = header.kdf.key(passphrase)?.seal(&associated_data(&file), &plaintext);
    file.extend(sealed.map_err(|error| BackupError::Seal(error.to_string()))?);

    let digest = sha256(&file);
    file.extend_from_slice(&digest);
    Ok(file)
}

/// The associated data for the encryption, which binds the contents to this header.
fn associated_data(preamble: &[u8]) -> String {
    format!("backup {}", hex(&sha256(preamble)))
}

/// A complete and undamaged backup file.
#[derive(Debug)]
pub struct Backup<'a> {
    /// The header of the file. Only [`Self::open`] proves that it is authentic.
    pub header: Header,
    /// Everything before the sealed part: the prefix and the header.
    preamble: &'a [u8],
    sealed: &'a [u8],
}

impl<'a> Backup<'a> {
    /// Reads a file and checks that all of it is there and undamaged.
    ///
    /// # Errors
    /// The file is not a complete backup that this build can read.
    pub fn read(file: &'a [u8]) -> Result<Self, BackupError> {
        if file.len() > FILE_BYTES_MAX {
            return Err(BackupError::TooLarge(file.len() as u64));
        }
        // Compare only as much of the magic as there is, so that a truncated backup is reported as
        // short.
        if !file.starts_with(&MAGIC[..file.len().min(MAGIC.len())]) || file.is_empty() {
            return Err(BackupError::Foreign);
        }

        let too_short = |wanted| BackupError::Short { found: file.len(), wanted };
        let prefix = file.first_chunk::<PREFIX_BYTES>().ok_or_else(|| too_short(PREFIX_BYTES))?;
        // The magic, the format version, and the header's length.
        let [_, _, _, _, _, _, _, _, f0, f1, h0, h1, h2, h3] = *prefix;
        let format = u16::from_le_bytes([f0, f1]);
        if format != FORMAT {
            return Err(BackupError::OtherFormat { found: format });
        }

        let header_bytes = u32::from_le_bytes([h0, h1, h2, h3]) as usize;
        if header_bytes > HEADER_BYTES_MAX {
            let why = format!("{header_bytes} bytes are more than {HEADER_BYTES_MAX}");
            return Err(BackupError::Header(why));
        }
        let sealed_start = PREFIX_BYTES + header_bytes;
        let header_json =
            file.get(PREFIX_BYTES..sealed_start).ok_or_else(|| too_short(sealed_start))?;
        let header: Header =
            serde_json::from_slice(header_json).map_err(|e| BackupError::Header(e.to_string()))?;

        let sealed_bytes = usize::try_from(header.sealed_bytes).unwrap_or(usize::MAX);
        let sealed_end = sealed_start.saturating_add(sealed_bytes);
        let file_end = sealed_end.saturating_add(DIGEST_BYTES);
        if file_end > FILE_BYTES_MAX {
            return Err(BackupError::TooLarge(header.sealed_bytes));
        }
        let (Some(covered), Some(digest)) =
            (file.get(..sealed_end), file.get(sealed_end..file_end))
        else {
            return Err(too_short(file_end));
        };
        if file.len() > file_end {
            return Err(BackupError::Long(file.len() - file_end));
        }

        if sha256(covered) != *digest {
            return Err(BackupError::Damaged);
        }
        let (preamble, sealed) = covered.split_at(sealed_start);
        Ok(Self { header, preamble, sealed })
    }

    /// Decrypts the contents.
    ///
    /// # Errors
    /// The passphrase is wrong, or the header has invalid parameters.
    pub fn open(&self, passphrase: &[u8]) -> Result<Contents, BackupError> {
        check_passphrase(passphrase)?;
        let key = self.header.kdf.key(passphrase)?;
        let plain = key.open(&associated_data(self.preamble), self.sealed);
        let plain = plain.map_err(|_: TrustError| BackupError::Passphrase)?;

        let (key, rest) = plain.split_at_checked(KEY_BYTES).ok_or(BackupError::Damaged)?;
        let (length, rest) = rest.split_first_chunk().ok_or(BackupError::Damaged)?;
        let length = usize::from(u16::from_le_bytes(*length));
        let (node_key, state) = rest.split_at_checked(length).ok_or(BackupError::Damaged)?;

        let node_key = std::str::from_utf8(node_key).map_err(|_| BackupError::Damaged)?;
        let key = std::str::from_utf8(key).ok().and_then(SealKey::parse);
        let seal_key = key.ok_or(BackupError::Damaged)?;
        let node_key = Zeroizing::new(node_key.to_owned());
        Ok(Contents { seal_key, node_key, state: Zeroizing::new(state.to_vec()) })
    }
}

#[cfg(test)]
mod tests;
