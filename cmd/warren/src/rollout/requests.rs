//! Describes the request analysis of a new version.

use warren_wire::Signs;
use warren_wire::v1::{self, RolloutKind};

/// The cap on the evidence that is printed. Larger values add no information.
const EVIDENCE_SHOWN: f64 = 1e6;

/// Says how many requests failed, and whether that is evidence against the new version. Empty if
/// Warren does not compare the requests. Empty after a failure, too, because its reason has the
/// numbers that count. `is_verbose` adds the e-value.
pub fn requests(rollout: &v1::Rollout, is_verbose: bool) -> Vec<String> {
    let Some(analysis) = &rollout.analysis else { return Vec::new() };
    if rollout.has_trigger() || (rollout.paused_by_failure && analysis.finding.is_empty()) {
        return Vec::new();
    }
    if analysis.new_requests == 0 && analysis.finding.is_empty() {
        return vec!["none to the new version, so there is nothing to compare".to_owned()];
    }

    let mut lines = vec![counts(analysis)];
    lines.extend(evidence(analysis, is_verbose));
    lines.extend_from_slice(&analysis.outlier_tasks);
    lines.extend(analysis.warnings.iter().map(|warning| format!("warning: {warning}")));
    if rollout.kind() != RolloutKind::Rollback {
        return lines;
    }

    // The new version of a rollback is an old one.
    let to = format!("v{}", rollout.to_version);
    let from = format!("v{}", rollout.from_version);
    let name_versions =
        |line: &String| line.replace("the new version", &to).replace("the old one", &from);
    lines.iter().map(name_versions).collect()
}

/// How many requests to each version failed.
fn counts(analysis: &v1::RequestAnalysis) -> String {
    let v1::RequestAnalysis { new_errors, new_requests, stable_errors, stable_requests, .. } =
        analysis;
    let mut counts = format!("{new_errors} of {new_requests} to the new version failed");
    if *stable_requests > 0 {
        counts.push_str(&format!(", {stable_errors} of {stable_requests} to the old one"));
    }
    counts
}

/// The evidence against the new version. Absent after the end of the rollout, if nothing was found,
/// or if it would contradict a flag.
fn evidence(analysis: &v1::RequestAnalysis, is_verbose: bool) -> Option<String> {
    if !analysis.finding.is_empty() {
        return Some(format!("against the new version: {}", analysis.finding));
    }
    let evidence = analysis.evidence?.min(EVIDENCE_SHOWN);
    let signs = Signs::of(evidence);

    // Without a control group, the evidence can stay low although a flag reports an outage.
    if signs == Signs::None && !analysis.warnings.is_empty() {
        return None;
    }
    if !is_verbose {
        return Some(signs.to_string());
    }
    let then = if analysis.mode == "observe" { "reported" } else { "fails" };
    Some(format!("{signs} (evidence {evidence:.0}, {then} at {})", analysis.needed))
}

#[cfg(test)]
pub mod tests {
    use super::super::tests::canary;
    use super::*;

    /// A canary that fails half of its requests.
    pub fn failing(evidence: f64) -> v1::Rollout {
        let analysis = v1::RequestAnalysis {
            mode: "on".into(),
            new_requests: 52,
            new_errors: 25,
            stable_requests: 981,
            stable_errors: 1,
            evidence: Some(evidence),
            needed: 200.0,
            ..v1::RequestAnalysis::default()
        };
        v1::Rollout { analysis: Some(analysis), ..canary() }
    }

    fn requests(rollout: &v1::Rollout) -> Vec<String> {
        super::requests(rollout, true)
    }

    fn with(change: impl FnOnce(&mut v1::RequestAnalysis)) -> Vec<String> {
        let mut rollout = failing(3.4);
        change(rollout.analysis.as_mut().unwrap());
        requests(&rollout)
    }

    #[test]
    fn both_versions_are_compared_in_plain_words() {
        let counts = "25 of 52 to the new version failed, 1 of 981 to the old one";
        assert_eq!(
            requests(&failing(3.4)),
            [counts, "too early to tell (evidence 3, fails at 200)"]
        );
        assert_eq!(
            requests(&failing(1.2))[1],
            "no sign of a regression (evidence 1, fails at 200)"
        );
        let observed = with(|seen| {
            seen.mode = "observe".into();
            seen.evidence = Some(35.0);
        });
        assert_eq!(observed[1], "signs of a regression (evidence 35, reported at 200)");
        let found = with(|seen| seen.finding = "after 4s at 10%, …".into());
        assert_eq!(found, [counts, "against the new version: after 4s at 10%, …"]);
    }

    #[test]
    fn failed_version_is_not_called_faultless() {
        assert!(requests(&v1::Rollout { paused_by_failure: true, ..failing(1.2) }).is_empty());

        let warned = with(|seen| {
            seen.evidence = Some(1.2);
            seen.warnings = vec!["25% of requests failed".into()];
        });
        assert_eq!(warned[1..], ["warning: 25% of requests failed"]);
    }

    #[test]
    fn outlier_task_is_named_and_rollback_names_its_versions() {
        let outlier = with(|seen| seen.outlier_tasks = vec!["t7 failed more requests".into()]);
        assert_eq!(outlier[2], "t7 failed more requests");
        let kind = RolloutKind::Rollback.into();
        let back = v1::Rollout { kind, from_version: 3, to_version: 1, ..failing(3.4) };
        assert_eq!(requests(&back)[0], "25 of 52 to v1 failed, 1 of 981 to v3");
    }

    #[test]
    fn unknown_values_are_omitted() {
        assert!(requests(&canary()).is_empty(), "requests are not compared");
        let unused = with(|seen| seen.new_requests = 0);
        assert_eq!(unused, ["none to the new version, so there is nothing to compare"]);
        let ended = with(|seen| {
            seen.stable_requests = 0;
            seen.evidence = None;
        });
        assert_eq!(ended, ["25 of 52 to the new version failed"]);
        let back = v1::Rollout { trigger: v1::RollbackCause::ErrorRate.into(), ..failing(3.4) };
        assert!(requests(&back).is_empty(), "the reason says more");
    }
}
