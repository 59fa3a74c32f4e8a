//! Reads one repository with the OCI distribution API. A registry is untrusted, so there's a budget for everything.

use crate::hook::{HttpClient, Message, Reply, Targets, body_excerpt};
use crate::https;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{LOCATION, WWW_AUTHENTICATE};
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

pub(crate) struct Registry {
    /// For the registry's own host, which an administrator's rule may vouch for.
    own: HttpClient,
    /// For hosts that the registry names, which must not be the manager's machine.
    others: HttpClient,
    /// As in `https://registry.example`.
    origin: String,
    /// Whether the registry may refer to other hosts without TLS. That would let it reach internal servers (SSRF).
    follows_plain_http: bool,
    repository: String,
    login: Option<String>,
    authorization: Option<String>,
    deadline: Instant,
    requests: u32,
    bytes: usize,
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
        let is_named = !rule.pattern.split('/').next().unwrap_or_default().contains('*');
        let targets = if is_named { Targets::everything() } else { Targets::default() };

        let scheme = if rule.plain_http { "http" } else { "https" };
        Self {
            own: HttpClient::new(tls, targets),
            follows_plain_http: rule.plain_http,
            ..Self::without_rule(scheme, name, login)
        }
    }

    /// For a registry that no administrator has vouched for. `scheme` is `http` or `https`.
    pub(crate) fn without_rule(scheme: &str, name: &str, login: Option<(&str, &str)>) -> Self {
        let (host, repository) = name.split_once('/').unwrap_or_default();
        let host = if host == DOCKER_HUB { &format!("registry-1.{host}") } else { host };
        Self {
            own: HttpClient::new(https::system_connector(), Targets::default()),
            others: HttpClient::new(https::system_connector(), Targets::default()),
            origin: format!("{scheme}://{host}"),
            follows_plain_http: false,
            repository: repository.to_owned(),
            login: login.map(|(user, password)| {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }),
            authorization: None,
            deadline: Instant::now() + TIMEOUT,
            requests: 0,
            bytes: 0,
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
        for _ in 0..REDIRECTS_MAX {
            let location = reply.headers.get(LOCATION).and_then(|it| it.to_str().ok());
            let Some(to) = location.filter(|_| reply.status.is_redirection()) else { break };
            let to =
                if to.starts_with('/') { format!("{}{to}", self.origin) } else { to.to_owned() };
            let is_own = to.starts_with(&format!("{}/", self.origin));
            reply = self.send(&to, self.authorization.clone().filter(|_| is_own)).await?;
        }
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

    /// Gets one of the `manifests` or `blobs` by its descriptor. `None` if it's missing, or has another digest.
    pub(crate) async fn get_exact(
        &mut self,
        kind: &str,
        descriptor: &Value,
    ) -> Result<Option<Vec<u8>>, String> {
        let digest = descriptor["digest"].as_str().and_then(|it| it.strip_prefix("sha256:"));
        let Some(digest) = digest.filter(|it| hex::decode(it).is_ok()) else { return Ok(None) };
        let body = self.get(&format!("{kind}/sha256:{digest}")).await?;
        Ok(body.filter(|body| hex::encode(Sha256::digest(body)) == digest))
    }

    /// Responds to a challenge, with the login itself or with a token from the registry's token server.
    async fn authorize(&mut self, reply: &Reply) -> Result<Option<String>, String> {
        let challenge = reply.headers.get(WWW_AUTHENTICATE).and_then(|it| it.to_str().ok());
        let challenge = challenge.unwrap_or_default();
        let parameter =
            |name: &str| challenge.split_once(&format!("{name}=\""))?.1.split('"').next();
        let is_bearer = challenge.to_ascii_lowercase().starts_with("bearer ");
        let Some(realm) = parameter("realm").filter(|_| is_bearer) else {
            return Ok(self.login.clone());
        };
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("service", parameter("service").unwrap_or_default())
            .append_pair("scope", &format!("repository:{}:pull", self.repository))
            .finish();
        let url = format!("{realm}{}{query}", if realm.contains('?') { '&' } else { '?' });
        let reply = self.send(&url, self.login.clone()).await?;
        let body = reply.body.get(..TOKEN_BYTES_MAX).unwrap_or(&reply.body);
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let token = body["token"].as_str().or_else(|| body["access_token"].as_str());
        Ok(token.map(|token| format!("Bearer {token}")))
    }

    async fn send(&mut self, url: &str, authorization: Option<String>) -> Result<Reply, String> {
        let host = |url: &str| Some(url.parse::<Uri>().ok()?.host()?.to_owned());
        let is_own = url.starts_with(&format!("{}/", self.origin));
        if !url.starts_with("https://") && !is_own && !self.follows_plain_http {
            return Err(format!(
                "the registry refers to {}, without TLS",
                body_excerpt(host(url).unwrap_or_default().as_bytes())
            ));
        }
        let mut headers =
            vec![("accept", MANIFEST_TYPES.to_owned()), ("user-agent", "warren".to_owned())];
        headers.extend(authorization.map(|value| ("authorization", value)));
        let client = if host(url) == host(&self.origin) { &self.own } else { &self.others };
        let left = self.deadline.saturating_duration_since(Instant::now());
        let left = Duration::from_secs(left.as_secs());
        let message = Message { headers, body: Vec::new() };
        let reply = client.send(Method::GET, url, message, left, BODY_BYTES_MAX + 1).await;
        let reply = reply.map_err(|error| error.to_string())?;
        (self.requests, self.bytes) = (self.requests + 1, self.bytes + reply.body.len());
        if reply.body.len() > BODY_BYTES_MAX
            || self.bytes > BYTES_MAX
            || self.requests > REQUESTS_MAX
        {
            self.deadline = Instant::now();
            return Err(
                "the registry has more signatures or larger ones than Warren reads".to_owned()
            );
        }
        Ok(reply)
    }
}
