//! The connection to one data plane. The node sends its updates, and gets acknowledgements, counts
//! and metrics.

use super::instances::Instances;
use super::process::{self, Running};
use super::updates::{PendingUpdates, Updates};
use crate::status::conditions::{self, Problems};
use rustix::process::Pid;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use warren_agent::{Acked, History};
use warren_core::node_problem::NodeProblemKind;
use warren_proxy::PROBLEMS_MAX;
use warren_wire::convert::agent_report::DRAINED_MAX;
use warren_wire::convert::{node_problem, request_counts, traffic};
use warren_wire::internal::{from_data_plane, to_data_plane};
use warren_wire::{internal, v1};

/// Timeout for sending a message to a data plane, whose read loop never blocks for long.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a data plane may be silent. It reports every two seconds, unless it hangs.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// After this much silence, the node starts checking whether the process runs at all. One that's
/// merely short of CPU has a runnable thread, and killing it would drop its connections for
/// nothing.
const SILENCE_SUSPECT: Duration = Duration::from_secs(3);

/// It's frozen or deadlocked if it has no runnable thread this many times in a row, at this
/// interval.
const IDLE_CHECKS: u32 = 5;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(150);

/// The problems that a data plane may report. It's unprivileged, and a kind such as a full disk
/// excuses a release.
const TRAFFIC_PROBLEMS: [NodeProblemKind; 5] = [
    NodeProblemKind::ProxyOverloaded,
    NodeProblemKind::FailingRequests,
    NodeProblemKind::NoReadyTask,
    NodeProblemKind::MoreFailingServices,
    NodeProblemKind::TaskEjected,
];

/// Maximum length of a certificate digest.
const DIGEST_BYTES_MAX: usize = 32;

/// The receivers of everything that data planes report.
#[derive(Clone)]
pub(super) struct Reports {
    pub(super) instances: watch::Sender<Instances>,
    pub(super) acked: watch::Sender<Acked>,
    pub(super) counts: mpsc::Sender<internal::RequestCounts>,
    pub(super) history: History,
    /// A counter of metrics requests.
    pub(super) metrics_requests: watch::Receiver<u64>,
    pub(super) metrics: watch::Sender<MetricsReport>,
    /// The problems that the newest data plane sees in its traffic.
    pub(super) problems: watch::Sender<Problems>,
}

/// The latest metrics of a data plane.
#[derive(Default)]
pub(super) struct MetricsReport {
    /// The value of the request counter when they arrived.
    pub(super) requests: u64,
    pub(super) text: String,
}

impl Reports {
    /// Adds a data plane, which replaces those that were added before. Returns its number.
    pub(super) fn add(&self, running: &Running) -> u32 {
        let serves = running.is_retiring || !running.sockets.is_empty();
        let mut number = 0;
        self.problems.send_replace(Problems::new());
        self.update(|instances| number = instances.add(running.epoch, serves));
        number
    }

    /// Mirrors the data plane's problems into the node's set, `all`. Never returns.
    pub(super) async fn forward_problems(self, all: watch::Sender<Problems>) {
        let mut problems = self.problems.subscribe();
        let mut reported = Problems::new();
        loop {
            let found = problems.borrow_and_update().clone();
            for problem in conditions::report(&all, &mut reported, found) {
                tracing::warn!(problem, "the proxy sees a problem");
            }
            // `self` has the sender, so this can't fail.
            let _ = problems.changed().await;
        }
    }

    /// Changes what is known about the data planes, and tells the agent.
    pub(super) fn update(&self, change: impl FnOnce(&mut Instances)) {
        self.instances.send_modify(|instances| {
            change(instances);
            self.acked.send_if_modified(|acked| {
                let next = instances.acked();
                std::mem::replace(acked, next) != *acked
            });
        });
    }
}

/// The connection to one data plane.
pub(super) struct Connection<'a> {
    /// The number of the data plane from [`Reports::add`].
    pub(super) number: u32,
    pub(super) running: &'a Running,
    pub(super) pid: Option<Pid>,
    pub(super) reports: &'a Reports,
}

impl Connection<'_> {
    /// Serves the data plane until the connection ends. Returns the reason.
    pub(super) async fn run(
        &self,
        data_dir: &Path,
        settings: internal::DataPlaneSettings,
        updates: Updates,
    ) -> String {
        let ended = tokio::select! {
            ended = self.send(data_dir, settings, updates) => ended,
            ended = self.receive() => ended,
        };
        ended.map_or_else(|error| error.to_string(), |()| "its connection has ended".to_owned())
    }

    /// Sends the full state to the data plane, and then each change.
    async fn send(
        &self,
        data_dir: &Path,
        settings: internal::DataPlaneSettings,
        updates: Updates,
    ) -> io::Result<()> {
        let dir = process::directory(data_dir)?;
        self.send_one(to_data_plane::Message::Settings(settings), &[&dir]).await?;

        let mut pending = PendingUpdates::new(self.number, updates, self.running);
        let mut instances = self.reports.instances.subscribe();
        loop {
            let next = pending.next(&instances.borrow_and_update());
            match next {
                Some((message, sockets)) => {
                    let sockets: Vec<&OwnedFd> = sockets.iter().map(AsRef::as_ref).collect();
                    self.send_one(message, &sockets).await?;
                }
                None => tokio::select! {
                    Ok(()) = instances.changed() => {}
                    () = pending.changed() => {}
                },
            }
        }
    }

    async fn send_one(
        &self,
        message: to_data_plane::Message,
        sockets: &[&OwnedFd],
    ) -> io::Result<()> {
        let message = internal::ToDataPlane { message: Some(message) };
        let sockets: Vec<_> = sockets.iter().map(|socket| socket.as_fd()).collect();
        let sent = timeout(SEND_TIMEOUT, self.running.channel.send(&message, &sockets)).await;
        sent.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    /// Completes if the data plane stays silent without doing anything.
    async fn frozen(&self) {
        sleep(SILENCE_SUSPECT).await;
        let mut idle = 0;
        while idle < IDLE_CHECKS {
            idle = if process::is_idle(self.pid) { idle + 1 } else { 0 };
            sleep(IDLE_CHECK_INTERVAL).await;
        }
    }

    /// Receives the data plane's reports, until it closes the connection or falls silent.
    async fn receive(&self) -> io::Result<()> {
        loop {
            let next = self.running.channel.receive::<internal::FromDataPlane>();
            let received = tokio::select! {
                biased;
                received = timeout(SILENCE_MAX, next) => received,
                () = self.frozen() => {
                    process::kill(self.pid);
                    return Err(io::Error::other("it was frozen"));
                }
            };

            let received = received.map_err(|_| io::Error::other("it does not report"))?;
            let Some((report, _)) = received? else { return Ok(()) };
            if let Some(message) = report.message {
                self.handle_report(message)?;
            }
        }
    }

    /// The data plane handles untrusted input, so every report is validated.
    fn handle_report(&self, message: from_data_plane::Message) -> io::Result<()> {
        match message {
            from_data_plane::Message::Applied(applied) => {
                if applied.drained_steps.len() > DRAINED_MAX {
                    return Err(io::Error::other("it lists too many drained tasks"));
                }

                let drained = traffic::tasks("drained_steps", &applied.drained_steps);
                let drained = drained.map_err(io::Error::other)?.into_iter().collect();
                self.reports
                    .update(|instances| instances.report(self.number, applied.epoch, drained));
            }
            from_data_plane::Message::Counts(counts) => {
                if request_counts::check(&counts).is_ok() {
                    // Drop the counts if the queue is full or closed. The agent drains it at once,
                    // except while it's starting or stopping, when nobody needs them.
                    let _ = self.reports.counts.try_send(counts);
                }
            }
            from_data_plane::Message::Activity(mut activity) => {
                // A retiring data plane reports on the same seconds as its successor.
                if !self.reports.instances.borrow().is_newest(self.number) {
                    activity.span_ms = 0;
                }
                self.reports.history.record_activity(activity);
            }
            from_data_plane::Message::Metrics(text) => {
                let requests = *self.reports.metrics_requests.borrow();
                self.reports.metrics.send_replace(MetricsReport { requests, text });
            }
            from_data_plane::Message::CertificatesApplied(applied) => {
                if applied.digest.len() > DIGEST_BYTES_MAX {
                    return Err(io::Error::other("the digest of its certificates is too long"));
                }
                self.reports
                    .update(|instances| instances.set_certificates(self.number, applied.digest));
            }
            from_data_plane::Message::Problems(report) => self.handle_problems(&report.problems),
            from_data_plane::Message::Hello(_) => {}
        }
        Ok(())
    }

    fn handle_problems(&self, messages: &[v1::NodeProblem]) {
        if self.reports.instances.borrow().is_newest(self.number) {
            self.reports.problems.send_replace(traffic_problems(messages));
        }
    }
}

/// The valid problems in a data plane's report.
fn traffic_problems(messages: &[v1::NodeProblem]) -> Problems {
    let first = messages.iter().take(PROBLEMS_MAX).filter(|message| !message.is_of_port());
    let parsed = first.filter_map(|message| node_problem::parse(message).ok());
    parsed.filter(|problem| TRAFFIC_PROBLEMS.contains(&problem.kind)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_plane_cannot_claim_a_fault_of_the_machine() {
        let claimed = [v1::NodeProblemKind::DiskFull, v1::NodeProblemKind::ProxyOverloaded];
        let messages = claimed.map(|kind| v1::NodeProblem::new(kind, "so it says"));

        let problems = traffic_problems(&messages);
        let kinds: Vec<_> = problems.iter().map(|problem| problem.kind).collect();
        assert_eq!(kinds, [NodeProblemKind::ProxyOverloaded]);
    }
}
