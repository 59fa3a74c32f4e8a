//! Turns the attempts of a smoke test into a verdict on one run of a task.

use crate::smoke::{Finding, Outcome, Report, SmokeStatus, SmokeTest, Verdict};
use crate::time::Tick;
use std::sync::Arc;

/// A task that listens elsewhere has one part in this many of the trial's timeout to open its web port too. Gitea, for
/// example, starts its SSH server first.
const WEB_PORT_GRACE: u32 = 4;

/// The smoke test of one run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SmokeGate {
    report: Option<Arc<Report>>,
    verdict: Verdict,
    /// Whether the task may get traffic. The smoke test never takes that away again.
    is_open: bool,
    listening_since: Option<Tick>,
    failing_since: Option<Tick>,
    /// Why it hasn't passed.
    problem: Option<String>,
}

impl SmokeGate {
    /// The gate of a task that had traffic when the agent last stopped.
    pub(super) fn adopted() -> Self {
        Self { is_open: true, ..Self::default() }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    pub(super) fn status(&self, test: &SmokeTest) -> SmokeStatus {
        let report = if test.wants_report() { self.current_report(test) } else { None };
        SmokeStatus { verdict: self.verdict, report: report.cloned() }
    }

    /// Whether the node should make another attempt.
    pub(super) fn needs_attempt(&self, test: &SmokeTest) -> bool {
        let owes_report = test.wants_report() && self.current_report(test).is_none();
        owes_report || test.repeats || (test.is_gate() && self.verdict != Verdict::Passed)
    }

    pub(super) fn record(&mut self, report: Report) {
        self.report = Some(Arc::new(report));
    }

    /// Judges the latest attempt. `is_healthy` says whether the task has a check of its own, and passes it.
    pub(super) fn update(&mut self, test: &SmokeTest, is_healthy: bool, now: Tick) {
        let is_trusted = self.is_open && test.trial.is_none();
        if self.verdict == Verdict::Passed || is_trusted || !test.is_gate() {
            return self.pass();
        }

        self.verdict = Verdict::Pending;
        // Only `Finding::Failing` puts this back, so anything else restarts the timeout.
        let failing_since = self.failing_since.take();
        let Some(report) = self.current_report(test) else { return };
        let timeout = test.trial.as_ref().map(|trial| trial.timeout).unwrap_or_default();
        let is_only_choice = test.trial.as_ref().is_some_and(|trial| !trial.withholds);

        self.problem = Some(match test.judge(report, is_healthy) {
            Finding::Passed => return self.pass(),
            Finding::NotListening(why) => {
                // One closed port shouldn't take down a site that works on another.
                let has_page = report.pages.values().any(Outcome::is_success);
                self.is_open |= is_only_choice && has_page;
                why
            }
            Finding::WebPortClosed(why) => {
                let since = *self.listening_since.get_or_insert(now);
                if now.since(since) >= timeout / WEB_PORT_GRACE {
                    return self.pass();
                }
                why
            }
            Finding::Unavailable(why) => {
                // Stay closed during a migration: requests would fail, and count against the new version.
                self.is_open |= is_only_choice && !test.may_migrate();
                why
            }
            Finding::Failing(why) => {
                self.is_open |= is_only_choice;
                let since = *self.failing_since.insert(failing_since.unwrap_or(now));
                if now.since(since) >= timeout {
                    self.verdict = Verdict::Failed;
                }
                why
            }
        });
    }

    fn current_report(&self, test: &SmokeTest) -> Option<&Arc<Report>> {
        self.report
            .as_ref()
            .filter(|report| report.rollout == test.rollout && report.asked_at == test.asked_at)
    }

    fn pass(&mut self) {
        self.verdict = Verdict::Passed;
        self.is_open = true;
        self.problem = None;
    }
}
