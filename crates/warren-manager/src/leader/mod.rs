//! Runs the leader's loops, such as the dispatcher and the reconciler, while this node is the
//! leader. They start after a barrier in the new term, once this node has applied everything ever
//! acknowledged, and stop when the term ends.
//!
//! A watchdog checks the dispatcher and the reconciler. If one of them is stuck, the manager
//! becomes unhealthy and restarts its loops.

mod backups;
mod copy_gc;
pub(crate) mod freeze;
mod gauges;
pub(crate) mod jobs;
pub(crate) mod notifications;
pub(crate) mod outbox;
mod outdated_copies;
pub(crate) mod raft_membership;
pub(crate) mod reconciler;
pub(crate) mod reseal;
pub mod rollout_metrics;
pub(crate) mod term;
pub(crate) mod transfers;
pub(crate) mod vanished_copies;
mod volume_sizes;

use crate::blobs::Blobs;
use crate::certificates::{CertificateLoop, KnownCertificates, Work};
use crate::dispatcher::metric_client::MetricClient;
use crate::dispatcher::watched::Watched;
use crate::dispatcher::{Dispatcher, EVENTS_QUEUED, MetricQueries, Outputs};
use crate::health::Health;
use crate::leader::freeze::{Calendar, FreezeWindow};
use crate::leader::outbox::Outbox;
use crate::leader::raft_membership::RaftMembership;
use crate::leader::reconciler::{Reconciler, Schedule};
use crate::leader::reseal::Reseal;
use crate::leader::rollout_metrics::RolloutCounter;
use crate::leader::term::{Published, Term};
use crate::leader::volume_sizes::VolumeSizes;
use crate::metrics;
use crate::options::Options;
use crate::relay::{Relay, Requests};
use crate::secrets::Secrets;
use crate::sources::SourcePoller;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use warren_core::observed::Observed;
use warren_outbound::acme::Acme;
use warren_outbound::hook::Hooks;
use warren_outbound::metric_server::MetricServers;
use warren_raft::{Leadership, Raft};

/// How often the watchdog checks the loops.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);
/// How long a reconciler round may take before it counts as stuck. Planning the largest cluster
/// takes 2s, and a proposal times out after 10s.
const ROUND_MAX: Duration = Duration::from_secs(60);
/// How long a dispatcher round may take before it counts as stuck. It never waits for more than a
/// second.
const DISPATCHER_ROUND_MAX: Duration = Duration::from_secs(15);
/// How long the loops may take to end before they are aborted.
const STOP_MAX: Duration = Duration::from_secs(2);
/// The wait before the leader tries again to start its loops.
const RETRY: Duration = Duration::from_millis(500);

/// The manager role. See [`Manager::run`].
pub struct Manager {
    options: Options,
    hooks: Arc<dyn Hooks>,
    acme: Option<Acme>,
    windows: Vec<FreezeWindow>,
    leadership: watch::Receiver<Leadership>,
    term: watch::Sender<Option<Term>>,
    published: watch::Sender<Option<Arc<Published>>>,
    wedged: watch::Sender<Option<&'static str>>,
    handle: ManagerHandle,
}

/// Gives access to a running [`Manager`]. Cheap to clone.
#[derive(Clone)]
pub struct ManagerHandle {
    pub(crate) raft: Raft,
    pub(crate) term: watch::Receiver<Option<Term>>,
    /// What the leader knows. `None` while this manager does not lead.
    pub(crate) published: watch::Receiver<Option<Arc<Published>>>,
    pub(crate) wedged: watch::Receiver<Option<&'static str>>,
    /// Encrypts and decrypts secrets with the cluster's seal keys.
    pub(crate) secrets: Secrets,
    pub(crate) metric_client: MetricClient,
    pub(crate) requests: Requests,
    pub(crate) blobs: Blobs,
    /// The clients of attached runs.
    pub(crate) attached: jobs::Attached,
    pub(crate) transfer_progress: transfers::Progress,
    pub(crate) source_poller: SourcePoller,
    /// The services whose live traffic is being watched.
    pub(crate) watched: Watched,
    /// What the leader knows about the certificates of routes.
    pub(crate) known_certificates: KnownCertificates,
}

/// Why a term's loops ended.
pub(crate) enum Ended {
    /// The process is shutting down.
    Stop,
    /// This manager lost leadership.
    Deposed,
    /// A loop exited unexpectedly or is stuck.
    Broken(&'static str),
}

#[cfg(test)]
impl Ended {
    pub(crate) fn broken(&self) -> Option<&'static str> {
        match self {
            Self::Broken(which) => Some(which),
            Self::Stop | Self::Deposed => None,
        }
    }
}

impl Manager {
    /// Creates a manager on top of `raft` that calls webhooks through `hooks` and queries metrics
    /// through `servers`.
    #[must_use]
    pub fn new(
        options: Options,
        raft: Raft,
        hooks: Arc<dyn Hooks>,
        servers: Arc<dyn MetricServers>,
        blobs: Blobs,
    ) -> (Self, ManagerHandle) {
        let leadership = raft.leadership();
        let (term, term_rx) = watch::channel(None);
        let (published, published_rx) = watch::channel(None);
        let (wedged, wedged_rx) = watch::channel(None);
        let secrets = Secrets::default();
        let source_poller = SourcePoller::new(raft.clone(), secrets.clone(), published_rx.clone());

        let handle = ManagerHandle {
            raft,
            term: term_rx,
            published: published_rx,
            wedged: wedged_rx,
            metric_client: MetricClient::new(servers, secrets.clone()),
            secrets,
            requests: Requests::default(),
            blobs,
            attached: jobs::Attached::default(),
            transfer_progress: transfers::Progress::default(),
            source_poller,
            watched: Watched::default(),
            known_certificates: KnownCertificates::default(),
        };
        let manager = Self {
            options,
            hooks,
            acme: None,
            windows: Vec::new(),
            leadership,
            term,
            published,
            wedged,
            handle: handle.clone(),
        };
        (manager, handle)
    }

    /// Sets the windows in which this manager holds rollouts while it leads.
    #[must_use]
    pub fn with_freeze_windows(self, windows: Vec<FreezeWindow>) -> Self {
        Self { windows, ..self }
    }

    /// Sets the ACME server from which this manager orders certificates while it leads.
    #[must_use]
    pub fn with_acme(self, acme: Acme) -> Self {
        Self { acme: Some(acme), ..self }
    }

    /// Runs until `shutdown`. All loops have ended when it returns. Run it once, beside the Raft
    /// runner, and stop it before that one.
    pub async fn run(self, shutdown: CancellationToken) {
        let ManagerHandle { blobs, raft, .. } = self.handle.clone();
        tokio::select! {
            () = Box::pin(self.run_terms(shutdown)) => {}
            () = Box::pin(blobs.maintain(&raft)) => {}
        }
    }

    async fn run_terms(mut self, shutdown: CancellationToken) {
        while let Some(term) = self.next(&shutdown).await {
            if let Err(error) = self.handle.raft.barrier().await {
                tracing::warn!(%error, term, "cannot take over yet");
                self.pause(&shutdown).await;
                continue;
            }

            tracing::info!(term, "leading");
            let ended = self.lead(term, &shutdown).await;
            self.published.send_replace(None);
            self.handle.known_certificates.clear();

            match ended {
                Ended::Stop => break,
                Ended::Deposed => tracing::info!(term, "no longer leading"),
                Ended::Broken(which) => {
                    tracing::error!(term, which, "a loop of the leader failed, restarting");
                    metrics::warren_manager_wedged().set(1.0);
                    self.wedged.send_replace(Some(which));
                    self.pause(&shutdown).await;
                }
            }
        }
    }

    /// Waits until this manager leads, and returns the term. `None` means that the manager must
    /// stop.
    async fn next(&mut self, shutdown: &CancellationToken) -> Option<u64> {
        loop {
            if let Leadership::Leader { term } = *self.leadership.borrow_and_update() {
                return (!shutdown.is_cancelled()).then_some(term);
            }
            tokio::select! {
                () = shutdown.cancelled() => return None,
                changed = self.leadership.changed() => changed.ok()?,
            }
        }
    }

    async fn pause(&self, shutdown: &CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = sleep(RETRY) => {}
        }
    }

    /// Runs the loops of one term until it ends.
    async fn lead(&mut self, term: u64, shutdown: &CancellationToken) -> Ended {
        let stop = CancellationToken::new();
        let mut loops = JoinSet::new();
        let (events, queue) = mpsc::channel(EVENTS_QUEUED);
        let (observed, observed_rx) = watch::channel(Observed::default());
        let (alive, dispatcher_alive) = watch::channel(Instant::now());
        let (busy, busy_since) = watch::channel(None);

        let ManagerHandle { raft, secrets, metric_client, watched, known_certificates, .. } =
            self.handle.clone();
        let outputs = Outputs { observed, watched, alive };
        let (served, served_rx) = watch::channel(None);
        let dispatcher = Dispatcher::new(
            raft.clone(),
            self.options.clone(),
            term,
            (events.clone(), queue),
            served_rx,
            MetricQueries::new(metric_client),
            outputs,
        );

        let reconciler = Reconciler {
            raft: raft.clone(),
            options: self.options.clone(),
            term,
            states: raft.state(),
            observed: observed_rx.clone(),
            published: self.published.clone(),
            busy,
            schedule: Schedule::default(),
            last: None,
        };

        // Accept sessions before the reconciler's first report shows this manager as the leader.
        self.term.send_replace(Some(Term { dispatcher: events, observed: observed_rx.clone() }));
        loops.spawn(named("dispatcher", dispatcher.run(stop.clone())));
        loops.spawn(named("reconciler", reconciler.run(stop.clone())));

        let hooks = Arc::clone(&self.hooks);
        let outbox = Outbox::new(raft.clone(), hooks, self.options.clone());
        loops.spawn(named("outbox", outbox.run(stop.clone())));
        let couriers = notifications::deliver(raft.clone(), secrets.clone());
        loops.spawn(named("notifications", until(stop.clone(), couriers)));
        let calendar = Calendar { raft: raft.clone(), windows: self.windows.clone() };
        loops.spawn(named("calendar", until(stop.clone(), calendar.run())));
        let jobs = jobs::run(raft.clone(), self.handle.attached.clone());
        loops.spawn(named("jobs", until(stop.clone(), jobs)));
        let raft_membership = RaftMembership { raft: raft.clone() };
        loops.spawn(named("members", until(stop.clone(), raft_membership.run())));
        let reseal = Reseal { raft: raft.clone(), secrets: secrets.clone() };
        loops.spawn(named("reseal", until(stop.clone(), reseal.run())));

        let certificates = CertificateLoop {
            raft: raft.clone(),
            secrets,
            acme: self.acme.clone(),
            term,
            observed: observed_rx,
            served,
            known: known_certificates,
            work: Work::default(),
        };
        loops.spawn(named("certificates", until(stop.clone(), certificates.run())));

        loops.spawn(named("rollout counter", RolloutCounter::new(raft.state()).run(stop.clone())));
        self.spawn_volume_loops(&mut loops, &stop);

        let ended = self.watch(term, shutdown, &mut loops, &dispatcher_alive, &busy_since).await;
        self.term.send_replace(None);
        stop.cancel();
        join(term, loops).await;
        ended
    }

    fn spawn_volume_loops(&self, loops: &mut JoinSet<&'static str>, stop: &CancellationToken) {
        let relay = self.handle.relay();
        let sizes = VolumeSizes {
            raft: relay.raft.clone(),
            relay: relay.clone(),
            pause: self.options.slow,
        };
        loops.spawn(named("volume sizes", until(stop.clone(), sizes.run())));

        let uploads = backups::upload_states(relay.clone(), self.handle.blobs.clone());
        loops.spawn(named("state backups", until(stop.clone(), uploads)));
        loops
            .spawn(named("backup schedule", until(stop.clone(), backups::schedule(relay.clone()))));

        let transfers = transfers::run(relay.clone(), self.handle.transfer_progress.clone());
        loops.spawn(named("transfers", until(stop.clone(), transfers)));
        loops.spawn(named(
            "outdated copies",
            until(stop.clone(), outdated_copies::run(relay.clone())),
        ));
        loops.spawn(named(
            "vanished copies",
            until(stop.clone(), vanished_copies::run(relay.clone())),
        ));
        loops.spawn(named("copy gc", until(stop.clone(), copy_gc::run(relay))));
    }

    /// Watches the loops until the term ends.
    pub(crate) async fn watch(
        &mut self,
        term: u64,
        shutdown: &CancellationToken,
        loops: &mut JoinSet<&'static str>,
        dispatcher_alive: &watch::Receiver<Instant>,
        busy_since: &watch::Receiver<Option<Instant>>,
    ) -> Ended {
        loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ended::Stop,
                changed = self.leadership.changed() => {
                    let is_leader = *self.leadership.borrow() == Leadership::Leader { term };
                    if changed.is_err() || !is_leader {
                        return Ended::Deposed;
                    }
                }
                ended = loops.join_next() => {
                    // A loop returns its name, so one that panicked gets a generic name.
                    return Ended::Broken(ended.and_then(Result::ok).unwrap_or("leader's"));
                }
                () = sleep(WATCHDOG_INTERVAL) => {}
            }

            if dispatcher_alive.borrow().elapsed() > DISPATCHER_ROUND_MAX {
                return Ended::Broken("dispatcher");
            }
            let busy = *busy_since.borrow();
            if busy.is_some_and(|since| since.elapsed() > ROUND_MAX) {
                return Ended::Broken("reconciler");
            }

            // Both loops are making progress, so an earlier failure is over.
            if self.wedged.send_if_modified(|wedged| wedged.take().is_some()) {
                metrics::warren_manager_wedged().set(0.0);
            }
        }
    }
}

/// Waits for loops that were told to stop, and aborts those that don't.
async fn join(term: u64, mut loops: JoinSet<&'static str>) {
    let orderly = timeout(STOP_MAX, async { while loops.join_next().await.is_some() {} });
    if orderly.await.is_err() {
        tracing::warn!(term, "a loop of the leader did not end in time and was aborted");
    }
    loops.shutdown().await;
}

async fn named(name: &'static str, work: impl Future<Output = ()>) -> &'static str {
    work.await;
    name
}

/// Runs a cancel-safe loop until `stop`.
async fn until(stop: CancellationToken, work: impl Future<Output = ()>) {
    stop.run_until_cancelled(work).await;
}

impl ManagerHandle {
    /// Sets the cluster, rollout and certificate gauges in the current metrics recorder, if this
    /// manager is the leader. A recorder never forgets a series, so use a fresh one each time.
    pub fn set_gauges(&self) {
        let published = self.published.borrow().clone();
        if let Some(published) = published {
            gauges::set_gauges(&published);
            self.source_poller.set_gauges();
            rollout_metrics::set_gauges(&published.state);
            self.known_certificates.set_gauges(&published.state);
        }
    }

    /// Sends requests to nodes.
    #[must_use]
    pub fn relay(&self) -> Relay {
        let requests = self.requests.clone();
        Relay {
            term: self.term.clone(),
            raft: self.raft.clone(),
            requests,
            secrets: self.secrets.clone(),
        }
    }

    /// The poller of Git sources. Run it once, beside the API.
    #[must_use]
    pub fn source_poller(&self) -> SourcePoller {
        self.source_poller.clone()
    }

    /// Whether this manager can do its work.
    #[must_use]
    pub fn health(&self) -> Health {
        Health::check(&self.raft, self.term.borrow().is_some(), *self.wedged.borrow())
    }

    /// The committed state, and the way to change it.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }
}
