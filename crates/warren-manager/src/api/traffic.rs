//! Shows the live traffic of a service.

use super::metrics::OpenStream;
use super::{Api, errors, lookup};
use crate::dispatcher::traffic_history::revision_traffic;
use crate::dispatcher::watched::Watcher;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use warren_core::State;
use warren_core::analysis::live_traffic::{Rate, Rates};
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::objects::service::Service;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{GetTrafficHistoryResponse, VersionTraffic, WatchTrafficResponse};

/// The time between two messages. Nodes report as often.
const INTERVAL: Duration = Duration::from_secs(2);

struct TrafficWatch {
    api: Api,
    id: ServiceId,
    watcher: Watcher,
    next_at: Instant,
    _open: OpenStream,
}

impl Api {
    /// Sends the live traffic of a service until it is deleted.
    pub(super) async fn live_traffic(
        &self,
        text: &str,
    ) -> Result<BoxStream<'static, Result<WatchTrafficResponse, Status>>, ApiError> {
        let service = lookup::service(&self.linearizable_read().await?.state, text)?;
        let name = &service.spec.name;
        if !service.spec.is_proxied() {
            let message =
                format!("no node sees requests to {name}, which has no published port or route");
            let hint =
                format!("publish one, as in `warren service update {name} --publish 8080:80`");
            return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
        }

        let watch = TrafficWatch {
            api: self.clone(),
            id: service.id,
            watcher: self.manager.watched.watch(name)?,
            next_at: Instant::now() + INTERVAL,
            _open: OpenStream::new("WatchTraffic"),
        };
        let messages = stream::try_unfold(watch, |mut watch| async move {
            Ok::<_, Status>(watch.next().await?.map(|message| (message, watch)))
        });
        Ok(messages.boxed())
    }

    /// The traffic of a service in the last half hour.
    pub(super) async fn traffic_history(
        &self,
        text: &str,
    ) -> Result<GetTrafficHistoryResponse, ApiError> {
        let service = lookup::service(&self.linearizable_read().await?.state, text)?;
        let now = self.manager.raft.now();
        let samples = self.manager.watched.history(&service.spec.name, now);
        Ok(GetTrafficHistoryResponse { samples })
    }
}

impl TrafficWatch {
    /// The next message. `None` after the service was deleted.
    async fn next(&mut self) -> Result<Option<WatchTrafficResponse>, ApiError> {
        tokio::select! {
            () = self.api.shutdown.cancelled() => return Err(errors::stopping()),
            () = sleep_until(self.next_at) => {}
        }
        if !self.api.leads() {
            return Err(errors::leadership_lost());
        }
        self.next_at = Instant::now() + INTERVAL;
        let state = self.api.state();
        let now = self.api.manager.raft.now();
        let service = state.service(self.id).filter(|service| !service.deleting);
        Ok(service.map(|service| render(&state, service, self.watcher.rates(now))))
    }
}

fn render(state: &State, service: &Service, rates: Rates) -> WatchTrafficResponse {
    let Rates { nodes, mut revisions } = rates;
    // Revisions without requests are shown as well.
    let split = service.split.weights.iter().map(|(revision, _)| *revision);
    let serving = state.tasks_of(service.id).filter(|task| task.is_routable());
    for revision in split.chain(serving.map(|task| task.revision)) {
        revisions.entry(revision).or_default();
    }
    let revisions =
        revisions.iter().map(|(revision, rate)| render_revision(service, *revision, rate));
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    WatchTrafficResponse { versions: revisions.collect(), nodes }
}

fn render_revision(service: &Service, revision: RevisionNumber, rate: &Rate) -> VersionTraffic {
    let share = service.split.weight_of(revision);
    let per_mille = share.map(|weight| weight.per_mille().into());
    VersionTraffic { per_mille, ..revision_traffic(revision, rate) }
}
