//! A client for a node's API over its Unix socket, for tests where the CLI is too slow or too
//! limited.

use std::path::Path;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use warren_wire::v1::events_client::EventsClient;
use warren_wire::v1::nodes_client::NodesClient;
use warren_wire::v1::rollouts_client::RolloutsClient;
use warren_wire::v1::services_client::ServicesClient;
use warren_wire::v1::tasks_client::TasksClient;

use crate::cluster::Node;

/// The clients for one node. After a connection breaks, the next call reconnects.
#[derive(Clone)]
pub struct Api {
    /// The client for services.
    pub services: ServicesClient<Channel>,
    /// The client for rollouts.
    pub rollouts: RolloutsClient<Channel>,
    /// The client for events.
    pub events: EventsClient<Channel>,
    /// The client for nodes.
    pub nodes: NodesClient<Channel>,
    /// The client for tasks.
    pub tasks: TasksClient<Channel>,
}

impl Api {
    /// A client for `node` that connects lazily.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let channel = channel(&node.data_dir().join("warren.sock"));
        Self {
            services: ServicesClient::new(channel.clone()),
            rollouts: RolloutsClient::new(channel.clone()),
            events: EventsClient::new(channel.clone()),
            nodes: NodesClient::new(channel.clone()),
            tasks: TasksClient::new(channel),
        }
    }
}

/// A channel to a Unix socket.
#[must_use]
pub fn channel(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { tokio::net::UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    // The connector ignores this address and uses the socket.
    Endpoint::from_static("http://warren").connect_with_connector_lazy(connector)
}
