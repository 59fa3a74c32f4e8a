//! Orders certificates from an ACME server (RFC 8555) such as Let's Encrypt, and self-checks their
//! challenges.

mod requests;
mod self_check;

pub use self_check::SelfCheck;

use crate::causes::with_causes;
use crate::hook::body_excerpt;
use crate::https;
use futures::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, OrderStatus,
    Problem, RetryPolicy,
};
use requests::AcmeHttpClient;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// How long to wait for the server to validate a hostname, and then to issue the certificate. Let's
/// Encrypt takes a few seconds for each.
const RETRIES: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(60));

/// The pauses before the immediate retries after a [transient](AcmeError::is_transient) error.
pub const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Resolves a hostname. An empty list means that it has no addresses; an error says why the lookup
/// failed.
pub type Lookup =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> + Send + Sync>;

/// ACME client settings.
#[derive(Clone)]
pub struct AcmeOptions {
    /// The server's directory URL.
    pub directory: String,
    /// The account's contact email address.
    pub email: Option<String>,
    /// The CA certificates to trust for the server (PEM). Defaults to the system trust store.
    pub authorities: Option<Vec<u8>>,
    /// Resolves hostnames.
    pub lookup: Lookup,
}

/// Why a certificate couldn't be obtained.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AcmeError {
    /// The server rejected the order, or a challenge failed validation.
    #[error("the ACME server refuses: {0}")]
    Refused(String),
    /// The server does not know the account.
    #[error("the ACME server does not know the account")]
    NoAccount,
    /// The server rejected the nonce of one request three times in a row, which is as often as
    /// `instant-acme` tries.
    #[error("the ACME server keeps rejecting its own nonces")]
    BadNonce,
    /// The server is unreachable, or its response is invalid.
    #[error("the ACME server cannot be used: {0}")]
    Failed(String),
    /// The server has issued the certificate, but it couldn't be downloaded. It still counts
    /// towards the rate limits.
    #[error("the ACME server doesn't deliver the certificate: {0}")]
    Undelivered(String),
}

impl AcmeError {
    /// Whether the error says nothing about the hostname, and another order soon would cost
    /// nothing.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::BadNonce | Self::Failed(_))
    }
}

/// An HTTP-01 challenge, which proves control of a hostname. Every server that the hostname's
/// clients can reach must respond to `GET /.well-known/acme-challenge/TOKEN` on port 80.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Challenge {
    /// The last segment of the path.
    pub token: String,
    /// The key authorization to respond with.
    pub key_authorization: String,
}

/// An ACME client.
#[derive(Clone)]
pub struct Acme {
    options: AcmeOptions,
    tls: TlsConnector,
}

/// An order, which can be finished once its challenges are being served.
pub struct Order {
    order: instant_acme::Order,
    challenges: Vec<Challenge>,
}

impl Acme {
    /// Creates a client without connecting yet.
    #[must_use]
    pub fn new(options: AcmeOptions) -> Self {
        let tls = options.authorities.as_ref().map_or_else(https::system_connector, |text| {
            let authorities = CertificateDer::pem_slice_iter(text).filter_map(Result::ok);
            https::connector_with_roots(authorities.collect())
        });
        Self { options, tls }
    }

    /// The server's directory URL.
    #[must_use]
    pub fn directory(&self) -> &str {
        &self.options.directory
    }

    /// Creates an account, agreeing to the server's terms of service. Returns its credentials,
    /// including the private key, as JSON.
    ///
    /// # Errors
    /// The server does not create the account.
    pub async fn register(&self) -> Result<Zeroizing<String>, AcmeError> {
        let email = self.options.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = email.iter().map(String::as_str).collect();
        let account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };

        let client = Account::builder_with_http(Box::new(AcmeHttpClient(self.tls.clone())));
        let created = client.create(&account, self.options.directory.clone(), None).await;
        let (_, credentials) = created.map_err(classify_error)?;
        let text = serde_json::to_string(&credentials);
        text.map(Zeroizing::new).map_err(|error| AcmeError::Failed(error.to_string()))
    }

    /// Orders a certificate for a hostname, with an account that [`register`](Self::register)
    /// returned.
    ///
    /// # Errors
    /// The server does not accept the order.
    pub async fn order(&self, account: &str, host: &str) -> Result<Order, AcmeError> {
        let credentials =
            serde_json::from_str(account).map_err(|error| AcmeError::Failed(error.to_string()))?;
        let client = Account::builder_with_http(Box::new(AcmeHttpClient(self.tls.clone())));
        let account = client.from_credentials(credentials).await.map_err(classify_error)?;

        let names = [Identifier::Dns(host.to_owned())];
        let mut order = account.new_order(&NewOrder::new(&names)).await.map_err(classify_error)?;

        let mut challenges = Vec::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(classify_error)?;
            // An authorization that is still valid from an earlier order needs no challenge.
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(ChallengeType::Http01).ok_or_else(|| {
                AcmeError::Refused("it offers no challenge over HTTP for this name".to_owned())
            })?;
            let key_authorization = challenge.key_authorization().as_str().to_owned();
            challenges.push(Challenge { token: challenge.token.clone(), key_authorization });
        }
        Ok(Order { order, challenges })
    }
}

impl Order {
    /// The challenges, which must be served before and during [`finish`](Self::finish).
    #[must_use]
    pub fn challenges(&self) -> &[Challenge] {
        &self.challenges
    }

    /// Tells the server that all challenges are ready, and waits for the certificate. Returns the
    /// certificate chain and a new private key (PEM).
    ///
    /// # Errors
    /// The server does not issue the certificate.
    pub async fn finish(mut self) -> Result<Zeroizing<String>, AcmeError> {
        let mut authorizations = self.order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(classify_error)?;
            if authorization.status != AuthorizationStatus::Valid
                && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            {
                challenge.set_ready().await.map_err(classify_error)?;
            }
        }

        if self.order.poll_ready(&RETRIES).await.map_err(classify_error)? != OrderStatus::Ready {
            return Err(self.validation_error().await);
        }

        let key = self.finalize().await.map_err(classify_error)?;
        let chain = self.download().await?;
        Ok(Zeroizing::new(format!("{chain}\n{}", key.as_str())))
    }

    /// Asks for a certificate for a new P-256 key, and returns that (PEM). The library would choose
    /// P-384, which makes each handshake several times as expensive.
    async fn finalize(&mut self) -> Result<Zeroizing<String>, instant_acme::Error> {
        let mut names = Vec::new();
        let mut identifiers = self.order.identifiers();
        while let Some(identifier) = identifiers.next().await {
            names.push(identifier?.to_string());
        }

        let failed = |error: rcgen::Error| instant_acme::Error::Other(error.into());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = rcgen::CertificateParams::new(names).map_err(failed)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        let request = params.serialize_request(&key).map_err(failed)?;

        self.order.finalize_csr(request.der()).await?;
        Ok(Zeroizing::new(key.serialize_pem()))
    }

    async fn download(&mut self) -> Result<String, AcmeError> {
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            let error = match self.order.poll_certificate(&RETRIES).await.map_err(classify_error) {
                Err(error) if error.is_transient() => error,
                result => return result,
            };
            let Some(pause) = pauses.next() else {
                return Err(AcmeError::Undelivered(error.to_string()));
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Why the server rejected a challenge.
    async fn validation_error(&mut self) -> AcmeError {
        let mut authorizations = self.order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let Ok(state) = authorization.refresh().await else { continue };
            let problem = state.challenges.iter().find_map(|challenge| challenge.error.as_ref());
            if let Some(problem) = problem {
                return classify_problem(problem);
            }
        }
        AcmeError::Refused("it does not say why".to_owned())
    }
}

fn classify_error(error: instant_acme::Error) -> AcmeError {
    match error {
        instant_acme::Error::Api(problem) => classify_problem(&problem),
        error => AcmeError::Failed(body_excerpt(with_causes(&error).as_bytes())),
    }
}

fn classify_problem(problem: &Problem) -> AcmeError {
    let kind = problem.r#type.as_deref();
    let why = problem.detail.as_deref().or(kind).unwrap_or("it does not say why");
    match kind {
        Some("urn:ietf:params:acme:error:accountDoesNotExist") => AcmeError::NoAccount,
        Some("urn:ietf:params:acme:error:badNonce") => AcmeError::BadNonce,
        _ if problem.status >= Some(500) => AcmeError::Failed(body_excerpt(why.as_bytes())),
        _ => AcmeError::Refused(body_excerpt(why.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_shows_the_server_s_detail() {
        let problem = r#"{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many\ncertificates"}"#;
        let problem: Problem = serde_json::from_str(problem).unwrap();
        let told = classify_error(instant_acme::Error::Api(problem)).to_string();
        assert_eq!(told, "the ACME server refuses: too many certificates");
        let told = classify_error(instant_acme::Error::Str("no nonce")).to_string();
        assert_eq!(told, "the ACME server cannot be used: missing data: no nonce");
    }

    #[test]
    fn errors_that_another_attempt_can_fix_are_recognized() {
        for (kind, expected) in
            [("badNonce", AcmeError::BadNonce), ("accountDoesNotExist", AcmeError::NoAccount)]
        {
            let problem = format!(r#"{{"type":"urn:ietf:params:acme:error:{kind}","detail":"x"}}"#);
            assert_eq!(classify_problem(&serde_json::from_str(&problem).unwrap()), expected);
        }
    }
}
