//! Verifies cosign's signatures and attestations, in the format of its version 2 and in Sigstore bundles (ADR-037).
//! A payload is only parsed after its signature has been verified.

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
const SIGNATURE: &str = "https://sigstore.dev/cosign/sign/v1";
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";
/// The maximum number of manifests in an index, and of layers in a manifest.
const ITEMS_MAX: usize = 64;

/// A public key.
pub struct Key {
    key: UnparsedPublicKey<Vec<u8>>,
    /// The start of its SHA-256, for messages.
    name: String,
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
        Ok(Self { key, name: hex::encode(&Sha256::digest(&der)[..4]) })
    }
}

/// Why an image doesn't pass.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The registry didn't say, so a retry may help.
    CannotCheck(String),
    /// It lacks something, or has a finding.
    Violation(String),
}

/// Checks the image `name@digest` against a rule. `login` is a username and a password for its registry.
///
/// Returns what it has shown, and a line for each place that was searched and each signature that was found.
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
        signer: None,
        statements: Vec::new(),
        log: Vec::new(),
        rejected: None,
    };
    let searched = search.everywhere(!rule.attestations.is_empty()).await;
    let result = match (searched, &search.signer) {
        (Err(why), _) => Err(Failure::CannotCheck(why)),
        (Ok(()), None) => Err(Failure::Violation(match search.rejected {
            _ if !search.statements.is_empty() => {
                "it has an attestation, but no signature: run `cosign sign`".to_owned()
            }
            Some(why) => format!("it has a signature, but that {why}"),
            None => "it isn't signed".to_owned(),
        })),
        (Ok(()), Some(signer)) => {
            let shown =
                rule.attestations.iter().map(|needed| attested(needed, &search.statements, now));
            let shown = shown.collect::<Result<String, _>>().map_err(Failure::Violation);
            shown.map(|shown| format!("signed by key {signer}{shown}"))
        }
    };
    (result, search.log)
}

#[derive(Default, Deserialize)]
struct Bundle {
    #[serde(rename = "dsseEnvelope")]
    envelope: Envelope,
}

#[derive(Default, Deserialize)]
struct Envelope {
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
    sig: String,
}

struct Search<'a> {
    registry: Registry,
    keys: Vec<Key>,
    digest: &'a str,
    signer: Option<String>,
    /// The verified in-toto statements about the image.
    statements: Vec<Value>,
    log: Vec<String>,
    /// Why the last signature that didn't count didn't.
    rejected: Option<&'static str>,
}

impl Search<'_> {
    async fn everywhere(&mut self, needs_attestations: bool) -> Result<(), String> {
        let tag = self.digest.replace(':', "-");
        for suffix in ["sig", "att"] {
            let manifest = self.registry.get(&format!("manifests/{tag}.{suffix}")).await?;
            let layers = self.list(&format!("tag .{suffix}"), manifest, "layers");
            for layer in layers.iter().rev().take(ITEMS_MAX) {
                let blob = self.registry.get_exact("blobs", layer).await?.unwrap_or_default();
                let found = match suffix {
                    "sig" => self.simple_signature(layer, &blob),
                    _ => self.envelope(&serde_json::from_slice(&blob).unwrap_or_default()),
                };
                self.note(found);
            }
            if self.signer.is_some() && !needs_attestations {
                return Ok(());
            } else if layers.len() > ITEMS_MAX {
                return Err(format!(
                    "its tag .{suffix} has more than {ITEMS_MAX} layers: delete old ones"
                ));
            }
        }
        let mut index =
            ("referrers", self.registry.get(&format!("referrers/{}", self.digest)).await?);
        if index.1.is_none() {
            index = ("referrers tag", self.registry.get(&format!("manifests/{tag}")).await?);
        }
        // cosign 3.0.4 writes the wrong `artifactType` into the index, so it can't be filtered.
        let manifests = self.list(index.0, index.1, "manifests");
        for descriptor in manifests.iter().rev().take(ITEMS_MAX) {
            let manifest =
                json(&self.registry.get_exact("manifests", descriptor).await?.unwrap_or_default());
            if let Some(layer) = items(&manifest["layers"]).find(|it| it["mediaType"] == BUNDLE) {
                let bundle = self.registry.get_exact("blobs", layer).await?.unwrap_or_default();
                let bundle: Bundle = serde_json::from_slice(&bundle).unwrap_or_default();
                let found = self.envelope(&bundle.envelope);
                self.note(found);
            }
        }
        // The newest scan could be among the rest.
        if manifests.len() > ITEMS_MAX && (needs_attestations || self.signer.is_none()) {
            return Err(format!("it has more than {ITEMS_MAX} referrers: delete old ones"));
        }
        Ok(())
    }

    fn list(&mut self, place: &str, document: Option<Vec<u8>>, key: &str) -> Vec<Value> {
        let found: Vec<_> = items(&json(&document.unwrap_or_default())[key]).cloned().collect();
        self.log.push(format!("{place}: {} found", found.len()));
        found
    }

    fn note(&mut self, found: Result<String, &'static str>) {
        self.rejected = found.as_ref().err().copied().or(self.rejected);
        self.log.push(found.map_or_else(|why| format!("  one {why}"), |what| format!("  {what}")));
    }

    fn signed_by(&self, message: &[u8], signature: &str) -> Option<String> {
        let signature = STANDARD.decode(signature).ok()?;
        self.keys
            .iter()
            .find(|it| it.key.verify(message, &signature).is_ok())
            .map(|it| it.name.clone())
    }

    fn simple_signature(&mut self, layer: &Value, payload: &[u8]) -> Result<String, &'static str> {
        let signature = &layer["annotations"]["dev.cosignproject.cosign/signature"];
        let signer =
            self.signed_by(payload, signature.as_str().unwrap_or_default()).ok_or(OTHER_KEY)?;
        let critical = &json(payload)["critical"];
        if critical["type"] != "cosign container image signature"
            || critical["image"]["docker-manifest-digest"] != self.digest
        {
            return Err(OTHER_IMAGE);
        }
        Ok(format!("a signature by key {}", self.signer.insert(signer)))
    }

    /// Verifies a DSSE envelope. Only its signed predicate type says whether it's a signature: an attestation never is.
    fn envelope(&mut self, envelope: &Envelope) -> Result<String, &'static str> {
        const IN_TOTO: &str = "application/vnd.in-toto+json";
        let payload = STANDARD.decode(&envelope.payload).unwrap_or_default();
        let header = format!("DSSEv1 {} {IN_TOTO} {} ", IN_TOTO.len(), payload.len());
        let message = [header.as_bytes(), &payload].concat();
        // Each attempt hashes the whole payload, and cosign writes only one signature.
        let signer =
            envelope.signatures.iter().take(2).find_map(|it| self.signed_by(&message, &it.sig));
        let signer = signer.ok_or(OTHER_KEY)?;
        let statement: Value = serde_json::from_slice(&payload).unwrap_or_default();
        let hex = self.digest.trim_start_matches("sha256:");
        if !items(&statement["subject"]).any(|subject| subject["digest"]["sha256"] == hex) {
            return Err(OTHER_IMAGE);
        }
        if statement["predicateType"] == SIGNATURE {
            return Ok(format!("a signature by key {}", self.signer.insert(signer)));
        }
        let kind = body_excerpt(statement["predicateType"].as_str().unwrap_or_default().as_bytes());
        self.statements.push(statement);
        Ok(format!("an attestation by key {signer}: {kind}"))
    }
}

const OTHER_KEY: &str = "isn't from a key of the rule";
const OTHER_IMAGE: &str = "is for another image";

/// Checks one required attestation, and returns a clause about it.
fn attested(needed: &Attestation, statements: &[Value], now: WallTime) -> Result<String, String> {
    let mut found =
        statements.iter().filter(|it| it["predicateType"] == needed.predicate()).peekable();
    if found.peek().is_none() {
        return Err(format!("it has no {} attestation from a key of the rule", needed.kind));
    } else if needed.predicate() != VULNERABILITY_REPORT {
        return Ok(format!(", with {}", needed.kind));
    }
    let time = |it: &Value| it["metadata"]["scanFinishedOn"].as_str()?.parse::<Timestamp>().ok();
    let scans = found.filter_map(|it| Some((time(&it["predicate"])?, &it["predicate"]["scanner"])));
    let (at, scanner) =
        scans.max_by_key(|(at, _)| *at).ok_or("its scan has no metadata.scanFinishedOn")?;
    let at = WallTime(u64::try_from(at.as_millisecond()).unwrap_or_default());
    if let Some(max_age) = needed.max_age.filter(|it| now.0.saturating_sub(at.0) > millis(it.0)) {
        return Err(format!("its newest scan is from {at}, which is older than {max_age}"));
    }
    if let Some(lowest) = needed.deny {
        if !scanner["uri"].as_str().is_some_and(|uri| uri.contains("trivy"))
            || !scanner["result"].is_object()
        {
            return Err(
                "its newest scan isn't Trivy's, so Warren can't read the findings".to_owned()
            );
        }
        let severity = |it: &Value| {
            serde_json::from_value::<Severity>(it["Severity"].as_str()?.to_lowercase().into()).ok()
        };
        let findings =
            items(&scanner["result"]["Results"]).flat_map(|it| items(&it["Vulnerabilities"]));
        let mut denied = findings.filter(|it| severity(it).is_some_and(|it| it >= lowest));
        if let Some(first) = denied.next() {
            let [id, severity] = ["VulnerabilityID", "Severity"]
                .map(|key| body_excerpt(first[key].as_str().unwrap_or_default().as_bytes()));
            return Err(format!(
                "its scan from {at} found {id} ({severity}) and {} more",
                denied.count()
            ));
        }
    }
    Ok(format!(", scanned at {at}"))
}

/// `null` if the bytes aren't JSON or exceed 1 MiB, because a `Value` can be a hundred times as large as its text.
fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes.get(..1 << 20).unwrap_or(bytes)).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests;
