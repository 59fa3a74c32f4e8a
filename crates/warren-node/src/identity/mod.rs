//! This node's identity: its key, its certificate, and what it knows about its cluster before
//! connecting to anyone. It's stored in the data directory's `pki` subdirectory, which only its
//! owner can read.

pub(crate) mod certificates;
pub(crate) mod join;
pub(crate) mod known_managers;

use crate::error::{Error, Kind, Result, failed};
use crate::storage::data_dir::DataDir;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use tokio::sync::watch;
use warren_core::cluster::known_managers::KnownManager;
use warren_core::id::NodeId;
use warren_core::objects::node::Role;
use warren_drivers::network::Owner;
use warren_wire::channel::{CurrentCredentials, Dialer};
use warren_wire::pki::{Credentials, Fingerprint, NodeKey, SealKeys, TrustError};
use zeroize::Zeroizing;

const KEY: &str = "pki/node.key";
const CERTIFICATE: &str = "pki/node.crt";
pub(crate) const AUTHORITY: &str = "pki/authority.crt";
const SEAL: &str = "pki/seal.key";
const MEMBER: &str = "member.json";

/// What a node that has joined stores about its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The node's ID, for example `n3`.
    #[serde(with = "as_word")]
    pub node: NodeId,
    /// The node's role.
    #[serde(with = "as_word")]
    pub role: Role,
    /// The cluster ID, 16 hexadecimal digits.
    pub cluster: String,
    /// The address pool that the nodes get their subnets from.
    pub pool: Ipv4Net,
    /// The cluster's Raft election timeout, which Raft needs before it has the log. Workers store
    /// it for a promotion.
    pub election: std::time::Duration,
    /// The managers that the node trusts.
    pub managers: Vec<KnownManager>,
    /// Whether this node has had a log since it became a manager. If so, it does not start without
    /// one.
    pub had_log: bool,
    /// The SHA-256 hash of the secret in the last token from an operator, 64 hexadecimal digits.
    /// Each token confirms the cluster's CA only once, so it may stay in the settings of the node.
    pub token: String,
}

impl Member {
    /// The owner of this cluster's routes, devices and rules.
    pub(crate) fn owner(&self) -> Owner {
        Owner { tag: self.cluster.clone(), pool: self.pool }
    }
}

/// The identity of this node.
pub(crate) struct Identity {
    key: NodeKey,
    credentials: watch::Sender<Option<Credentials>>,
    managers: watch::Sender<Vec<KnownManager>>,
    /// Held while `member.json` is changed.
    member_lock: Mutex<()>,
}

impl Identity {
    /// Reads the identity, or generates a key if there is none.
    ///
    /// # Errors
    /// A file cannot be read or written, or is damaged.
    pub(crate) fn load_or_create(dir: &DataDir) -> Result<Self> {
        let key = match dir.read_text(KEY)? {
            Some(pem) => NodeKey::from_pem(&pem).map_err(|error| damaged(dir, KEY, &error))?,
            None => {
                let key = NodeKey::generate().map_err(failed)?;
                dir.write_secret(KEY, key.to_pem().as_bytes())?;
                key
            }
        };

        let credentials = match (dir.read_text(AUTHORITY)?, dir.read_text(CERTIFICATE)?) {
            (Some(authority), Some(certificate)) => Some(key.credentials(authority, certificate)),
            _ => None,
        };
        let credentials = watch::channel(credentials).0;
        Ok(Self {
            key,
            credentials,
            managers: watch::channel(Vec::new()).0,
            member_lock: Mutex::default(),
        })
    }

    /// The fingerprint by which managers recognise this machine.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.key.fingerprint()
    }

    /// The node's key, PEM.
    pub(crate) fn key(&self) -> Zeroizing<String> {
        self.key.to_pem()
    }

    /// Stores the former key of a node in a data directory that has no key yet.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn store_key(dir: &DataDir, key: &str) -> Result {
        dir.write_secret(KEY, key.as_bytes())
    }

    /// Creates a certificate signing request (CSR).
    ///
    /// # Errors
    /// The CSR can't be created.
    pub(crate) fn request(&self) -> Result<Vec<u8>> {
        self.key.request().map_err(failed)
    }

    /// The node's current certificate and key, also after each renewal. `None` before the node has
    /// joined.
    pub(crate) fn credentials(&self) -> watch::Receiver<Option<Credentials>> {
        self.credentials.subscribe()
    }

    /// Creates a dialer that connects as this node.
    pub(crate) fn dialer(&self) -> Dialer {
        Dialer::new(self.credentials(), self.managers.subscribe())
    }

    /// Creates a dialer to the same managers without a client certificate, for callers that present
    /// their own token.
    pub(crate) fn guest_dialer(&self) -> Dialer {
        Dialer::new(watch::channel(None).1, self.managers.subscribe())
    }

    /// Trusts only these managers from now on, and stores them for the next start.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn trust(&self, dir: &DataDir, managers: Vec<KnownManager>) -> Result {
        // A manager repeats this every second.
        if *self.managers.borrow() != managers {
            self.change_member(dir, |member| member.managers.clone_from(&managers))?;
            self.managers.send_replace(managers);
        }
        Ok(())
    }

    /// Trusts no manager until the next call of [`Self::trust`].
    pub(crate) fn trust_nobody(&self) {
        self.managers.send_replace(Vec::new());
    }

    /// Changes what the node stores about its cluster. It does nothing before the node has joined.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub(crate) fn change_member(&self, dir: &DataDir, change: impl FnOnce(&mut Member)) -> Result {
        let _guard = self.member_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(before) = self.member(dir)? else { return Ok(()) };
        let mut member = before.clone();
        change(&mut member);
        if member == before { Ok(()) } else { self.store_member(dir, &member) }
    }

    /// Trusts this certificate (PEM) as that of the cluster's CA from now on.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn trust_ca(&self, dir: &DataDir, ca: &str) -> Result {
        let current = self.credentials.borrow().clone();
        match current {
            Some(current) if current.authority != ca => {
                tracing::info!("the cluster has a new CA");
                self.install_certificate(dir, ca.to_owned(), current.certificate)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Stores a certificate for this node's key, and uses it from now on.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(crate) fn install_certificate(
        &self,
        dir: &DataDir,
        authority: String,
        certificate: String,
    ) -> Result {
        dir.write_secret(AUTHORITY, authority.as_bytes())?;
        dir.write_secret(CERTIFICATE, certificate.as_bytes())?;
        self.credentials.send_replace(Some(self.key.credentials(authority, certificate)));
        Ok(())
    }

    /// Stores a renewed certificate, and uses it from now on.
    ///
    /// # Errors
    /// The node has no certificate yet, or a file cannot be written.
    pub(crate) fn install_renewed(&self, dir: &DataDir, certificate: String) -> Result {
        let current = self.credentials.borrow().clone();
        let ca = current.map(|current| current.authority);
        let ca = ca.ok_or_else(|| Error::new(Kind::Failed, "this node has not joined yet"))?;
        self.install_certificate(dir, ca, certificate)
    }

    /// The seal keys of the cluster, which only managers have.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub(crate) fn seal(&self, dir: &DataDir) -> Result<Option<SealKeys>> {
        let Some(text) = dir.read_text(SEAL)? else { return Ok(None) };
        let keys = SealKeys::parse(&text);
        keys.map(Some).ok_or_else(|| damaged(dir, SEAL, &TrustError::Sealed))
    }

    /// Stores the seal keys of the cluster.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn store_seal_keys(&self, dir: &DataDir, keys: &SealKeys) -> Result {
        dir.write_secret(SEAL, keys.to_text().as_bytes())
    }

    /// What the node stores about its cluster. `None` before the node has joined or created one.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub(crate) fn member(&self, dir: &DataDir) -> Result<Option<Member>> {
        dir.read_json(MEMBER)
    }

    /// Stores what the node knows about its cluster for the next start.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn store_member(&self, dir: &DataDir, member: &Member) -> Result {
        dir.write_json(MEMBER, member)
    }
}

/// The addresses of the managers that the node with the data directory `path` knows. Empty if its
/// files cannot be read.
pub fn managers_of(path: &Path) -> Vec<String> {
    let text = std::fs::read(path.join(MEMBER)).unwrap_or_default();
    let member = serde_json::from_slice::<Member>(&text);
    let managers = member.map(|member| member.managers).unwrap_or_default();
    managers.into_iter().map(|manager| manager.address).collect()
}

/// A node according to its files. This does not lock the data directory, so the node may be
/// running.
pub struct NodeFiles {
    /// What the node stores about its cluster.
    pub member: Member,
    /// Opens connections to managers as this node.
    pub dialer: Dialer,
    /// The node's certificate and key.
    pub credentials: CurrentCredentials,
}

impl NodeFiles {
    /// Reads the files of the node in `path`.
    ///
    /// # Errors
    /// There is no node, or this user may not read its files.
    pub fn read(path: &Path) -> Result<Self> {
        let text = |name: &str| {
            let file = path.join(name);
            std::fs::read_to_string(&file).map_err(|error| {
                let why = format!("cannot read {}: {error}", file.display());
                Error::new(Kind::Failed, why)
                    .hint("run this as the user that runs Warren, usually root, and name its directory with --data-dir")
            })
        };

        let member = serde_json::from_str::<Member>(&text(MEMBER)?);
        let member = member.map_err(|error| {
            Error::new(Kind::Failed, format!("{}: {error}", path.join(MEMBER).display()))
        })?;

        let key = NodeKey::from_pem(&text(KEY)?).map_err(failed)?;
        let credentials = key.credentials(text(AUTHORITY)?, text(CERTIFICATE)?);
        let credentials = watch::channel(Some(credentials)).1;
        let managers = watch::channel(member.managers.clone()).1;
        Ok(Self { dialer: Dialer::new(credentials.clone(), managers), credentials, member })
    }
}

/// Serializes a value with `Display`, and parses it with `FromStr`.
mod as_word {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::fmt::Display;
    use std::str::FromStr;

    pub(super) fn serialize<T: Display, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

fn damaged(dir: &DataDir, name: &str, error: &TrustError) -> Error {
    let path = dir.path().join(name);
    Error::new(Kind::Failed, format!("cannot use {}: {error}", path.display())).hint(
        "restore it from a copy, or remove this node from the cluster and join again with an empty data directory",
    )
}
