//! Decides who gets the new revision during a rollout, apart from its traffic weight: match rules
//! and sticky sessions.

use crate::id::RevisionNumber;
use crate::spec::{
    RuleSource, RuleValue, STICKY_COOKIE, ServiceName, Sticky, TrafficRule, compile_pattern,
};
use crate::traffic::{ServiceTraffic, SplitRules};
use regex::bytes::Regex;
use sha2::{Digest as _, Sha256};
use std::borrow::Cow;
use std::net::IpAddr;

/// The client of a request or a connection. Routes only look at it for affinity, and during a
/// rollout with rules.
#[derive(Clone, Copy)]
pub struct Caller<'c> {
    /// The address of the client.
    pub address: IpAddr,
    /// Returns all values of a header, by its name in lower case.
    pub headers: &'c dyn Fn(&str) -> Vec<&'c str>,
    /// A random number, which becomes the ID of the client if it needs a cookie. Absent if it
    /// cannot get one.
    pub new_id: Option<u64>,
}

impl Caller<'_> {
    /// The client of a connection without requests.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self { address, headers: &|_| Vec::new(), new_id: None }
    }

    /// The values of a cookie.
    pub(super) fn cookies<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s str> {
        (self.headers)("cookie").into_iter().flat_map(move |header| cookie_values(header, name))
    }
}

/// The values of all cookies with this name in one `Cookie` header (RFC 6265 §5.4), neither
/// unquoted nor decoded.
pub fn cookie_values<'a>(header: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    header.split(';').filter_map(move |pair| {
        let (key, value) = pair.trim().split_once('=')?;
        (key == name).then_some(value)
    })
}

/// The rules of a service, compiled for matching requests.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    /// The new revision.
    pub(super) new: RevisionNumber,
    /// The percentage of requests to mirror.
    pub(super) mirror: u64,
    matches: Vec<(RuleSource, Matcher)>,
    sticky: Sticky,
    /// The prefix of each user's hash: the service and the new revision, so that different users go
    /// first in each rollout.
    seed: Sha256,
    /// The new revision's weight, in thousandths.
    share: u64,
}

/// A matcher for a value.
#[derive(Clone, Debug)]
enum Matcher {
    Exact(String),
    Prefix(String),
    Regex(Regex),
}

impl Matcher {
    /// `None` for a pattern that is not valid. Specs do not contain such patterns.
    fn new(value: &RuleValue) -> Option<Self> {
        Some(match value {
            RuleValue::Exact(value) => Self::Exact(value.clone()),
            RuleValue::Prefix(value) => Self::Prefix(value.clone()),
            RuleValue::Regex(pattern) => Self::Regex(compile_pattern(pattern).ok()?),
        })
    }

    fn accepts(&self, value: &str) -> bool {
        match self {
            Self::Exact(wanted) => value == wanted,
            Self::Prefix(start) => value.starts_with(start),
            Self::Regex(regex) => regex.is_match(value.as_bytes()),
        }
    }
}

impl Rules {
    /// The rules of a service. `None` if there are none, as is the case outside of rollouts.
    pub(super) fn new(name: &ServiceName, service: &ServiceTraffic) -> Option<Self> {
        let new = service.incoming?;
        let split = service.split.as_ref()?;
        let SplitRules { match_rules, sticky, mirror } = &**split;
        let compile = |rule: &TrafficRule| Some((rule.source.clone(), Matcher::new(&rule.value)?));
        let seed = Sha256::new().chain_update(format!("{name} {new} "));
        Some(Self {
            new,
            mirror: (*mirror).into(),
            matches: match_rules.iter().filter_map(compile).collect(),
            sticky: sticky.clone(),
            seed,
            share: share(service, new),
        })
    }

    /// Whether a match rule sends the request to the new revision.
    pub(super) fn apply_to(&self, caller: &Caller<'_>) -> bool {
        self.matches.iter().any(|(source, matcher)| match source {
            RuleSource::Header(name) => {
                (caller.headers)(name).into_iter().any(|value| matcher.accepts(value))
            }
            RuleSource::Cookie(name) => caller.cookies(name).any(|value| matcher.accepts(value)),
        })
    }

    /// Whether a sticky user gets the new revision. As its weight grows, users only ever move to
    /// it. `None` for a client that is not recognized.
    pub(super) fn user_gets_new(&self, caller: &Caller<'_>) -> Option<bool> {
        let hash = self.seed.clone().chain_update(self.user(caller)?.as_bytes()).finalize();
        let number = hash.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte));
        Some(number % 1000 < self.share)
    }

    /// The key that identifies a sticky user.
    fn user<'c>(&self, caller: &'c Caller<'_>) -> Option<Cow<'c, str>> {
        match &self.sticky {
            Sticky::Off => None,
            Sticky::Cookie => match self.new_cookie(caller) {
                Some(new) => Some(Cow::Owned(new)),
                None => caller.cookies(STICKY_COOKIE).next().map(Cow::Borrowed),
            },
            Sticky::Header(name) => (caller.headers)(name).first().copied().map(Cow::Borrowed),
            Sticky::Address => Some(Cow::Owned(caller.address.to_canonical().to_string())),
        }
    }

    /// The ID for a client that has none. `None` if it has one, needs none, or cannot get one.
    pub(super) fn new_cookie(&self, caller: &Caller<'_>) -> Option<String> {
        if self.sticky != Sticky::Cookie {
            return None;
        }
        let id = caller.new_id?;
        caller.cookies(STICKY_COOKIE).next().is_none().then(|| format!("{id:016x}"))
    }
}

/// The new revision's weight in thousandths. Without a traffic split, it's its fraction of the
/// ready tasks. All nodes compute the same value, whichever tasks they can reach.
fn share(service: &ServiceTraffic, new: RevisionNumber) -> u64 {
    if !service.weights.is_empty() {
        let weight = service.weights.iter().find(|(revision, _)| *revision == new);
        return weight.map_or(0, |(_, weight)| weight.per_mille().into());
    }
    let ready = || service.endpoints.iter().filter(|endpoint| endpoint.ready);
    let new = ready().filter(|endpoint| endpoint.revision == new).count() as u64;
    new * 1000 / (ready().count() as u64).max(1)
}
