//! The certificate authority (CA) of a cluster, which signs the certificates of its nodes.

use super::SealKeys;
use super::certificate::{CLOCK_SKEW, MANAGER_NAME, key_of, node_name};
use super::{Fingerprint, NodeKey, TrustError, random};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SerialNumber,
};
use rustls::pki_types::CertificateDer;
use std::time::{Duration, SystemTime};
use warren_core::objects::credentials::Trust;
use zeroize::Zeroizing;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The default lifetime of a node's certificate. If nobody removes the node, a stolen key is useful
/// for at most this long.
pub const CERTIFICATE_LIFETIME: Duration = DAY.saturating_mul(90);

/// The CA's lifetime. It outlives every machine, and an operator rotates it manually.
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(365 * 20);

/// Maximum size of a CSR. One with a 4,096-bit RSA key is 1.7 KiB.
const REQUEST_BYTES_MAX: usize = 4 * 1024;

/// The subject of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subject {
    /// The node's ID, for example `n3`.
    pub node: String,
    /// Whether the node may act as a manager.
    pub manager: bool,
}

/// A certificate signing request (CSR) with a valid signature, which proves that the key's owner
/// created it, whoever sent it.
pub struct CertificateRequest {
    params: CertificateSigningRequestParams,
}

impl CertificateRequest {
    /// Parses and verifies a CSR in DER.
    ///
    /// # Errors
    /// It's malformed, or its signature doesn't match its key.
    pub fn parse(der: &[u8]) -> Result<Self, TrustError> {
        let what = "read the certificate request";
        if der.len() > REQUEST_BYTES_MAX {
            let why = format!("{} bytes are more than {REQUEST_BYTES_MAX}", der.len());
            return Err(TrustError::certificate(what, why));
        }
        let params = CertificateSigningRequestParams::from_der(&der.into());
        Ok(Self { params: params.map_err(|error| TrustError::certificate(what, error))? })
    }

    /// The fingerprint of the key that the request is for.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.params.public_key.subject_public_key_info())
    }
}

/// A cluster's CA: its private key, and the certificate that all nodes know.
pub struct Authority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
    key: Zeroizing<String>,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// The purpose for which the CA's key is sealed.
    pub const PURPOSE: &str = "authority";

    /// Decrypts the CA in `trust` with a manager's seal keys.
    ///
    /// # Errors
    /// The keys belong to another cluster, or the sealed data is damaged.
    pub fn unseal(trust: &Trust, keys: &SealKeys) -> Result<Self, TrustError> {
        let key = keys.open(Self::PURPOSE, &trust.sealed_key)?;
        let key = std::str::from_utf8(&key).map_err(|_| TrustError::Sealed)?;
        Self::open(&trust.authority, key)
    }

    /// Creates a CA for the cluster with this ID.
    ///
    /// # Errors
    /// No key can be generated.
    pub fn generate(cluster: &str, now: SystemTime) -> Result<Self, TrustError> {
        let key = NodeKey::generate()?;
        let mut params = params(now, AUTHORITY_LIFETIME);
        params.distinguished_name = common_name(&format!("Warren cluster {cluster}"));
        // Path length 0: it signs node certificates, but no intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(serial()?);

        let signed = params.self_signed(key.pair());
        let signed = signed.map_err(|error| TrustError::certificate("make an authority", error))?;
        let certificate = signed.der().clone();
        Self::open(certificate.as_ref(), &key.to_pem())
    }

    /// Loads a CA from its certificate (DER) and key (PKCS #8, PEM).
    ///
    /// # Errors
    /// They're malformed, or don't match.
    pub fn open(certificate: &[u8], key: &str) -> Result<Self, TrustError> {
        let certificate = CertificateDer::from(certificate.to_vec());
        let pair = NodeKey::from_pem(key)?;
        if key_of(&certificate)? != pair.fingerprint() {
            let why = "the key is not that of the certificate";
            return Err(TrustError::certificate("open the authority", why));
        }
        let issuer = Issuer::from_ca_cert_der(&certificate, pair.into_pair());
        let issuer =
            issuer.map_err(|error| TrustError::certificate("open the authority", error))?;
        Ok(Self { certificate, issuer, key: Zeroizing::new(key.to_owned()) })
    }

    /// The CA's certificate, DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// The CA's private key. Callers must seal it before storing or sending it.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Signs a certificate (PEM) for the key in the CSR `request`, valid for `lifetime`. Everything
    /// else in the CSR is ignored.
    ///
    /// # Errors
    /// The certificate cannot be created.
    pub fn sign(
        &self,
        request: &CertificateRequest,
        subject: &Subject,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, TrustError> {
        let mut names = vec![node_name(&subject.node)];
        if subject.manager {
            names.push(MANAGER_NAME.to_owned());
        }
        let action = "sign a certificate";
        let name_params = CertificateParams::new(names)
            .map_err(|error| TrustError::certificate(action, error))?;

        let mut params = params(now, lifetime);
        params.subject_alt_names = name_params.subject_alt_names;
        params.distinguished_name = common_name(&subject.node);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial()?);

        let certificate = params
            .signed_by(&request.params.public_key, &self.issuer)
            .map_err(|error| TrustError::certificate(action, error))?;
        Ok(certificate.pem())
    }
}

fn params(now: SystemTime, lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = (now - CLOCK_SKEW).into();
    params.not_after = (now + lifetime).into();
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// A random serial number of 16 bytes. Its first bit is 0, since RFC 5280 §4.1.2.2 requires a
/// positive number of at most 20 bytes.
fn serial() -> Result<SerialNumber, TrustError> {
    let mut bytes = random::<16>()?;
    bytes[0] &= 0x7f;
    bytes[0] |= 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}
