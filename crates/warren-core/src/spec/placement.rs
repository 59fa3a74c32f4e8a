//! Placement rules: the nodes on which tasks may run.

use super::form::is_unset;
use crate::spec::LabelKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The property of a node that a constraint checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Subject {
    /// `node.id`
    Id,
    /// `node.hostname`
    HostName,
    /// `node.role`: `manager` or `worker`
    Role,
    /// `node.platform`: as in `linux/amd64`
    Platform,
    /// `node.labels.KEY`: a label that an administrator set
    Label(LabelKey),
    /// `node.self.KEY`: a label that the node gives itself
    OwnLabel(LabelKey),
}

/// The comparison of a constraint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operator {
    /// `==`
    Equal(String),
    /// `!=`, which is also true if there is no value
    NotEqual(String),
    /// `in (a, b)`
    In(Vec<String>),
    /// `exists`
    Exists,
    /// `>`, comparing integers
    Greater(i64),
    /// `<`, comparing integers
    Less(i64),
}

impl Operator {
    /// Whether the condition holds for a value, or for a missing one.
    #[must_use]
    pub fn admits(&self, value: Option<&str>) -> bool {
        let number = || value.and_then(|text| text.parse::<i64>().ok());
        match self {
            Self::Equal(wanted) => value == Some(wanted),
            Self::NotEqual(unwanted) => value != Some(unwanted),
            Self::In(list) => value.is_some_and(|value| list.iter().any(|one| one == value)),
            Self::Exists => value.is_some(),
            Self::Greater(bound) => number().is_some_and(|number| number > *bound),
            Self::Less(bound) => number().is_some_and(|number| number < *bound),
        }
    }
}

/// A condition on nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Constraint {
    /// The property of the node.
    pub subject: Subject,
    /// The condition for its value.
    pub operator: Operator,
}

/// The error for a text that is not a valid constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a constraint ({why}): write it as in node.labels.disk==ssd, node.role!=manager, \
     'node.labels.zone in (a, b)', 'node.labels.gpu exists', 'node.labels.rank > 3'"
)]
pub struct InvalidConstraint {
    /// The text as given.
    pub text: String,
    why: &'static str,
}

impl std::str::FromStr for Constraint {
    type Err = InvalidConstraint;

    fn from_str(text: &str) -> Result<Self, InvalidConstraint> {
        let refuse = |why| InvalidConstraint { text: text.chars().take(120).collect(), why };
        let (subject, operator) = split(text).ok_or_else(|| refuse("no operator"))?;

        let subject = match subject.trim() {
            "node.id" => Subject::Id,
            "node.hostname" => Subject::HostName,
            "node.role" => Subject::Role,
            "node.platform" => Subject::Platform,
            other => {
                let key = |key| LabelKey::parse(key).map_err(|_| refuse("bad label key"));
                if let Some(label) = other.strip_prefix("node.labels.") {
                    Subject::Label(key(label)?)
                } else if let Some(label) = other.strip_prefix("node.self.") {
                    Subject::OwnLabel(key(label)?)
                } else {
                    return Err(refuse("unknown subject"));
                }
            }
        };

        let operator = operator.map_err(refuse)?;
        if subject == Subject::Role && !names_roles(&operator) {
            return Err(refuse("a role is manager or worker"));
        }
        Ok(Self { subject, operator })
    }
}

/// Whether a condition for the role only names roles that exist. No node would ever meet another
/// one.
fn names_roles(operator: &Operator) -> bool {
    let is_role = |value: &String| ["manager", "worker"].contains(&value.as_str());
    match operator {
        Operator::Equal(value) | Operator::NotEqual(value) => is_role(value),
        Operator::In(values) => values.iter().all(is_role),
        Operator::Exists => true,
        Operator::Greater(_) | Operator::Less(_) => false,
    }
}

type Parsed = Result<Operator, &'static str>;

fn split(text: &str) -> Option<(&str, Parsed)> {
    if let Some((subject, value)) = text.split_once("!=") {
        return Some((subject, value_of(value).map(Operator::NotEqual)));
    }
    if let Some((subject, value)) = text.split_once("==") {
        return Some((subject, value_of(value).map(Operator::Equal)));
    }
    if let Some((subject, list)) = text.split_once(" in ") {
        return Some((subject, list_of(list)));
    }
    if let Some(subject) = text.trim_end().strip_suffix(" exists") {
        return Some((subject, Ok(Operator::Exists)));
    }
    if let Some((subject, value)) = text.split_once('>') {
        return Some((subject, number_of(value).map(Operator::Greater)));
    }
    let (subject, value) = text.split_once('<')?;
    Some((subject, number_of(value).map(Operator::Less)))
}

fn value_of(text: &str) -> Result<String, &'static str> {
    let value = text.trim();
    if value.is_empty() || value.len() > 256 || value.contains(['=', '!']) {
        return Err("bad value");
    }
    Ok(value.to_owned())
}

fn number_of(text: &str) -> Result<i64, &'static str> {
    text.trim().parse().map_err(|_| "not a whole number")
}

fn list_of(text: &str) -> Parsed {
    let inner = text.trim().strip_prefix('(').and_then(|t| t.strip_suffix(')'));
    let values: Result<Vec<_>, _> =
        inner.ok_or("no list in parentheses")?.split(',').map(value_of).collect();
    values.map(Operator::In)
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => f.write_str("node.id"),
            Self::HostName => f.write_str("node.hostname"),
            Self::Role => f.write_str("node.role"),
            Self::Platform => f.write_str("node.platform"),
            Self::Label(key) => write!(f, "node.labels.{key}"),
            Self::OwnLabel(key) => write!(f, "node.self.{key}"),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = &self.subject;
        match &self.operator {
            Operator::Equal(value) => write!(f, "{subject}=={value}"),
            Operator::NotEqual(value) => write!(f, "{subject}!={value}"),
            Operator::In(values) => write!(f, "{subject} in ({})", values.join(", ")),
            Operator::Exists => write!(f, "{subject} exists"),
            Operator::Greater(value) => write!(f, "{subject} > {value}"),
            Operator::Less(value) => write!(f, "{subject} < {value}"),
        }
    }
}

/// The placement rules of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Placement {
    /// Conditions that a node must meet, such as `node.labels.disk==ssd`. At most 32.
    #[serde(skip_serializing_if = "is_unset")]
    pub constraints: Vec<Constraint>,
    /// Node labels over whose values tasks are spread evenly. The first label has priority.
    #[serde(skip_serializing_if = "is_unset")]
    pub spread: Vec<LabelKey>,
    /// The maximum number of tasks on one node.
    #[serde(skip_serializing_if = "is_unset")]
    pub max_per_node: Option<u32>,
}

impl Placement {
    pub(crate) fn is_unrestricted(&self) -> bool {
        *self == Self::default()
    }
}
