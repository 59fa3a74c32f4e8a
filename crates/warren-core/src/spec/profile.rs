//! Profiles: named sets of update settings. `warren rollout profile show NAME` prints one.

use super::{
    AnalysisSettings, ApprovalRule, Confidence, FailureAction, Limits, Measuring, MeasuringChanges,
    MetricCheck, MetricLimits, MetricSettings, MetricSource, ProfileName, Ramp, RoleName,
    RollbackTrigger, Step, StepAnalysis, Strategy, TriggerAction, UpdateSettings,
};
use crate::units::Weight;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// The settings of a profile. Each profile implements the table of one source document, which the
/// requirement IDs name.
#[must_use]
pub fn profile(name: ProfileName) -> UpdateSettings {
    let analysis = AnalysisSettings { metrics: metrics(name), ..AnalysisSettings::default() };
    let base = UpdateSettings { profile: Some(name), analysis, ..UpdateSettings::default() };

    match name {
        // B10, B13: the built-in defaults, with the default steps of a canary.
        ProfileName::Default => UpdateSettings {
            steps: UpdateSettings::default_steps(UpdateSettings::CANARY_WINDOW),
            ..base
        },
        // A5, A9: the same steps, adapted to language models.
        ProfileName::Llm => UpdateSettings {
            strategy: Strategy::Canary,
            steps: vec![
                Step { analyze: StepAnalysis::On, ..stage(10, 5 * MINUTE) },
                Step { analyze: StepAnalysis::On, ..stage(25, 5 * MINUTE) },
                Step { analyze: StepAnalysis::On, ..stage(50, 5 * MINUTE) },
                stage(100, 5 * MINUTE),
            ],
            healthy_deadline: 30 * MINUTE,
            progress_deadline: 45 * MINUTE,
            drain: 10 * MINUTE,
            ..base
        },
        // C2 to C6.
        ProfileName::Progressive => UpdateSettings {
            strategy: Strategy::Canary,
            steps: vec![
                stage(0, 2 * MINUTE),
                Step {
                    analyze: gate(&[("error_rate", "max 0.1%"), ("latency_p95", "max 100ms")]),
                    ..stage(5, 10 * MINUTE)
                },
                Step {
                    analyze: gate(&[("error_rate", "max 0.5%"), ("latency_p95", "max 200ms")]),
                    ..stage(20, 15 * MINUTE)
                },
                Step {
                    ramp: Some(Ramp { to: Weight::FULL, by: percent(20), every: 5 * MINUTE }),
                    analyze: StepAnalysis::On,
                    ..Step::default()
                },
            ],
            ..base
        },
        // D7 to D13.
        ProfileName::Enterprise => UpdateSettings {
            strategy: Strategy::Canary,
            steps: enterprise_steps(),
            healthy_deadline: 2 * MINUTE,
            ..base
        },
        // E4, E5, E7.
        ProfileName::Bluegreen5m => UpdateSettings {
            strategy: Strategy::BlueGreen,
            monitor: Some(5 * MINUTE),
            standby: Duration::ZERO,
            ..base
        },
    }
}

impl UpdateSettings {
    /// The settings of a profile, with those of these settings that no profile sets: the hooks, the
    /// approval, the match rules, sticky users, mirroring, the smoke test, `share_volumes` and
    /// `on_changed_data`.
    #[must_use]
    pub fn with_profile(self, name: ProfileName) -> Self {
        let Self { hooks, approve, match_rules, sticky, mirror, smoke, on_changed_data, .. } = self;
        Self {
            share_volumes: self.share_volumes,
            hooks,
            approve,
            match_rules,
            sticky,
            mirror,
            smoke,
            on_changed_data,
            ..profile(name)
        }
    }
}

fn enterprise_steps() -> Vec<Step> {
    vec![
        Step {
            analyze: gate(&[
                (INTERNAL_ERRORS, "max 0%"),
                ("latency_p95", "max 200ms, ratio_max 1.1"),
            ]),
            ..stage(0, 15 * MINUTE)
        },
        Step { analyze: proof(), ..stage(5, 30 * MINUTE) },
        Step { analyze: proof(), ..stage(25, 30 * MINUTE) },
        Step { analyze: proof(), approve: Some(release_approval()), ..stage(50, 30 * MINUTE) },
        stage(100, 10 * MINUTE),
    ]
}

fn percent(percent: u16) -> Weight {
    Weight::from_per_mille(percent * 10).unwrap_or_default()
}

fn stage(weight: u16, hold: Duration) -> Step {
    Step::weight(percent(weight), hold)
}

fn release_approval() -> ApprovalRule {
    let roles = ["release-captain", "sre-lead"];
    let roles = roles.iter().filter_map(|role| RoleName::parse(role).ok()).collect();
    ApprovalRule { roles, min: 1 }
}

/// What a rollout with this profile measures, with the thresholds of its source document.
fn metrics(name: ProfileName) -> MetricSettings {
    let settings = MetricSettings::default();
    match name {
        // B12.
        ProfileName::Default => MetricSettings {
            checks: vec![metric("error_rate", "max 1%", "")],
            triggers: vec![trigger("error_rate > 5%", MINUTE, TriggerAction::Immediate)],
            defaults: lenient(),
            ..settings
        },
        // A10 to A16. The latency of a model is its time per token. The token rate also depends on
        // the prompts, so it takes one more bad measurement to fail. A busy GPU is healthy as long
        // as no more requests wait than before, and some servers reserve nearly all of its memory
        // at startup. So both only warn. A full cache and a longer queue also delay the first
        // token. They come first, because users read the first failed metric as the reason.
        ProfileName::Llm => MetricSettings {
            checks: vec![
                metric("error_rate", "", "max 1%"),
                metric("kv_cache", "max 90%", "max 97%"),
                metric("waiting_requests", "max 10%", "delta_max 20%"),
                metric("tpot_p50", "", "max 100ms"),
                metric("tpot_p99", "", "max 500ms"),
                metric("ttft_p95", "", "ratio_max 1.5"),
                failing_after(3, metric("tokens_per_second", "", "ratio_min 0.95")),
                metric("memory", "", "max 90%"),
                metric("gpu_memory", "max 90%", ""),
                metric("gpu_use", "max 95%", ""),
            ],
            defaults: lenient(),
            ..settings
        },
        ProfileName::Progressive => progressive_metrics(),
        ProfileName::Enterprise => enterprise_metrics(),
        // E4, E30, E31, E34, E36.
        ProfileName::Bluegreen5m => MetricSettings {
            checks: vec![
                metric("error_rate", "", "max 1%"),
                metric("latency_p99", "", "max 200ms"),
                metric("queue_depth", "max 0", "max 10000"),
                // The queue must be empty or stable. One that merely fluctuates rarely grows four
                // minutes in a row.
                failing_after(4, metric("queue_growth", "", "max 0")),
            ],
            defaults: lenient(),
            ..settings
        },
    }
}

/// C10 to C15 and C19 to C26. The steps have stricter thresholds.
fn progressive_metrics() -> MetricSettings {
    MetricSettings {
        checks: vec![
            metric("error_rate", "max 0.5%, delta_max 0.1%", "max 1%"),
            metric("latency_p95", "max 200ms, ratio_max 1.2", "max 500ms"),
            metric("latency_p99", "ratio_max 1.2", "max 500ms"),
            required(metric("cpu", "ratio_max 1.5", "max 80%")),
            required(metric("memory", "ratio_max 1.5", "max 85%")),
            optional(metric("task_success_rate", "min 99%", "")),
            optional(metric("cache_hit_rate", "min 90%", "")),
            optional(metric("agent_health_score", "min 95%", "")),
        ],
        triggers: vec![
            trigger("error_rate > 1%", 5 * MINUTE, TriggerAction::Immediate),
            trigger("latency_p95 > 500ms", 5 * MINUTE, TriggerAction::Immediate),
            trigger("task_success_rate < 98%", 10 * MINUTE, TriggerAction::Gradual),
            trigger("agent_health_score < 90%", 5 * MINUTE, TriggerAction::Gradual),
        ],
        // A service with few requests would otherwise wait for an operator in each step.
        defaults: Measuring { on_no_data: FailureAction::Continue, ..Measuring::default() },
        ..MetricSettings::default()
    }
}

/// D18 to D24.
fn enterprise_metrics() -> MetricSettings {
    let scraped = |name: &str, query: &str, warning: &str, critical: &str| {
        let check = MetricCheck::new(parse(name), parse("scrape"), query.to_owned());
        let measuring = MeasuringChanges { window: Some(5 * MINUTE), ..check.measuring };
        optional(MetricCheck { limits: limits(warning, critical), measuring, ..check })
    };

    let proven = MeasuringChanges {
        window: Some(15 * MINUTE),
        confidence: Some(Confidence::Proven),
        ..MeasuringChanges::default()
    };
    let on_first_error = MeasuringChanges {
        min_requests: Some(1),
        failures: Some(1),
        ..MeasuringChanges::default()
    };
    let errors = |name| MetricCheck::new(parse(name), MetricSource::Proxy, "error_rate".to_owned());

    MetricSettings {
        checks: vec![
            metric("error_rate", "", "max 0.5%"),
            metric("latency_p95", "", "max 200ms"),
            metric("success_rate", "", "min 99.5%"),
            MetricCheck { measuring: proven, ..errors(STAGE_ERRORS) },
            optional(MetricCheck { measuring: on_first_error, ..errors(INTERNAL_ERRORS) }),
            scraped(
                "policy_success_rate",
                "sum(rate(policy_evaluations_total{decision!=\"ERROR\"})) / sum(rate(policy_evaluations_total))",
                "",
                "min 99%",
            ),
            // An evaluation may be counted a moment before its event.
            scraped(
                "audit_coverage",
                "sum(rate(audit_events_total)) / sum(rate(policy_evaluations_total))",
                "min 100%",
                "min 99%",
            ),
            scraped(
                "session_success_rate",
                "1 - sum(rate(user_sessions_failed_total)) / sum(rate(user_sessions_created_total))",
                "",
                "min 95%",
            ),
        ],
        defaults: Measuring { failures: 5, ..Measuring::default() },
        ..MetricSettings::default()
    }
}

/// The name of the metric that proves in each stage of the enterprise profile that fewer than 1 in
/// 1,000 requests fail. That takes 2,995 requests without an error.
const STAGE_ERRORS: &str = "stage_error_rate";

/// The name of the metric that fails the internal stage of the enterprise profile at its first
/// error.
const INTERNAL_ERRORS: &str = "internal_error_rate";

/// The gate of a stage of the enterprise profile. Latency buckets are 9% apart, so a version that
/// is as fast as the stable one can seem to be a little slower.
fn proof() -> StepAnalysis {
    gate(&[(STAGE_ERRORS, "max 0.1%"), ("latency_p95", "max 200ms, ratio_max 1.1")])
}

/// A gate with critical thresholds of its own, each with the name of its metric.
fn gate(changed: &[(&str, &str)]) -> StepAnalysis {
    let changed = changed.iter().map(|(name, critical)| (parse(name), limits("", critical)));
    StepAnalysis::With(changed.collect())
}

/// A built-in metric with its thresholds. An empty string means that there is none.
fn metric(name: &str, warning: &str, critical: &str) -> MetricCheck {
    let known = MetricCheck::built_in(parse(name)).expect(PARSES);
    MetricCheck { limits: limits(warning, critical), ..known }
}

/// Parses thresholds such as `max 0.5%, delta_max 0.1%`.
fn limits(warning: &str, critical: &str) -> MetricLimits {
    let parse_limits = |text: &str| -> Limits {
        let limits = text.split(", ").filter_map(|limit| limit.split_once(' '));
        limits.map(|(bound, limit)| (parse(bound), parse(limit))).collect()
    };
    MetricLimits { warning: parse_limits(warning), critical: parse_limits(critical) }
}

fn trigger(when: &str, window: Duration, action: TriggerAction) -> RollbackTrigger {
    RollbackTrigger { when: parse(when), window, action }
}

/// A metric that not every application exposes. Without it, the rollout continues.
fn optional(check: MetricCheck) -> MetricCheck {
    let measuring = MeasuringChanges {
        on_no_data: Some(FailureAction::Continue),
        on_error: Some(FailureAction::Continue),
        ..check.measuring
    };
    MetricCheck { measuring, ..check }
}

/// A metric that every task has. Without it, an operator decides.
fn required(check: MetricCheck) -> MetricCheck {
    let on_no_data = Some(FailureAction::Pause);
    MetricCheck { measuring: MeasuringChanges { on_no_data, ..check.measuring }, ..check }
}

/// A metric that fails after `failures` consecutive bad measurements.
fn failing_after(failures: u32, check: MetricCheck) -> MetricCheck {
    let failures = Some(failures);
    MetricCheck { measuring: MeasuringChanges { failures, ..check.measuring }, ..check }
}

/// How metrics are measured if a rollout continues without them. Otherwise, a service with few
/// requests would wait for an operator in each step.
fn lenient() -> Measuring {
    Measuring {
        on_no_data: FailureAction::Continue,
        on_error: FailureAction::Continue,
        ..Measuring::default()
    }
}

/// Why the texts in this file can be parsed.
const PARSES: &str = "a test reads the metrics of all profiles";

fn parse<T: FromStr<Err: fmt::Debug>>(text: &str) -> T {
    text.parse().expect(PARSES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::expand;

    #[test]
    fn every_profile_is_valid_and_found_by_its_name() {
        for name in ProfileName::ALL {
            assert_eq!(name.to_string().parse(), Ok(name));
            let settings = profile(name);
            settings.check().unwrap();
            assert_eq!(settings.profile, Some(name));
        }
        assert!("slow".parse::<ProfileName>().unwrap_err().contains("bluegreen-5m"));
    }

    #[test]
    fn the_progressive_profile_takes_its_documented_time() {
        let steps = expand(&profile(ProfileName::Progressive).steps);
        let holds: Vec<_> = steps.iter().map(|step| step.hold.as_secs() / 60).collect();
        assert_eq!(holds, [2, 10, 15, 5, 5, 5, 5]);
    }
}
