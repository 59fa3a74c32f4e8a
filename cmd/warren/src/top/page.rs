//! The pages, and what they read from the cluster.

use crate::client::{Client, Update, request};
use crate::error::{Error, Exit, Result};
use crate::rollout;
use futures::StreamExt;
use futures::stream::{self, LocalBoxStream};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use warren_view::overview::Overview;
use warren_wire::v1;

/// The polling interval. People don't read any faster.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a poll. It is enough for an election, and the dashboard waits no longer either.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// A page of the dashboard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Page {
    /// Everything that needs attention.
    Attention,
    /// The resource use of all services and nodes.
    Usage,
    /// All services, and the status of their rollouts.
    Rollouts,
    /// The rollout of the service with this name.
    Rollout(String),
}

/// What a page has read from the cluster.
pub enum Content {
    /// For [`Page::Attention`].
    Attention(Overview),
    /// For [`Page::Usage`].
    Usage(Overview),
    /// For [`Page::Rollouts`].
    Rollouts(Vec<v1::Service>),
    /// For [`Page::Rollout`].
    Rollout {
        /// The current rollout, or the last one.
        rollout: Box<v1::Rollout>,
        /// The traffic of the last half hour, oldest first.
        samples: Vec<v1::TrafficSample>,
        /// The tasks of the service, by slot, newest first within one.
        tasks: Vec<v1::Task>,
    },
}

impl Page {
    /// Polls for the page. Each item is its newest content, or the reason why there is none.
    pub fn follow<'a>(&'a self, client: &'a Client) -> LocalBoxStream<'a, Result<Content>> {
        let polls = stream::unfold(Duration::ZERO, move |delay| async move {
            sleep(delay).await;
            let result = timeout(POLL_TIMEOUT, self.read(client)).await;
            let timed_out = |_| Err(Error::new(Exit::Unreachable, "the cluster does not respond"));
            Some((result.unwrap_or_else(timed_out), POLL_INTERVAL))
        });

        // That future never completes. `take_until` only drives it for as long as the stream is
        // polled.
        polls.take_until(self.watch_traffic(client)).boxed_local()
    }

    async fn read(&self, client: &Client) -> Result<Content> {
        match self {
            Self::Attention => {
                let problems = crate::problems::read(client).await?;
                Ok(Content::Attention(Overview { problems, ..services_and_nodes(client).await? }))
            }
            Self::Usage => services_and_nodes(client).await.map(Content::Usage),
            Self::Rollouts => {
                let message = request(v1::ListServicesRequest::default());
                let services = client.services().list_all_services(message).await?;
                Ok(Content::Rollouts(services.into_inner().services))
            }
            Self::Rollout(name) => {
                let rollout = Box::new(rollout::latest(client, name).await?);

                let history_request = v1::GetTrafficHistoryRequest { service_id: name.clone() };
                let tasks_request =
                    v1::ListTasksRequest { service_id: name.clone(), ..Default::default() };
                let mut services = client.services();
                let mut tasks = client.tasks();
                let (history, tasks) = tokio::try_join!(
                    services.get_traffic_history(request(history_request)),
                    tasks.list_all_tasks(request(tasks_request)),
                )?;

                let samples = history.into_inner().samples;
                let tasks = tasks.into_inner().tasks;
                Ok(Content::Rollout { rollout, samples, tasks })
            }
        }
    }

    /// Lets the nodes count the requests to a service while its rollout is on screen. Never
    /// returns.
    async fn watch_traffic(&self, client: &Client) {
        let Self::Rollout(service) = self else { return std::future::pending().await };
        let mut traffic = client.watch(v1::WatchTrafficRequest { service_id: service.clone() });
        loop {
            if !matches!(traffic.next().await, Ok(Update::Seen(_))) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

async fn services_and_nodes(client: &Client) -> Result<Overview> {
    let services =
        client.services().list_all_services(request(v1::ListServicesRequest::default())).await?;
    let nodes = client.nodes().list_all_nodes(request(v1::ListNodesRequest::default())).await?;

    Ok(Overview {
        problems: Vec::new(),
        services: services.into_inner().services,
        nodes: nodes.into_inner().nodes,
    })
}
