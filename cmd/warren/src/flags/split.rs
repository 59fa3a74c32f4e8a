//! Flags that route specific requests to the new version during a rollout, regardless of its
//! traffic weight.

use super::set;
use clap::Args;
use warren_core::spec::{Percent, RuleSource, ServiceSpec, Sticky, TrafficRule, UpdateSettings};

/// Who gets the new version.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Requests to the new version")]
pub struct SplitFlags {
    /// During a rollout, route requests with this header to the new version (repeatable), as in
    /// x-canary=true
    ///
    /// This applies regardless of the traffic weight. VALUE may also be a prefix, as in `staff-*`,
    /// or a regular expression after a tilde, as in `~(anna|ben)`. New rules replace those for the
    /// same header.
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    match_header: Vec<TrafficRule>,
    /// During a rollout, route requests with this cookie to the new version (repeatable). VALUE is
    /// as in --match-header
    #[arg(long, value_name = "NAME=VALUE", value_parser = cookie)]
    match_cookie: Vec<TrafficRule>,
    /// Pin each user to one version during a rollout. Warren identifies users by a `cookie` that it
    /// sets, by `header:NAME`, or by their `address` [default: off]
    #[arg(long, value_name = "off|cookie|header:NAME|address")]
    sticky: Option<Sticky>,
    /// Percentage of GET and HEAD requests to mirror to the new version during a rollout; its
    /// responses are discarded [default: 0]
    #[arg(long, value_name = "PERCENT")]
    mirror: Option<Percent>,
}

fn header(text: &str) -> Result<TrafficRule, String> {
    rule(text, RuleSource::header)
}

fn cookie(text: &str) -> Result<TrafficRule, String> {
    rule(text, RuleSource::cookie)
}

fn rule(text: &str, source: fn(&str) -> Result<RuleSource, String>) -> Result<TrafficRule, String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} has no value: write NAME=VALUE, as in x-canary=true"))?;
    Ok(TrafficRule { source: source(name)?, value: value.parse()? })
}

impl SplitFlags {
    /// Applies the given flags to `settings`. All other settings stay.
    pub fn apply_to(&self, settings: &mut UpdateSettings) {
        let given = || self.match_header.iter().chain(&self.match_cookie);
        settings.match_rules.retain(|old| !given().any(|new| new.source == old.source));
        settings.match_rules.extend(given().cloned());
        set(&mut settings.sticky, self.sticky.clone());
        set(&mut settings.mirror, self.mirror.map(|percent| percent.0));
    }

    /// A note about the first of these flags if it has no effect, because no proxy sees the
    /// requests to the service.
    pub fn note(&self, spec: &ServiceSpec) -> Option<String> {
        if spec.is_proxied() {
            return None;
        }

        let given = [
            ("--match-header", !self.match_header.is_empty()),
            ("--match-cookie", !self.match_cookie.is_empty()),
            ("--sticky", self.sticky.as_ref().is_some_and(|sticky| *sticky != Sticky::Off)),
            ("--mirror", self.mirror.is_some_and(|percent| percent.0 > 0)),
        ];
        let (flag, _) = given.iter().find(|(_, is_given)| *is_given)?;
        Some(format!(
            "{flag} has no effect yet: Warren only sees requests that come through a route, a published port or a \
             virtual address. Add --route, --publish or --address virtual"
        ))
    }
}
