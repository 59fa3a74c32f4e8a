//! Reads one repository with the OCI distribution API. A registry is untrusted, so there's a budget
//! for everything.

use crate::hook::{HttpClient, Message, Reply, Targets, body_excerpt};
use crate::https;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{HeaderName, LOCATION, WWW_AUTHENTICATE};
use hyper::{Method, StatusCode, Uri};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::time::Duration;
use tokio::time::Instant;
use warren_core::objects::policy::PolicyRule;
use warren_core::objects::registry::DOCKER_HUB;

/// The budget of one check: its time, its requests, and its bytes in all and in one response.
const TIMEOUT: Duration = Duration::from_secs(60);
const REQUESTS_MAX: u32 = 400;
const BYTES_MAX: usize = 64 << 20;
const BODY_BYTES_MAX: usize = 16 << 20;
const REDIRECTS_MAX: usize = 5;
const MANIFEST_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json";

/// Parsed JSON takes many times its size in memory.
const TOKEN_BYTES_MAX: usize = 1 << 20;

/// A client for one repository, for the duration of one check.
pub(crate) struct Registry {
    /// For the registry's own host, which an administrator's rule may vouch for.
    registry_client: HttpClient,
    /// For hosts that the registry names, which must not be the manager's machine.
    third_party_client: HttpClient,
    /// As in `https://registry.example`.
    origin: String,
    /// Whether the registry may refer to other hosts without TLS. That would let it reach internal
    /// servers (SSRF).
    follows_plain_http: bool,
    repository: String,
    /// The login, as the value of an `Authorization` header.
    basic_auth: Option<String>,
    /// The `Authorization` header for the registry itself, once it has sent a challenge.
    authorization: Option<String>,
    budget: Budget,
}

impl Registry {
    /// `name` is an image's full name, and `login` a username and a password.
    pub(crate) fn new(name: &str, rule: &PolicyRule, login: Option<(&str, &str)>) -> Self {
        let tls = match rule.ca.as_str() {
            "" => https::system_connector(),
            pem => https::connector_with_roots(
                CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
            ),
        };

        // With a wildcard in the rule's host, it's the deployer who chooses it.
        let host_pattern = rule.pattern.split('/').next().unwrap_or_default();
        let targets =
            if host_pattern.contains('*') { Targets::default() } else { Targets::everything() };

        let scheme = if rule.plain_http { "http" } else { "https" };
        Self {
            registry_client: HttpClient::new(tls, targets),
            follows_plain_http: rule.plain_http,
            ..Self::without_rule(scheme, name, login)
        }
    }

    /// For a registry that no administrator has vouched for. `scheme` is `http` or `https`.
    pub(crate) fn without_rule(scheme: &str, name: &str, login: Option<(&str, &str)>) -> Self {
        let (host, repository) = name.split_once('/').unwrap_or_default();
        let host = if host == DOCKER_HUB { &format!("registry-1.{host}") } else { host };
        Self {
            registry_client: HttpClient::new(https::system_connector(), Targets::default()),
            third_party_client: HttpClient::new(https::system_connector(), Targets::default()),
            origin: format!("{scheme}://{host}"),
            follows_plain_http: false,
            repository: repository.to_owned(),
            basic_auth: login.map(|(user, password)| {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }),
            authorization: None,
            budget: Budget::new(),
        }
    }

    /// Gets `path` within the repository, as in `manifests/latest`. `None` if it doesn't exist.
    pub(crate) async fn get(&mut self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let url = format!("{}/v2/{}/{path}", self.origin, self.repository);
        let mut reply = self.send(&url, self.authorization.clone()).await?;
        if reply.status == StatusCode::UNAUTHORIZED {
            self.authorization = self.authorize(&reply).await?;
            reply = self.send(&url, self.authorization.clone()).await?;
        }
        let reply = self.follow_redirects(reply).await?;

        match reply.status {
            StatusCode::OK => Ok(Some(reply.body)),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(format!(
                "{} responded with {}: see `warren registry login`",
                reply.host, reply.status
            )),
            status => Err(format!("{} responded with {status}", reply.host)),
        }
    }

    /// Gets one of the `manifests` or `blobs` by its descriptor. `None` if it's missing, or has
    /// another digest.
    pub(crate) async fn get_by_digest(
        &mut self,
        kind: &str,
        descriptor: &Value,
    ) -> Result<Option<Vec<u8>>, String> {
        let digest = descriptor["digest"].as_str().unwrap_or_default();
        let Some(digest) = digest.strip_prefix("sha256:") else { return Ok(None) };
        // The digest is untrusted, and becomes part of a URL.
        if hex::decode(digest).is_err() {
            return Ok(None);
        }

        let body = self.get(&format!("{kind}/sha256:{digest}")).await?;
        Ok(body.filter(|body| hex::encode(Sha256::digest(body)) == digest))
    }

    /// Follows at most [`REDIRECTS_MAX`] redirects, and returns the last response.
    async fn follow_redirects(&mut self, mut reply: Reply) -> Result<Reply, String> {
        for _ in 0..REDIRECTS_MAX {
            if !reply.status.is_redirection() {
                break;
            }
            let Some(location) = header(&reply, LOCATION) else { break };
            let url = if location.starts_with('/') {
                format!("{}{location}", self.origin)
            } else {
                location.to_owned()
            };

            // Credentials must not follow a redirect to another origin.
            let authorization =
                if self.is_same_origin(&url) { self.authorization.clone() } else { None };
            reply = self.send(&url, authorization).await?;
        }
        Ok(reply)
    }

    /// Responds to a challenge, with the login itself or with a token from the registry's token
    /// server.
    async fn authorize(&mut self, reply: &Reply) -> Result<Option<String>, String> {
        let challenge = header(reply, WWW_AUTHENTICATE).unwrap_or_default();
        let Some(url) = self.token_url(challenge) else {
            return Ok(self.basic_auth.clone());
        };

        let reply = self.send(&url, self.basic_auth.clone()).await?;
        let body = reply.body.get(..TOKEN_BYTES_MAX).unwrap_or(&reply.body);
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let token = body["token"].as_str().or_else(|| body["access_token"].as_str());
        Ok(token.map(|token| format!("Bearer {token}")))
    }

    /// Where to request a pull token. `None` unless `challenge` is a Bearer challenge with a realm.
    fn token_url(&self, challenge: &str) -> Option<String> {
        if !challenge.to_ascii_lowercase().starts_with("bearer ") {
            return None;
        }
        let realm = challenge_parameter(challenge, "realm")?;
        let service = challenge_parameter(challenge, "service").unwrap_or_default();

        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("service", service)
            .append_pair("scope", &format!("repository:{}:pull", self.repository))
            .finish();
        let separator = if realm.contains('?') { '&' } else { '?' };
        Some(format!("{realm}{separator}{query}"))
    }

    /// Sends one GET request, and charges it to the budget.
    async fn send(&mut self, url: &str, authorization: Option<String>) -> Result<Reply, String> {
        let host = host_of(url);
        let is_allowed =
            url.starts_with("https://") || self.is_same_origin(url) || self.follows_plain_http;
        if !is_allowed {
            let host = body_excerpt(host.unwrap_or_default().as_bytes());
            return Err(format!("the registry refers to {host}, without TLS"));
        }

        let mut headers =
            vec![("accept", MANIFEST_TYPES.to_owned()), ("user-agent", "warren".to_owned())];
        if let Some(authorization) = authorization {
            headers.push(("authorization", authorization));
        }
        let message = Message { headers, body: Vec::new() };

        let client = if host == host_of(&self.origin) {
            &self.registry_client
        } else {
            &self.third_party_client
        };
        // One extra byte shows whether the body exceeds the limit.
        let reply = client
            .send(Method::GET, url, message, self.budget.remaining_time(), BODY_BYTES_MAX + 1)
            .await
            .map_err(|error| error.to_string())?;
        self.budget.charge(reply.body.len())?;
        Ok(reply)
    }

    fn is_same_origin(&self, url: &str) -> bool {
        url.starts_with(&format!("{}/", self.origin))
    }
}

/// The deadline of a check, and what it has used so far.
struct Budget {
    deadline: Instant,
    requests: u32,
    bytes: usize,
}

impl Budget {
    fn new() -> Self {
        Self { deadline: Instant::now() + TIMEOUT, requests: 0, bytes: 0 }
    }

    /// The time until the deadline, in whole seconds because it appears in timeout errors.
    fn remaining_time(&self) -> Duration {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        Duration::from_secs(remaining.as_secs())
    }

    /// Counts one response. If that exceeds a limit, no time remains for further requests.
    fn charge(&mut self, body_bytes: usize) -> Result<(), String> {
        self.requests += 1;
        self.bytes += body_bytes;
        if body_bytes > BODY_BYTES_MAX || self.bytes > BYTES_MAX || self.requests > REQUESTS_MAX {
            self.deadline = Instant::now();
            return Err(
                "the registry has more signatures or larger ones than Warren reads".to_owned()
            );
        }
        Ok(())
    }
}

fn header(reply: &Reply, name: HeaderName) -> Option<&str> {
    reply.headers.get(name)?.to_str().ok()
}

/// The value of a quoted parameter in a `WWW-Authenticate` challenge.
fn challenge_parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = challenge.split_once(&format!("{name}=\""))?;
    rest.split('"').next()
}

fn host_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    uri.host().map(str::to_owned)
}
