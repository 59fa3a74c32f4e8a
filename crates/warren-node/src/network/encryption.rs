//! This node's WireGuard key. The private key is generated here and never leaves the data
//! directory. Other nodes get the public key as soon as this machine can use it.

use crate::config::NodeConfig;
use crate::error::{Error, Kind, Result, failed};
use crate::identity::Member;
use crate::storage::data_dir::DataDir;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use warren_core::objects::node::{Encryption, NodeFacts, WireGuard};
use warren_drivers::network::kernel::{Kernel, WireGuardAccess};
use warren_drivers::network::{Backend, Owner, WireGuardSecret};
use warren_wire::pki::random;
use zeroize::Zeroizing;

const KEY: &str = "pki/wireguard.key";

/// The default directory for the sockets of userspace WireGuard implementations.
pub(crate) const SOCKETS: &str = "/var/run/wireguard";

/// What is needed to delete the WireGuard device of a node that is not running. `None` if it has no
/// key.
pub(crate) fn stored_access(data_dir: &Path, sockets: &Path) -> Option<WireGuardAccess> {
    let text = std::fs::read_to_string(data_dir.join(KEY)).ok().map(Zeroizing::new)?;
    let secret = Arc::new(WireGuardSecret::parse(&text)?);
    Some(WireGuardAccess { secret, sockets: sockets.to_owned() })
}

/// This node's WireGuard key, port and socket directory.
#[derive(Clone, Debug)]
pub(crate) struct NodeWireGuard {
    secret: Arc<WireGuardSecret>,
    port: u16,
    sockets: PathBuf,
    reported: watch::Sender<Encryption>,
}

/// The encryption that the settings ask for, before the node has checked what the machine supports.
pub(crate) fn wanted(config: &NodeConfig, containers: bool) -> Encryption {
    Encryption { wireguard: None, only: containers && config.network == Backend::WireGuard }
}

impl NodeWireGuard {
    /// Like [`Self::load_or_create`], but only on a node with containers. A cluster member also
    /// checks for WireGuard support right away; otherwise other nodes would assume until its second
    /// session that it has none. The receiver carries what this node reports.
    ///
    /// # Errors
    /// As [`Self::load_or_create`].
    pub(crate) async fn begin(
        config: &NodeConfig,
        dir: &DataDir,
        member: Option<&Member>,
        facts: &NodeFacts,
    ) -> Result<(Option<Self>, watch::Receiver<Encryption>)> {
        let (reported, receiver) = watch::channel(facts.encryption);
        if !facts.has_containers() {
            return Ok((None, receiver));
        }

        let wireguard = Self::load_or_create(config, dir, reported)?;
        if let (Some(wireguard), Some(member)) = (&wireguard, member) {
            wireguard.announce(&member.owner()).await;
        }
        Ok((wireguard, receiver))
    }

    /// Loads the key from the data directory, or generates one if there is none. `None` if the
    /// settings say that this node never encrypts.
    ///
    /// # Errors
    /// The file cannot be read or written, or is damaged.
    fn load_or_create(
        config: &NodeConfig,
        dir: &DataDir,
        reported: watch::Sender<Encryption>,
    ) -> Result<Option<Self>> {
        if !config.network.may_encrypt() {
            return Ok(None);
        }

        let secret = match dir.read_text(KEY)?.map(Zeroizing::new) {
            Some(text) => WireGuardSecret::parse(&text).ok_or_else(|| {
                let file = dir.path().join(KEY);
                let why = format!("{} is not a WireGuard key", file.display());
                Error::new(Kind::Failed, why)
                    .hint("delete the file: the node then creates a new key")
            })?,
            None => {
                let bytes = Zeroizing::new(random().map_err(failed)?);
                let secret = WireGuardSecret::from_random(bytes);
                dir.write_secret(KEY, secret.to_text().as_bytes())?;
                secret
            }
        };

        Ok(Some(Self {
            secret: Arc::new(secret),
            port: config.wireguard_port,
            sockets: config.wireguard_sockets.clone(),
            reported,
        }))
    }

    /// The public key and the port that other nodes use for this node.
    pub(crate) fn public_identity(&self) -> WireGuard {
        WireGuard { key: self.secret.public(), port: self.port }
    }

    /// What the network drivers need for the encryption.
    pub(crate) fn access(&self) -> WireGuardAccess {
        WireGuardAccess { secret: Arc::clone(&self.secret), sockets: self.sockets.clone() }
    }

    /// Publishes the key as soon as this machine can use it, and never withdraws it: if a userspace
    /// WireGuard process restarts, other nodes mustn't fall back to unencrypted traffic in the
    /// meantime.
    pub(crate) async fn announce(&self, owner: &Owner) {
        if self.reported.borrow().wireguard.is_some() {
            return;
        }
        match Kernel::new(owner.clone()).with_wireguard(Some(self.access())).has_wireguard().await {
            Ok(true) => {
                let public_identity = self.public_identity();
                tracing::info!(
                    port = public_identity.port,
                    "encryption with WireGuard is available"
                );
                self.reported.send_modify(|reported| reported.wireguard = Some(public_identity));
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "cannot find out whether WireGuard is available"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[tokio::test]
    async fn key_is_generated_once_and_readable_only_by_its_owner() {
        let base = tempfile::tempdir().unwrap();
        let dir = DataDir::claim(base.path()).await.unwrap();
        let (reported, _) = watch::channel(Encryption::default());
        let make = |network| {
            let config = NodeConfig { network, ..NodeConfig::example() };
            NodeWireGuard::load_or_create(&config, &dir, reported.clone())
        };
        assert!(make(Backend::Vxlan).unwrap().is_none());
        let file = base.path().join(KEY);
        assert!(!file.exists(), "no key without encryption");
        let first = make(Backend::WireGuard).unwrap().unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            make(Backend::Auto).unwrap().unwrap().public_identity(),
            first.public_identity()
        );
        let secret = std::fs::read_to_string(&file).unwrap();
        assert!(!format!("{first:?}").contains(&secret[..8]), "{first:?}");
        std::fs::remove_file(&file).unwrap();
        assert_ne!(
            make(Backend::Auto).unwrap().unwrap().public_identity().key,
            first.public_identity().key
        );
        std::fs::write(&file, "rubbish").unwrap();
        let refused = make(Backend::Auto).unwrap_err().to_string();
        assert!(refused.contains("wireguard.key"), "{refused}");
    }
}
