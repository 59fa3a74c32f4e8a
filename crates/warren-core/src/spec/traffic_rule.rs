//! Rules that route specific requests to the new version during a rollout, regardless of its
//! traffic weight.

use super::form::{Form, is_unset, keyed, or};
use crate::spec::{FieldError, MATCH_RULES_MAX, RULE_BYTES_MAX, TokenName};
use regex::bytes::{Regex, RegexBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The cookie by which Warren recognizes a user with [`Sticky::Cookie`].
pub const STICKY_COOKIE: &str = "warren_user";
/// The maximum size of a compiled regular expression. Patterns of [`RULE_BYTES_MAX`] need more only
/// if they have large repetitions.
const REGEX_BYTES_MAX: usize = 64 * 1024;

/// A match rule. Matching requests go to the new version, regardless of its traffic weight.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrafficRule {
    /// Where the value is in a request.
    pub source: RuleSource,
    /// The values that match.
    pub value: RuleValue,
}

/// Where a [`TrafficRule`] looks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RuleSource {
    /// A header, by its name in lower case.
    Header(String),
    /// A cookie, by its name.
    Cookie(String),
}

/// The values that a [`TrafficRule`] accepts. As text: `true`, `staff-*` or `~[a-f].*`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RuleValue {
    /// Exactly this value.
    Exact(String),
    /// Values with this prefix.
    Prefix(String),
    /// Values that this regular expression matches in full.
    Regex(String),
}

/// Whether a user stays with one version during a rollout, and how Warren recognizes users. As
/// text: `off`, `cookie`, `address` or `header:NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Sticky {
    /// Each request is routed independently.
    #[default]
    Off,
    /// By the cookie [`STICKY_COOKIE`], which Warren sets.
    Cookie,
    /// By the client's address.
    Address,
    /// By a header, by its name in lower case.
    Header(String),
}

impl RuleSource {
    /// A header. Its name is case-insensitive.
    ///
    /// # Errors
    /// The header name is invalid.
    pub fn header(name: &str) -> Result<Self, String> {
        token(name).map(|name| Self::Header(name.to_ascii_lowercase()))
    }

    /// A cookie.
    ///
    /// # Errors
    /// The cookie name is invalid.
    pub fn cookie(name: &str) -> Result<Self, String> {
        token(name).map(Self::Cookie)
    }
}

fn token(name: &str) -> Result<String, String> {
    TokenName::parse(name).map(String::from).map_err(|error| error.to_string())
}

// Match rules in a manifest. A single item is short for a list of one.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(transform = or::<Match>)]
pub(super) struct Matches(Vec<Match>);

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Match {
    /// Values by header name: an exact value, a prefix as in `staff-*`, or a regular expression as
    /// in `~(anna|ben)`. A request needs to match only one.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<TokenName, RuleValue>")]
    header: BTreeMap<String, RuleValue>,
    /// Values by cookie name, written like those of headers.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<TokenName, RuleValue>")]
    cookie: BTreeMap<String, RuleValue>,
}

impl Form for Matches {
    type Value = Vec<TrafficRule>;

    fn of(rules: &Vec<TrafficRule>) -> Self {
        let items = rules.iter().cloned().map(|TrafficRule { source, value }| match source {
            RuleSource::Header(name) => {
                Match { header: [(name, value)].into(), ..Match::default() }
            }
            RuleSource::Cookie(name) => {
                Match { cookie: [(name, value)].into(), ..Match::default() }
            }
        });
        Self(items.collect())
    }

    fn value(self) -> Vec<TrafficRule> {
        let mut rules = Vec::new();
        for Match { header, cookie } in self.0 {
            for (name, value) in header {
                let source = RuleSource::Header(name.to_ascii_lowercase());
                rules.push(TrafficRule { source, value });
            }
            for (name, value) in cookie {
                rules.push(TrafficRule { source: RuleSource::Cookie(name), value });
            }
        }
        rules
    }
}

impl FromStr for RuleValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_legal = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
        if text.is_empty() || text.len() > RULE_BYTES_MAX || !text.bytes().all(is_legal) {
            return Err(format!("write 1 to {RULE_BYTES_MAX} characters of ASCII"));
        }
        if let Some(pattern) = text.strip_prefix('~') {
            compile_pattern(pattern)?;
            return Ok(Self::Regex(pattern.to_owned()));
        }
        let prefix = text.strip_suffix('*').map(|prefix| Self::Prefix(prefix.to_owned()));
        Ok(prefix.unwrap_or_else(|| Self::Exact(text.to_owned())))
    }
}

impl fmt::Display for RuleValue {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(value) => write!(f, "{value}"),
            Self::Prefix(value) => write!(f, "{value}*"),
            Self::Regex(pattern) => write!(f, "~{pattern}"),
        }
    }
}

impl fmt::Display for TrafficRule {
    /// Formats it for display: `header x-canary=true`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            RuleSource::Header(name) => write!(f, "header {name}={}", self.value),
            RuleSource::Cookie(name) => write!(f, "cookie {name}={}", self.value),
        }
    }
}

impl FromStr for Sticky {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.split_once([':', ' '])) {
            ("off", _) => Ok(Self::Off),
            ("cookie", _) => Ok(Self::Cookie),
            ("address", _) => Ok(Self::Address),
            (_, Some(("header", name))) => Ok(Self::Header(token(name)?.to_ascii_lowercase())),
            (_, _) => {
                Err(format!("{text:?} is not valid: write off, cookie, address or header:NAME"))
            }
        }
    }
}

impl fmt::Display for Sticky {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::Cookie => f.write_str("cookie"),
            Self::Address => f.write_str("address"),
            Self::Header(name) => write!(f, "header:{name}"),
        }
    }
}

/// Compiles an anchored regular expression. Matching takes linear time, so a client can't cause
/// catastrophic backtracking.
///
/// # Errors
/// The pattern is not valid, or too large.
pub(crate) fn compile_pattern(pattern: &str) -> Result<Regex, String> {
    let build = |pattern: &str| {
        RegexBuilder::new(pattern).unicode(false).size_limit(REGEX_BYTES_MAX).build()
    };
    // It must also be valid alone. Otherwise, it could close the group around it.
    let regex = build(pattern).and_then(|_| build(&format!("^(?:{pattern})$")));
    regex.map_err(|error| {
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("{pattern:?} is not a regular expression: {why}")
    })
}

/// Checks the match rules of a service and its percentage of mirrored requests.
///
/// # Errors
/// There are too many rules, or the percentage is above 100.
pub(super) fn check(rules: &[TrafficRule], mirror: u8) -> Result<(), FieldError> {
    if rules.len() > MATCH_RULES_MAX {
        return Err(FieldError::new("match", format!("more than {MATCH_RULES_MAX} rules")));
    }
    if mirror > 100 {
        return Err(FieldError::new("mirror", "more than 100%"));
    }
    Ok(())
}
