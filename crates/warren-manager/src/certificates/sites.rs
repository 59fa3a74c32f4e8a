//! Decrypted and validated certificates by hostname, held in the leader's memory.

use crate::secrets::Secrets;
use std::collections::BTreeMap;
use warren_core::State;
use warren_core::objects::certificate::{HttpsHost, IssuedCertificate};
use warren_core::objects::secret::StoredContent;
use warren_core::spec::{FileKind, RouteHost, RouteTls};
use warren_wire::internal;
use warren_wire::pki::SiteCertificate;
use warren_wire::status::{ApiError, Code};
use zeroize::Zeroizing;

/// Each hostname's certificate, or why it's unusable.
#[derive(Default)]
pub(super) struct Sites(BTreeMap<RouteHost, Site>);

struct Site {
    /// What it was read from. A renewed certificate has another key.
    source: Option<StoredContent>,
    certificate: Result<SiteCertificate, String>,
}

impl Sites {
    /// Reads new certificates, and forgets those that no route uses. Returns whether anything has
    /// changed.
    pub(super) fn follow(
        &mut self,
        state: &State,
        hosts: &BTreeMap<&RouteHost, HttpsHost<'_>>,
        secrets: &Secrets,
    ) -> bool {
        let old_count = self.0.len();
        self.0.retain(|host, _| hosts.contains_key(host));
        let mut has_changed = self.0.len() != old_count;

        for (host, https) in hosts {
            let uses_acme = *https.tls == RouteTls::Auto;
            let tls = match state.interim_secret(host) {
                Some(name) if uses_acme => RouteTls::Secret(name.clone()),
                _ => https.tls.clone(),
            };

            let source = source(state, host, &tls);
            if self.0.get(*host).is_some_and(|site| site.source.as_ref() == source) {
                continue;
            }
            if source.is_none() && uses_acme {
                // If the interim secret was deleted, keep serving its certificate for as long as
                // this leader remembers it.
                if matches!(self.of(host), Some(Err(_))) {
                    self.0.remove(*host);
                }
                continue;
            }

            let certificate = open(state, secrets, host, &tls);
            let certificate = certificate.map_err(|error| error.to_string());
            self.0.insert((*host).clone(), Site { source: source.cloned(), certificate });
            has_changed = true;
        }
        has_changed
    }

    /// A hostname's certificate, or why it's unusable. `None` if there is none yet.
    pub(super) fn of(&self, host: &RouteHost) -> Option<&Result<SiteCertificate, String>> {
        self.0.get(host).map(|site| &site.certificate)
    }

    /// The usable certificates, for entry points. A certificate that several hostnames share is
    /// sent only once.
    pub(super) fn messages(&self) -> Vec<internal::Certificate> {
        let mut messages: BTreeMap<(&str, &str), internal::Certificate> = BTreeMap::new();
        for (host, site) in &self.0 {
            let Ok(certificate) = &site.certificate else { continue };
            let chain = certificate.chain.as_str();
            let key = certificate.key.as_str();
            let message = messages.entry((chain, key)).or_insert_with(|| internal::Certificate {
                hosts: Vec::new(),
                chain_pem: chain.as_bytes().to_vec(),
                key_pem: key.as_bytes().to_vec(),
            });
            message.hosts.push(host.to_string());
        }
        messages.into_values().collect()
    }
}

/// The sealed content that holds a hostname's private key, if any.
fn source<'a>(state: &'a State, host: &RouteHost, tls: &RouteTls) -> Option<&'a StoredContent> {
    match tls {
        RouteTls::Inherit | RouteTls::Off => None,
        RouteTls::Auto => Some(&state.host_certificate(host)?.issued.as_ref()?.key),
        RouteTls::Secret(name) => {
            let secret = state.stored_file(FileKind::Secret, name)?;
            secret.versions.get(&secret.newest).map(|content| &content.body)
        }
    }
}

/// Decrypts a hostname's certificate and checks that it covers the hostname.
///
/// # Errors
/// There is none, this manager's keys can't decrypt it, or it doesn't cover the hostname.
pub(crate) fn open(
    state: &State,
    secrets: &Secrets,
    host: &RouteHost,
    tls: &RouteTls,
) -> Result<SiteCertificate, ApiError> {
    let refuse = |why: String| ApiError::new(Code::FailedPrecondition, why);
    match tls {
        RouteTls::Secret(name) => {
            let secret = state.stored_file(FileKind::Secret, name).ok_or_else(|| {
                refuse(format!(
                    "there is no secret {name}: `warren secret create {name}` creates it, with the certificate and \
                     its private key"
                ))
            })?;

            let content = secret.versions.get(&secret.newest);
            let content = content.ok_or_else(|| refuse(format!("secret {name} is empty")))?;
            let text = secrets.unseal_file(FileKind::Secret, name, secret.newest, &content.body)?;
            parse_for_host(&text, host).map_err(|why| refuse(format!("secret {name}: {why}")))
        }
        RouteTls::Auto | RouteTls::Inherit | RouteTls::Off => {
            let known = state.host_certificate(host).and_then(|known| known.issued.as_ref());
            let issued = known.ok_or_else(|| refuse(format!("{host} has no certificate yet")))?;

            let key = secrets.keys()?.open(&IssuedCertificate::purpose(host), &issued.key.0);
            let key = key.map_err(|error| refuse(error.to_string()))?;
            let text = Zeroizing::new([issued.chain.as_bytes(), key.as_slice()].concat());
            parse_for_host(&text, host).map_err(refuse)
        }
    }
}

/// Parses a certificate and its private key (PEM), and checks that it's valid for a hostname.
///
/// # Errors
/// A description of why it's unusable.
pub(crate) fn parse_for_host(text: &[u8], host: &RouteHost) -> Result<SiteCertificate, String> {
    let certificate = SiteCertificate::parse(text).map_err(|error| error.to_string())?;
    if host.is_catch_all() || certificate.covers(host.as_str()) {
        return Ok(certificate);
    }
    if certificate.names().is_empty() {
        return Err(format!(
            "the certificate has no subject alternative name, and browsers ignore its common name: \
             get one with subjectAltName=DNS:{host}"
        ));
    }
    Err(format!("the certificate is for {}, not for {host}", certificate.names()))
}
