//! The API as routes of a server, with the limits that a public port needs.

use super::{Api, HealthReport};
use std::time::Duration;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;
use warren_wire::channel::{
    CONNECTION_WINDOW_BYTES, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, REQUEST_BYTES_MAX,
    RESPONSE_BYTES_MAX, STREAM_WINDOW_BYTES,
};
use warren_wire::v1;
use warren_wire::v1::analysis_templates_server::AnalysisTemplatesServer;
use warren_wire::v1::apps_server::AppsServer;
use warren_wire::v1::backups_server::BackupsServer;
use warren_wire::v1::clusters_server::ClustersServer;
use warren_wire::v1::events_server::EventsServer;
use warren_wire::v1::files_server::FilesServer;
use warren_wire::v1::image_policies_server::ImagePoliciesServer;
use warren_wire::v1::images_server::ImagesServer;
use warren_wire::v1::jobs_server::JobsServer;
use warren_wire::v1::nodes_server::NodesServer;
use warren_wire::v1::notifications_server::NotificationsServer;
use warren_wire::v1::registries_server::RegistriesServer;
use warren_wire::v1::rollouts_server::RolloutsServer;
use warren_wire::v1::services_server::ServicesServer;
use warren_wire::v1::sources_server::SourcesServer;
use warren_wire::v1::tasks_server::TasksServer;
use warren_wire::v1::tls_certificates_server::TlsCertificatesServer;
use warren_wire::v1::volumes_server::VolumesServer;

/// Maximum concurrent calls per connection; any more are shed immediately with
/// `RESOURCE_EXHAUSTED`. 64 writers saturate the log's group commit, and twice as many can wait.
pub const REQUESTS_PER_CONNECTION_MAX: usize = 128;
/// Maximum open HTTP/2 streams per connection, including those that only send.
const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// Maximum header size per request, which holds tonic's own headers and some metadata.
const HEADERS_BYTES_MAX: u32 = 16 * 1024;
/// The outermost request timeout, longer than that of any handler.
const REQUEST_TIMEOUT: Duration = super::UPLOAD_TIMEOUT.saturating_add(Duration::from_secs(20));

/// The API, ready to be served.
pub struct Served {
    /// Every public service, the health service and reflection.
    pub routes: Routes,
    /// Updates the health service. Run it beside the server.
    pub health: HealthReport,
}

/// Creates a server with limits. Add routes, then serve.
#[must_use]
pub fn server() -> Server {
    Server::builder()
        .concurrency_limit_per_connection(REQUESTS_PER_CONNECTION_MAX)
        .load_shed(true)
        .timeout(REQUEST_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .tcp_nodelay(true)
}

/// Creates a service with the API's message limits.
macro_rules! limited {
    ($server:ident, $api:expr) => {
        $server::new($api)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    };
}

/// Creates the routes of every public service.
///
/// # Errors
/// The compiled descriptors cannot be read.
pub fn router(api: &Api) -> Result<Served, tonic_reflection::server::Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let services = vec![
        ServicesServer::<Api>::NAME,
        TasksServer::<Api>::NAME,
        NodesServer::<Api>::NAME,
        ClustersServer::<Api>::NAME,
        EventsServer::<Api>::NAME,
        FilesServer::<Api>::NAME,
        RolloutsServer::<Api>::NAME,
        VolumesServer::<Api>::NAME,
        JobsServer::<Api>::NAME,
        AppsServer::<Api>::NAME,
        SourcesServer::<Api>::NAME,
        ImagesServer::<Api>::NAME,
        ImagePoliciesServer::<Api>::NAME,
        RegistriesServer::<Api>::NAME,
        BackupsServer::<Api>::NAME,
        NotificationsServer::<Api>::NAME,
        TlsCertificatesServer::<Api>::NAME,
        AnalysisTemplatesServer::<Api>::NAME,
    ];

    let routes = Routes::new(limited!(ServicesServer, api.clone()))
        .add_service(limited!(TasksServer, api.clone()))
        .add_service(limited!(NodesServer, api.clone()))
        .add_service(limited!(ClustersServer, api.clone()))
        .add_service(limited!(EventsServer, api.clone()))
        .add_service(limited!(FilesServer, api.clone()))
        .add_service(limited!(RolloutsServer, api.clone()))
        .add_service(limited!(VolumesServer, api.clone()))
        .add_service(limited!(TlsCertificatesServer, api.clone()))
        .add_service(limited!(AnalysisTemplatesServer, api.clone()))
        .add_service(limited!(JobsServer, api.clone()))
        .add_service(limited!(RegistriesServer, api.clone()))
        .add_service(limited!(AppsServer, api.clone()))
        .add_service(limited!(BackupsServer, api.clone()))
        .add_service(limited!(NotificationsServer, api.clone()))
        .add_service(limited!(ImagesServer, api.clone()))
        .add_service(limited!(ImagePoliciesServer, api.clone()))
        .add_service(limited!(SourcesServer, api.clone()))
        .add_service(health)
        .add_service(reflection(&services).build_v1()?)
        .add_service(reflection(&services).build_v1alpha()?);

    let leadership = api.manager.raft.leadership();
    Ok(Served { routes, health: HealthReport { reporter, leadership, services } })
}

fn reflection(services: &[&str]) -> tonic_reflection::server::Builder<'static> {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(warren_wire::status::DETAILS_DESCRIPTOR_SET)
        .with_service_name("grpc.health.v1.Health");
    services.iter().fold(builder, |builder, name| builder.with_service_name(*name))
}
