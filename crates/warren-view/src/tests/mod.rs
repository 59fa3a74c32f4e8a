//! Fixtures, which the tests of the dashboard include too.

use warren_wire::v1::{self, DeploymentStrategy, RolloutKind, RolloutPhase};

/// A canary in the hold of its second step.
pub(crate) fn canary() -> v1::Rollout {
    let weight = |(per_mille, hold_ms)| v1::RolloutStep {
        weight_per_mille: Some(per_mille),
        hold_ms,
        ..Default::default()
    };
    let tasks = |version, live, ready, per_mille| v1::VersionTasks {
        version,
        live,
        ready: Some(ready),
        per_mille: Some(per_mille),
    };
    let analysis = v1::RequestAnalysis {
        mode: "on".into(),
        new_requests: 52,
        new_errors: 1,
        stable_requests: 981,
        stable_errors: 9,
        evidence: Some(1.2),
        needed: 200.0,
        ..Default::default()
    };
    v1::Rollout {
        id: "r7".into(),
        service: "web".into(),
        from_version: 1,
        to_version: 2,
        strategy: DeploymentStrategy::Canary.into(),
        phase: RolloutPhase::Holding.into(),
        attempt: 1,
        step: 2,
        steps: 4,
        started_by: "ann".into(),
        started_unix_ms: 1_000_000,
        kind: RolloutKind::Update.into(),
        weight_per_mille: Some(250),
        held_ms: 72_000,
        hold_ms: 300_000,
        plan: [(100, 300_000), (250, 300_000), (500, 300_000), (1000, 0)].map(weight).into(),
        tasks: vec![tasks(1, 4, 4, 750), tasks(2, 2, 2, 250)],
        from_image: "web:v1".into(),
        to_image: "web:v2".into(),
        analysis: Some(analysis),
        ..Default::default()
    }
}

/// Two samples: in the first one, only v1 has requests.
pub(crate) fn samples() -> Vec<v1::TrafficSample> {
    let traffic = |version, requests_per_second, error_share, p95_ms| v1::VersionTraffic {
        version,
        requests_per_second,
        error_share,
        p95_ms,
        ..Default::default()
    };
    let old = traffic(1, 75.2, 0.0004, Some(45.2));
    let new = traffic(2, 24.8, 0.125, None);
    let sample = |ago_ms, versions| v1::TrafficSample { ago_ms, versions };
    vec![sample(14_000, vec![old]), sample(4_000, vec![old, new])]
}

/// A canary with a threshold on `query`.
pub(crate) fn limited(query: &str, limit_min: Option<f64>, limit_max: Option<f64>) -> v1::Rollout {
    let request_metric = query.to_owned();
    let metric = v1::MetricStatus { request_metric, limit_min, limit_max, ..Default::default() };
    v1::Rollout { metrics: vec![metric], ..canary() }
}
