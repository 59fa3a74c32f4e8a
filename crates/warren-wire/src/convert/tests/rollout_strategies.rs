//! Generated steps, rules and hooks for property tests.

use super::metric_strategies::analysis;
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use std::time::Duration;
use strum::IntoEnumIterator as _;
use warren_core::spec::{
    ApprovalRule, HOOK_TIMEOUT_MAX, Hook, HookFormat, HookKey, HookPoint, HookUrl, OnUpdate,
    ProfileName, Quantity, Ramp, RoleName, RuleSource, RuleValue, SPAN_MAX, Step, StepAnalysis,
    Sticky, TrafficRule, UpdateSettings, profile,
};
use warren_core::units::Weight;

pub(super) fn span_from(least: Duration) -> impl Strategy<Value = Duration> {
    let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap();
    (ms(least)..=ms(SPAN_MAX)).prop_map(Duration::from_millis)
}

pub(super) fn span() -> impl Strategy<Value = Duration> {
    prop_oneof![span_from(Duration::ZERO), (0..100_000_u64).prop_map(Duration::from_secs)]
        .prop_filter("a year", |span| *span <= SPAN_MAX)
}

/// `settings` with every field of a rollout set.
pub(super) fn with_rollout(
    settings: impl Strategy<Value = UpdateSettings>,
) -> impl Strategy<Value = UpdateSettings> {
    let on_update =
        prop_oneof![Just(OnUpdate::Replace), Just(OnUpdate::Queue), Just(OnUpdate::Reject)];
    let named = of(proptest::sample::select(&ProfileName::ALL[..]));
    let words = (named, on_update, of(rule()), hooks(), steps(), analysis());
    let split = (vec(match_rule(), 0..3), sticky(), 0..=100_u8);
    let spans = (of(span()), span(), span(), span());
    (settings, words, spans, split).prop_map(|(settings, words, spans, split)| {
        let (named, on_update, approve, hooks, steps, analysis) = words;
        let (match_rules, sticky, mirror) = split;
        let (monitor, standby, scale_down_delay, drain) = spans;
        let mut steps = steps;
        let check = analysis.metrics.checks.first();
        if let (Some(step), Some(check)) = (steps.first_mut(), check) {
            let limits = [(check.name.clone(), check.limits.clone())];
            step.analyze = StepAnalysis::With(limits.into());
        }
        let base = named.map(profile).unwrap_or_default();
        UpdateSettings {
            profile: named,
            on_update,
            approve,
            hooks,
            // A spec can replace what a profile names, but not remove it.
            steps: if steps.is_empty() { base.steps } else { steps },
            monitor: monitor.or(base.monitor),
            standby,
            scale_down_delay,
            drain,
            analysis,
            match_rules,
            sticky,
            mirror,
            ..settings
        }
    })
}

fn weight() -> impl Strategy<Value = Weight> {
    (0..=1000_u16).prop_map(|share| Weight::from_per_mille(share).unwrap())
}

fn rule() -> impl Strategy<Value = ApprovalRule> {
    let role = "[a-z][a-z-]{0,9}[a-z]".prop_map(|text| RoleName::parse(&text).unwrap());
    (vec(role, 0..3), 1..=u32::MAX).prop_map(|(roles, min)| ApprovalRule { roles, min })
}

fn match_rule() -> impl Strategy<Value = TrafficRule> {
    let source = ("[a-z-]{1,9}", any::<bool>()).prop_map(|(name, is_header)| {
        if is_header {
            RuleSource::header(&name).unwrap()
        } else {
            RuleSource::cookie(&name).unwrap()
        }
    });
    let value = "[a-z0-9]{1,9}[*]?|~[a-z]{1,9}[+]";
    let value = value.prop_map(|text| text.parse::<RuleValue>().unwrap());
    (source, value).prop_map(|(source, value)| TrafficRule { source, value })
}

fn sticky() -> impl Strategy<Value = Sticky> {
    let header = "header:[a-z-]{1,9}".prop_map(|text| text.parse::<Sticky>().unwrap());
    prop_oneof![Just(Sticky::Off), Just(Sticky::Cookie), Just(Sticky::Address), header]
}

fn url() -> impl Strategy<Value = HookUrl> {
    "https?://[a-z]{1,9}(:[1-9][0-9]{0,3})?(/[a-z0-9]{0,9}){0,2}"
        .prop_map(|text| HookUrl::parse(&text).unwrap())
}

/// Ascending steps: the weights are drawn first and then sorted.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let scale = prop_oneof![
        any::<u32>().prop_map(Quantity::Count),
        (0..=100_u8).prop_map(Quantity::Percent)
    ];
    let by = (100..=1000_u16).prop_map(|share| Weight::from_per_mille(share).unwrap());
    let gate = (any::<bool>(), of(rule()), of(url()));
    let step = (of(scale), span(), gate, of((by, span())), vec(match_rule(), 0..3));
    let kind = proptest::sample::select(&[true, true, false][..]);
    vec((weight(), kind, step), 0..6).prop_map(|mut drawn| {
        drawn.sort_by_key(|(weight, ..)| *weight);
        drawn.dedup_by_key(|(weight, ..)| *weight);
        let steps = drawn.into_iter().map(|(weight, has_weight, step)| {
            let (scale, hold, (analyze, approve, run), ramp, match_rules) = step;
            let ramp = ramp.map(|(by, every)| Ramp { to: weight, by, every });
            let weight = (has_weight && ramp.is_none()).then_some(weight);
            Step { weight, scale, hold, analyze: analyze.into(), approve, run, ramp, match_rules }
        });
        steps.collect()
    })
}

/// Hooks, each with its own URL.
fn hooks() -> impl Strategy<Value = Vec<Hook>> {
    let key = of("[a-z0-9]{1,64}".prop_map(HookKey));
    let timeout = span_from(Duration::from_millis(1)).prop_map(|span| span.min(HOOK_TIMEOUT_MAX));
    let hook =
        (proptest::sample::select(Vec::from_iter(HookPoint::iter())), timeout, any::<bool>(), key);
    vec(hook, 0..5).prop_map(|drawn| {
        let hooks = drawn.into_iter().enumerate().map(|(i, (on, timeout, slack, key))| {
            let url = HookUrl::parse(&format!("https://hook/{i}")).unwrap();
            let slack = slack && !on.is_gate();
            let format = if slack { HookFormat::Slack } else { HookFormat::Json };
            Hook { timeout, format, key, ..Hook::new(on, url) }
        });
        hooks.collect()
    })
}
