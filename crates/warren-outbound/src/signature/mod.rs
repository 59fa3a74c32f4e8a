//! Verifies cosign's signatures and attestations, in the format of its version 2 and in Sigstore
//! bundles (ADR-037). A payload is only parsed after its signature has been verified.

use crate::hook::body_excerpt;
use crate::registry::Registry;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use warren_core::objects::policy::{Attestation, PolicyRule, Severity, VULNERABILITY_REPORT};
use warren_core::time::{WallTime, millis};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

/// The predicate type with which a bundle is a signature rather than an attestation.
const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
const BUNDLE_MEDIA_TYPE: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";
/// The maximum number of manifests in an index, and of layers in a manifest.
const ITEMS_MAX: usize = 64;
/// How many signatures of an envelope are tried. Each attempt hashes the whole payload, and cosign
/// writes only one.
const ENVELOPE_SIGNATURES_MAX: usize = 2;
/// Parsed JSON can be a hundred times as large as its text.
const JSON_BYTES_MAX: usize = 1 << 20;

/// A public key.
pub struct Key {
    key: UnparsedPublicKey<Vec<u8>>,
    /// The start of its SHA-256, for messages.
    fingerprint: String,
}

impl Key {
    /// Parses a key as `cosign generate-key-pair` writes it.
    ///
    /// # Errors
    /// It's not a public ECDSA P-256 or RSA key in PEM.
    pub fn parse(pem: &str) -> Result<Self, &'static str> {
        let problem = "is not a public ECDSA P-256 or RSA key in PEM, such as cosign.pub";
        let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).map_err(|_| problem)?;
        let (_, info) = SubjectPublicKeyInfo::from_der(&der).map_err(|_| problem)?;

        let algorithm: &dyn VerificationAlgorithm = match info.parsed() {
            Ok(PublicKey::EC(point)) if point.key_size() == 256 => {
                &signature::ECDSA_P256_SHA256_ASN1
            }
            Ok(PublicKey::RSA(_)) => &signature::RSA_PKCS1_2048_8192_SHA256,
            _ => return Err(problem),
        };
        let key = UnparsedPublicKey::new(algorithm, info.subject_public_key.data.to_vec());
        Ok(Self { key, fingerprint: hex::encode(&Sha256::digest(&der)[..4]) })
    }
}

/// Why an image doesn't pass.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The registry couldn't be searched completely, so a retry may help.
    CannotCheck(String),
    /// It lacks a required signature or attestation, or its vulnerability scan doesn't satisfy the
    /// rule.
    Violation(String),
}

/// Checks the image `name@digest` against a rule. `login` is a username and a password for its
/// registry.
///
/// Returns a summary of what was verified, and a log of the locations searched and the signatures
/// found.
pub async fn verify(
    (name, digest): (&str, &str),
    rule: &PolicyRule,
    login: Option<(&str, &str)>,
    now: WallTime,
) -> (Result<String, Failure>, Vec<String>) {
    let keys = rule.keys.iter().filter_map(|pem| Key::parse(pem).ok()).collect();
    let registry = Registry::new(name, rule, login);
    let mut search = Search {
        registry,
        keys,
        digest,
        needs_attestations: !rule.attestations.is_empty(),
        signer: None,
        statements: Vec::new(),
        log: Vec::new(),
        last_rejection: None,
    };

    let result = match search.run().await {
        Ok(()) => search.evaluate(rule, now).map_err(Failure::Violation),
        Err(why) => Err(Failure::CannotCheck(why)),
    };
    (result, search.log)
}

/// A Sigstore bundle.
#[derive(Default, Deserialize)]
struct Bundle {
    #[serde(rename = "dsseEnvelope")]
    envelope: Envelope,
}

/// A DSSE envelope, whose payload is an in-toto statement in base64.
#[derive(Default, Deserialize)]
struct Envelope {
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
    sig: String,
}

/// The tags under which cosign 2 stores an image's signatures and attestations.
#[derive(Clone, Copy)]
enum CosignTag {
    Signatures,
    Attestations,
}

impl CosignTag {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Signatures => "sig",
            Self::Attestations => "att",
        }
    }
}

/// A payload about the image that one of the rule's keys has signed. `signer` is that key's
/// fingerprint.
enum Verified {
    Signature { signer: String },
    Attestation { signer: String, statement: Value },
}

/// Why a signature or an attestation doesn't count.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Rejection {
    #[error("isn't from a key of the rule")]
    UnknownKey,
    #[error("is for another image")]
    WrongImage,
}

/// A search of a registry for one image's signatures and attestations.
struct Search<'a> {
    registry: Registry,
    keys: Vec<Key>,
    digest: &'a str,
    needs_attestations: bool,
    /// The fingerprint of the key of the last valid signature.
    signer: Option<String>,
    /// The verified in-toto statements about the image.
    statements: Vec<Value>,
    log: Vec<String>,
    last_rejection: Option<Rejection>,
}

impl Search<'_> {
    /// Searches cosign 2's tags, and then the referrers, where Sigstore bundles are.
    async fn run(&mut self) -> Result<(), String> {
        for tag in [CosignTag::Signatures, CosignTag::Attestations] {
            self.search_tag(tag).await?;
            if self.can_stop_early() {
                return Ok(());
            }
        }
        self.search_referrers().await
    }

    /// One valid signature is enough, but attestations must all be read: the newest scan could be
    /// among the rest.
    fn can_stop_early(&self) -> bool {
        self.signer.is_some() && !self.needs_attestations
    }

    /// The image's digest in the form of a tag, which can't contain a colon.
    fn digest_tag(&self) -> String {
        self.digest.replace(':', "-")
    }

    async fn search_tag(&mut self, tag: CosignTag) -> Result<(), String> {
        let suffix = tag.suffix();
        let path = format!("manifests/{}.{suffix}", self.digest_tag());
        let manifest = self.registry.get(&path).await?;
        let layers = descriptors(manifest, "layers");
        self.log.push(format!("tag .{suffix}: {} found", layers.len()));

        // A missing or malformed blob counts as empty, so it's rejected without ending the search.
        for layer in layers.iter().rev().take(ITEMS_MAX) {
            let blob = self.registry.get_by_digest("blobs", layer).await?.unwrap_or_default();
            let result = match tag {
                CosignTag::Signatures => self.verify_simple_signing(layer, &blob),
                CosignTag::Attestations => {
                    let envelope: Envelope = serde_json::from_slice(&blob).unwrap_or_default();
                    self.verify_envelope(&envelope)
                }
            };
            self.record(result);
        }

        if layers.len() > ITEMS_MAX && !self.can_stop_early() {
            return Err(format!(
                "its tag .{suffix} has more than {ITEMS_MAX} layers: delete old ones"
            ));
        }
        Ok(())
    }

    async fn search_referrers(&mut self) -> Result<(), String> {
        let referrers = self.list_referrers().await?;

        // cosign 3.0.4 writes the wrong `artifactType` into the index, so it can't be filtered.
        for descriptor in referrers.iter().rev().take(ITEMS_MAX) {
            if let Some(bundle) = self.fetch_bundle(descriptor).await? {
                let result = self.verify_envelope(&bundle.envelope);
                self.record(result);
            }
        }

        if referrers.len() > ITEMS_MAX && !self.can_stop_early() {
            return Err(format!("it has more than {ITEMS_MAX} referrers: delete old ones"));
        }
        Ok(())
    }

    async fn list_referrers(&mut self) -> Result<Vec<Value>, String> {
        let mut location = "referrers";
        let mut index = self.registry.get(&format!("referrers/{}", self.digest)).await?;
        if index.is_none() {
            // A registry without the referrers API has the index under a tag (OCI's referrers tag
            // schema).
            location = "referrers tag";
            let path = format!("manifests/{}", self.digest_tag());
            index = self.registry.get(&path).await?;
        }

        let referrers = descriptors(index, "manifests");
        self.log.push(format!("{location}: {} found", referrers.len()));
        Ok(referrers)
    }

    /// `None` if the referrer has no bundle layer. A missing or malformed blob yields a bundle
    /// without signatures.
    async fn fetch_bundle(&mut self, referrer: &Value) -> Result<Option<Bundle>, String> {
        let manifest = self.registry.get_by_digest("manifests", referrer).await?;
        let manifest = parse_json(&manifest.unwrap_or_default());
        let layer =
            items(&manifest["layers"]).find(|layer| layer["mediaType"] == BUNDLE_MEDIA_TYPE);
        let Some(layer) = layer else { return Ok(None) };

        let blob = self.registry.get_by_digest("blobs", layer).await?.unwrap_or_default();
        let bundle: Bundle = serde_json::from_slice(&blob).unwrap_or_default();
        Ok(Some(bundle))
    }

    /// Verifies a payload in the Simple Signing format, whose signature is an annotation of its
    /// layer.
    fn verify_simple_signing(&self, layer: &Value, payload: &[u8]) -> Result<Verified, Rejection> {
        let annotation = &layer["annotations"]["dev.cosignproject.cosign/signature"];
        let signature = annotation.as_str().unwrap_or_default();
        let signer = self.find_signer(payload, signature).ok_or(Rejection::UnknownKey)?;

        let critical = &parse_json(payload)["critical"];
        if critical["type"] != "cosign container image signature"
            || critical["image"]["docker-manifest-digest"] != self.digest
        {
            return Err(Rejection::WrongImage);
        }
        Ok(Verified::Signature { signer })
    }

    fn verify_envelope(&self, envelope: &Envelope) -> Result<Verified, Rejection> {
        let payload = STANDARD.decode(&envelope.payload).unwrap_or_default();
        let message = pre_authentication_encoding(&payload);
        let mut signatures = envelope.signatures.iter().take(ENVELOPE_SIGNATURES_MAX);
        let signer = signatures
            .find_map(|signature| self.find_signer(&message, &signature.sig))
            .ok_or(Rejection::UnknownKey)?;

        let statement: Value = serde_json::from_slice(&payload).unwrap_or_default();
        let hex = self.digest.trim_start_matches("sha256:");
        if !items(&statement["subject"]).any(|subject| subject["digest"]["sha256"] == hex) {
            return Err(Rejection::WrongImage);
        }

        // Only the signed predicate type decides this, so that an attestation can never pass as a
        // signature.
        if statement["predicateType"] == SIGNATURE_PREDICATE {
            Ok(Verified::Signature { signer })
        } else {
            Ok(Verified::Attestation { signer, statement })
        }
    }

    /// The fingerprint of the key that made `signature`, which is in base64.
    fn find_signer(&self, message: &[u8], signature: &str) -> Option<String> {
        let signature = STANDARD.decode(signature).ok()?;
        let signer =
            self.keys.iter().find(|signer| signer.key.verify(message, &signature).is_ok())?;
        Some(signer.fingerprint.clone())
    }

    fn record(&mut self, result: Result<Verified, Rejection>) {
        match result {
            Ok(Verified::Signature { signer }) => {
                self.log.push(format!("  a signature by key {signer}"));
                self.signer = Some(signer);
            }
            Ok(Verified::Attestation { signer, statement }) => {
                let kind = string_excerpt(&statement["predicateType"]);
                self.log.push(format!("  an attestation by key {signer}: {kind}"));
                self.statements.push(statement);
            }
            Err(rejection) => {
                self.log.push(format!("  one {rejection}"));
                self.last_rejection = Some(rejection);
            }
        }
    }

    /// Checks what was found against the rule. Returns a summary, or the first violation.
    fn evaluate(&self, rule: &PolicyRule, now: WallTime) -> Result<String, String> {
        let Some(signer) = &self.signer else {
            return Err(self.explain_missing_signature());
        };

        let mut summary = format!("signed by key {signer}");
        for required in &rule.attestations {
            let clause = check_attestation(required, &self.statements, now)?;
            summary.push_str(&clause);
        }
        Ok(summary)
    }

    fn explain_missing_signature(&self) -> String {
        if !self.statements.is_empty() {
            "it has an attestation, but no signature: run `cosign sign`".to_owned()
        } else if let Some(rejection) = self.last_rejection {
            format!("it has a signature, but that {rejection}")
        } else {
            "it isn't signed".to_owned()
        }
    }
}

/// The bytes that DSSE signs (PAE). The payload type is fixed, so an envelope of any other type
/// fails verification.
fn pre_authentication_encoding(payload: &[u8]) -> Vec<u8> {
    const IN_TOTO: &str = "application/vnd.in-toto+json";
    let header = format!("DSSEv1 {} {IN_TOTO} {} ", IN_TOTO.len(), payload.len());
    [header.as_bytes(), payload].concat()
}

/// Checks one required attestation, and returns a clause for the summary.
fn check_attestation(
    required: &Attestation,
    statements: &[Value],
    now: WallTime,
) -> Result<String, String> {
    let matching: Vec<&Value> = statements
        .iter()
        .filter(|statement| statement["predicateType"] == required.predicate())
        .collect();
    if matching.is_empty() {
        return Err(format!("it has no {} attestation from a key of the rule", required.kind));
    }
    if required.predicate() != VULNERABILITY_REPORT {
        return Ok(format!(", with {}", required.kind));
    }

    let scans = matching.into_iter().filter_map(Scan::from_statement);
    let newest_scan =
        scans.max_by_key(|scan| scan.finished).ok_or("its scan has no metadata.scanFinishedOn")?;
    let scanned_at = newest_scan.wall_time();

    if let Some(max_age) = required.max_age
        && now.0.saturating_sub(scanned_at.0) > millis(max_age.0)
    {
        return Err(format!("its newest scan is from {scanned_at}, which is older than {max_age}"));
    }
    if let Some(threshold) = required.deny {
        newest_scan.check_findings(threshold)?;
    }
    Ok(format!(", scanned at {scanned_at}"))
}

/// The predicate of a vulnerability attestation.
struct Scan<'a> {
    finished: Timestamp,
    /// The scanner's `uri`, and its `result` in the scanner's own format.
    scanner: &'a Value,
}

impl<'a> Scan<'a> {
    fn from_statement(statement: &'a Value) -> Option<Self> {
        let predicate = &statement["predicate"];
        let finished = predicate["metadata"]["scanFinishedOn"].as_str()?.parse().ok()?;
        Some(Self { finished, scanner: &predicate["scanner"] })
    }

    fn wall_time(&self) -> WallTime {
        WallTime(u64::try_from(self.finished.as_millisecond()).unwrap_or_default())
    }

    /// Fails if a finding is at least as severe as `threshold`, or if the findings can't be read.
    fn check_findings(&self, threshold: Severity) -> Result<(), String> {
        let is_trivy = self.scanner["uri"].as_str().is_some_and(|uri| uri.contains("trivy"));
        let report = &self.scanner["result"];
        if !is_trivy || !report.is_object() {
            return Err(
                "its newest scan isn't Trivy's, so Warren can't read the findings".to_owned()
            );
        }

        let mut denied = items(&report["Results"])
            .flat_map(|target| items(&target["Vulnerabilities"]))
            .filter(|finding| severity_of(finding).is_some_and(|severity| severity >= threshold));
        let Some(first) = denied.next() else { return Ok(()) };

        let at = self.wall_time();
        let id = string_excerpt(&first["VulnerabilityID"]);
        let severity = string_excerpt(&first["Severity"]);
        Err(format!("its scan from {at} found {id} ({severity}) and {} more", denied.count()))
    }
}

fn severity_of(finding: &Value) -> Option<Severity> {
    let name = finding["Severity"].as_str()?.to_lowercase();
    serde_json::from_value(Value::String(name)).ok()
}

/// The descriptors that a manifest or an index lists under `key`. Empty if the document is missing
/// or malformed.
fn descriptors(document: Option<Vec<u8>>, key: &str) -> Vec<Value> {
    let document = parse_json(&document.unwrap_or_default());
    items(&document[key]).cloned().collect()
}

/// `null` if the bytes aren't JSON or exceed [`JSON_BYTES_MAX`].
fn parse_json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes.get(..JSON_BYTES_MAX).unwrap_or(bytes)).unwrap_or_default()
}

/// A JSON string, shortened and sanitized for a message.
fn string_excerpt(value: &Value) -> String {
    body_excerpt(value.as_str().unwrap_or_default().as_bytes())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests;
