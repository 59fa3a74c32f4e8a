//! Website certificates, which clients outside the cluster trust.

use super::certificate::{is_self_issued, issuer_of, names_of};
use super::{TrustError, Validity, provider, validity_of};
use pem::Pem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::fmt;
use zeroize::Zeroizing;

const UNSUPPORTED_KEY: &str = "its private key is damaged, or of an unsupported type: use ECDSA with P-256 or \
    P-384, RSA with 2048 to 4096 bits, or Ed25519";

/// A website's certificate chain and private key.
pub struct SiteCertificate {
    /// The leaf certificate, followed by its issuers (PEM).
    pub chain: String,
    /// The private key (PEM).
    pub key: Zeroizing<String>,
    /// The validity period.
    pub validity: Validity,
    /// The issuer's common name or organization, for display. `None` if it has neither.
    pub issuer: Option<String>,
    /// Whether a CA has signed it, but it comes alone. Public CAs always sign with an intermediate
    /// certificate.
    pub lacks_intermediate: bool,
    /// The DNS names, such as `shop.example` or `*.shop.example`.
    names: Vec<String>,
}

impl fmt::Debug for SiteCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SiteCertificate").field("names", &self.names).finish_non_exhaustive()
    }
}

impl SiteCertificate {
    /// Parses a PEM bundle with a certificate, its issuers and its private key.
    ///
    /// # Errors
    /// A part is missing or cannot be read, or the private key belongs to another certificate.
    pub fn parse(text: &[u8]) -> Result<Self, TrustError> {
        let refuse =
            |why: &dyn fmt::Display| TrustError::certificate("cannot use the certificate", why);
        let parts = pem::parse_many(text).map_err(|error| refuse(&error))?;
        let (chain, others): (Vec<Pem>, Vec<Pem>) =
            parts.into_iter().partition(|part| part.tag() == "CERTIFICATE");
        let key = others
            .iter()
            .find(|part| part.tag().ends_with("PRIVATE KEY"))
            .ok_or_else(|| refuse(&"there is no private key (PEM) beside it"))?;
        if key.tag().starts_with("ENCRYPTED") || key.headers().get("DEK-Info").is_some() {
            return Err(refuse(
                &"its private key has a passphrase: `openssl pkey -in FILE` prints it without one",
            ));
        }

        let leaf = chain.first().ok_or_else(|| refuse(&"there is none in the text (PEM)"))?;
        let names = names_of(leaf.contents())?;
        let validity = validity_of(leaf.contents())?;
        let issuer = issuer_of(leaf.contents());
        let lacks_intermediate = chain.len() == 1 && !is_self_issued(leaf.contents());

        // Load the pair as a server would, only to check that the key is usable and matches the
        // certificate.
        let key = Zeroizing::new(pem::encode(key));
        let key_der = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|error| refuse(&format!("its private key: {error}")))?;
        let chain_der = chain.iter().map(|part| CertificateDer::from(part.contents().to_vec()));
        CertifiedKey::from_der(chain_der.collect(), key_der, &provider()).map_err(|error| {
            match error {
                rustls::Error::InconsistentKeys(_) => {
                    refuse(&"the private key does not belong to the first certificate in the text")
                }
                rustls::Error::General(_) => refuse(&UNSUPPORTED_KEY),
                error => refuse(&error),
            }
        })?;

        Ok(Self {
            chain: pem::encode_many(&chain),
            key,
            validity,
            issuer,
            lacks_intermediate,
            names,
        })
    }

    /// Creates a self-signed certificate, for clients that don't verify it.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn temporary() -> Result<Self, TrustError> {
        let failed =
            |error: rcgen::Error| TrustError::certificate("cannot create a certificate", error);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "Warren temporary certificate");
        let certificate = params.self_signed(&key).map_err(failed)?;

        let parts = [
            Pem::new("CERTIFICATE", certificate.der().to_vec()),
            Pem::new("PRIVATE KEY", key.serialize_der()),
        ];
        Self::parse(Zeroizing::new(pem::encode_many(&parts)).as_bytes())
    }

    /// Whether clients accept the certificate for `host`, which may be a wildcard.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        let has_name =
            |wanted: &str| self.names.iter().any(|name| name.eq_ignore_ascii_case(wanted));
        has_name(host) || wildcard.as_deref().is_some_and(has_name)
    }

    /// The DNS names, for display.
    #[must_use]
    pub fn names(&self) -> String {
        self.names.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    /// A certificate for `names`, and its key.
    fn create(names: &[&str]) -> (String, String) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    fn refused(text: &str) -> String {
        SiteCertificate::parse(text.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn a_certificate_is_read_with_its_issuers_and_its_key_in_any_order() {
        let (site, key) = create(&["shop.example"]);
        let (issuer, _) = create(&["issuer"]);
        for text in [format!("{site}{issuer}{key}"), format!("{key}\nwords\n{site}{issuer}")] {
            let read = SiteCertificate::parse(text.as_bytes()).unwrap();
            assert!(read.covers("shop.example") && !read.covers("issuer"), "{read:?}");
            assert_eq!(pem::parse_many(&read.chain).unwrap().len(), 2);
            assert!(!read.chain.contains("PRIVATE"));
            assert_eq!(pem::parse(read.key.as_bytes()), pem::parse(&key));
        }
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let ((site, key), (_, other)) = (create(&["shop.example"]), create(&["shop.example"]));
        assert!(refused(&format!("{site}{other}")).contains("does not belong to the first"));
        assert!(refused(&site).contains("no private key"));
        assert!(refused(&key).contains("there is none"));
        assert!(refused("").contains("no private key"));
    }

    #[test]
    fn issuer_is_the_common_name_or_else_the_organization() {
        let issuer = |names: &[(DnType, &str)]| {
            let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
            params.distinguished_name = DistinguishedName::new();
            for (kind, name) in names {
                params.distinguished_name.push(kind.clone(), *name);
            }
            issuer_of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).unwrap()
        };
        let organization = || (DnType::OrganizationName, "Let's Encrypt");
        assert_eq!(issuer(&[organization()]), "Let's Encrypt");
        assert_eq!(issuer(&[organization(), (DnType::CommonName, "E7\x1b")]), "E7\\u{1b}");
    }

    #[test]
    fn wildcard_matches_exactly_one_label() {
        let (site, key) = create(&["*.shop.example", "Shop.example"]);
        let read = SiteCertificate::parse(format!("{site}{key}").as_bytes()).unwrap();
        for host in ["shop.example", "a.shop.example", "*.shop.example"] {
            assert!(read.covers(host), "{host}");
        }
        for host in ["a.b.shop.example", "example", "*.example", "other.example"] {
            assert!(!read.covers(host), "{host}");
        }
    }
}
