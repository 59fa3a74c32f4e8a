//! The connection to the container runtime: opening it, listing containers, receiving events, and
//! detecting when it stops responding.

use super::{DesiredState, Work, Worker};
use crate::cache::Membership;
use crate::runtime::with_timeout;
use std::sync::Arc;
use std::time::Duration;
use warren_core::time::Tick;
use warren_drivers::runtime::{BoxStream, ContainerRuntime, NetworkSpec, RuntimeError, Scope};

/// Delay before reopening an event stream that has ended.
pub(super) const RESUBSCRIBE_AFTER: Duration = Duration::from_millis(500);
/// The timeout for listing containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for opening the runtime and creating the network.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before retrying an unresponsive runtime.
pub(super) const REOPEN_AFTER: Duration = Duration::from_secs(1);
/// Why the state of the containers is unknown at startup. It isn't a fault.
pub(crate) const NOT_ASKED: &str = "the container runtime has not been asked yet";

/// The state of the connection to the runtime.
pub(super) enum Link {
    /// Not open. The next attempt is not before this time.
    Closed(Tick),
    Opening,
    Open(Arc<dyn ContainerRuntime>),
}

impl Worker {
    pub(super) fn handle_runtime_error(&mut self, error: &RuntimeError) {
        // The error message may differ on each attempt, but only the first is logged.
        if self.runtime_problem.as_ref().is_none_or(|known| known == NOT_ASKED) {
            tracing::warn!(%error, "cannot use the container runtime");
        }
        self.runtime_problem = Some(format!("cannot use the container runtime: {error}"));
        self.listing = None;
        // Exec probes would fail now, which says nothing about the tasks.
        self.prober.pause_commands();
    }

    /// Starts to open the runtime or to list its containers, if that's due.
    pub(super) fn reach_runtime(&mut self, desired: DesiredState<'_>, now: Tick) {
        let Some(membership) = desired.membership else { return };
        match &self.link {
            Link::Closed(at) if *at <= now => self.open_runtime(membership, desired.options.mtu),
            Link::Open(runtime) if !self.is_listing && self.list_at <= now => {
                let runtime = Arc::clone(runtime);
                self.list_containers(runtime);
                if !self.is_subscribed {
                    self.subscribe_to_events();
                }
            }
            Link::Closed(_) | Link::Opening | Link::Open(_) => {}
        }
    }

    fn open_runtime(&mut self, membership: &Membership, mtu: Option<u16>) {
        let scope = Scope { cluster: membership.cluster.to_string(), node: membership.node };
        let network = network(membership, mtu);
        let open = (self.open)(scope);

        self.work.spawn(async move {
            let opened = with_timeout("opening the container runtime", OPEN_TIMEOUT, async {
                let runtime = open.await?;
                runtime.prepare_network(&network).await?;
                Ok((runtime, network))
            });
            Work::Opened(opened.await)
        });
        self.link = Link::Opening;
    }

    fn list_containers(&mut self, runtime: Arc<dyn ContainerRuntime>) {
        let pauses = self.pauses.clone();
        let network = self.network.clone();
        self.work.spawn(async move {
            let listing = async {
                // `docker system prune` deletes the network whenever no task is running.
                if let Some(network) = &network {
                    runtime.prepare_network(network).await?;
                }
                runtime.list().await
            };
            let listed = with_timeout("listing containers", LIST_TIMEOUT, listing).await;
            if listed.is_ok() {
                pauses.resume_leftovers(&*runtime).await;
            }
            Work::Listed(listed)
        });
        self.is_listing = true;
        self.stale_until_next_listing = self.stale.clone();
    }

    /// Why the state of the containers is unknown. Empty while the runtime is responding.
    pub(crate) fn runtime_problem(&self) -> &str {
        self.runtime_problem.as_deref().unwrap_or_default()
    }

    fn subscribe_to_events(&mut self) {
        let Some(runtime) = self.runtime().cloned() else { return };
        self.work.spawn(async move {
            let stream =
                with_timeout("listening to the container runtime", LIST_TIMEOUT, runtime.events());
            Work::Events(stream.await)
        });
        self.is_subscribed = true;
    }
}

fn network(membership: &Membership, mtu: Option<u16>) -> NetworkSpec {
    let cluster: String = membership.cluster.to_string().chars().take(8).collect();
    NetworkSpec {
        name: format!("warren-{cluster}-{}", membership.node),
        subnet: membership.subnet,
        gateway: membership.gateway(),
        mtu,
    }
}

/// Waits for the runtime's next event, and drains any others that are already queued.
pub(super) async fn wait_for_event(mut stream: BoxStream<()>) -> Work {
    use futures::StreamExt;
    match stream.next().await {
        Some(Ok(_)) => {
            while let std::task::Poll::Ready(Some(Ok(_))) = futures::poll!(stream.next()) {}
            Work::Hint(Some(stream))
        }
        Some(Err(_)) | None => Work::Hint(None),
    }
}
