//! The content of certificates: the names and the key of a node, the signer, and the validity
//! period.

use super::{Fingerprint, TrustError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use warren_core::safe_text;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

/// The name in the certificate of every manager. It prevents a worker from posing as a manager.
pub const MANAGER_NAME: &str = "manager.warren.internal";

/// The suffix of a node's name in its certificate.
const NODE_SUFFIX: &str = ".node.warren.internal";

/// How far certificates are backdated, to allow for clock skew.
pub(super) const CLOCK_SKEW: Duration = Duration::from_secs(3_600);

/// The node at the other end of a connection, according to its certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The node's ID, for example `n3`.
    pub node: String,
    /// Whether the certificate is that of a manager.
    pub manager: bool,
    /// The fingerprint of the node's key.
    pub key: Fingerprint,
}

/// The validity period of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The start of the period.
    pub from: SystemTime,
    /// The end of the period.
    pub to: SystemTime,
}

impl Validity {
    /// When the certificate was created, by the signer's clock.
    fn issued_at(&self) -> SystemTime {
        (self.from + CLOCK_SKEW).min(self.to)
    }

    /// When the node renews the certificate: after half its lifetime, plus up to 30% of it as
    /// jitter. The node's own `spread` sets the jitter, so that nodes that joined together don't
    /// renew together.
    #[must_use]
    pub fn renewal(&self, spread: u8) -> SystemTime {
        let lifetime = self.to.duration_since(self.issued_at()).unwrap_or_default();
        self.issued_at() + lifetime / 2 + lifetime * 3 / 10 * u32::from(spread) / 255
    }

    /// The time until the renewal. It is zero if the certificate is not valid yet, because a clock
    /// was ahead when it was created.
    #[must_use]
    pub fn until_renewal(&self, spread: u8, now: SystemTime) -> Duration {
        if now < self.from {
            return Duration::ZERO;
        }
        self.renewal(spread).duration_since(now).unwrap_or_default()
    }
}

/// The name of a node in its certificate. `node` is the node's ID, for example `n3`.
pub(super) fn node_name(node: &str) -> String {
    format!("{node}{NODE_SUFFIX}")
}

/// Reads a node's certificate (DER), whose signature TLS has checked.
///
/// # Errors
/// It is not the certificate of a node.
pub fn peer_of(certificate: &[u8]) -> Result<Peer, TrustError> {
    let certificate = parse(certificate)?;
    let names = names_in(&certificate)?;
    let node = names.iter().find_map(|name| name.strip_suffix(NODE_SUFFIX));
    let node = node.ok_or_else(|| {
        TrustError::certificate("read the certificate", "it is not the certificate of a node")
    })?;
    Ok(Peer {
        node: node.to_owned(),
        manager: names.contains(&MANAGER_NAME),
        key: Fingerprint::of(certificate.public_key().raw),
    })
}

/// When a certificate (DER) was created, by the signer's clock.
///
/// # Errors
/// It cannot be read.
pub fn issued_at(certificate: &[u8]) -> Result<SystemTime, TrustError> {
    validity_of(certificate).map(|validity| validity.issued_at())
}

/// The validity period of a certificate (DER).
///
/// # Errors
/// It cannot be read.
pub fn validity_of(certificate: &[u8]) -> Result<Validity, TrustError> {
    let certificate = parse(certificate)?;
    let at = |seconds: i64| UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    let validity = certificate.validity();
    Ok(Validity {
        from: at(validity.not_before.timestamp()),
        to: at(validity.not_after.timestamp()),
    })
}

/// Whether a certificate (DER) names this CA (DER) as its signer, by the CA's key identifier.
#[must_use]
pub fn is_signed_by(certificate: &[u8], ca: &[u8]) -> bool {
    let signer = signer_of(certificate);
    signer.is_some() && signer == ca_key(ca)
}

/// The key identifier of the CA that signed a certificate (DER).
#[must_use]
pub fn signer_of(certificate: &[u8]) -> Option<Vec<u8>> {
    parse(certificate).ok()?.iter_extensions().find_map(|extension| {
        match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(signer) => {
                signer.key_identifier.as_ref().map(|key| key.0.to_vec())
            }
            _ => None,
        }
    })
}

/// The key identifier of a CA, from its certificate (DER).
#[must_use]
pub fn ca_key(ca: &[u8]) -> Option<Vec<u8>> {
    parse(ca).ok()?.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(own) => Some(own.0.to_vec()),
        _ => None,
    })
}

/// The fingerprint of the key in a certificate (DER).
pub(super) fn key_of(certificate: &[u8]) -> Result<Fingerprint, TrustError> {
    Ok(Fingerprint::of(parse(certificate)?.public_key().raw))
}

/// The DNS names in a certificate (DER).
pub(super) fn names_of(certificate: &[u8]) -> Result<Vec<String>, TrustError> {
    let names = names_in(&parse(certificate)?)?.into_iter().map(str::to_owned).collect();
    Ok(names)
}

/// The common name, or failing that the organization, of a DER certificate's issuer, for display.
pub(super) fn issuer_of(certificate: &[u8]) -> Option<String> {
    let certificate = parse(certificate).ok()?;
    let issuer = certificate.issuer();
    let mut names = issuer.iter_common_name().chain(issuer.iter_organization());
    let name = names.find_map(|name| name.as_str().ok())?;
    Some(safe_text::line(name).into_owned())
}

/// Whether a certificate (DER) names itself as its issuer.
pub(super) fn is_self_issued(certificate: &[u8]) -> bool {
    parse(certificate).is_ok_and(|parsed| parsed.issuer().as_raw() == parsed.subject().as_raw())
}

fn names_in<'a>(certificate: &X509Certificate<'a>) -> Result<Vec<&'a str>, TrustError> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| TrustError::certificate("read the certificate", error))?;
    let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
    let names = names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    });
    Ok(names.collect())
}

/// The first certificate of a PEM text, DER.
pub(super) fn first_certificate(pem: &str) -> Result<CertificateDer<'static>, TrustError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| TrustError::certificate("read a certificate", error))
}

fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, TrustError> {
    match X509Certificate::from_der(certificate) {
        Ok((_, certificate)) => Ok(certificate),
        Err(error) => Err(TrustError::certificate("read the certificate", error)),
    }
}
