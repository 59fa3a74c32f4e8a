//! Certificate verifiers. Between nodes, trust is by pinned key rather than by issuer: the
//! cluster's state says which key belongs to which node (ADR-0021). Only a client that doesn't know
//! any keys yet relies on the CA.

use super::certificate::{MANAGER_NAME, key_of};
use super::{Fingerprint, TrustError, hex, provider, sha256};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// Says whether a key belongs to a node of the cluster.
pub type IsNode = Arc<dyn Fn(&Fingerprint) -> bool + Send + Sync>;

/// Checks a server's leaf certificate and the rest of its chain.
type Check =
    dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error> + Send + Sync;

/// Accepts a server if the check accepts it and it has the private key of its certificate.
struct ServerVerifier(Box<Check>);

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerVerifier")
    }
}

/// Accepts servers with one of these keys, whatever else their certificate says.
pub(super) fn accept_servers(keys: BTreeSet<Fingerprint>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier(Box::new(move |leaf, _, _| {
        let key = key_of(leaf).map_err(|error| Error::General(error.to_string()))?;
        if keys.contains(&key) {
            return Ok(());
        }
        Err(Error::General(
            "this side does not trust its key: it may have been removed from the cluster"
                .to_owned(),
        ))
    })))
}

/// Accepts a manager whose certificate is signed by the CA with this hash, and stores the CA's
/// certificate in `verified_ca`.
pub(super) fn accept_managers(
    hash: [u8; 32],
    verified_ca: Arc<Mutex<Option<CertificateDer<'static>>>>,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier(Box::new(move |leaf, chain, now| {
        let tls_error = |error: &dyn fmt::Display| Error::General(error.to_string());
        let Some(ca) = chain.iter().find(|ca| sha256(ca) == hash) else {
            return Err(Error::General(format!(
                "its CA is not the one that the token names ({}…): the token is from another cluster, or the CA was \
                 replaced later; create a new token on a manager",
                hex(&hash[..4])
            )));
        };

        let ca = ca.clone().into_owned();
        let roots = Arc::new(roots(ca.clone()).map_err(|error| tls_error(&error))?);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(|error| tls_error(&error))?;
        let name = ServerName::try_from(MANAGER_NAME).map_err(|error| tls_error(&error))?;
        let intermediates = &[];
        let ocsp_response = &[];
        verifier.verify_server_cert(leaf, intermediates, &name, ocsp_response, now)?;

        *verified_ca.lock().unwrap_or_else(PoisonError::into_inner) = Some(ca);
        Ok(())
    })))
}

/// Accepts every certificate. The connection is encrypted, but the server isn't authenticated.
#[must_use]
pub fn any_server() -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier(Box::new(|_, _, _| Ok(()))))
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.0)(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts clients without a certificate, nodes of the cluster by their keys, and every client with
/// a valid certificate of the CA. So a removed node can connect and learn that it was removed.
///
/// # Errors
/// The CA's certificate cannot be used.
pub(super) fn accept_clients(
    ca: CertificateDer<'static>,
    is_node: IsNode,
) -> Result<Arc<dyn ClientCertVerifier>, TrustError> {
    let signed = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider())
        .build()
        .map_err(|error| TrustError::certificate("use the CA's certificate", error))?;
    Ok(Arc::new(ClientVerifier { is_node, signed }))
}

struct ClientVerifier {
    is_node: IsNode,
    /// Accepts the certificates that the CA has signed.
    signed: Arc<dyn ClientCertVerifier>,
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientVerifier")
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Hints are not needed: a node has one certificate and sends it to every server that asks.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if key_of(end_entity).is_ok_and(|key| (self.is_node)(&key)) {
            return Ok(ClientCertVerified::assertion());
        }
        self.signed.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

fn roots(authority: CertificateDer<'static>) -> Result<RootCertStore, TrustError> {
    let mut roots = RootCertStore::empty();
    roots
        .add(authority)
        .map_err(|error| TrustError::certificate("use the authority's certificate", error))?;
    Ok(roots)
}
