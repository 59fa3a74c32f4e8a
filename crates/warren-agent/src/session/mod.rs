//! The agent's session with the leader: what the leader sent, and what the agent still has to send.

mod outbound;

use crate::assignments::{AssignmentSet, Refusal};
use crate::blobs::Managers;
use crate::cache::{Cached, Membership};
use crate::connection::ConnectionEvent;
use crate::heartbeat::{OpenSession, beat_every};
use crate::history::History;
use crate::image_gc::{self, Recent};
use crate::indirect_probe::IndirectProbe;
use crate::load::LoadMeter;
use crate::log_archive::LogArchive;
use crate::published::{Acked, Publisher, publish};
use crate::relay::Relays;
use crate::runtime::TaskContainer;
use crate::status_reporter::StatusReporter;
use crate::task_meter::TaskMeter;
use crate::traffic_lease::{TrafficLease, checked_digest};
use crate::worker::{DesiredState, Worker, WorkerState};
use crate::{Options, metrics};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tonic::transport::Channel;
use warren_core::ClusterId;
use warren_core::assignment::Want;
use warren_core::converge::OrphanPolicy;
use warren_core::id::{NodeId, TaskId};
use warren_core::time::Tick;
use warren_core::traffic::TrafficView;
use warren_core::traffic::local_readiness;
use warren_wire::convert::request_counts::SERVICES_MAX;
use warren_wire::convert::{node, text, traffic};
use warren_wire::internal;
use warren_wire::internal::AgentMessage;
use warren_wire::internal::manager_message::Message;

/// The session protocol that this agent speaks.
const PROTOCOL: u32 = 1;

/// What the leader sent, and what the agent still has to send.
pub(super) struct LeaderSession {
    options: Options,
    boot: u64,
    pub(super) assigned: AssignmentSet,
    membership: Option<Membership>,
    /// Whether containers without an assignment may be removed.
    pub(super) orphans: OrphanPolicy,
    /// Whether the cluster was restored from a backup since this node last had a session.
    restored: bool,
    /// The digest of the published traffic view.
    traffic_digest: [u8; 32],
    /// A partially received traffic view.
    partial_view: Option<TrafficView>,
    /// What the node's DNS server and proxy have acknowledged.
    acked: Acked,
    /// Whether the agent rejected the last assignments.
    has_diverged: bool,
    /// Why an assignment snapshot is being held.
    snapshot_hold_reason: String,
    /// Why containers without an assignment are kept.
    orphan_hold_reason: String,
    pub(super) reporter: StatusReporter,
    link: Option<OpenSession>,
    /// When the latest acknowledged heartbeat was sent. Before the first acknowledgment, when the
    /// agent started.
    last_contact: Tick,
    traffic_lease: TrafficLease,
    relays: Relays,
    history: History,
    indirect_probe: IndirectProbe,
    task_meter: TaskMeter,
    load: LoadMeter,
    recent: Recent,
    /// Why there is no session, as it was last logged.
    last_failure: String,
    publish: Publisher,
    containers: watch::Sender<Arc<BTreeMap<TaskId, TaskContainer>>>,
    hello: watch::Sender<internal::Hello>,
    cache: watch::Sender<Arc<Cached>>,
}

impl LeaderSession {
    pub(super) fn new(
        options: Options,
        boot: u64,
        cached: &Cached,
        publish: Publisher,
        cache: watch::Sender<Arc<Cached>>,
        leader_channel: watch::Receiver<Option<Channel>>,
        history: History,
    ) -> Self {
        let (containers, containers_rx) = watch::channel(Arc::default());
        let (hello, _) = watch::channel(internal::Hello::default());
        publish.traffic.send_replace(Arc::clone(&cached.traffic));
        publish.membership.send_replace(cached.membership.clone());

        let archive = LogArchive::new(&options.data_dir);
        let managers = Managers::new(&options);
        let session = Self {
            indirect_probe: IndirectProbe::new(options.dialer.clone()),
            options,
            boot,
            assigned: AssignmentSet::new(cached.revision, Arc::clone(&cached.assignments)),
            membership: cached.membership.clone(),
            orphans: OrphanPolicy::Hold,
            restored: false,
            traffic_digest: cached.traffic.digest(),
            partial_view: None,
            acked: Acked::default(),
            has_diverged: false,
            snapshot_hold_reason: String::new(),
            orphan_hold_reason: String::new(),
            reporter: StatusReporter::default(),
            link: None,
            last_contact: Tick::default(),
            traffic_lease: TrafficLease::default(),
            relays: Relays::new(containers_rx, archive, history.clone(), managers, leader_channel),
            history,
            task_meter: TaskMeter::default(),
            load: LoadMeter::default(),
            recent: cached.images.clone(),
            last_failure: String::new(),
            publish,
            containers,
            hello,
            cache,
        };
        session.update_hello();
        session
    }

    pub(super) fn hello(&self) -> watch::Receiver<internal::Hello> {
        self.hello.subscribe()
    }

    pub(super) const fn options(&self) -> &Options {
        &self.options
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    /// What this node must run.
    pub(super) fn desired(&self) -> DesiredState<'_> {
        DesiredState {
            membership: self.membership.as_ref(),
            assignments: self.assigned.assignments(),
            orphans: self.orphans,
            lease: self.traffic_lease.lease,
            last_contact: self.last_contact,
            recent: &self.recent,
            options: &self.options,
        }
    }

    /// Brings the next heartbeat forward, since it carries the node's problems. A task's status
    /// goes out at once, and a command would otherwise see that it's ready before hearing that its
    /// port is closed.
    pub(super) fn report_problems(&mut self, now: Tick) {
        if let Some(link) = &mut self.link {
            link.next_beat = now;
        }
    }

    /// When the next message to the leader is due, even if nothing happens.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        let link = self.link.as_ref()?;
        Some(self.reporter.wake_at().map_or(link.next_beat, |at| at.min(link.next_beat)))
    }

    /// Records what the node's DNS server and proxy use, capped at the latest published epoch.
    pub(super) fn handle_data_plane_ack(&mut self, mut acked: Acked, now: Tick) {
        let newest = self.publish.traffic.borrow().epoch;
        if acked.epoch > newest {
            acked.epoch = newest;
            acked.drained = Vec::new();
        }
        self.traffic_lease.publish(acked.epoch, now, &self.publish.traffic_lease);

        if self.acked != acked {
            let certificates_changed = self.acked.certificates != acked.certificates;
            self.acked = acked;
            if let Some(link) = &mut self.link {
                link.traffic_due = true;
                link.certificates_due |= certificates_changed;
            }
        }
    }

    pub(super) fn handle(&mut self, event: ConnectionEvent, worker: &mut Worker, now: Tick) {
        match event {
            ConnectionEvent::Connected { leader, welcome, outbound } => {
                self.relays.set_leader(self.options.dialer.clone(), leader);
                self.handle_connected(*welcome, outbound, now);
            }
            ConnectionEvent::Disconnected(why) => self.handle_disconnected(&why),
            ConnectionEvent::Removed => self.assigned.stop_all(),
            ConnectionEvent::Message(message) if self.link.is_some() => {
                self.handle_message(message, worker, now);
            }
            // This node refused the session, which is about to end.
            ConnectionEvent::Message(_) => {}
        }
    }

    fn handle_connected(
        &mut self,
        welcome: internal::Welcome,
        outbound: mpsc::Sender<AgentMessage>,
        now: Tick,
    ) {
        let membership = match self.membership_from(&welcome) {
            Ok(membership) => membership,
            Err(why) => {
                tracing::error!(error = %why, "the manager does not belong to this node's cluster");
                return;
            }
        };

        // A new epoch means that the cluster was restored from a backup.
        if self.membership.as_ref().is_some_and(|old| old.epoch != membership.epoch) {
            self.restored = true;
        }
        if self.membership.as_ref() != Some(&membership) {
            self.publish.membership.send_replace(Some(membership.clone()));
            self.membership = Some(membership);
        }
        self.publish_role(&welcome.role);

        self.traffic_lease.lease = Duration::from_millis(welcome.lease_ms);
        self.link = Some(OpenSession {
            outbound,
            beat_every: beat_every(self.traffic_lease.lease),
            next_beat: now,
            beats: VecDeque::new(),
            assignments_due: !self.hold_reason().is_empty(),
            traffic_due: true,
            certificates_due: true,
            drained: BTreeSet::new(),
        });

        self.reporter.start_session(now);
        self.publish.connected.send_replace(true);
        self.update_hello();
        tracing::info!(node = welcome.node_id, term = welcome.term, "session with the leader");
    }

    fn publish_role(&self, name: &str) {
        // Earlier versions do not send it.
        if let Ok(role) = name.parse() {
            publish(&self.publish.role, Some(role));
        }
    }

    fn membership_from(&self, welcome: &internal::Welcome) -> Result<Membership, String> {
        let node: NodeId = text("node_id", &welcome.node_id).map_err(|e| e.to_string())?;
        let subnet = text("subnet", &welcome.subnet).map_err(|e| e.to_string())?;
        let new = Membership {
            node,
            cluster: ClusterId(welcome.cluster_id),
            epoch: welcome.epoch,
            subnet,
            zone: welcome.zone.clone(),
        };

        match &self.membership {
            Some(old) if (old.cluster, old.node) != (new.cluster, new.node) => Err(format!(
                "this node is {} of cluster {}, but the manager calls it {} of cluster {}: to move it there, stop its \
                 tasks with `warren down` and delete {}",
                old.node,
                old.cluster,
                new.node,
                new.cluster,
                self.options.data_dir.display()
            )),
            Some(old) if old.epoch > new.epoch => Err(format!(
                "this node is in epoch {} of its cluster, the manager in epoch {}: the cluster was restored without \
                 that manager; stop it, rename its data directory and join it again",
                old.epoch, new.epoch
            )),
            Some(_) | None => Ok(new),
        }
    }

    fn handle_disconnected(&mut self, why: &str) {
        if self.link.take().is_some() {
            tracing::warn!(error = why, "session with the leader ended, continuing without it");
        } else if self.last_failure != why {
            // Each reason is logged once, because the agent keeps trying.
            tracing::warn!(error = why, "no session with the leader");
        } else {
            tracing::debug!(error = why, "no session with the leader");
        }
        why.clone_into(&mut self.last_failure);

        self.relays.clear();
        self.indirect_probe.clear();
        self.task_meter.clear();
        self.partial_view = None;
        self.count_requests(&BTreeMap::new());
        self.publish.connected.send_replace(false);
    }

    fn handle_message(&mut self, message: Message, worker: &mut Worker, now: Tick) {
        match message {
            Message::Welcome(_) => {}
            Message::AssignmentSnapshot(snapshot) => {
                let allowance = snapshot.stop_allowance;
                let result = self.assigned.replace(snapshot, &worker.running(), self.restored);
                if result.is_ok() {
                    self.orphans = OrphanPolicy::AtMost(allowance);
                    self.restored = false;
                }
                self.report_assignments(result, now);
            }
            Message::AssignmentDelta(delta) => {
                let result = self.assigned.apply_delta(delta);
                if result.is_ok() && self.orphans == OrphanPolicy::Hold {
                    self.orphans = OrphanPolicy::AtMost(None);
                }
                self.report_assignments(result, now);
            }
            Message::Traffic(update) => self.receive_traffic(&update),
            Message::Managers(managers) => {
                self.publish.managers.send_replace(Some(managers));
            }
            Message::StatusAck(ack) => self.reporter.record_ack(ack.seq),
            Message::HeartbeatAck(ack) => self.handle_heartbeat_ack(&ack, now),
            Message::CountRequests(request) => self.count_requests(&request.services),
            Message::MeasureTasks(request) => self.task_meter.set_queries(&request.queries),
            Message::Certificates(certificates) => {
                self.publish.certificates.send_replace(Arc::new(certificates));
            }
            Message::Relay(relay) => {
                if let Some(internal::relay::Request::Exec(exec)) = &relay.request
                    && let Ok(task) = exec.task_id.parse()
                {
                    worker.note_exec(task);
                }
                self.relays.respond(
                    relay,
                    worker.runtime(),
                    worker.pauses(),
                    self.assigned.assignments(),
                );
            }
            Message::Probe(request) => {
                if let Some(link) = &self.link {
                    self.indirect_probe.probe(request, &link.outbound);
                }
            }
        }
    }

    fn handle_heartbeat_ack(&mut self, ack: &internal::HeartbeatAck, now: Tick) {
        if ack.is_evacuated {
            self.options.shutdown.send_replace(crate::Shutdown::Evacuated);
        }

        self.publish_role(&ack.role);
        self.publish.draining.send_replace(ack.draining);

        // If this node's assignments were wrong, the leader would have sent a snapshot first.
        if self.orphans == OrphanPolicy::Hold && !self.has_diverged && !self.restored {
            self.orphans = OrphanPolicy::AtMost(None);
        }

        self.traffic_lease.lease = Duration::from_millis(ack.lease_ms);
        let Some(link) = &mut self.link else { return };
        link.beat_every = beat_every(self.traffic_lease.lease);

        // Acknowledgments arrive in order, one per heartbeat.
        let sent = link.beats.pop_front().unwrap_or_default();
        self.last_contact = self.last_contact.max(sent);
        self.traffic_lease.renew(ack.traffic_epoch, sent);
        self.traffic_lease.publish(self.acked.epoch, now, &self.publish.traffic_lease);
    }

    /// Publishes the services whose requests the node's proxy has to count.
    fn count_requests(&self, services: &BTreeMap<String, u64>) {
        let named = services.iter().take(SERVICES_MAX);
        let named = named.filter_map(|(name, number)| Some((name.parse().ok()?, *number)));
        publish(&self.publish.count_requests, named.collect());
    }

    fn report_assignments(&mut self, result: Result<(), Refusal>, now: Tick) {
        match &result {
            Ok(()) => self.snapshot_hold_reason.clear(),
            Err(Refusal::Held(why)) => self.snapshot_hold_reason.clone_from(why),
            Err(Refusal::Diverged { .. } | Refusal::Digest { .. } | Refusal::Unreadable(_)) => {}
        }
        self.has_diverged = result.is_err();
        if let Err(why) = result {
            tracing::warn!(error = %why, "rejected new assignments");
        }

        self.update_hello();
        if let Some(link) = &mut self.link {
            link.assignments_due = true;
            // The heartbeat's digest shows the leader which assignments this node has.
            link.next_beat = now;
        }
    }

    /// Receives a part of a traffic view. The view is published once it is complete.
    fn receive_traffic(&mut self, update: &[u8]) {
        let view = self.partial_view.take();
        let mut view = view.unwrap_or_else(|| TrafficView::clone(&self.publish.traffic.borrow()));

        let result = traffic::decode(update).and_then(|mut update| {
            let has_more_parts = update.more;
            let digest = std::mem::take(&mut update.digest);
            traffic::merge_into(&mut view, update)?;
            if !has_more_parts {
                self.traffic_digest = checked_digest(&view, &digest)?;
            }
            Ok(has_more_parts)
        });

        match result {
            Ok(has_more_parts) if has_more_parts => self.partial_view = Some(view),
            Ok(_) => {
                metrics::warren_agent_traffic_epoch().set(view.epoch as f64);
                self.publish.traffic.send_replace(Arc::new(view));
                self.update_hello();
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the traffic data, keeping the last one");
                // Later deltas would build on it, so start a new session, which begins with the
                // complete view.
                self.handle_disconnected("the leader sent traffic data that this node cannot read");
            }
        }
    }

    /// Why tasks that should stop are kept running. Empty if there are none.
    fn hold_reason(&self) -> &str {
        if self.snapshot_hold_reason.is_empty() {
            &self.orphan_hold_reason
        } else {
            &self.snapshot_hold_reason
        }
    }

    /// Publishes the state of the worker and reports it to the leader.
    pub(super) fn publish_worker_state(&mut self, state: WorkerState, worker: &Worker, now: Tick) {
        let WorkerState { statuses, hold_reason, network } = state;
        metrics::tasks(statuses.values());
        self.history.record_statuses(self.assigned.assignments(), &statuses);
        if let Some(network) = network {
            self.publish.network.send_replace(Some(network));
        }

        let view = Arc::clone(&self.publish.traffic.borrow());
        let readiness = local_readiness(&view, self.assigned.assignments(), &statuses);
        publish(&self.publish.readiness, Arc::new(readiness));

        let active_tasks =
            self.assigned.assignments().values().filter(|task| task.want != Want::Keep);
        let scoped_tasks = active_tasks.clone().filter(|task| task.is_scoped);
        publish(&self.publish.scoped, scoped_tasks.map(|task| task.address).collect());
        let own_dns_tasks = active_tasks.filter(|task| !task.template.container.dns.is_empty());
        publish(&self.publish.own_dns, own_dns_tasks.map(|task| task.address).collect());

        publish(&self.publish.runtime_problem, worker.runtime_problem().to_owned());
        self.reporter.update(statuses, now);
        self.set_orphan_hold_reason(hold_reason.unwrap_or_default());
        publish(&self.containers, Arc::clone(worker.containers()));

        self.remember_images(worker);
        self.update_cache(worker);

        self.send_due(now);
        metrics::warren_agent_status_queue().set(self.reporter.unacknowledged() as f64);
    }

    fn set_orphan_hold_reason(&mut self, reason: String) {
        if self.orphan_hold_reason != reason {
            if !reason.is_empty() {
                tracing::warn!(reason, "keeping containers without an assignment");
            }
            self.orphan_hold_reason = reason;
            if let Some(link) = &mut self.link {
                link.assignments_due = true;
            }
        }
        metrics::warren_agent_held().set(f64::from(!self.hold_reason().is_empty()));
    }

    fn remember_images(&mut self, worker: &Worker) {
        let view = Arc::clone(&self.publish.traffic.borrow());
        // Before the first view, no service is known to be deleted.
        let exists = |name: &_| view.epoch == 0 || view.services.contains_key(name);
        image_gc::remember(
            &mut self.recent,
            self.assigned.assignments(),
            worker.resolved(),
            exists,
        );
    }

    /// Caches what this node's next agent needs.
    fn update_cache(&self, worker: &Worker) {
        let ready = self.reporter.statuses().iter().filter(|(_, status)| status.ready);
        let next = Cached {
            membership: self.membership.clone(),
            revision: self.assigned.revision(),
            assignments: Arc::clone(self.assigned.assignments()),
            traffic: self.publish.traffic.borrow().clone(),
            ready: ready.filter_map(|(task, _)| Some((*task, worker.run(*task)?))).collect(),
            images: self.recent.clone(),
        };
        publish(&self.cache, Arc::new(next));
    }

    /// Updates the Hello for the next session.
    fn update_hello(&self) {
        let membership = self.membership.as_ref();
        self.hello.send_replace(internal::Hello {
            key: self.options.key.clone(),
            boot: self.boot,
            protocol_min: PROTOCOL,
            protocol_max: PROTOCOL,
            cluster_id: membership.map_or(0, |membership| membership.cluster.0),
            epoch: membership.map_or(0, |membership| membership.epoch),
            revision: self.assigned.revision(),
            digest: self.assigned.digest().to_vec(),
            manager: self.options.manager,
            subnet: self.options.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
            labels: self.options.labels.clone(),
            traffic_digest: self.traffic_digest.to_vec(),
            ingress: self.options.ingress,
            // The connection replaces the encryption when the session starts.
            ..node::hello(&self.options.facts)
        });
    }
}
