//! The page with the details of a rollout that `rollout status` prints.

use super::metrics::metrics;
use super::{phase_summary, requests, share, span, strategy_label, view};
use crate::output;
use warren_view::format::versions;
use warren_wire::v1::{self, DeploymentStrategy, RolloutOutcome};

/// How many of the last events the page shows. `rollout timeline` shows all.
const MOMENTS_SHOWN: usize = 8;

/// Formats the page.
pub fn page(rollout: &v1::Rollout) -> String {
    let tasks =
        rollout.tasks.iter().map(|tasks| format!("v{} {}", tasks.version, view::ready(tasks)));
    let mut text = output::pairs(&[
        ("rollout", format!("{} of {}, {}", rollout.id, rollout.service, rollout.kind())),
        ("versions", format!("{}, {}", versions(rollout), strategy_label(rollout))),
        ("image", output::detail(rollout.to_image.clone())),
        ("digest", output::detail(rollout.to_digest.clone())),
        ("started", started(rollout)),
        ("cause", rollout.cause.clone()),
        ("state", current_state(rollout)),
        ("why", rollout.reason.clone()),
        ("tasks", tasks.collect::<Vec<_>>().join("; ")),
    ]);

    list(&mut text, "steps", rollout.plan.iter().enumerate().map(|(i, s)| step(rollout, i, s)));
    list(&mut text, "requests", requests(rollout, output::is_verbose()).into_iter());
    list(&mut text, "metrics", metrics(rollout).into_iter());

    // Omit the pauses if a wait already mentions one, because its text also says how to continue.
    let is_pause_explained = rollout.waits.iter().any(|wait| wait.kind() == v1::WaitKind::Pause);
    if !is_pause_explained {
        list(&mut text, "paused", rollout.pauses.iter().cloned());
    }
    list(&mut text, "waiting", rollout.waits.iter().map(|wait| wait.reason.clone()));
    list(&mut text, "approval needed", non_empty(&rollout.approval_wanted).into_iter());
    list(&mut text, "approvals", rollout.approvals.iter().cloned());
    list(&mut text, "waived", rollout.waivers.iter().cloned());
    list(&mut text, "queued", rollout.queued.iter().map(view::queued));

    list(&mut text, "failed", rollout.failures.iter().cloned());
    list(&mut text, "hook responses", rollout.hook_responses.iter().cloned());
    let older_count = rollout.timeline.len().saturating_sub(MOMENTS_SHOWN);
    list(
        &mut text,
        "recent events",
        rollout.timeline.iter().skip(older_count).map(view::timeline_entry),
    );
    text
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn list(text: &mut String, name: &str, lines: impl Iterator<Item = String>) {
    for (i, line) in lines.enumerate() {
        if i == 0 {
            text.push_str(&format!("\n{name}:\n"));
        }
        text.push_str(&format!("  {line}\n"));
    }
}

fn started(rollout: &v1::Rollout) -> String {
    let at = output::moment(rollout.started_unix_ms);
    let by = &rollout.started_by;
    let duration = span(rollout.duration_ms);
    if rollout.ended_unix_ms == 0 {
        format!("{at} by {by}, {duration} ago")
    } else {
        format!("{at} by {by}, took {duration}")
    }
}

fn current_state(rollout: &v1::Rollout) -> String {
    let phase_summary = phase_summary(rollout);
    if rollout.has_ended() {
        return phase_summary;
    }
    let held = match rollout.hold_ms {
        0 => String::new(),
        hold => format!(", {} of {} have passed", span(rollout.held_ms), span(hold)),
    };
    format!("{phase_summary}, in this phase for {}{held}", span(rollout.phase_for_ms))
}

/// Formats one step: `2. 25% for 5m (now)`.
fn step(rollout: &v1::Rollout, index: usize, step: &v1::RolloutStep) -> String {
    let mut parts = Vec::new();
    match step.weight_per_mille {
        Some(0) => parts.push("no traffic".into()),
        Some(per_mille) => parts.push(share(per_mille)),
        None if rollout.strategy() == DeploymentStrategy::Rolling => parts.push("all tasks".into()),
        None => {}
    }
    if step.hold_ms > 0 {
        parts.push(format!("for {}", span(step.hold_ms)));
    }
    if let Some(scale) = &step.scale {
        parts.push(match scale.as_str() {
            "100%" => "all tasks".into(),
            "1" => "1 task".into(),
            scale => format!("{scale} tasks"),
        });
    }

    if step.analyze && rollout.analysis.is_some() {
        parts.push("until it has had enough requests".into());
    }
    if step.analyze && !rollout.metrics.is_empty() {
        parts.push("until all metrics are good".into());
    }
    if let Some(rule) = &step.approve {
        parts.push(approval(rule));
    }
    if !step.run.is_empty() {
        parts.push(format!("calls {}", step.run));
    }

    let number = index + 1;
    let current = usize::try_from(rollout.step).unwrap_or(usize::MAX);
    let mark = match (number.cmp(&current), rollout.outcome()) {
        (std::cmp::Ordering::Less, _) | (_, RolloutOutcome::Completed) => " (done)",
        (std::cmp::Ordering::Equal, _) if !rollout.has_ended() => " (now)",
        (std::cmp::Ordering::Equal, _) => " (reached)",
        (std::cmp::Ordering::Greater, _) => "",
    };
    format!("{number}. {}{mark}", parts.join(", "))
}

fn approval(rule: &v1::ApprovalRule) -> String {
    match (rule.min(), rule.roles.as_slice()) {
        (min, []) => format!("approval by {min}"),
        (min, roles) => format!("approval by {min} of {}", roles.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::requests::tests::failing;
    use super::super::tests::canary;
    use super::*;
    use crate::tests::{excerpt, sample};

    #[test]
    fn guide_samples_are_current() {
        let state = excerpt(&page(&canary()), "state");
        sample("deployment-strategies.md", "$ warren rollout status web", &state);
        let mut text = "…".to_owned();
        list(&mut text, "requests", requests(&failing(35.0), true).into_iter());
        sample("analysis.md", "# warren rollout status web --verbose", &text);
    }

    // req: B21
    #[test]
    fn renders_canary_page() {
        let mut rollout = canary();
        rollout.timeline.truncate(1);
        assert_eq!(
            page(&rollout),
            "\
rollout:  r7 of web, update
versions: v1 (web:v1) → v2 (web:v2), canary
started:  1970-01-01T00:16:40Z by ann, 6m22s ago
cause:    a faster response
state:    holding, step 2 of 4, 25%, in this phase for 1m12s, 1m12s of 5m have passed
tasks:    v1 4 of 4 ready, 75% of the traffic; v2 1 of 2 ready, 25% of the traffic

steps:
  1. 10%, for 5m (done)
  2. 25%, for 5m (now)
  3. 50%, for 5m, approval by 1 of approver
  4. 100%

waiting:
  holding for another 228s

recent events:
  +0s started (ann)
"
        );
    }

    #[test]
    fn a_step_waits_for_requests_only_if_they_are_compared() {
        let step = |mut rollout: v1::Rollout| {
            rollout.plan[1].analyze = true;
            let text = page(&rollout);
            text.lines().find(|line| line.contains("2. 25%")).unwrap().to_owned()
        };
        assert_eq!(step(canary()), "  2. 25%, for 5m (now)");
        let waits = "  2. 25%, for 5m, until it has had enough requests (now)";
        assert_eq!(step(failing(1.0)), waits);
        let metrics = vec![v1::MetricStatus::default()];
        let waits = "  2. 25%, for 5m, until all metrics are good (now)";
        assert_eq!(step(v1::Rollout { metrics, ..canary() }), waits);
    }

    #[test]
    fn a_rolling_update_tries_one_task_and_then_replaces_all() {
        let step = |weight_per_mille, hold_ms| v1::RolloutStep {
            weight_per_mille,
            hold_ms,
            ..Default::default()
        };
        let plan = vec![step(Some(100), 20_000), step(None, 60_000)];
        let text =
            page(&v1::Rollout { strategy: DeploymentStrategy::Rolling.into(), plan, ..canary() });
        let steps = "steps:\n  1. 10%, for 20s (done)\n  2. all tasks, for 1m (now)\n";
        assert!(text.contains(steps), "{text}");
    }

    #[test]
    fn page_shows_request_analysis() {
        let text = page(&failing(35.0));
        let part = "
requests:
  25 of 52 to the new version failed, 1 of 981 to the old one
  signs of a regression

waiting:
";
        assert!(text.contains(part), "{text}");
    }

    #[test]
    fn rolled_back_page_shows_the_reason() {
        let rollout = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            trigger: v1::RollbackCause::HealthCheck.into(),
            reason: "slot 2: exited with 1".into(),
            ended_unix_ms: 2_000_000,
            waits: Vec::new(),
            ..canary()
        };
        let text = page(&rollout);
        assert!(text.contains("why:      slot 2: exited with 1\n"), "{text}");
        assert!(text.contains("2. 25%, for 5m (reached)\n"), "{text}");
        assert!(text.contains("by ann, took 6m22s\n"), "{text}");
    }
}
