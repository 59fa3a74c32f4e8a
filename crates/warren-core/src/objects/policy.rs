//! The image policy: which images new revisions may run, and what their signatures have to show
//! (ADR-037).

use crate::objects::actor::Actor;
use crate::objects::registry::{full_name, full_name_of};
use crate::spec::{FieldError, Image, PinnedImage, Template};
use crate::time::WallTime;
use crate::units::Span;
use serde::{Deserialize, Serialize};

/// The maximum number of rules, and of the keys or attestations in one.
const RULES_MAX: usize = 64;
const PATTERN_BYTES_MAX: usize = 256;
/// cosign's names for predicate types.
const PREDICATES: [(&str, &str); 7] = [
    ("vuln", VULNERABILITY_REPORT),
    ("spdxjson", "https://spdx.dev/Document"),
    ("spdx", "https://spdx.dev/Document"),
    ("cyclonedx", "https://cyclonedx.org/bom"),
    ("slsaprovenance", "https://slsa.dev/provenance/v0.2"),
    ("slsaprovenance1", "https://slsa.dev/provenance/v1"),
    ("custom", "https://cosign.sigstore.dev/attestation/v1"),
];
/// The predicate type of a vulnerability scan.
pub const VULNERABILITY_REPORT: &str = "https://cosign.sigstore.dev/attestation/vuln/v1";

/// The policy, as its file has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImagePolicy {
    /// What happens to an image that no rule matches.
    pub default: Effect,
    /// Whether violations are only reported.
    #[serde(default)]
    pub warn: bool,
    /// The first rule that matches decides.
    #[serde(default)]
    pub rules: Vec<PolicyRule>,
}

/// Whether an image may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// It may.
    Allow,
    /// It may not.
    Deny,
}

/// What some images need.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PolicyRule {
    /// A glob over full names without tags. `*` stays within a path segment, and `**` doesn't.
    #[serde(rename = "match")]
    pub pattern: String,
    /// Whether they need nothing.
    pub allow: bool,
    /// Public keys in PEM, of which any one must have signed the image.
    pub keys: Vec<String>,
    /// Statements that one of these keys must have signed as well.
    pub attestations: Vec<Attestation>,
    /// Whether the registry speaks HTTP without TLS.
    pub plain_http: bool,
    /// The CA certificates of the registry in PEM, or empty for those of the manager's machine.
    pub ca: String,
}

/// A required in-toto attestation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attestation {
    /// One of cosign's names for a predicate type, or the type's URI.
    #[serde(rename = "type")]
    pub kind: String,
    /// For `vuln`: the maximum age of the newest scan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age: Option<Span>,
    /// For `vuln`: the lowest severity that the newest scan must not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deny: Option<Severity>,
}

/// The severity of a vulnerability, as Trivy rates it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Severity {
    Low,
    Medium,
    High,
    Critical,
}

/// The result of checking one image against the policy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verified {
    /// The [key](Subject::key) of the image.
    pub image: String,
    /// The generation of the policy.
    pub generation: u64,
    /// What was found, in words.
    pub summary: String,
    /// The administrator who let it pass without a check.
    pub exempted_by: Option<Actor>,
    /// Whether it failed: under a policy that only warns, or when it was checked again.
    pub is_warning: bool,
    /// When it was checked.
    pub at: WallTime,
}

/// A change of the policy, or of what has passed it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PolicyChange {
    /// Replaces or deletes the policy, and forgets all results.
    Set(Option<ImagePolicy>, Actor),
    /// Records a result, unless the policy has changed since.
    Record(Verified),
}

/// An image that is about to run.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Its name.
    pub image: &'a Image,
    /// What that resolved to, unless each node resolves it on its own.
    pub pinned: Option<&'a PinnedImage>,
}

impl<'a> Subject<'a> {
    /// The images of a template, including those of its `pre_start` steps.
    pub fn all(template: &'a Template) -> impl Iterator<Item = Self> {
        let steps = template.pre_start.iter().filter_map(|step| {
            Some(Self { image: step.image.as_ref()?, pinned: step.pinned.as_ref() })
        });
        let own = Self { image: &template.image, pinned: template.pinned.as_ref() };
        std::iter::once(own).chain(steps)
    }

    /// The digest in a registry that nodes will run, as in `sha256:…`.
    #[must_use]
    pub fn digest(self) -> Option<&'a str> {
        let reference = self.pinned.map_or(self.image.as_str(), |pinned| &pinned.0);
        let (_, digest) = reference.split_once('@')?;
        Some(digest)
    }

    /// Identifies it among the results: its full name and its digest, or else whatever nodes will
    /// run.
    #[must_use]
    pub fn key(self) -> String {
        let exact = self.digest().or_else(|| self.pinned.map(|pinned| pinned.0.as_str()));
        exact.map_or_else(
            || self.image.to_string(),
            |exact| format!("{}@{exact}", full_name(self.image)),
        )
    }
}

impl ImagePolicy {
    /// The rule whose signatures an image needs. `None` if it needs nothing.
    ///
    /// # Errors
    /// Why no signature could let it pass.
    pub fn required_rule(&self, subject: Subject<'_>) -> Result<Option<&PolicyRule>, String> {
        let name = full_name(subject.image);
        if subject.image.is_engine_name() || name.contains("/../") {
            return Err(
                "that name could mean any image on a node: write a repository and a tag".into()
            );
        }

        let matches = |rule: &&PolicyRule| glob(rule.full_pattern().as_bytes(), name.as_bytes());
        match self.rules.iter().find(matches) {
            None if self.default == Effect::Deny => {
                Err(format!("no rule matches {name}, and the default is deny"))
            }
            Some(rule) if !rule.allow && subject.digest().is_none() => Err(format!(
                "the rule {} needs a signature, and it isn't pinned to a digest in its registry: push it, and \
                 don't pass --skip-resolve",
                rule.pattern
            )),
            rule => Ok(rule.filter(|rule| !rule.allow)),
        }
    }

    /// Checks everything but the keys themselves.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn check(&self) -> Result<(), FieldError> {
        for (i, rule) in self.rules.iter().enumerate() {
            rule.check(i).map_err(|error| error.within(&format!("rules[{i}]")))?;
        }
        Ok(())
    }
}

impl Image {
    /// Whether an engine may read it as (a prefix of) an image's ID, or it's a tag that Warren
    /// gives to other images.
    #[must_use]
    pub fn is_engine_name(&self) -> bool {
        let name = self.as_str();
        name.starts_with("sha256:")
            || name.bytes().all(|byte| byte.is_ascii_hexdigit())
            || ["warren-pin/", "warren-pulled/"].iter().any(|own| name.contains(own))
    }
}

impl PolicyRule {
    /// A pattern without a registry means Docker Hub, as an image's name does.
    fn full_pattern(&self) -> String {
        let first = self.pattern.split('/').next().unwrap_or_default();
        if has_registry(first) { self.pattern.clone() } else { full_name_of(&self.pattern) }
    }

    /// Checks the rule that is at `index` in its policy.
    fn check(&self, index: usize) -> Result<(), FieldError> {
        let refuse = |key: &str, problem: &str| Err(FieldError::new(key, problem));

        if index >= RULES_MAX
            || self.keys.len() > RULES_MAX
            || self.attestations.len() > RULES_MAX
            || self.pattern.len() > PATTERN_BYTES_MAX
        {
            return refuse("", "is too large: write at most 64 rules, keys and attestations");
        }

        let (host, path) = self.pattern.split_once('/').unwrap_or((&self.pattern, ""));
        let is_bare_registry = path.is_empty() && host != "**" && has_registry(host);
        if is_bare_registry || path.contains([':', '@']) {
            return refuse(
                "match",
                "write a name without a tag, as in nginx or registry.example/acme/**",
            );
        }

        let is_consistent = if self.allow {
            self.keys.is_empty() && self.attestations.is_empty()
        } else {
            !self.keys.is_empty()
        };
        if !is_consistent {
            return refuse("", "write either `keys` or `allow: true`");
        }

        for attestation in &self.attestations {
            if !attestation.predicate().contains(':') {
                return refuse(
                    "attestations",
                    "write a type that `cosign attest --type` takes, or a URI",
                );
            }
            let has_scan_options = attestation.max_age.is_some() || attestation.deny.is_some();
            if has_scan_options && attestation.predicate() != VULNERABILITY_REPORT {
                return refuse("attestations", "only the type vuln has `max_age` and `deny`");
            }
        }
        Ok(())
    }
}

/// Whether the first segment of a pattern is a registry, may be one, or is the root of a path.
fn has_registry(first: &str) -> bool {
    first.contains(['.', ':', '*']) || ["localhost", ""].contains(&first)
}

impl Attestation {
    /// The URI of its predicate type.
    #[must_use]
    pub fn predicate(&self) -> &str {
        PREDICATES.iter().find(|(name, _)| *name == self.kind).map_or(&self.kind, |(_, uri)| uri)
    }
}

/// Matches by dynamic programming, because backtracking would take exponential time.
fn glob(mut pattern: &[u8], name: &[u8]) -> bool {
    // Whether the pattern so far matches each prefix of the name.
    let mut matches: Vec<bool> = (0..=name.len()).map(|length| length == 0).collect();
    while let [first, rest @ ..] = pattern {
        let is_globstar = pattern.starts_with(b"**");
        let before = matches.clone();

        matches[0] &= *first == b'*';
        for (i, byte) in name.iter().enumerate() {
            matches[i + 1] = match first {
                b'*' => before[i + 1] || (matches[i] && (is_globstar || *byte != b'/')),
                literal => before[i] && literal.eq_ignore_ascii_case(byte),
            };
        }

        pattern = if is_globstar { &rest[1..] } else { rest };
    }
    matches[name.len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::registry::DOCKER_HUB;

    #[test]
    fn rules_match_full_names_however_an_image_is_written() {
        for (pattern, image, pinned, passes) in [
            (&*format!("{DOCKER_HUB}/library/nginx"), "nginx:1", "", true),
            ("nginx", &*format!("index.{DOCKER_HUB}/library/nginx"), "", true),
            ("acme/**", "r.example/acme/web", "", false),
            ("nginx", "nginx-evil", "", false),
            ("r.example/acme/*", "R.example:443/acme/web:1", "", true),
            ("r.example/acme/*", "r.example/acme/labs/web", "", false),
            ("r.example/acme/**", "r.example/acme/labs/web", "", true),
            ("r.example/acme/**", "r.example/acme-old/web", "", false),
            ("r.example/**", "evil.example/r.example/web", "", false),
            ("*.example/**", "evil.test/r.example/web", "", false),
            ("/opt/**", "/opt/shop/web", "sha256:aa", true),
            ("/opt/**", "/opt/../bin/sh", "sha256:aa", false),
            ("library/*", "db:1", "sha256:aa", true),
            ("library/*", "db", "", false),
            ("**", "warren-pin/a:1", "", false),
            ("library/*", "sha256:db01", "", false),
        ] {
            let rule =
                PolicyRule { pattern: pattern.to_owned(), allow: true, ..PolicyRule::default() };
            let policy = ImagePolicy { default: Effect::Deny, warn: false, rules: vec![rule] };
            policy.check().unwrap();
            let pinned = PinnedImage::parse(pinned);
            let verdict = image.parse().ok().is_some_and(|image| {
                policy.required_rule(Subject { image: &image, pinned: pinned.as_ref() }).is_ok()
            });
            assert_eq!(verdict, passes, "{pattern} and {image}");
        }
    }

    #[test]
    fn a_pattern_that_could_never_match_is_refused() {
        for pattern in ["nginx:1", "r.example", "r.example/web:*", ""] {
            let rule =
                PolicyRule { pattern: pattern.to_owned(), allow: true, ..PolicyRule::default() };
            let policy = ImagePolicy { default: Effect::Allow, warn: false, rules: vec![rule] };
            assert_eq!(policy.check().unwrap_err().field, "rules[0].match", "{pattern}");
        }
    }
}
