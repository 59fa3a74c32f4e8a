//! The managers that this node trusts. A manager reads the list in its own state. A worker gets it
//! from the leader. After a while without a leader, either asks all managers that it remembers.

use crate::error::{Result, failed};
use crate::identity::Identity;
use crate::identity::certificates::CertificateHolder;
use crate::storage::data_dir::DataDir;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use warren_agent::Published;
use warren_core::State;
use warren_core::cluster::known_managers::{Conclusion, KnownManager, RECONNECT_ADVICE};
use warren_manager::{NodeCa, raft_peers};
use warren_raft::Raft;
use warren_wire::convert::managers::parse;
use warren_wire::discovery::{Discovery, discover_managers};
use warren_wire::pki::Via;
use warren_wire::pki::to_pem;
use warren_wire::v1;

/// How often a manager polls for changes that its state doesn't signal, and a worker checks that it
/// has a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a worker without a leader keeps trusting the managers it knows. It's longer than an
/// election, and bounds how long a stolen manager that has since been removed could deceive the
/// worker.
const LEADERLESS_TRUST_MAX: Duration = Duration::from_secs(60);

/// The wait before a node asks the managers again.
const RETRY: Duration = Duration::from_secs(5);

/// How often a manager without a leader logs what may help.
const ADVICE_INTERVAL: Duration = Duration::from_secs(20);

/// What to do about a node that finds no leader. It can't tell managers that are down from ones
/// that are gone.
pub(crate) fn stranded_advice() -> String {
    format!(
        "if the cluster works, and its managers were replaced while this node was down, {RECONNECT_ADVICE}"
    )
}

/// Follows the state of this manager until `stop`: the managers, the CA and the seal key.
pub(crate) async fn follow_state(
    raft: Raft,
    node_ca: NodeCa,
    holder: CertificateHolder,
    stop: CancellationToken,
) {
    let CertificateHolder { identity, dir, .. } = &holder;
    let mut states = raft.state();
    let mut discover_at = Instant::now() + RETRY;
    let mut advise_at = Instant::now() + ADVICE_INTERVAL;
    loop {
        // Adopt nothing from a stale state. A replay passes through every former list of managers
        // and every former CA, and adopting one would lock out the leader that is sending the rest
        // of the log.
        let is_stale = raft.is_stale();
        let state = Arc::clone(&states.borrow_and_update());
        if is_stale && advise_at <= Instant::now() {
            tracing::warn!(hint = stranded_advice(), "this manager finds no leader");
            advise_at = Instant::now() + ADVICE_INTERVAL;
        }

        if !is_stale {
            advise_at = Instant::now() + ADVICE_INTERVAL;
            let peers = raft_peers(&state, &raft.status());
            if !peers.is_empty() {
                log_failure(identity.trust(dir, peers));
            }
            follow_keys(&node_ca, &holder).await;
            if let Some(trust) = state.trust() {
                log_failure(identity.trust_ca(dir, &to_pem(&trust.authority)));
            }
        } else if discover_at <= Instant::now() {
            stop.run_until_cancelled(async { log_failure(trust_newer(identity, dir).await) }).await;
            discover_at = Instant::now() + RETRY;
        }

        // Sleep until the next poll, or until the nodes or the CA change.
        let poll_at = Instant::now() + CHECK_INTERVAL;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(poll_at) => break,
                changed = states.changed() => match changed {
                    Ok(()) if same_nodes_and_ca(&states.borrow(), &state) => {}
                    Ok(()) => break,
                    Err(_) => return,
                },
            }
        }
    }
}

/// Trusts the managers that were added while this one was away, since one of them may lead by now.
/// It drops nobody: an election may need the vote of a demoted manager, which the others no longer
/// list.
async fn trust_newer(identity: &Identity, dir: &DataDir) -> Result {
    let (mut known, discovery) = query_known(identity, dir, &[]).await?;
    if let Conclusion::Changed { mut managers, .. } = discovery.conclusion {
        managers.retain(|new| known.iter().all(|old| old.node != new.node));
        known.extend(managers);
    }
    identity.trust(dir, known)
}

/// Asks the remembered managers for the current list. Returns them with their responses.
async fn query_known(
    identity: &Identity,
    dir: &DataDir,
    extra_addresses: &[String],
) -> Result<(Vec<KnownManager>, Discovery)> {
    let known = identity.member(dir)?.map(|member| member.managers).unwrap_or_default();
    let credentials = identity.credentials();
    let ca = credentials.borrow().as_ref().and_then(|credentials| credentials.authority_der().ok());
    let discovery = discover_managers(
        &known,
        &ca.unwrap_or_default(),
        &credentials,
        extra_addresses,
        &Via::Direct,
    )
    .await;
    Ok((known, discovery))
}

/// Whether the nodes and the CA are the same in both.
fn same_nodes_and_ca(one: &State, other: &State) -> bool {
    one.has_nodes_of(other) && one.trust() == other.trust()
}

/// Stores the seal keys that the state needs. A manager that was offline for too long can't decrypt
/// them, so it asks another manager.
async fn follow_keys(node_ca: &NodeCa, holder: &CertificateHolder) {
    let CertificateHolder { identity, dir, .. } = holder;
    match node_ca.follow() {
        Ok(None) => {}
        Ok(Some(keys)) => log_failure(identity.store_seal_keys(dir, keys)),
        Err(error) => {
            tracing::warn!(%error, "this manager does not have the cluster's seal key, asking for it");
            if let Err(failure) = holder.request_certificate().await {
                tracing::warn!(why = %failure, "no manager sent the seal key");
                return;
            }

            // The renewal has stored the keys that came with the certificate.
            match identity.seal(dir) {
                Ok(Some(keys)) => node_ca.replace_keys(&keys),
                Ok(None) => {}
                Err(failure) => log_failure(Err(failure)),
            }
        }
    }
}

/// Keeps the list of trusted managers up to date on a worker.
pub(crate) struct TrustedManagers {
    pub(crate) identity: Arc<Identity>,
    pub(crate) dir: Arc<DataDir>,
    /// Other possible addresses of managers, from the settings.
    pub(crate) extra_addresses: Vec<String>,
}

impl TrustedManagers {
    /// Updates the list with what the leader sends to the agent, until `stop`.
    pub(crate) async fn follow(self, mut agent: Published, stop: CancellationToken) {
        let work = async {
            loop {
                self.identity.trust_nobody();
                self.discover().await;
                self.follow_leader(&mut agent).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    /// Asks all remembered managers until it is clear which ones to trust.
    async fn discover(&self) {
        let mut warned = String::new();
        loop {
            let why = match self.discover_once().await {
                Ok(None) => return,
                Ok(Some(why)) => why,
                Err(failure) => failure.to_string(),
            };
            if warned != why {
                tracing::error!(why, "this node trusts no manager, its tasks keep running");
                warned = why;
            }
            sleep(RETRY).await;
        }
    }

    /// Asks the remembered managers once. If the worker can trust none of them, returns the reason.
    async fn discover_once(&self) -> Result<Option<String>> {
        let (known_managers, Discovery { conclusion, ca, failures, .. }) =
            query_known(&self.identity, &self.dir, &self.extra_addresses).await?;

        match conclusion {
            Conclusion::Unchanged => {
                if !failures.is_empty() {
                    tracing::warn!(
                        ?failures,
                        hint = stranded_advice(),
                        "too few managers respond, continuing to trust the known ones"
                    );
                }
                self.identity.trust(&self.dir, known_managers)?;
            }
            Conclusion::Changed { managers, .. } => {
                self.identity.trust(&self.dir, managers)?;
                if let Some(ca) = ca {
                    self.identity.trust_ca(&self.dir, &to_pem(&ca))?;
                }
            }
            Conclusion::Unconfirmed { named_by, needed: Some(needed) } => {
                return Ok(Some(format!(
                    "the cluster's CA was replaced, but only {named_by} of {needed} needed managers confirm it: {RECONNECT_ADVICE}"
                )));
            }
            Conclusion::Unconfirmed { needed: None, .. } => {
                return Ok(Some(format!(
                    "the cluster's CA was replaced while this node was away. With fewer than three managers, an operator \
                     has to confirm it: {RECONNECT_ADVICE}"
                )));
            }
        }
        Ok(None)
    }

    /// Follows the leader until the worker has been without one for too long.
    async fn follow_leader(&self, agent: &mut Published) {
        let mut last_connected = Instant::now();
        while last_connected.elapsed() < LEADERLESS_TRUST_MAX {
            tokio::select! {
                Ok(()) = agent.managers.changed() => {
                    let managers = agent.managers.borrow_and_update().clone();
                    if let Some(managers) = managers {
                        log_failure(self.apply_update(&managers));
                    }
                }
                () = sleep(CHECK_INTERVAL) => {}
            }
            if *agent.connected.borrow() {
                last_connected = Instant::now();
            }
        }
        tracing::info!("no leader for a minute, asking all managers for the current list");
    }

    fn apply_update(&self, update: &v1::Managers) -> Result {
        let managers = parse(&update.managers).map_err(failed)?;
        // A new leader may not know its own address yet.
        if !managers.is_empty() {
            self.identity.trust(&self.dir, managers)?;
        }
        if update.ca.is_empty() {
            Ok(())
        } else {
            self.identity.trust_ca(&self.dir, &to_pem(&update.ca))
        }
    }
}

/// Logs a failed write. A disk that is full for a moment does not stop a node.
fn log_failure(result: Result) {
    if let Err(failure) = result {
        tracing::error!(why = %failure, "cannot store the list of managers");
    }
}
