//! The rollout settings that tests vary.

use warren_wire::v1::{
    ApprovalRule, Canary, Hook, MatchRule, Measuring, MetricCheck, MetricChecks, MetricSettings,
    ServiceSpec, Step, UpdateSettings,
};

/// Settings with which a rollout of a few tasks takes seconds, unless a field says otherwise. The
/// deadlines are Warren's defaults, because a slow engine must not make a version fail.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the keys of a manifest, with durations in milliseconds")]
pub struct Settings {
    pub parallelism: Option<u32>,
    pub max_surge: Option<u32>,
    pub min_ready_ms: Option<u64>,
    pub healthy_deadline_ms: Option<u64>,
    pub monitor_ms: Option<u64>,
    pub probation_ms: u64,
    pub standby_ms: Option<u64>,
    pub scale_down_delay_ms: Option<u64>,
    pub drain_ms: Option<u64>,
    pub analysis: Option<String>,
    pub approve: Option<ApprovalRule>,
    pub hooks: Vec<Hook>,
    pub match_rules: Vec<MatchRule>,
    pub steps: Vec<Step>,
    pub metrics: Vec<MetricCheck>,
    pub measuring: Option<Measuring>,
}

impl Settings {
    /// A spec that only has these settings.
    #[must_use]
    pub fn spec(&self) -> ServiceSpec {
        let span = |ms: Option<u64>| ms.map(|ms| format!("{ms}ms")).unwrap_or_default();
        let update = UpdateSettings {
            parallelism: self.parallelism.or(Some(0)),
            max_surge: self.max_surge.unwrap_or(2).to_string(),
            min_ready: span(self.min_ready_ms.or(Some(500))),
            healthy_deadline: span(self.healthy_deadline_ms),
            monitor: span(self.monitor_ms.or(Some(0))),
            probation: span(Some(self.probation_ms)),
            standby: span(self.standby_ms.or(Some(1_000))),
            scale_down_delay: span(self.scale_down_delay_ms.or(Some(500))),
            drain: span(self.drain_ms),
            analysis: self.analysis.clone().unwrap_or_default(),
            approve: self.approve.clone(),
            hooks: self.hooks.clone(),
            r#match: self.match_rules.clone(),
            ..UpdateSettings::default()
        };
        let analysis = MetricSettings {
            metrics: Some(MetricChecks { items: self.metrics.clone() }),
            defaults: self.measuring.clone(),
            ..MetricSettings::default()
        };
        ServiceSpec {
            update: Some(update),
            canary: Some(Canary { steps: self.steps.clone(), ..Canary::default() }),
            analysis: Some(analysis),
            ..ServiceSpec::default()
        }
    }
}

/// The steps of a canary. Each has a traffic weight in percent and a duration in milliseconds.
#[must_use]
pub fn steps(steps: &[(u32, u64)]) -> Vec<Step> {
    let step = |(percent, hold_ms): &(u32, u64)| Step {
        weight: percent.to_string(),
        hold: format!("{hold_ms}ms"),
        ..Step::default()
    };
    steps.iter().map(step).collect()
}
