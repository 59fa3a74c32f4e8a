//! Bootstraps this manager's cluster: resumed from its data directory, replicated from other
//! managers, or newly created.

use crate::config::{DEFAULT_POOL, NodeConfig};
use crate::error::{Error, Kind, Result, failed};
use crate::identity::certificates::CertificateHolder;
use crate::identity::{Identity, Member};
use crate::network;
use crate::storage::data_dir::DataDir;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;
use warren_core::cluster::known_managers::KnownManager;
use warren_core::command::Command;
use warren_core::feature_level::{self, FeatureLevel};
use warren_core::id::NodeId;
use warren_core::objects::node::Role;
use warren_core::objects::service::Actor;
use warren_core::timings::Timings;
use warren_core::{ClusterId, State};
use warren_manager::{NodeCa, new_trust};
use warren_raft::{Leadership, Raft};
use warren_wire::pki::{SealKeys, random};

/// The timeout for the only manager of a cluster to become leader. It reads its log and votes for
/// itself.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// The Raft ID of a cluster's first node. A new cluster gives its first ID to this node.
pub(crate) const FIRST_NODE: NodeId = NodeId(1);

/// Checks the address pool of a cluster before this node creates it. With `has_pool`, tasks get
/// addresses from it.
///
/// # Errors
/// The pool overlaps a network of this machine.
pub(crate) async fn check_pool(config: &NodeConfig, has_pool: bool) -> Result {
    if has_pool {
        return network::check_free(config.pool).await;
    }
    if config.pool != DEFAULT_POOL {
        tracing::warn!(
            pool = %config.pool,
            "the pool has no effect on this node, because its tasks are processes with loopback addresses"
        );
    }
    Ok(())
}

/// Creates the cluster with this node as its only manager, or completes an earlier attempt. Returns
/// what the node stores about the cluster.
///
/// # Errors
/// Nothing could be written.
pub(crate) async fn create(
    raft: &Raft,
    config: &NodeConfig,
    address: &str,
    identity: &Arc<Identity>,
    dir: &Arc<DataDir>,
) -> Result<(Member, NodeCa)> {
    if !raft.is_initialised().await.map_err(failed)? {
        raft.init_single(address).await.map_err(failed)?;
    }
    wait_to_lead(raft).await?;
    let (id, seal) = commit_identity(raft, config, identity, dir).await?;

    let cluster = id.to_string();
    let key = identity.fingerprint().to_string();
    let own_entry =
        KnownManager { node: FIRST_NODE, address: address.to_owned(), key, votes: true };
    let pool = raft.state().borrow().cluster().map_or(config.pool, |cluster| cluster.pool);
    let election = raft.state().borrow().timings().election;
    let member = Member {
        node: FIRST_NODE,
        role: Role::Manager,
        cluster,
        pool,
        election,
        managers: vec![own_entry.clone()],
        had_log: true,
        token: String::new(),
    };

    let node_ca =
        NodeCa::new(raft.clone(), seal).with_certificate_lifetime(config.certificate_life);
    let holder = CertificateHolder {
        identity: Arc::clone(identity),
        dir: Arc::clone(dir),
        member: member.clone(),
    };
    holder.sign(&node_ca)?;

    // Write this file last: its presence marks the node as a member.
    identity.store_member(dir, &member)?;
    identity.trust(dir, vec![own_entry])?;
    Ok((member, node_ca))
}

async fn wait_to_lead(raft: &Raft) -> Result {
    let mut leadership = raft.leadership();
    let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
    match timeout(LEADER_TIMEOUT, leads).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => {
            let why = format!("this node did not become leader within {LEADER_TIMEOUT:?}");
            Err(Error::new(Kind::Failed, why).hint("see the log of the node"))
        }
    }
}

/// Commits the cluster's identity and its CA, if they are not committed yet.
async fn commit_identity(
    raft: &Raft,
    config: &NodeConfig,
    identity: &Identity,
    dir: &DataDir,
) -> Result<(ClusterId, SealKeys)> {
    let state: Arc<State> = raft.state().borrow().clone();
    let id = match state.cluster() {
        Some(cluster) => cluster.id,
        None => ClusterId(u64::from_le_bytes(random().map_err(failed)?)),
    };

    let mut commands = Vec::new();
    if state.cluster().is_none() {
        commands.push(Command::InitCluster {
            id,
            zone: config.zone.clone(),
            pool: config.pool,
            timings: config.timings,
        });
    }

    let seal = match state.trust() {
        Some(_) => seal_keys(identity, dir)?,
        None => {
            let (trust, seal) =
                new_trust(&id.to_string(), None, SystemTime::now()).map_err(failed)?;
            // Store the key before the data that it encrypts.
            identity.store_seal_keys(dir, &seal)?;
            commands.push(Command::SetTrust {
                trust: Box::new(trust),
                replaces: Vec::new(),
                by: Actor::warren(),
            });
            seal
        }
    };

    for outcome in raft.propose(commands).await.map_err(failed)? {
        outcome.map_err(failed)?;
    }
    tracing::info!(cluster = %id, zone = config.zone, pool = %config.pool, "created a new cluster");
    Ok((id, seal))
}

/// Opens the cluster's CA with the seal keys of this manager.
///
/// # Errors
/// The seal key is missing.
pub(crate) fn node_ca(
    raft: &Raft,
    config: &NodeConfig,
    identity: &Identity,
    dir: &DataDir,
) -> Result<NodeCa> {
    Ok(NodeCa::new(raft.clone(), seal_keys(identity, dir)?)
        .with_certificate_lifetime(config.certificate_life))
}

fn seal_keys(identity: &Identity, dir: &DataDir) -> Result<SealKeys> {
    identity.seal(dir)?.ok_or_else(|| {
        let path = dir.path().join("pki/seal.key");
        Error::new(
            Kind::Failed,
            format!("this manager has no seal key: {} is missing", path.display()),
        )
        .hint("copy the file from another manager, or remove this node and join it again")
    })
}

/// Resumes the cluster in the log, or waits for the leader to replicate the log.
///
/// # Errors
/// The log was closed, or this version does not support what the cluster needs.
pub(crate) async fn resume(raft: &Raft, config: &NodeConfig) -> Result {
    let mut states = raft.state();
    if states.borrow().cluster().is_none() {
        tracing::info!("waiting for the leader to send the log");
    }
    let known = states.wait_for(|state| state.cluster().is_some()).await;
    let known = known.map_err(|_| Error::new(Kind::Failed, "the log was closed"))?;
    match known.cluster() {
        Some(cluster) => check_compatibility(cluster, config),
        None => Ok(()),
    }
}

fn check_compatibility(cluster: &warren_core::Cluster, config: &NodeConfig) -> Result {
    let version = env!("CARGO_PKG_VERSION");
    if let Some(why) = feature_level::too_old(FeatureLevel::OURS, cluster.level, version) {
        return Err(Error::new(Kind::Failed, why));
    }

    // These settings only apply when a cluster is created.
    if cluster.zone != config.zone {
        tracing::warn!(
            zone = cluster.zone,
            "ignoring the configured zone, because the cluster has another one"
        );
    }
    if cluster.timings.is_short() {
        tracing::warn!("the cluster was created with short timings, which are only safe for tests");
    } else if config.timings != Timings::STANDARD && config.timings != cluster.timings {
        tracing::warn!(
            "ignoring the configured timings, because the cluster was created with others"
        );
    }
    if cluster.pool != config.pool {
        tracing::warn!(
            pool = %cluster.pool,
            "ignoring the configured pool, because the cluster has another one"
        );
    }
    Ok(())
}
