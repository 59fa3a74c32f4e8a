//! The data plane's event loop: it applies messages from the node process and reports back. If the
//! node process goes away, it keeps serving from the last traffic data.

use crate::certificates::Certificates;
use crate::connection::Connection;
use crate::control::{Channel, Listener, SOCKETS_MAX};
use crate::error::StartError;
use crate::metrics;
use crate::reports::Reports;
use crate::routing::Routing;
use crate::settings::Settings;
use crate::sockets::Sockets;
use crate::threads::Threads;
use crate::traffic_data::{TrafficData, track_applied};
use metrics_exporter_prometheus::PrometheusHandle;
use std::io;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use warren_core::spec::FieldError;
use warren_core::traffic::TrafficView;
use warren_wire::internal::from_data_plane::Message as ToNode;
use warren_wire::internal::to_data_plane::Message;
use warren_wire::internal::{CertificatesApplied, DataPlaneHello, DataPlaneSettings, ToDataPlane};

/// How often the data plane aggregates and reports its threads' counters. The node process replaces
/// a data plane that stays silent for too long.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// How long a new data plane waits for its settings. The node process that spawned it connects
/// immediately.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long connections may stay open after another data plane has taken over.
const RETIRE_MAX: Duration = Duration::from_secs(600);
/// Minimum time a data plane keeps running after another has taken over, since DNS queries may
/// still be in flight.
const RETIRE_MIN: Duration = Duration::from_secs(5);
/// The error for a first message that is neither the settings nor an exit request.
const SETTINGS_FIRST: &str = "the settings must come first";

/// A message and its attached sockets, or `None` at EOF.
type Received = io::Result<Option<(ToDataPlane, Vec<OwnedFd>)>>;

/// Serves until the node process stops it or the data directory is deleted. `control` is the socket
/// that node processes connect to, `cores` is the number of proxy threads, and `is_confined` says
/// whether the kernel blocks this process from opening files and forking.
pub(crate) async fn serve(
    control: OwnedFd,
    cores: NonZeroUsize,
    is_confined: bool,
) -> Result<(), StartError> {
    let listener = Listener::from_fd(control).map_err(StartError::Control)?;
    let first = timeout(SETTINGS_TIMEOUT, first_settings(&listener)).await;
    let Some((connection, settings, data_dir)) = first.map_err(|_| StartError::NoSettings)?? else {
        return Ok(());
    };

    settings.logging.start().map_err(StartError::Logging)?;
    let recorder = metrics::install().map_err(|error| StartError::Metrics(error.to_string()))?;
    let data_plane = DataPlane::new(connection, settings, data_dir, recorder, cores)?;
    tracing::info!(is_confined, "data plane started");
    data_plane.run(&listener).await
}

/// Waits for the settings, which come with a file descriptor for the data directory. Returns `None`
/// if the data plane should exit.
async fn first_settings(
    listener: &Listener,
) -> Result<Option<(Connection, Settings, OwnedFd)>, StartError> {
    let mut connection = None;
    let (message, sockets) = loop {
        tokio::select! {
            channel = listener.accept() => {
                let next = Connection::new(channel);
                let is_open = next.send(ToNode::Hello(hello()), Vec::new());
                connection = is_open.then_some(next);
            }
            received = receive(connection.as_ref()) => match received {
                Ok(Some((message, sockets))) => break (message.message, sockets),
                // The node process exited; wait for its replacement.
                Ok(None) | Err(_) => connection = None,
            },
        }
    };

    match (message, connection) {
        (Some(Message::Settings(settings)), Some(connection)) => {
            let (settings, data_dir) = read_settings(settings, sockets)?;
            Ok(Some((connection, settings, data_dir)))
        }
        (Some(Message::Exit(_)), _) => Ok(None),
        _ => Err(FieldError::new("message", SETTINGS_FIRST).into()),
    }
}

fn read_settings(
    settings: DataPlaneSettings,
    sockets: Vec<OwnedFd>,
) -> Result<(Settings, OwnedFd), FieldError> {
    let problem = "needs one file descriptor, that of the data directory";
    let [data_dir] =
        <[OwnedFd; 1]>::try_from(sockets).map_err(|_| FieldError::new("settings", problem))?;
    Ok((Settings::parse(settings)?, data_dir))
}

/// The greeting of a data plane that has no settings yet.
fn hello() -> DataPlaneHello {
    DataPlaneHello { version: env!("CARGO_PKG_VERSION").to_owned(), ..DataPlaneHello::default() }
}

struct DataPlane {
    program: String,
    /// The node's data directory.
    data_dir: OwnedFd,
    connection: Option<Connection>,
    /// Whether the settings have been received on this connection.
    has_settings: bool,
    traffic: TrafficData,
    certificates: Arc<Certificates>,
    sockets: Sockets,
    dns: warren_dns::Server,
    threads: Arc<Threads>,
    /// The traffic view that DNS and all threads use.
    applied_view: watch::Receiver<Arc<TrafficView>>,
    reports: Reports,
    recorder: PrometheusHandle,
    is_retiring: bool,
    /// The process exits when any of these finishes.
    loops: JoinSet<()>,
}

impl DataPlane {
    fn new(
        connection: Connection,
        settings: Settings,
        data_dir: OwnedFd,
        recorder: PrometheusHandle,
        cores: NonZeroUsize,
    ) -> Result<Self, StartError> {
        let routing = Arc::new(Routing::default());
        let certificates = Arc::default();
        let threads = Threads::start(cores, &routing, &certificates);
        let threads = Arc::new(threads.map_err(StartError::Threads)?);

        let traffic = TrafficData::new(settings.node, routing);
        let (views, readiness, lease) = traffic.for_dns();
        let dns = warren_dns::Server::new(settings.dns, views.clone(), readiness, lease);

        let (applied_sender, applied_view) = watch::channel(Arc::default());
        let mut loops = JoinSet::new();
        loops.spawn(track_applied(views, dns.acked(), threads.clone(), applied_sender));

        Ok(Self {
            program: settings.program,
            data_dir,
            connection: Some(connection),
            has_settings: true,
            traffic,
            certificates,
            sockets: Sockets::default(),
            dns,
            threads,
            applied_view,
            reports: Reports::new(Instant::now()),
            recorder,
            is_retiring: false,
            loops,
        })
    }

    async fn run(mut self, listener: &Listener) -> Result<(), StartError> {
        let mut ticks = interval(REPORT_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let flow = tokio::select! {
                channel = listener.accept() => self.greet(channel),
                received = receive(self.connection.as_ref()) => self.received(received),
                Ok(()) = self.applied_view.changed() => self.applied().await,
                _ = ticks.tick() => self.tick().await,
                error = self.dns.failed() => return Err(StartError::Failed(error)),
                Some(ended) = self.loops.join_next() => return ended.map_err(StartError::Failed),
            };
            if flow.is_break() {
                tracing::info!("data plane is exiting");
                return Ok(());
            }
        }
    }

    /// Greets a newly connected node process, which replaces the previous one.
    fn greet(&mut self, channel: Channel) -> ControlFlow<()> {
        self.has_settings = false;
        self.traffic.reconnected();
        self.reports.reconnected();
        let connection = Connection::new(channel);
        let is_open = self.send_hello(&connection);
        self.connection = is_open.then_some(connection);
        ControlFlow::Continue(())
    }

    /// Sends the node process the certificates and all sockets, split across as many messages as
    /// needed. Returns false if it has already gone away.
    fn send_hello(&self, connection: &Connection) -> bool {
        let sockets: Vec<_> = self.sockets.iter().collect();
        let mut rest = sockets.as_slice();
        let mut certificates = self.certificates.message();
        loop {
            let (part, more) = rest.split_at(rest.len().min(SOCKETS_MAX));
            let hello = DataPlaneHello {
                program: self.program.clone(),
                sockets: part.iter().map(|(name, _)| name.clone()).collect(),
                epoch: self.reports.epoch(),
                retiring: self.is_retiring,
                more: !more.is_empty(),
                certificates: certificates.take(),
                ..hello()
            };
            let copies = part.iter().map(|(_, socket)| socket.clone()).collect();
            if !connection.send(ToNode::Hello(hello), copies) {
                return false;
            }

            if more.is_empty() {
                return true;
            }
            rest = more;
        }
    }

    fn received(&mut self, received: Received) -> ControlFlow<()> {
        match received {
            Ok(Some((message, sockets))) => match self.handle(message.message, sockets) {
                Ok(flow) => return flow,
                Err(error) => tracing::error!(%error, "the node process sent something invalid"),
            },
            Ok(None) => tracing::info!("the node process is gone, the data plane continues"),
            Err(error) => tracing::warn!(%error, "the connection to the node process is broken"),
        }
        self.connection = None;
        ControlFlow::Continue(())
    }

    /// Handles a message from the node process. Sockets attached to the wrong kind of message are
    /// closed.
    fn handle(
        &mut self,
        message: Option<Message>,
        sockets: Vec<OwnedFd>,
    ) -> Result<ControlFlow<()>, FieldError> {
        match message {
            Some(Message::Settings(settings)) => {
                let (settings, data_dir) = read_settings(settings, sockets)?;
                self.traffic.set_node(settings.node);
                self.data_dir = data_dir;
                self.has_settings = true;
            }
            Some(Message::Exit(_)) => return Ok(ControlFlow::Break(())),

            // Everything below needs the settings.
            _ if !self.has_settings => return Err(FieldError::new("message", SETTINGS_FIRST)),
            Some(Message::Sockets(change)) => {
                self.sockets.close(&change.close, &mut self.dns)?;
                if !self.is_retiring {
                    self.sockets.add(&change.add, sockets, &mut self.dns, &self.threads)?;
                }
            }
            Some(Message::Traffic(part)) => self.traffic.add_part(&part)?,
            Some(Message::Readiness(readiness)) => {
                let clients = readiness.own_dns.iter().map(|bits| bits.to_be_bytes().into());
                self.dns.refuse_foreign_names(clients.collect());
                self.traffic.set_readiness(&readiness);
            }
            Some(Message::Lease(lease)) => self.traffic.set_lease(lease)?,
            Some(Message::Certificates(certificates)) => {
                let digest = certificates.digest.clone();
                self.certificates.replace(certificates);
                self.send([ToNode::CertificatesApplied(CertificatesApplied { digest })]);
            }
            Some(Message::CountRequests(wanted)) => {
                let histories = self.reports.set_wanted(&wanted)?;
                self.send(histories);
            }
            Some(Message::Metrics(_)) => {
                self.send([ToNode::Metrics(self.recorder.render() + &self.reports.metrics())]);
            }
            Some(Message::Retire(_)) => self.retire(),
            // A newer node process may send messages that this version doesn't know.
            None => {}
        }
        Ok(ControlFlow::Continue(()))
    }

    fn send(&mut self, messages: impl IntoIterator<Item = ToNode>) {
        let Some(connection) = &self.connection else { return };
        for message in messages {
            if !connection.send(message, Vec::new()) {
                tracing::warn!("the node process does not read, closing the connection");
                self.connection = None;
                return;
            }
        }
    }

    /// Drains open connections after another data plane has taken over the sockets.
    fn retire(&mut self) {
        if self.is_retiring {
            return;
        }
        self.is_retiring = true;

        self.sockets.close_all(&mut self.dns);
        let threads = self.threads.clone();
        self.loops.spawn(async move {
            tokio::join!(threads.retire(RETIRE_MAX), tokio::time::sleep(RETIRE_MIN));
        });
    }

    /// Reports that DNS and all threads use a new traffic view.
    async fn applied(&mut self) -> ControlFlow<()> {
        let view = self.applied_view.borrow_and_update().clone();
        self.reports.use_view(view, Instant::now());
        let report = self.threads.report().await;
        let applied = self.reports.applied(&report, |service| self.dns.last_named(service));
        self.send([applied]);
        ControlFlow::Continue(())
    }

    /// Sends the periodic reports. Exits if the data directory has been deleted and no node process
    /// is connected.
    async fn tick(&mut self) -> ControlFlow<()> {
        self.recorder.run_upkeep();

        let (report, endpoints) = self.threads.report_with_endpoints().await;
        let applied = self.reports.applied(&report, |service| self.dns.last_named(service));
        let problems = self.reports.problems(&report, Instant::now());
        let counted = self.reports.report_counts(report, endpoints, Instant::now());
        let logged = self.threads.take_logged().await;
        let activity = self.reports.report_activity(logged, Instant::now());
        self.send(std::iter::once(applied).chain(problems).chain(counted).chain([activity]));

        let data_dir = rustix::fs::fstat(&self.data_dir);
        if self.connection.is_none() && data_dir.is_ok_and(|data_dir| data_dir.st_nlink == 0) {
            tracing::info!("the node's data directory was deleted");
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

/// Receives the next message, or waits forever if there is no connection.
async fn receive(connection: Option<&Connection>) -> Received {
    match connection {
        Some(connection) => connection.receive().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
