//! Subscribes to the API's watches to learn when a page needs reloading.

use crate::api::{Api, read};
use crate::page::Signal;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use std::time::Duration;
use tokio::time::sleep;
use tonic::{Code, Status};
use warren_wire::v1;

/// Delay before reopening a watch that ended. A leader change takes a second or two.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// The state indexes reported by one watch.
type Indexes = BoxStream<'static, Result<u64, Status>>;

/// The watches of one page. Each item is the index of a change.
pub(crate) type Signals = SelectAll<BoxStream<'static, u64>>;

/// Follows `wanted`. Events after `seen_index` are new.
pub(crate) fn follow(api: &Api, wanted: Vec<Signal>, seen_index: Option<u64>) -> Signals {
    let watches = wanted.into_iter().map(|signal| {
        let watch = Watch { api: api.clone(), signal, seen_index, open: None };
        let indexes = stream::unfold(watch, |mut watch| async move {
            let index = watch.next().await;
            Some((index, watch))
        });
        indexes.boxed()
    });
    stream::select_all(watches)
}

/// A watch that resumes after a manager fails.
struct Watch {
    api: Api,
    signal: Signal,
    /// The last known index.
    seen_index: Option<u64>,
    open: Option<Indexes>,
}

impl Watch {
    async fn next(&mut self) -> u64 {
        loop {
            let open = self.open.get_or_insert_with(|| {
                open(self.api.clone(), self.signal.clone(), self.seen_index)
            });
            match open.next().await {
                Some(Ok(index)) => {
                    self.seen_index = Some(index);
                    return index;
                }
                Some(Err(status)) if is_final(&status) => std::future::pending().await,
                Some(Err(status)) if status.code() == Code::OutOfRange => self.seen_index = None,
                Some(Err(_)) | None => {}
            }

            self.open = None;
            sleep(RECONNECT_DELAY).await;
        }
    }
}

/// Whether retrying is pointless, for example because the visitor has too many watches. The page is
/// still polled every few seconds.
fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::NotFound
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::ResourceExhausted
            | Code::Unimplemented
    )
}

fn open(api: Api, signal: Signal, seen_index: Option<u64>) -> Indexes {
    let opened: BoxFuture<'static, Result<Indexes, Status>> = match signal {
        Signal::Events => events(api, seen_index).boxed(),
        Signal::Rollout(service) => rollout(api, service).boxed(),
        Signal::Counting(service) => counting(api, service).boxed(),
    };
    opened.try_flatten_stream().boxed()
}

async fn events(api: Api, seen_index: Option<u64>) -> Result<Indexes, Status> {
    let after = match seen_index {
        Some(seen_index) => seen_index,
        // Only new events matter.
        None => {
            let cluster = api.clusters().get_cluster(read(v1::GetClusterRequest {})).await?;
            cluster.into_inner().applied_index
        }
    };

    let request = v1::WatchEventsRequest {
        after_index: Some(after),
        follow: true,
        service_id: String::new(),
    };
    let events = api.events().watch_events(request).await?.into_inner();
    Ok(events.map_ok(|message| message.index).boxed())
}

async fn rollout(api: Api, service_id: String) -> Result<Indexes, Status> {
    let request = v1::WatchRolloutRequest { service_id, rollout_id: String::new() };
    let rollouts = api.rollouts().watch_rollout(request).await?.into_inner();
    Ok(rollouts.map_ok(|message| message.index).boxed())
}

/// Keeps the nodes counting a service's requests. It never yields, because the numbers change
/// constantly.
async fn counting(api: Api, service_id: String) -> Result<Indexes, Status> {
    let traffic = api.services().watch_traffic(v1::WatchTrafficRequest { service_id }).await?;
    let silent = traffic.into_inner().try_filter_map(|_| async { Ok::<Option<u64>, _>(None) });
    Ok(silent.boxed())
}
