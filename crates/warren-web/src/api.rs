//! The cluster API client, scoped to one visitor's credentials.

use crate::caller::Caller;
use crate::failure::Failure;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tower::limit::ConcurrencyLimit;
use tower::util::BoxCloneSyncService;
use warren_wire::channel::RESPONSE_BYTES_MAX;
use warren_wire::pki::TokenSecret;
use warren_wire::request::{REQUEST_ID, RequestId};
use warren_wire::v1;

/// Timeout for reads: long enough to ride out an election, and as long as anyone will wait for a
/// page.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for writes. The cluster responds within 10s, if only with an error.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum calls in flight; the rest queue. A single event can make hundreds of open pages reload,
/// and a manager rejects more than 128 concurrent calls per connection.
const CALLS_MAX: usize = 64;

/// Sends calls to a manager, failing over to another if needed.
pub type Transport = BoxCloneSyncService<Request<Body>, Response<Body>, Status>;

/// The API with the credentials of one visitor. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Api {
    transport: Transport,
    credentials: Credentials,
}

/// The credentials attached to every call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Credentials {
    /// The `authorization` header. `None` if the connection itself authenticates the caller.
    authorization: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(value) = &self.authorization {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// The service underneath the gRPC clients.
type AuthTransport = InterceptedService<Transport, Credentials>;

macro_rules! clients {
    ($($(#[$doc:meta])* $name:ident: $module:ident :: $client:ident,)*) => {
        $($(#[$doc])*
        pub(crate) fn $name(&self) -> v1::$module::$client<AuthTransport> {
            let transport = self.transport.clone();
            let credentials = self.credentials.clone();
            v1::$module::$client::with_interceptor(transport, credentials)
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
        })*
    };
}

impl Api {
    /// Creates a client on `transport`. `authorization` is the value of that header, or `None` if
    /// the connection itself authenticates the caller.
    #[must_use]
    pub fn new(transport: Transport, authorization: Option<MetadataValue<Ascii>>) -> Self {
        let credentials = Credentials { authorization };
        Self { transport: limited(transport), credentials }
    }

    /// Uses the API with an access token. All visitors share `transport` and its limit: see
    /// [`limited`].
    pub(crate) fn with_token(transport: Transport, secret: &TokenSecret) -> Self {
        let value = format!("Bearer {}", *secret.to_text()).parse::<MetadataValue<Ascii>>();
        let authorization = value.ok().map(|mut value| {
            value.set_sensitive(true);
            value
        });
        Self { transport, credentials: Credentials { authorization } }
    }

    clients! {
        /// Services.
        services: services_client::ServicesClient,
        /// Apps.
        apps: apps_client::AppsClient,
        /// Git sources.
        sources: sources_client::SourcesClient,
        /// Jobs.
        jobs: jobs_client::JobsClient,
        /// Rollouts.
        rollouts: rollouts_client::RolloutsClient,
        /// Nodes.
        nodes: nodes_client::NodesClient,
        /// The cluster.
        clusters: clusters_client::ClustersClient,
        /// Certificates of routes.
        certificates: tls_certificates_client::TlsCertificatesClient,
        /// Events.
        events: events_client::EventsClient,
        /// Tasks.
        tasks: tasks_client::TasksClient,
        /// Backups.
        backups: backups_client::BackupsClient,
        /// Volumes.
        volumes: volumes_client::VolumesClient,
    }

    /// Asks the cluster who the caller is.
    ///
    /// # Errors
    /// The cluster doesn't recognize the caller, or is unavailable.
    pub(crate) async fn caller(&self) -> Result<Caller, Failure> {
        let response = self.clusters().get_caller(read(v1::GetCallerRequest {})).await?;
        Ok(Caller(response.into_inner()))
    }
}

/// Wraps `transport` in a concurrency limit of [`CALLS_MAX`], shared between its clones.
pub(crate) fn limited(transport: Transport) -> Transport {
    BoxCloneSyncService::new(ConcurrencyLimit::new(transport, CALLS_MAX))
}

/// Builds a read request.
pub(crate) fn read<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(READ_TIMEOUT);
    request
}

/// A list, or an empty one if the visitor may not see it, as with a token that is limited to some
/// apps.
pub(crate) fn if_permitted<T: Default>(
    list: Result<tonic::Response<T>, Status>,
) -> Result<T, Status> {
    match list {
        Err(denied) if denied.code() == tonic::Code::PermissionDenied => Ok(T::default()),
        list => Ok(list?.into_inner()),
    }
}

/// Builds a write request. `id` is an idempotency key: the cluster applies requests with the same
/// ID only once.
pub(crate) fn change<T>(message: T, id: RequestId) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(WRITE_TIMEOUT);
    // Can't fail, because IDs are hexadecimal.
    if let Ok(id) = id.to_string().parse::<MetadataValue<Ascii>>() {
        request.metadata_mut().insert(REQUEST_ID, id);
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test(start_paused = true)]
    async fn many_open_pages_do_not_flood_a_manager() {
        let (open, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let (counted, highest) = (Arc::clone(&open), Arc::clone(&most));
        let slow = tower::service_fn(move |_: Request<Body>| {
            let (open, most) = (Arc::clone(&counted), Arc::clone(&highest));
            async move {
                most.fetch_max(open.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_secs(1)).await;
                open.fetch_sub(1, Ordering::Relaxed);
                Err::<Response<Body>, _>(Status::unavailable("nobody is there"))
            }
        });
        let api = Api::new(BoxCloneSyncService::new(slow), None);
        let calls = (0..CALLS_MAX * 3).map(|_| {
            let api = api.clone();
            async move { api.caller().await.is_err() }
        });
        let refused = futures::future::join_all(calls).await;
        assert!(refused.into_iter().all(|is_refused| is_refused));
        assert_eq!(most.load(Ordering::Relaxed), CALLS_MAX);
        assert_eq!(open.load(Ordering::Relaxed), 0);
    }
}
