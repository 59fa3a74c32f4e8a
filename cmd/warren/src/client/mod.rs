//! The CLI's connection to Warren: through the Unix socket in the data directory, or through a
//! login to a remote cluster.

mod connection;
pub mod contexts;
mod local_node;
mod managers;
mod path;
mod stale;
mod watch;

pub use managers::refresh;
pub use stale::StaleArgs;
pub use watch::Update;

use crate::config_file::{CONFIG_FILE, data_dir_in};
use crate::error::{Error, Exit, Result};
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use connection::{Connection, ELECTION_MAX, FAILOVER_TIMEOUT, Retryable};
use contexts::{Context, Contexts};
use managers::Managers;
use stale::{Age, StaleAware};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;
use warren_core::spec::{AnalysisTemplate, FieldError, ServiceSpec};
use warren_wire::channel::{self, API_SOCKET, RESPONSE_BYTES_MAX, SOCKET_PATH_BYTES_MAX, Target};
use warren_wire::convert;
use warren_wire::request::{REQUEST_ID, RequestId};
use warren_wire::v1;

/// The default data directory of a node.
pub const DATA_DIR: &str = "/var/lib/warren";

/// The flag for a command that is about the data directory `dir`, after a space. Empty for the
/// default directory.
#[cfg(node)]
pub fn data_dir_flag(dir: &Path) -> String {
    if dir == Path::new(DATA_DIR) {
        return String::new();
    }
    format!(" --data-dir {}", dir.display())
}

/// The timeout for a short call. It is enough for several elections and a slow disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a change. The manager gives up earlier and says why, even if it asks three nodes
/// about an image and the registry doesn't respond. If the manager itself hangs, the keep-alive of
/// the connection notices it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(420);

/// Which Warren to talk to.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct ClientArgs {
    /// Data directory of the local node
    #[arg(
        long,
        global = true,
        env = "WARREN_DATA_DIR",
        value_name = "DIR",
        hide_env_values = true,
        value_parser = directory_parser()
    )]
    pub data_dir: Option<PathBuf>,
    /// Socket of the local node [default: the one in its data directory]
    #[arg(long, global = true, env = "WARREN_SOCKET", value_name = "PATH", hide_env_values = true)]
    pub socket: Option<PathBuf>,
    /// Cluster to use, as named by `warren login` [default: the one set by `warren context use`]
    #[arg(
        long,
        global = true,
        env = "WARREN_CONTEXT",
        value_name = "NAME",
        hide_env_values = true
    )]
    pub context: Option<String>,
}

/// Parses a directory path. An empty string is an error, since it may come from an unset variable
/// in a script.
fn directory_parser() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|text| {
        if text.is_empty() {
            Err("it is empty: set --data-dir or WARREN_DATA_DIR to a directory, or leave both out")
        } else {
            Ok(PathBuf::from(text))
        }
    })
}

impl ClientArgs {
    /// The data directory, from the same sources as for `warren up`.
    pub fn data_dir(&self) -> PathBuf {
        let configured = || data_dir_in(Path::new(CONFIG_FILE));
        self.data_dir.clone().or_else(configured).unwrap_or_else(|| DATA_DIR.into())
    }

    /// The socket.
    pub fn socket(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| self.data_dir().join(API_SOCKET))
    }

    /// Connects to the chosen node or cluster.
    ///
    /// # Errors
    /// Nothing is listening on the socket. The error says what to do.
    pub async fn connect(&self) -> Result<Client> {
        if let Some(context) = self.selected_context()? {
            return self.connect_to(&context).await;
        }

        let path = self.socket();
        match channel::connect(&Target::Unix(path.clone())).await {
            Ok(channel) => {
                let data_dir = path.parent().map(Path::to_owned).unwrap_or_default();
                let connection = Connection::new(channel, Managers::Node(data_dir));
                Ok(Client { connection, auth: Auth::default(), age: None })
            }
            Err(error) => match local_node::why_no_socket(self) {
                Some(failure) => Err(failure),
                None => Err(unreachable(&path, &error)),
            },
        }
    }
}

impl ClientArgs {
    /// The login to use. `None` for the node of this machine. A named login comes first, then a
    /// named socket or data directory, and then the login of `warren context use`.
    pub fn selected_context(&self) -> Result<Option<Context>> {
        if let Some(name) = &self.context {
            return Contexts::load()?.named(name).cloned().map(Some);
        }
        if self.socket.is_some() || self.data_dir.is_some() {
            return Ok(None);
        }
        let contexts = Contexts::load()?;
        let current = contexts.current.as_deref().map(|name| contexts.named(name).cloned());
        current.transpose()
    }

    /// Connects to a manager of `context`.
    ///
    /// # Errors
    /// No manager is reachable, or the cluster has a CA that nobody confirmed.
    pub async fn connect_to(&self, context: &Context) -> Result<Client> {
        let auth = Auth::bearer(&context.secret)?;
        let channel = managers::of_login(context).await?;
        let connection = Connection::new(channel, Managers::Login(context.clone()));
        Ok(Client { connection, auth, age: None })
    }

    /// The ID of the node on this machine, if commands go to its socket rather than through a
    /// login.
    ///
    /// # Errors
    /// The saved logins or the data directory can't be read.
    pub fn local_node(&self) -> Result<Option<String>> {
        if self.selected_context()?.is_some() {
            return Ok(None);
        }
        let socket = self.socket();
        local_node::id(socket.parent().unwrap_or(&socket))
    }
}

fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a dyn std::error::Error {
    error.source().map_or(error, root_cause)
}

fn unreachable(path: &Path, error: &(dyn std::error::Error + 'static)) -> Error {
    let mut chain = std::iter::successors(Some(error), |error| (*error).source());
    let io = chain.find_map(|error| error.downcast_ref::<std::io::Error>());
    let shown = path.display();

    let (why, hint) = match io.map(std::io::Error::kind) {
        Some(ErrorKind::NotFound) => (
            format!("Warren is not running here: there is no socket {shown}"),
            "start it with `warren install` on a server, or with `warren up --detach` until the next boot. Or name its \
             data directory with --data-dir or WARREN_DATA_DIR\n  \
             To set up a server from here instead: warren node add USER@HOST",
        ),
        Some(ErrorKind::ConnectionRefused) => (
            format!("Warren is no longer running on {shown}"),
            "start it again with `warren install` on a server, or else with `warren up --detach` and the same \
             --data-dir; its tasks still run unless the machine has rebooted",
        ),
        Some(ErrorKind::PermissionDenied) => (
            format!("permission denied: {shown}"),
            "Run the command as root, as in: sudo warren status\n  \
             To work without root, log in with an access token: warren login --help",
        ),
        Some(ErrorKind::InvalidInput) if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX => (
            format!(
                "{shown} is longer than {SOCKET_PATH_BYTES_MAX} bytes, the limit for the path of a socket"
            ),
            "choose a shorter path with --data-dir or --socket",
        ),
        _ => (
            format!("cannot connect to {shown}: {}", root_cause(error)),
            "check that this is the socket of a Warren node",
        ),
    };
    Error::new(Exit::Unreachable, why).hint(hint)
}

/// Adds the access token to each call. Absent if the connection itself identifies the caller.
#[derive(Clone, Default)]
pub struct Auth(Option<MetadataValue<Ascii>>);

impl Auth {
    fn bearer(secret: &str) -> Result<Self> {
        let mut value: MetadataValue<Ascii> = format!("Bearer {secret}").parse().map_err(|_| {
            Error::new(Exit::Failed, "the saved login has no valid token")
                .hint("log in again: `warren login`")
        })?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

impl Interceptor for Auth {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// The transport of the gRPC clients.
pub type Transport = InterceptedService<StaleAware<Connection>, Auth>;

/// A connection to a node or a cluster.
#[derive(Clone)]
pub struct Client {
    connection: Connection,
    auth: Auth,
    /// Tracks how old responses are, if stale reads are allowed.
    age: Option<Age>,
}

macro_rules! clients {
    ($($(#[$doc:meta])* $name:ident: $module:ident :: $client:ident,)*) => {
        $($(#[$doc])*
        pub fn $name(&self) -> v1::$module::$client<Transport> {
            let channel = StaleAware::new(self.connection.clone(), self.age.clone());
            v1::$module::$client::with_interceptor(channel, self.auth.clone())
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
        })*
    };
}

impl Client {
    clients! {
        /// Services.
        services: services_client::ServicesClient,
        /// Apps.
        apps: apps_client::AppsClient,
        /// Pushed images.
        images: images_client::ImagesClient,
        /// Tasks.
        tasks: tasks_client::TasksClient,
        /// Rollouts.
        rollouts: rollouts_client::RolloutsClient,
        /// Nodes.
        nodes: nodes_client::NodesClient,
        /// The cluster.
        clusters: clusters_client::ClustersClient,
        /// Secrets and configs.
        files: files_client::FilesClient,
        /// Jobs and runs.
        jobs: jobs_client::JobsClient,
        /// Backups.
        backups: backups_client::BackupsClient,
        /// Notification channels.
        notifications: notifications_client::NotificationsClient,
        /// Registry logins.
        registries: registries_client::RegistriesClient,
        /// Sources.
        sources: sources_client::SourcesClient,
        /// The image policy.
        policies: image_policies_client::ImagePoliciesClient,
        /// Volumes.
        volumes: volumes_client::VolumesClient,
        /// Analysis templates.
        analysis_templates: analysis_templates_client::AnalysisTemplatesClient,
        /// Certificates of routes.
        certificates: tls_certificates_client::TlsCertificatesClient,
        /// Events.
        events: events_client::EventsClient,
    }

    /// The same connection and permissions for the dashboard. Its calls are retried while there is
    /// no leader.
    pub fn for_dashboard(&self) -> warren_web::Api {
        let transport = self.connection.clone().map_request(|mut request: Request<Body>| {
            request.extensions_mut().insert(Retryable(ELECTION_MAX));
            request
        });
        warren_web::Api::new(BoxCloneSyncService::new(transport), self.auth.0.clone())
    }

    /// Switches to a manager that's reachable, after a stream has broken. Other calls do that by
    /// themselves.
    pub async fn fail_over(&self) {
        self.connection.fail_over().await;
    }

    /// Gets a service with its tasks and waits.
    ///
    /// # Errors
    /// There is no service with this name. The error suggests a similar name.
    pub async fn service(&self, name: &str) -> Result<v1::GetServiceResponse> {
        let request = request(v1::GetServiceRequest { service_id: name.to_owned() });
        let response = self.services().get_service(request).await.map_err(service_error)?;
        Ok(response.into_inner())
    }
}

/// The error of a call that named an object. If the object does not exist, the error has the hint.
fn not_found_hint(status: tonic::Status, hint: &str) -> Error {
    let failure = Error::from(status);
    let has_advice = !failure.hint.is_empty()
        || ["did you mean", "`warren "].iter().any(|marker| failure.message.contains(marker));
    if failure.exit != Exit::NotFound as u8 || has_advice {
        return failure;
    }
    failure.hint(hint)
}

/// The error of a call that named a service or one of its tasks.
pub fn service_error(status: tonic::Status) -> Error {
    not_found_hint(status, "`warren service ls` and `warren service ps` show what there is")
}

/// The error of a call that named a node.
pub fn node_error(status: tonic::Status) -> Error {
    not_found_hint(status, "`warren node ls` shows what there is")
}

/// Reads the spec of a service in a response.
///
/// # Errors
/// The cluster is newer, and its services have settings that this binary does not know.
pub fn read_spec(spec: Option<v1::ServiceSpec>) -> Result<ServiceSpec> {
    convert::spec::read(&spec.unwrap_or_default()).map_err(|error| unreadable("service", &error))
}

/// Reads an analysis template in a response.
///
/// # Errors
/// As [`read_spec`].
pub fn read_template(template: &v1::AnalysisTemplate) -> Result<AnalysisTemplate> {
    convert::spec::read(&v1::AnalysisTemplate { services: Vec::new(), ..template.clone() })
        .map_err(|error| unreadable("analysis template", &error))
}

fn unreadable(what: &str, error: &FieldError) -> Error {
    let why = format!("this version of Warren cannot read the {what}: {error}");
    Error::new(Exit::Failed, why).hint("use the version of Warren that the cluster runs")
}

/// Creates a request with the timeout of a short call.
pub fn request<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request.extensions_mut().insert(Retryable(ELECTION_MAX));
    request
}

/// Creates a request of a command that waits. It is retried for longer than others, so that the
/// command does not fail because a manager does.
pub fn failover_request<T>(message: T) -> tonic::Request<T> {
    let mut request = request(message);
    request.extensions_mut().insert(Retryable(FAILOVER_TIMEOUT));
    request
}

/// Creates a write request. Its ID makes it idempotent, so the client retries it if the outcome is
/// unknown.
///
/// # Errors
/// The kernel's random number generator failed.
pub fn change<T>(message: T) -> Result<tonic::Request<T>> {
    let id = RequestId::generate().map_err(anyhow::Error::new)?;
    let id = id.to_string().parse().map_err(anyhow::Error::new)?;
    let mut request = failover_request(message);
    request.set_timeout(CHANGE_TIMEOUT);
    request.metadata_mut().insert(REQUEST_ID, id);
    Ok(request)
}

/// The known name that the user probably meant with `wrong`.
pub fn suggest<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // One typo in three letters is allowed. With more, it is another name.
    let distance_max = (wrong.chars().count() / 3).max(1);
    let distance = |name: &&str| strsim::damerau_levenshtein(wrong, name);
    known.filter(|name| distance(name) <= distance_max).min_by_key(distance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_flag_is_omitted_for_the_default() {
        assert_eq!(data_dir_flag(Path::new("/var/lib/warren/")), "");
        assert_eq!(data_dir_flag(Path::new("/srv/warren")), " --data-dir /srv/warren");
    }

    #[test]
    fn typo_gets_a_suggestion() {
        let known = ["web", "worker", "database"];
        let suggest = |wrong: &str| suggest(wrong, known.into_iter());
        assert_eq!(suggest("wbe"), Some("web"));
        assert_eq!(suggest("databse"), Some("database"));
        assert_eq!(suggest("xyz"), None);
        assert_eq!(suggest("we"), Some("web"));
    }

    #[tokio::test]
    async fn missing_socket_error_says_how_to_start_a_node() {
        let dir = tempfile::tempdir().unwrap();
        let args = ClientArgs { data_dir: Some(dir.path().into()), socket: None, context: None };
        let failure = args.connect().await.err().unwrap();
        assert_eq!(failure.exit, Exit::Unreachable as u8);
        assert!(failure.to_string().contains("warren up"), "{failure}");
        // A socket file whose process is gone.
        drop(std::os::unix::net::UnixListener::bind(args.socket()).unwrap());
        let failure = args.connect().await.err().unwrap();
        assert!(failure.to_string().contains("no longer running"), "{failure}");
    }

    #[tokio::test]
    async fn overlong_socket_path_error_names_path_and_limit() {
        let long = PathBuf::from(format!("/tmp/{}", "long".repeat(30)));
        let args = ClientArgs { data_dir: Some(long.clone()), socket: None, context: None };
        let told = args.connect().await.err().unwrap().to_string();
        assert!(told.contains("longer than 107 bytes") && told.contains("--data-dir"), "{told}");
        assert_eq!(told.matches(&long.display().to_string()).count(), 1, "{told}");
    }
}
