//! Each profile has the thresholds of its source document, and every one of them can fail a
//! version.

use warren_core::analysis::checks::{Sample, Verdict, assess, rules};
use warren_core::spec::{ProfileName, profile};
use warren_sim::play;

/// Rolls out v2 with a profile, and then runs these commands. `faults` begin before the update.
fn roll_out(name: ProfileName, flags: &str, faults: &str, then: &str) -> String {
    play(&format!(
        "> cluster 3\n> requests 80\n> create web --replicas 4 --image web:1 --publish 8080:80\n\
         > wait web completed\n> fault {faults}\n> update web --image web:2 --profile {name} {flags}\n{then}"
    ))
}

/// Values beyond all thresholds of a profile. Where requests would show a difference between the
/// versions, both are bad.
const fn all_bad(name: ProfileName) -> &'static str {
    match name {
        ProfileName::Default => "errors:v1=10% errors:v2=10%",
        ProfileName::Llm => {
            "errors:v1=5% errors:v2=5% metric:v2:tpot_p50=300ms metric:v2:tpot_p99=2s metric:v2:ttft_p95=3s \
             metric:v2:tokens_per_second=0.5 metric:v2:memory=95% metric:v2:kv_cache=99% \
             metric:v2:waiting_requests=60%"
        }
        ProfileName::Progressive => {
            "errors:v1=3% errors:v2=3% latency:v1=x20 latency:v2=x20 metric:v2:cpu=90% metric:v2:memory=90% \
             metric:v2:task_success_rate=50% metric:v2:agent_health_score=50%"
        }
        ProfileName::Enterprise => {
            "errors:v1=2% errors:v2=2% latency:v1=x10 latency:v2=x20 metric:v2:policy_success_rate=50% \
             metric:v2:audit_coverage=50% metric:v2:session_success_rate=50%"
        }
        ProfileName::Bluegreen5m => {
            "errors:v1=3% errors:v2=3% latency:v1=x20 latency:v2=x20 metric:v2:queue_depth=20000 \
             metric:v2:queue_growth=2"
        }
    }
}

/// Shows that a measurement fails at every threshold. With `observe`, the rollout continues, so one
/// run has all of them. `limits` are copied from the source document, never from the profile.
fn fails_at_every_threshold(name: ProfileName, limits: &[(&str, &str)]) {
    let approve = match name {
        ProfileName::Enterprise => "> wait web gating\n> approve web good --role release-captain\n",
        ProfileName::Default
        | ProfileName::Llm
        | ProfileName::Progressive
        | ProfileName::Bluegreen5m => "",
    };
    let then = format!("{approve}> wait web completed\n");
    let seen = roll_out(name, "--analysis observe", all_bad(name), &then);
    for (metric, beyond) in limits {
        let is_told = |line: &str| {
            let mut parts = line.split([',', ';', '(', ')']).flat_map(|part| part.split(" and "));
            line.contains(&format!(" {metric} is ")) && parts.any(|part| part.trim() == *beyond)
        };
        assert!(seen.lines().any(is_told), "{name}: {metric} {beyond}: {seen}");
    }
    assert!(seen.contains("v2 is the stable version"), "{name}: {seen}");
}

// req: B12
#[test]
fn default_profile_fails_at_every_threshold() {
    let limits = [("error_rate", "above 5%")];
    fails_at_every_threshold(ProfileName::Default, &limits);
}

// req: A10, A11, A12, A13, A14, A16
#[test]
fn llm_profile_fails_at_every_threshold() {
    let limits = [
        ("error_rate", "above 1%"),
        ("tpot_p50", "above 100ms"),
        ("tpot_p99", "above 500ms"),
        ("tokens_per_second", "below 0.95 times the stable version"),
        ("memory", "above 90%"),
    ];
    fails_at_every_threshold(ProfileName::Llm, &limits);
}

// req: C3, C4, C5, C10, C11, C12, C23, C24, C25, C26
#[test]
fn progressive_profile_fails_at_every_threshold() {
    let limits = [
        ("error_rate", "above 0.1%"),
        ("error_rate", "above 0.5%"),
        ("error_rate", "above 1%"),
        ("latency_p95", "above 100ms"),
        ("latency_p95", "above 200ms"),
        ("latency_p95", "above 500ms"),
        ("latency_p99", "above 500ms"),
        ("cpu", "above 80%"),
        ("memory", "above 85%"),
        ("task_success_rate", "below 98%"),
        ("agent_health_score", "below 90%"),
    ];
    fails_at_every_threshold(ProfileName::Progressive, &limits);
}

// req: D10, D19, D20, D21, D22, D23, D24
#[test]
fn enterprise_profile_fails_at_every_threshold() {
    let limits = [
        ("stage_error_rate", "above 0.1%"),
        ("error_rate", "above 0.5%"),
        ("latency_p95", "above 200ms"),
        ("success_rate", "below 99.5%"),
        ("policy_success_rate", "below 99%"),
        ("audit_coverage", "below 99%"),
        ("session_success_rate", "below 95%"),
    ];
    fails_at_every_threshold(ProfileName::Enterprise, &limits);
}

// req: E4, E30, E31
#[test]
fn blue_green_profile_fails_at_every_threshold() {
    let limits = [
        ("error_rate", "above 1%"),
        ("latency_p99", "above 200ms"),
        ("queue_depth", "above 10000"),
        ("queue_growth", "above 0"),
    ];
    fails_at_every_threshold(ProfileName::Bluegreen5m, &limits);
}

// req: D7
#[test]
fn one_error_in_the_internal_stage_fails_the_enterprise_profile() {
    let settings = profile(ProfileName::Enterprise);
    let rules = rules(&settings.analysis.metrics, &settings.steps[0].analyze);
    let fails_at_once = |rate| {
        let errors = rules
            .iter()
            .filter(|rule| rule.check.query == "error_rate" && rule.measuring.failures == 1);
        let mut measured = errors
            .map(|rule| assess(&rule.check.limits, &rule.measuring, &Sample::Value(rate), None));
        measured.any(|one| one.verdict == Verdict::Fail)
    };
    assert!(fails_at_once(0.0001) && !fails_at_once(0.0));
}

// req: A7, D18, E9
#[test]
fn version_beyond_one_threshold_is_rolled_back() {
    for (name, fault, why) in [
        (ProfileName::Default, "errors:v1=10% errors:v2=10%", "error_rate was "),
        (
            ProfileName::Llm,
            "metric:v1:tokens_per_second=100 metric:v2:tokens_per_second=90",
            "tokens_per_second failed 3 measurements",
        ),
        (ProfileName::Llm, "metric:v2:kv_cache=98%", "kv_cache failed 2 measurements"),
        // A busy GPU alone does not fail a version, but more waiting requests than before do.
        (
            ProfileName::Llm,
            "metric:v2:gpu_use=100% metric:v2:waiting_requests=40%",
            "waiting_requests failed 2 measurements",
        ),
        (ProfileName::Progressive, "metric:v2:memory=90%", "memory failed 2 measurements"),
        // It allows four bad measurements in a row.
        (
            ProfileName::Enterprise,
            "metric:v2:policy_success_rate=98%",
            "policy_success_rate failed 5 measurements",
        ),
        (
            ProfileName::Bluegreen5m,
            "metric:v2:queue_depth=20000",
            "queue_depth failed 2 measurements",
        ),
        (
            ProfileName::Bluegreen5m,
            "metric:v2:queue_growth=0.5",
            "queue_growth failed 4 measurements",
        ),
    ] {
        let seen = roll_out(name, "", fault, "> wait web rolled-back\n> show web\n");
        assert!(seen.contains(&format!("rolls back at once: {why}")), "{name}: {seen}");
        assert!(seen.contains("stable v1"), "{name}: {seen}");
    }
}

/// Its steps take their normal time, and nobody has to resume the rollout. Only the enterprise
/// profile asks for statistical proof.
#[test]
fn a_service_that_nobody_uses_can_be_updated_with_each_profile() {
    for name in ProfileName::ALL.into_iter().filter(|name| *name != ProfileName::Enterprise) {
        let seen = play(&format!(
            "> cluster 3\n> requests 0\n> create web --replicas 4 --image web:1 --publish 8080:80 --profile {name}\n\
             > wait web completed\n> update web --image web:2\n> wait web completed\n> show web\n"
        ));
        assert!(seen.contains("stable v2") && !seen.contains("paused"), "{name}: {seen}");
    }
}

#[test]
fn rollout_continues_without_optional_metrics() {
    let missing = "metric:v2:task_success_rate=none metric:v2:cache_hit_rate=none metric:v2:agent_health_score=none";
    let then = "> wait web step 3\n> show web\n> wait web completed\n";
    let seen = roll_out(ProfileName::Progressive, "", missing, then);
    assert!(seen.contains("v2 is the stable version"), "{seen}");
    // Servers other than vLLM have other names for all of these.
    let names = "kv_cache waiting_requests tpot_p50 tpot_p99 ttft_p95 tokens_per_second".split(' ');
    let missing = names.map(|name| format!("metric:v1:{name}=none metric:v2:{name}=none"));
    let missing = missing.collect::<Vec<_>>().join(" ");
    let seen = roll_out(ProfileName::Llm, "", &missing, "> wait web completed\n");
    assert!(seen.contains("v2 is the stable version"), "{seen}");
    let needed = "metric:v2:memory=none";
    let seen = roll_out(ProfileName::Progressive, "", needed, "> wait web paused\n> show web\n");
    assert!(seen.contains("no task has reported it"), "{seen}");
}

/// The traffic returns by 20 percentage points a minute, until something worse happens.
// req: C25, C27, C28, C31
#[test]
fn a_gradual_rollback_becomes_an_immediate_one_if_it_has_to() {
    let fault = "> fault metric:v2:task_success_rate=0%\n";
    let half_way = |then: &str| {
        let then = format!("> wait web step 5\n> wait web holding\n{fault}{then}");
        roll_out(ProfileName::Progressive, "", "healthy:v2", &then)
    };
    let seen = half_way("> wait web rolled-back\n");
    assert!(seen.contains("rolls back gradually: task_success_rate was "), "{seen}");
    for share in ["40% of the traffic", "20% of the traffic", "all traffic to v1"] {
        let (_, back) = seen.split_once("rolls back gradually").unwrap();
        assert!(back.contains(share), "{share}: {seen}");
    }
    let worse = "> wait web rolling-back\n> fault errors:v2=30%\n> wait web rolled-back\n";
    let seen = half_way(worse);
    let (_, back) = seen.split_once("rolls back gradually").unwrap();
    assert!(back.contains("returns all traffic at once: error_rate "), "{seen}");
}

#[test]
fn nothing_hastens_a_gradual_rollback_if_warren_only_observes() {
    let then = "> wait web step 5\n> wait web holding\n> fault errors:v2=30%\n> advance 3m\n\
                > rollback web --gradual\n> wait web rolled-back\n";
    let seen = roll_out(ProfileName::Progressive, "--analysis observe", "healthy:v2", then);
    assert!(seen.contains("error_rate is ") && seen.contains("40% of the traffic"), "{seen}");
    assert!(!seen.contains("returns all traffic at once"), "{seen}");
}
