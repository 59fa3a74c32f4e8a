//! The types of names, each with its allowed characters.

use crate::id::Slot;
use crate::spec::RULE_BYTES_MAX;
use crate::split_mix::mix;
use serde::{Deserialize, Serialize};

/// The maximum length of an image name with its registry, but without tag and digest.
const REPOSITORY_BYTES_MAX: usize = 255;

/// The error for a text that is not a valid name of its kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {kind}: {rule}")]
pub struct InvalidName {
    /// The given text, truncated to 80 characters.
    pub text: String,
    kind: &'static str,
    rule: &'static str,
}

/// Implements parsing, display and serde for a validated string type. The type needs a `parse`
/// function.
macro_rules! checked_text {
    ($name:ident, $error:ty) => {
        impl $name {
            /// The text itself.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = $error;
            fn try_from(text: String) -> Result<Self, $error> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = $error;
            fn from_str(text: &str) -> Result<Self, $error> {
                Self::parse(text)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

pub(super) use checked_text;

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal, $rule:literal, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            #[doc = concat!("Reads ", $kind, ": ", $rule, ".")]
            ///
            /// # Errors
            /// The text and the rule that it breaks.
            pub fn parse(text: &str) -> Result<Self, InvalidName> {
                let check: fn(&str) -> bool = $check;
                if check(text) {
                    Ok(Self(text.to_owned()))
                } else {
                    let text = text.chars().take(80).collect();
                    Err(InvalidName { text, kind: $kind, rule: $rule })
                }
            }
        }

        checked_text!($name, InvalidName);
    };
}

name!(
    /// The name of a service, one DNS label. `node` is reserved for the names of nodes.
    ServiceName,
    "a service name",
    "1 to 63 of a-z, 0-9 and '-', from a letter to a letter or digit, and not 'node'",
    |text| is_dns_label(text) && text != "node"
);
name!(
    /// The name of an app. It has no `_`, so the prefix `APP_` of a secret or a network is
    /// unambiguous.
    AppName,
    "an app name",
    "1 to 30 of a-z, 0-9 and '-', from a letter to a letter or digit",
    |text| text.len() <= 30 && is_dns_label(text)
);
name!(
    /// The name of a network.
    NetworkName,
    "a network name",
    "1 to 63 of a-z, A-Z, 0-9, '_', '.' and '-', starting with a letter or digit",
    is_file_name
);
name!(
    /// Another name of a service in DNS. Unlike a hostname, it may have `_`, as the names of
    /// compose services do.
    Alias,
    "an alias",
    "labels of a-z, 0-9, '_' and '-' separated by dots, 253 characters at most",
    |text| {
        let is_label = |label: &str| is_host_label(&label.replace('_', "a"));
        text.len() <= 253 && text.split('.').all(is_label) && text != "localhost"
    }
);
name!(
    /// The name of a node, one or more DNS labels.
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String", into = "String")]
    HostName,
    "a hostname",
    "labels of a-z, 0-9 and '-' separated by dots, 253 characters at most",
    |text| text.len() <= 253 && text.split('.').all(is_host_label)
);
name!(
    /// What people call a cluster, such as `production`.
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String", into = "String")]
    ClusterName,
    "a cluster name",
    "1 to 63 of a-z, A-Z, 0-9, '_', '.' and '-', starting with a letter or digit",
    is_file_name
);
name!(
    /// The name of a port, as SRV queries use it.
    PortName,
    "a port name",
    "1 to 15 of a-z, 0-9 and '-', from a letter to a letter or digit",
    |text| text.len() <= 15 && is_dns_label(text)
);
name!(
    /// The name of a volume of the runtime.
    VolumeName,
    "a volume name",
    "1 to 63 of a-z, A-Z, 0-9, '_', '.' and '-', starting with a letter or digit, and without '.copy_'",
    is_volume_name
);
name!(
    /// The name of a secret or a config.
    FileName,
    "a name of a secret or a config",
    "1 to 63 of a-z, A-Z, 0-9, '_', '.' and '-', starting with a letter or digit",
    is_file_name
);
name!(
    /// The name of a role, as approval rules use it.
    RoleName,
    "a role",
    "1 to 63 of a-z, 0-9 and '-', from a letter to a letter or digit",
    is_dns_label
);
name!(
    /// The name of a notification channel.
    ChannelName,
    "a channel name",
    "1 to 63 of a-z, 0-9 and '-', from a letter to a letter or digit",
    is_dns_label
);
name!(
    /// The name of a metric, or of a template with metrics.
    MetricName,
    "a name of a metric",
    "1 to 63 of a-z, 0-9 and '_', starting with a letter",
    |text| {
        text.len() <= 63
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
    }
);
name!(
    /// The key of a label. Only Warren sets keys that start with `warren.`. The API refuses them
    /// from users.
    LabelKey,
    "a label key",
    "1 to 256 of a-z, A-Z, 0-9 and _.-/[]@:*+, starting with a letter or digit",
    |text| {
        (1..=256).contains(&text.len())
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-/[]@:*+".contains(&b))
    }
);
name!(
    /// The name of an HTTP header or a cookie: an RFC 9110 token.
    TokenName,
    "the name of a header or a cookie",
    "write it as in x-canary",
    |text| {
        let is_legal =
            |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        (1..=RULE_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_legal)
    }
);
name!(
    /// An image reference, or the absolute path of an executable.
    Image,
    "an image",
    "a reference with its name in lower case, as in registry.example/team/web:v2, or the absolute path of an executable",
    |text| {
        let legal = text.len() <= 1024 && text.bytes().all(|b| b.is_ascii_graphic());
        legal && if text.starts_with('/') { is_executable_path(text) } else { is_reference(text) }
    }
);

/// The name of the service whose routes point to the dashboard.
const DASHBOARD: &str = "warren-dashboard";

impl ServiceName {
    /// The service on whose routes nodes serve the dashboard. Users enter their access tokens
    /// there, so only administrators can change it, and no other service can have a route on its
    /// hostnames.
    #[must_use]
    pub fn dashboard() -> Self {
        Self(DASHBOARD.to_owned())
    }

    /// The default hostname of this service's task in `slot`, if it has data. Docker's is the
    /// container's ID, but RabbitMQ and others file their data under the hostname, and the slot's
    /// next container would start empty.
    #[must_use]
    pub fn default_hostname(&self, slot: Slot) -> String {
        // The number comes first, because no service can have such a name and hide the task from
        // its peers.
        let name = if slot.0 == 1 { self.to_string() } else { format!("{slot}-{self}") };
        format!("{name:.63}").trim_end_matches('-').to_owned()
    }

    /// Whether it is the service of the dashboard.
    #[must_use]
    pub fn is_dashboard(&self) -> bool {
        self.0 == DASHBOARD
    }
}

impl VolumeName {
    /// What the names of copies have in the container engine. No volume's name has it, so no task
    /// can mount a snapshot.
    pub const COPY_INFIX: &str = ".copy_";

    /// The name for a [normalized](super::normalize_path) path that `app` mounts, as in
    /// `shop_data-5f3a91c2`. Backups are stored under it, so it must never change.
    #[must_use]
    pub fn of_path(app: &AppName, path: &str) -> Self {
        const LABEL_CHARS_MAX: usize = 20;
        let file_name = path.rsplit('/').next().unwrap_or_default();
        let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || *letter == '-';
        let label: String = file_name
            .replace(['.', '_'], "-")
            .chars()
            .filter(is_plain)
            .take(LABEL_CHARS_MAX)
            .collect();

        let hash = path.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
        Self(format!("{app}_{}-{:08x}", label.trim_matches('-'), hash >> 32))
    }

    /// The name of the per-task volume for `slot`, as in `data-2`.
    #[must_use]
    pub fn of_slot(&self, slot: Slot) -> Self {
        // A run shares the volume of the first task.
        Self(format!("{self}-{}", slot.0.max(1)))
    }

    /// Whether [`of_slot`](Self::of_slot) gives this name for some slot of `base`.
    #[must_use]
    pub fn is_of_slot(&self, base: &Self) -> bool {
        let slot = self.0.strip_prefix(&base.0).and_then(|rest| rest.strip_prefix('-'));
        slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
    }
}

impl Image {
    /// Whether the process runtime might run this image, because it is a path or the plain hash of
    /// an executable or image.
    #[must_use]
    pub fn may_be_executable(&self) -> bool {
        self.0.starts_with('/') || self.0.starts_with("sha256:")
    }
}

fn is_executable_path(text: &str) -> bool {
    text.split('/').all(|part| part != "..")
}

/// Checks for `[REGISTRY/]NAME[/NAME…][:TAG][@DIGEST]` by the rules of OCI registries. Container
/// engines put references into URLs, so anything else must be rejected.
fn is_reference(text: &str) -> bool {
    let (name, digest) =
        text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
    let (name, tag) = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        Some(_) | None => (name, None),
    };
    let (registry, repository) = match name.split_once('/') {
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => {
            (Some(first), rest)
        }
        Some(_) | None => (None, name),
    };

    name.len() <= REPOSITORY_BYTES_MAX
        && registry.is_none_or(is_registry)
        && repository.split('/').all(is_repository_part)
        && tag.is_none_or(is_tag)
        && digest.is_none_or(is_digest)
}

/// Checks for a hostname or an IPv4 address, with or without a port.
fn is_registry(text: &str) -> bool {
    let (host, port) = text.split_once(':').map_or((text, None), |(host, p)| (host, Some(p)));
    host.to_ascii_lowercase().split('.').all(is_host_label)
        && port.is_none_or(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()))
}

/// Checks for lower-case letters and digits, with a dot, one or two underscores, or dashes between
/// them.
fn is_repository_part(part: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator =
        |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    part.starts_with(is_alphanumeric)
        && part.ends_with(is_alphanumeric)
        && part.split(is_alphanumeric).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    (1..=128).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|b| is_word(b) || matches!(b, b'.' | b'-'))
}

fn is_digest(text: &str) -> bool {
    [("sha256:", 64), ("sha512:", 128)].into_iter().any(|(algorithm, length)| {
        text.strip_prefix(algorithm).is_some_and(|digits| {
            digits.len() == length && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        })
    })
}

fn is_volume_name(text: &str) -> bool {
    is_file_name(text) && !text.contains(VolumeName::COPY_INFIX)
}

fn is_file_name(text: &str) -> bool {
    text.len() <= 63
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}

fn is_dns_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && is_host_label(text)
}

fn is_host_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && !text.starts_with('-')
        && !text.ends_with('-')
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}
