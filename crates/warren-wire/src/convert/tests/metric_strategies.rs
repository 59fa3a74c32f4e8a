//! Generated metrics for property tests.

use proptest::collection::{btree_map, vec};
use proptest::option::of;
use proptest::prelude::{Strategy, any};
use proptest::sample::select;
use std::time::Duration;
use strum::IntoEnumIterator as _;
use warren_core::spec::{
    Amount, Analysis, AnalysisSettings, Baseline, Bound, Condition, Confidence, FailureAction,
    Limits, Measuring, MeasuringChanges, MetricCheck, MetricLimits, MetricName, MetricSettings,
    MetricSource, RollbackTrigger, TemplateUse, TriggerAction,
};

/// The units of thresholds for metrics that Warren does not know, and for fractions, as patterns.
const ANY_UNIT: &str = "-?[0-9]{1,3}([.][1-9])?(%|ms|s)?";
const PERCENT: &str = "-?[0-9]{1,3}([.][1-9])?%";

/// Sources with a query for each, and with the thresholds that it can have.
const SOURCES: [(&str, &str, &str); 6] = [
    ("container", "memory", PERCENT),
    ("gpu", "gpu_use", PERCENT),
    ("scrape=9100/metrics", "max(queue_depth)", ANY_UNIT),
    ("prometheus", "up{job=\"web\"}", ANY_UNIT),
    ("prometheus=http://prometheus:9090/x", "up", ANY_UNIT),
    ("webhook=https://checks.example", "/score", ANY_UNIT),
];

/// Arbitrary analysis settings without request metrics, which would need a proxy.
pub(super) fn analysis() -> impl Strategy<Value = AnalysisSettings> {
    let words =
        (select(Vec::from_iter(Analysis::iter())), select(Vec::from_iter(Baseline::iter())));
    let lists = (vec(check(), 0..3), vec(trigger(), 0..3), vec(template(), 0..2));
    (words, lists, changes()).prop_map(|(words, lists, changes)| {
        let (mode, baseline) = words;
        let defaults = changes.over(&Measuring::default());
        let (mut checks, triggers, templates) = lists;
        for (check, i) in checks.iter_mut().zip(0..) {
            check.name = name(&format!("metric_{i}"));
        }
        let metrics = MetricSettings { checks, triggers, templates, defaults, baseline };
        AnalysisSettings { mode, metrics }
    })
}

fn name(text: &str) -> MetricName {
    MetricName::parse(text).unwrap()
}

fn amount(pattern: &'static str) -> impl Strategy<Value = Amount> {
    pattern.prop_map(|text| text.parse().unwrap())
}

fn limits(pattern: &'static str) -> impl Strategy<Value = Limits> {
    btree_map(select(Vec::from_iter(Bound::iter())), amount(pattern), 0..3)
}

fn window() -> impl Strategy<Value = Duration> {
    (10..=900_u64).prop_map(Duration::from_secs)
}

fn changes() -> impl Strategy<Value = MeasuringChanges> {
    let action = || of(select(Vec::from_iter(FailureAction::iter())));
    let blind_limit = of((120..10_000_u64).prop_map(Duration::from_secs));
    let numbers = (of(window()), of(window()), of(any::<u32>()), of(1..9_u32), blind_limit);
    let words = (of(select(Vec::from_iter(Confidence::iter()))), action(), action());
    (numbers, words).prop_map(|(numbers, (confidence, on_no_data, on_error))| {
        let (interval, window, min_requests, failures, blind_limit) = numbers;
        MeasuringChanges {
            interval,
            window,
            min_requests,
            confidence,
            failures,
            on_no_data,
            on_error,
            blind_limit,
        }
    })
}

fn check() -> impl Strategy<Value = MetricCheck> {
    let secret = || of("[a-z]{1,9}".prop_map(|text| text.parse().unwrap()));
    select(&SOURCES[..]).prop_flat_map(move |(source, query, pattern)| {
        (limits(pattern), limits(pattern), secret(), changes()).prop_map(
            move |(warning, critical, secret, measuring)| {
                let source: MetricSource = source.parse().unwrap();
                MetricCheck {
                    secret,
                    limits: MetricLimits { warning, critical },
                    measuring,
                    ..MetricCheck::new(name("metric"), source, query.to_owned())
                }
            },
        )
    })
}

fn trigger() -> impl Strategy<Value = RollbackTrigger> {
    let metric = select(&["memory", "cpu"][..]).prop_map(name);
    let bound = select(&[Bound::Max, Bound::Min][..]);
    let when = (metric, bound, amount(PERCENT)).prop_map(|(metric, bound, limit)| Condition {
        metric,
        bound,
        limit,
    });
    (when, window(), select(Vec::from_iter(TriggerAction::iter())))
        .prop_map(|(when, window, action)| RollbackTrigger { when, window, action })
}

fn template() -> impl Strategy<Value = TemplateUse> {
    let args = btree_map("[a-z]{1,9}".prop_map(|text| name(&text)), "[a-z]{0,9}", 0..3);
    ("[a-z]{1,9}", args).prop_map(|(text, args)| TemplateUse { name: name(&text), args })
}
