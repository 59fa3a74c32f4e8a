//! Hooks: webhooks that a rollout notifies or asks for permission.

use super::FieldError;
use super::form::{As, is_unset, seconds};
use super::name::checked_text;
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The maximum number of hooks per service.
pub const HOOKS_MAX: usize = 16;
/// The maximum timeout for a hook's response. An external check that takes longer can send an
/// approval instead.
pub const HOOK_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The maximum length of a hook's key. It is the block size of SHA-256, because HMAC hashes longer
/// keys anyway.
pub const HOOK_KEY_BYTES_MAX: usize = 64;
/// What responses show instead of a hook's key. In a request, it stands for the current key.
pub const REDACTED: &str = "***";
/// The maximum length of a hook's URL.
pub(super) const HOOK_URL_BYTES_MAX: usize = 2048;

/// When a hook is called. The first four points are gates: the rollout waits for a 2xx response,
/// and any other response fails the step. The last two are only notifications.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum HookPoint {
    /// Before anything changes.
    PreRollout,
    /// At the gate of each step.
    PerStep,
    /// Before the new revision gets all traffic. Without an earlier step, as in a rolling update,
    /// that's at the start.
    PrePromote,
    /// After the new revision has had all traffic for the required time, before it is accepted.
    PostPromote,
    /// When a rollback starts.
    Rollback,
    /// On every change of a rollout.
    Event,
}

impl HookPoint {
    /// Whether a rollout waits for the response.
    #[must_use]
    pub const fn is_gate(self) -> bool {
        match self {
            Self::PreRollout | Self::PerStep | Self::PrePromote | Self::PostPromote => true,
            Self::Rollback | Self::Event => false,
        }
    }
}

/// The format of a hook's requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum HookFormat {
    /// A JSON document with all details. The default.
    #[default]
    Json,
    /// `{"text": …}`, which Slack and compatible tools show as a message.
    Slack,
}

/// The URL of a hook: `http://` or `https://`, without a user or a fragment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HookUrl(String);

impl HookUrl {
    /// Parses the URL of a hook.
    ///
    /// # Errors
    /// Describes what is wrong with the URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let refuse = |why: &str| Err(format!("{text:?} is not the address of a hook: {why}"));
        let Some(rest) = rest else {
            return refuse("write http://HOST/PATH or https://HOST/PATH");
        };
        if text.len() > HOOK_URL_BYTES_MAX {
            return Err(format!(
                "the address of the hook is longer than {HOOK_URL_BYTES_MAX} bytes"
            ));
        }

        let host = rest.split(['/', '?']).next().unwrap_or_default();
        if host.is_empty() {
            return refuse("it names no host");
        }
        if host.contains('@') {
            return refuse("remove the user and password, and give the hook a key instead");
        }

        if !text.bytes().all(|byte| byte.is_ascii_graphic()) || text.contains('#') {
            return refuse(
                "remove the fragment, and percent-encode spaces and non-ASCII characters",
            );
        }
        Ok(Self(text.to_owned()))
    }

    /// Replaces the path and query with [`REDACTED`], because they often contain a token.
    pub fn redact(&mut self) {
        let host = self.0.find("://").map_or(0, |scheme| scheme + 3);
        let path = self.0[host..].find(['/', '?']).map(|end| host + end);
        if let Some(path) = path.filter(|path| path + 1 < self.0.len()) {
            self.0.replace_range(path.., &format!("/{REDACTED}"));
        }
    }
}

checked_text!(HookUrl, String);

/// The key that signs a hook's requests. It is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HookKey(pub String);

impl fmt::Debug for HookKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HookKey(…)")
    }
}

/// A webhook of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Hook {
    /// When to call it. `pre_rollout`, `per_step`, `pre_promote` and `post_promote` are gates that
    /// need a 2xx response; `rollback` and `event` only notify.
    pub on: HookPoint,
    /// The URL to call.
    pub url: HookUrl,
    /// The timeout of one attempt. At most `10m`.
    #[serde(with = "As::<Span>", default = "seconds::<30>")]
    pub timeout: Duration,
    /// The format of the request body: `json` or `slack`.
    #[serde(default)]
    pub format: HookFormat,
    /// The key that signs the body with HMAC-SHA-256. It's shown as `***`, and writing `***` keeps
    /// the current key.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub key: Option<HookKey>,
}

impl Hook {
    /// The default timeout of one attempt.
    pub const TIMEOUT: Duration = Duration::from_secs(30);

    /// A hook with default settings.
    #[must_use]
    pub const fn new(on: HookPoint, url: HookUrl) -> Self {
        Self { on, url, timeout: Self::TIMEOUT, format: HookFormat::Json, key: None }
    }

    pub(super) fn check(&self) -> Result<(), FieldError> {
        if self.timeout.is_zero() || self.timeout > HOOK_TIMEOUT_MAX {
            let problem = format!("write more than 0 and at most {}s", HOOK_TIMEOUT_MAX.as_secs());
            return Err(FieldError::new("timeout", problem));
        }

        if let Some(HookKey(key)) = &self.key
            && !(1..=HOOK_KEY_BYTES_MAX).contains(&key.len())
        {
            let problem = format!("write 1 to {HOOK_KEY_BYTES_MAX} bytes");
            return Err(FieldError::new("key", problem));
        }

        if self.format == HookFormat::Slack && self.on.is_gate() {
            let problem = format!(
                "{} is a gate, which Slack can't approve: use `on: event` or `on: rollback`",
                self.on
            );
            return Err(FieldError::new("format", problem));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strum::IntoEnumIterator as _;

    #[test]
    fn invalid_urls_are_rejected_with_a_hint() {
        for (wrong, says) in [
            ("ftp://a", "http://HOST"),
            ("http:///x", "no host"),
            ("https://me:pw@a/x", "give the hook a key"),
            ("http://a/x y", "percent-encode"),
            ("http://a/#top", "percent-encode"),
        ] {
            let refused = HookUrl::parse(wrong).unwrap_err();
            assert!(refused.contains(says), "{wrong}: {refused}");
        }
        assert_eq!(HookUrl::parse("https://a:8/x?y=1").unwrap().as_str(), "https://a:8/x?y=1");
    }

    #[test]
    fn a_key_is_never_printed() {
        let mut hook = Hook::new(HookPoint::Event, HookUrl::parse("http://a").unwrap());
        hook.key = Some(HookKey("canary-value".to_owned()));
        assert!(!format!("{hook:?}").contains("canary-value"));
    }

    #[test]
    fn hook_points_round_trip() {
        for point in HookPoint::iter() {
            assert_eq!(point.to_string().parse(), Ok(point));
        }
    }
}
