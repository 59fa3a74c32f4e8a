//! Hazards: what a change may do to data or to the gates of rollouts, and a user's consent to that
//! (ADR-054).
//!
//! [`State::apply`](crate::State::apply) refuses a command with a hazard unless the command accepts
//! it, so every client gets the same protection.

use crate::spec::{AppName, Image, MountKind, ServiceName};
use crate::variants::unknown_variant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use strum::{Display, EnumString, VariantNames};

/// The maximum number of entries in a [`Consent`]: enough for every hazard of the largest app.
pub const ACCEPTED_MAX: usize = 400;
/// The maximum length of a subject, which is that of a DNS name.
const SUBJECT_BYTES_MAX: usize = 253;
/// How many hazards an error describes. The rest wouldn't fit into the headers of a gRPC response.
pub const DESCRIBED_MAX: usize = 4;

/// Something that a change would do, which may damage or hide data or take a gate away. Only a user
/// can judge it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Hazard {
    /// Tasks stop while a new image may be converting data.
    InterruptsMigration {
        /// The service whose tasks stop.
        service: ServiceName,
        /// The one that may be migrating: the same, or one that may use it as its database.
        migrating: ServiceName,
    },
    /// A service no longer finds its data where it was. After a typo in a volume's name, a database
    /// starts empty and passes every check.
    LeavesData {
        /// The service.
        service: ServiceName,
        /// Where the data is.
        source: MountKind,
        /// The path in the container.
        target: String,
        /// What is mounted there instead, if anything.
        replacement: Option<MountKind>,
    },
    /// A service begins to write to a directory that something outside its app writes to. Two
    /// databases on the same files corrupt them, because the lock file of each has a PID that means
    /// nothing in the other's container.
    SharesData {
        /// The service.
        service: ServiceName,
        /// The path on the node.
        path: String,
        /// The other writer, in words.
        other: String,
    },
    /// An image starts on data that one of its successors may have converted.
    OlderImage {
        /// The service.
        service: ServiceName,
        /// The image that would start.
        image: Image,
        /// The successor.
        newer: Image,
    },
    /// A release replaces an app with another project that happens to have the same name, and gives
    /// that its data.
    ReplacesApp {
        /// The app.
        app: AppName,
        /// The Git remote that it has been deployed from.
        old: String,
        /// That of this release.
        new: String,
    },
    /// A drain stops a service that can't take what it needs to another node.
    StopsService {
        /// The service.
        service: ServiceName,
        /// The hostname of the drained node.
        node: String,
        /// Its data there. Absent if it's only its app that's tied to the node.
        data: Option<MountKind>,
    },
    /// A node leaves the cluster with snapshots or other copies of volumes.
    LosesCopies {
        /// Its hostname.
        node: String,
        /// The number of copies.
        count: usize,
    },
    /// A release creates empty volumes, although a node that doesn't respond may have data under
    /// their names.
    UncheckedNode {
        /// Its hostname.
        node: String,
    },
    /// A service's rollouts lose approvals, hooks or metrics.
    DropsGate {
        /// The service.
        service: ServiceName,
        /// The gates, in words.
        gates: Vec<String>,
    },
    /// A rollout continues although it hasn't passed the check that has paused it. All other checks
    /// still apply.
    SkipsCheck {
        /// The service.
        service: ServiceName,
        /// The check, in words.
        check: String,
        /// What it has found.
        finding: String,
    },
}

/// The name by which users accept a [`Hazard`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum HazardKind {
    /// See [`Hazard::InterruptsMigration`].
    InterruptsMigration,
    /// See [`Hazard::LeavesData`].
    LeavesData,
    /// See [`Hazard::SharesData`].
    SharesData,
    /// See [`Hazard::OlderImage`].
    OlderImage,
    /// See [`Hazard::ReplacesApp`].
    ReplacesApp,
    /// See [`Hazard::StopsService`].
    StopsService,
    /// See [`Hazard::LosesCopies`].
    LosesCopies,
    /// See [`Hazard::UncheckedNode`].
    UncheckedNode,
    /// See [`Hazard::DropsGate`].
    DropsGate,
    /// See [`Hazard::SkipsCheck`].
    SkipsCheck,
    /// The rollout goes on during the freezes that hold it now. Without this it just waits, so no
    /// [`Hazard`] matches.
    IgnoresFreeze,
}

/// The name by which a user accepts hazards: `older-image`, or `older-image:db` for only one
/// service or node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HazardName {
    /// The kind.
    pub kind: HazardKind,
    /// The name of the service or node. Absent for all that the command affects.
    pub subject: Option<String>,
}

/// The hazards that the author of a command accepts. By default, none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Consent(BTreeSet<HazardName>);

impl Hazard {
    /// Its kind.
    #[must_use]
    pub const fn kind(&self) -> HazardKind {
        match self {
            Self::InterruptsMigration { .. } => HazardKind::InterruptsMigration,
            Self::LeavesData { .. } => HazardKind::LeavesData,
            Self::SharesData { .. } => HazardKind::SharesData,
            Self::OlderImage { .. } => HazardKind::OlderImage,
            Self::ReplacesApp { .. } => HazardKind::ReplacesApp,
            Self::StopsService { .. } => HazardKind::StopsService,
            Self::LosesCopies { .. } => HazardKind::LosesCopies,
            Self::UncheckedNode { .. } => HazardKind::UncheckedNode,
            Self::DropsGate { .. } => HazardKind::DropsGate,
            Self::SkipsCheck { .. } => HazardKind::SkipsCheck,
        }
    }

    /// The name of the service, app or node that it's about.
    #[must_use]
    pub fn subject(&self) -> &str {
        match self {
            Self::InterruptsMigration { service, .. }
            | Self::LeavesData { service, .. }
            | Self::SharesData { service, .. }
            | Self::OlderImage { service, .. }
            | Self::StopsService { service, .. }
            | Self::DropsGate { service, .. }
            | Self::SkipsCheck { service, .. } => service.as_str(),
            Self::ReplacesApp { app, .. } => app.as_str(),
            Self::LosesCopies { node, .. } | Self::UncheckedNode { node } => node,
        }
    }

    /// The name by which a user accepts just this one.
    #[must_use]
    pub fn name(&self) -> HazardName {
        HazardName { kind: self.kind(), subject: Some(self.subject().to_owned()) }
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InterruptsMigration { service, migrating } if service == migrating => write!(
                f,
                "{service} is still starting, and may be migrating its data. Stopping it now could leave the data \
                 half converted"
            ),
            Self::InterruptsMigration { service, migrating } => write!(
                f,
                "{migrating} is still starting, and may be migrating data in {service}. Stopping {service} now \
                 could leave the data half converted"
            ),
            Self::LeavesData { service, source, target, replacement } => {
                write!(
                    f,
                    "{service} would start without its data: {target} is {source} now, and "
                )?;
                match replacement {
                    Some(replacement) => write!(f, "would be {replacement}"),
                    None => f.write_str("wouldn't have it any longer"),
                }
            }
            Self::SharesData { service, path, other } => write!(
                f,
                "{service} would write to the host's {path}, which {other} writes to as well. Two databases on the \
                 same files corrupt them"
            ),
            Self::OlderImage { service, image, newer } if image == newer => write!(
                f,
                "{service} would run an older build of {image}, which may not be able to read the data that the \
                 newer one has written"
            ),
            Self::OlderImage { service, image, newer } => write!(
                f,
                "{service} would run the older image {image}, which may not be able to read the data that {newer} \
                 has written"
            ),
            Self::ReplacesApp { app, old, new } => write!(
                f,
                "{app} was deployed from {old}, and this project is from {new}. It would replace that app, and get its \
                 data. If they're two apps, give this one a `name:` in its compose file"
            ),
            Self::StopsService { service, node, data: Some(data @ MountKind::Bind(_)) } => {
                write!(f, "{service} would stop on {node}, the only node with its data in {data}")
            }
            Self::StopsService { service, node, data: Some(data) } => write!(
                f,
                "{service} would be down until {node} is activated again, because {data} is there. `warren node \
                 drain {node} --move-volumes` moves it first"
            ),
            Self::StopsService { service, node, data: None } => {
                write!(f, "{service} can't run anywhere else, because its app is tied to {node}")
            }
            Self::LosesCopies { node, count } => {
                let copies = if *count == 1 { "copy of a volume" } else { "copies of volumes" };
                write!(f, "{node} has {count} {copies}, which Warren could no longer restore")
            }
            Self::UncheckedNode { node } => write!(
                f,
                "{node} didn't say whether it already has data for the new volumes, which would start empty"
            ),
            Self::SkipsCheck { service, check, finding } => {
                write!(f, "the rollout of {service} would continue in spite of {check} ({finding})")
            }
            Self::DropsGate { service, gates } => {
                write!(f, "rollouts of {service} would no longer wait for {}", gates.join(", "))
            }
        }
    }
}

impl HazardKind {
    /// The names of all kinds.
    #[must_use]
    pub const fn names() -> &'static [&'static str] {
        Self::VARIANTS
    }
}

impl FromStr for HazardName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((kind, subject)) = text.split_once(':') else {
            return Ok(Self { kind: text.parse()?, subject: None });
        };

        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_name =
            (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && subject.bytes().all(is_name_byte);
        if !is_name {
            return Err("write the name of a service or a node after the colon".to_owned());
        }
        Ok(Self { kind: kind.parse()?, subject: Some(subject.to_owned()) })
    }
}

impl fmt::Display for HazardName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Some(subject) => write!(f, "{}:{subject}", self.kind),
            None => self.kind.fmt(f),
        }
    }
}

impl Consent {
    /// The consent to exactly these hazards.
    #[must_use]
    pub fn to(hazards: &[Hazard]) -> Self {
        hazards.iter().map(Hazard::name).collect()
    }

    /// Whether it accepts nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it accepts this kind of hazard for the service or node named `subject`.
    #[must_use]
    pub fn covers(&self, kind: HazardKind, subject: &str) -> bool {
        self.0.iter().any(|accepted| {
            accepted.kind == kind && accepted.subject.as_ref().is_none_or(|name| name == subject)
        })
    }

    /// The kinds of hazards that it accepts, for any subject. A kind may occur several times.
    pub fn kinds(&self) -> impl Iterator<Item = HazardKind> {
        self.0.iter().map(|accepted| accepted.kind)
    }

    /// Whether it accepts this hazard.
    #[must_use]
    pub fn accepts(&self, hazard: &Hazard) -> bool {
        self.covers(hazard.kind(), hazard.subject())
    }

    /// Drops the entries for single services or nodes whose names aren't wanted.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.0.retain(|entry| entry.subject.as_deref().is_none_or(&is_wanted));
    }

    /// Also accepts what `other` does.
    pub fn merge(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }
}

impl FromIterator<HazardName> for Consent {
    fn from_iter<I: IntoIterator<Item = HazardName>>(accepted: I) -> Self {
        Self(accepted.into_iter().collect())
    }
}

/// The form that `--accept` takes.
impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&names.join(","))
    }
}

/// Describes the first [`DESCRIBED_MAX`] hazards, one on each line.
pub(crate) fn describe(hazards: &[Hazard]) -> String {
    let mut lines: Vec<_> = hazards.iter().take(DESCRIBED_MAX).map(ToString::to_string).collect();
    if hazards.len() > DESCRIBED_MAX {
        lines.push(format!("and {} more hazards", hazards.len() - DESCRIBED_MAX));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consent(text: &str) -> Consent {
        text.split(',').map(|name| name.parse().unwrap()).collect()
    }

    #[test]
    fn consent_only_covers_its_kinds_and_subjects() {
        let hazard = Hazard::UncheckedNode { node: "m1".to_owned() };
        for accepting in ["unchecked-node", "unchecked-node:m1", "older-image,unchecked-node:m1"] {
            assert!(consent(accepting).accepts(&hazard), "{accepting}");
        }
        for other in ["unchecked-node:m2", "unchecked-node:m", "loses-copies:m1", "older-image"] {
            assert!(!consent(other).accepts(&hazard), "{other}");
        }
        assert!(!Consent::default().accepts(&hazard));
    }

    #[test]
    fn there_is_no_wildcard() {
        for text in ["", "all", "*", "yes", "older-image:", "older-image:*", ":db"] {
            assert!(text.parse::<HazardName>().is_err(), "{text}");
        }
    }
}
