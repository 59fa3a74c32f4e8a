//! The webhooks of rollouts, for notifications and questions. The API accepts the key of a hook, but never returns it.

use super::{NOT_ZERO, each, given, optional, span, text};
use crate::v1;
use warren_core::spec::{FieldError, Hook, HookKey};
use warren_core::time::millis;

/// The placeholder for a key in answers. In a request, it stands for the existing key.
pub const HIDDEN_KEY: &str = "***";

/// Parses hooks. A hidden key stands for the key of the hook in `present` with the same point and address.
///
/// # Errors
/// The first invalid field, or a hidden key without an existing one.
pub fn parse_all(hooks: &v1::Hooks, present: &[Hook]) -> Result<Vec<Hook>, FieldError> {
    each("hooks", &hooks.hooks, |hook| parse(hook, present))
}

fn parse(hook: &v1::Hook, present: &[Hook]) -> Result<Hook, FieldError> {
    let mut parsed = Hook::new(text("on", &hook.on)?, text("url", &hook.url)?);
    parsed.timeout = span("timeout_ms", hook.timeout_ms, NOT_ZERO, Hook::TIMEOUT)?;
    parsed.format = optional("format", &hook.format)?.unwrap_or(parsed.format);
    parsed.key = match given(hook.key.clone()) {
        Some(key) if key == HIDDEN_KEY => {
            let same = |old: &&Hook| old.on == parsed.on && old.url == parsed.url;
            let key = present.iter().find(same).and_then(|old| old.key.clone());
            let missing = || {
                let problem = format!(
                    "{HIDDEN_KEY} keeps the existing key, but no {} hook with this address has one: write the key",
                    parsed.on
                );
                FieldError::new("key", problem)
            };
            Some(key.ok_or_else(missing)?)
        }
        key => key.map(HookKey),
    };
    Ok(parsed)
}

/// The hooks of an answer, each with a hidden key. Invalid ones are left out.
pub(super) fn hidden(hooks: &v1::Hooks) -> Vec<Hook> {
    let key = Some(HookKey(HIDDEN_KEY.to_owned()));
    let hook = |hook: &v1::Hook| {
        let plain = Hook::new(hook.on.parse().ok()?, hook.url.parse().ok()?);
        Some(Hook { key: key.clone(), ..plain })
    };
    hooks.hooks.iter().filter_map(hook).collect()
}

/// Converts `hooks` to messages with hidden keys. Parsing them again needs the same hooks in `present`.
#[must_use]
pub fn render_all(hooks: &[Hook]) -> v1::Hooks {
    let mut hooks = render_with_keys(hooks);
    let keys = hooks.hooks.iter_mut().map(|hook| &mut hook.key);
    keys.filter(|key| !key.is_empty()).for_each(|key| HIDDEN_KEY.clone_into(key));
    hooks
}

/// Converts `hooks` to messages for a request. Answers must use [`render_all`].
pub(super) fn render_with_keys(hooks: &[Hook]) -> v1::Hooks {
    let hooks = hooks.iter().map(|hook| v1::Hook {
        on: hook.on.to_string(),
        url: hook.url.to_string(),
        timeout_ms: Some(millis(hook.timeout)),
        format: hook.format.to_string(),
        key: hook.key.as_ref().map(|key| key.0.clone()).unwrap_or_default(),
    });
    v1::Hooks { hooks: hooks.collect() }
}

/// Removes everything from the addresses of hooks except the host, which everybody may read.
pub fn hide_paths(hooks: Option<&mut v1::Hooks>, steps: &mut [v1::Step]) {
    let hooks = hooks.into_iter().flat_map(|hooks| &mut hooks.hooks).map(|hook| &mut hook.url);
    for url in hooks.chain(steps.iter_mut().map(|step| &mut step.run)) {
        *url = without_path(url);
    }
}

pub(super) fn without_path(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    match rest.split_once(['/', '?']) {
        Some((host, path)) if !path.is_empty() => format!("{scheme}://{host}/{HIDDEN_KEY}"),
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_keeps_its_host_and_nothing_that_may_be_secret() {
        for (url, shown) in [
            ("https://hooks.example/services/T0/B0/token", "https://hooks.example/***"),
            ("https://hooks.example:8443?key=1", "https://hooks.example:8443/***"),
            ("http://[::1]:80/a", "http://[::1]:80/***"),
            ("http://ci.example/", "http://ci.example/"),
            ("http://ci.example", "http://ci.example"),
            ("", ""),
        ] {
            assert_eq!(without_path(url), shown);
        }
    }
}
