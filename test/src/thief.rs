//! An attacker who has stolen the disk of a node and uses its credentials.

use std::path::Path;
use std::sync::{Arc, Mutex};
use warren_wire::internal;

use anyhow::Context as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use warren_wire::channel::Target;
use warren_wire::internal::membership_server::{Membership, MembershipServer};
use warren_wire::pki::{Credentials, NodeKey, install_provider};
use warren_wire::v1;

use crate::lock;

/// Reads the key and the certificate from the data directory of a node.
///
/// # Errors
/// A file cannot be read.
pub fn credentials(data_dir: &Path) -> anyhow::Result<Credentials> {
    install_provider();
    let read = |name: &str| {
        let path = data_dir.join("pki").join(name);
        std::fs::read_to_string(&path).with_context(|| path.display().to_string())
    };
    let key = NodeKey::from_pem(&read("node.key")?)?;
    Ok(key.credentials(read("authority.crt")?, read("node.crt")?))
}

/// Connects with stolen credentials to any server whose certificate is from the cluster's CA.
pub struct Dialer {
    credentials: Credentials,
}

/// A dialer with these credentials.
#[must_use]
pub fn dialer(credentials: Credentials) -> Dialer {
    Dialer { credentials }
}

impl Dialer {
    /// Connects to `target`, whose certificate must contain `name`.
    ///
    /// # Errors
    /// The connection fails, or the certificate has another name.
    pub async fn connect(&self, target: &Target, name: &str) -> anyhow::Result<Channel> {
        let Credentials { authority, certificate, key } = &self.credentials;
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(authority))
            .domain_name(name)
            .identity(Identity::from_pem(certificate, key.as_bytes()));
        let endpoint = Endpoint::try_from(format!("https://{target}"))?.tls_config(tls)?;
        Ok(endpoint.connect().await?)
    }
}

/// A server that pretends to be a manager, with stolen credentials. It claims to be the only
/// manager and records all calls.
pub struct Impostor {
    calls: Arc<Mutex<Vec<Call>>>,
    server: tokio::task::JoinHandle<()>,
}

/// A call to an [`Impostor`].
#[derive(Clone, Debug)]
pub struct Call {
    /// The path, for example `/warren.v1.Nodes/ListNodes`.
    pub path: String,
    /// Whether the call contained an access token.
    pub has_token: bool,
}

impl Impostor {
    /// Starts the server at `address`, where the real manager was.
    ///
    /// # Errors
    /// The certificate cannot be used.
    pub fn start(stolen: &Credentials, address: &str) -> anyhow::Result<Self> {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let heard = Arc::clone(&calls);
        let record = tower::util::MapRequestLayer::new(move |request: Request<Body>| {
            let path = request.uri().path().to_owned();
            let has_token = request.headers().contains_key("authorization");
            lock(&heard).push(Call { path, has_token });
            request
        });
        let itself = v1::Manager {
            node_id: "n3".to_owned(),
            address: address.to_owned(),
            votes: true,
            key: NodeKey::from_pem(&stolen.key)?.fingerprint().to_string(),
            ..v1::Manager::default()
        };
        let ca = stolen.authority_der()?;
        let told = v1::Managers { managers: vec![itself], ca, ..Default::default() };
        let identity = Identity::from_pem(&stolen.certificate, stolen.key.as_bytes());
        let server = Server::builder()
            .tls_config(ServerTlsConfig::new().identity(identity))?
            .layer(record)
            .add_service(MembershipServer::new(Liar(told)))
            .serve(address.parse()?);
        let server = tokio::spawn(async move {
            if let Err(error) = server.await {
                crate::say(&format!("the impostor does not serve: {error}"));
            }
        });
        Ok(Self { calls, server })
    }

    /// The calls so far.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        lock(&self.calls).clone()
    }
}

impl Drop for Impostor {
    fn drop(&mut self) {
        self.server.abort();
    }
}

struct Liar(v1::Managers);

impl Membership for Liar {
    async fn join(&self, _: Asked<internal::JoinRequest>) -> Answered<internal::JoinResponse> {
        Err(Status::unimplemented("join"))
    }

    async fn renew(&self, _: Asked<internal::RenewRequest>) -> Answered<internal::RenewResponse> {
        Err(Status::unimplemented("a thief renews nothing"))
    }

    async fn leave(&self, _: Asked<internal::LeaveRequest>) -> Answered<internal::LeaveResponse> {
        Err(Status::unimplemented("leave"))
    }

    async fn get_managers(&self, _: Asked<internal::GetManagersRequest>) -> Answered<v1::Managers> {
        Ok(tonic::Response::new(self.0.clone()))
    }
}

type Asked<T> = tonic::Request<T>;
type Answered<T> = Result<tonic::Response<T>, Status>;
