//! Turns the attempts of a smoke test into a verdict on one run of a task.

use super::mounts::MountActivity;
use super::patience::{Fault, Trouble};
use super::rival::RivalCheck;
use crate::smoke::{Finding, Outcome, PortRule, Report, SmokeStatus, SmokeTest, Sockets, Verdict};
use crate::time::Tick;
use std::sync::Arc;

/// A task that listens elsewhere has one part in this many of the trial's timeout to open its web
/// port too. Gitea, for example, starts its SSH server first.
const WEB_PORT_GRACE: u32 = 4;

/// The smoke test of one run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SmokeGate {
    report: Option<Arc<Report>>,
    verdict: Verdict,
    /// Whether the task may get traffic. Failing pages never take that away again.
    is_open: bool,
    running_since: Option<Tick>,
    listening_since: Option<Tick>,
    trouble: Option<Trouble>,
    /// Why it hasn't passed.
    problem: Option<String>,
    /// Whether that's a particular port.
    awaits_port: bool,
    port_watch: PortWatch,
    rival: RivalCheck,
}

/// Notices that a task has stopped listening after it passed. Without a health check, nothing else
/// would.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct PortWatch {
    previous: Option<Sockets>,
    latest: Option<Sockets>,
    /// Which port is closed, if that was so in both readings. One alone may have caught a server's
    /// reload.
    problem: Option<String>,
}

impl PortWatch {
    fn record(&mut self, sockets: Option<Sockets>) {
        self.previous = std::mem::replace(&mut self.latest, sockets);
    }

    fn update(&mut self, test: &SmokeTest) {
        // A closed port is watched until it opens again, even after the rollout.
        if !test.watches_ports && self.problem.is_none() {
            *self = Self::default();
            return;
        }

        let closed = |sockets: &Option<Sockets>| test.ports.all_closed(sockets.as_ref()?);
        let was_closed = closed(&self.previous).is_some();
        self.problem = if was_closed { closed(&self.latest) } else { None };
    }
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
        self.problem
            .as_deref()
            .or(self.port_watch.problem.as_deref())
            .or_else(|| self.rival.problem())
    }

    /// Whether the task has passed, but should only get traffic if no other can take it.
    pub(super) const fn is_last_resort(&self) -> bool {
        self.has_stopped_listening() || self.rival.yields()
    }

    /// Whether the task has closed its ports since it passed.
    const fn has_stopped_listening(&self) -> bool {
        self.port_watch.problem.is_some()
    }

    pub(super) fn status(&self, test: &SmokeTest, now: Tick) -> SmokeStatus {
        let report = if test.wants_report() { self.current_report(test) } else { None };
        SmokeStatus {
            verdict: if self.rival.has_failed(now) { Verdict::Failed } else { self.verdict },
            awaits_port: self.awaits_port,
            is_outdone: self.rival.problem().is_some(),
            report: report.cloned(),
        }
    }

    /// Whether the node should make another attempt.
    pub(super) fn needs_attempt(&self, test: &SmokeTest) -> bool {
        if self.verdict != Verdict::Passed
            && self.trouble.is_some_and(|trouble| trouble.is_silent())
        {
            return false;
        }

        let owes_report = test.wants_report() && self.current_report(test).is_none();
        let has_yet_to_pass = test.is_gate() && self.verdict != Verdict::Passed;
        owes_report
            || test.repeats
            || has_yet_to_pass
            || self.rival.needs_attempt(test.rival.as_ref())
    }

    /// Whether the node should keep reading the task's sockets, even if it needs no attempt.
    pub(super) fn needs_port_check(&self, test: &SmokeTest) -> bool {
        let needs_port = !matches!(test.ports, PortRule::None | PortRule::AnyWithin(_));
        (test.watches_ports && needs_port) || self.has_stopped_listening()
    }

    pub(super) fn record(&mut self, report: Report) {
        let report = Arc::new(report);
        self.rival.record(&report);
        if let Some(trouble) = &mut self.trouble {
            trouble.note_attempt();
        }

        if self.verdict == Verdict::Passed {
            self.port_watch.record(report.sockets.clone());

            // A mere port check mustn't replace the report that the leader has asked for.
            if report.rollout.is_none() && report.asked_at.is_none() {
                return;
            }
        }
        self.report = Some(report);
    }

    /// Judges the latest attempt. `is_healthy` says whether the task has a check of its own, and
    /// passes it. `mounts` is absent if they aren't watched.
    pub(super) fn update(
        &mut self,
        test: &SmokeTest,
        is_healthy: bool,
        mounts: Option<MountActivity>,
        now: Tick,
    ) {
        self.port_watch.update(test);
        self.rival.set_rival(test.rival.as_ref(), self.is_open);
        self.update_verdict(test, is_healthy, mounts, now);
        if self.verdict == Verdict::Passed {
            self.rival.judge(now);
        }
    }

    fn update_verdict(
        &mut self,
        test: &SmokeTest,
        is_healthy: bool,
        mounts: Option<MountActivity>,
        now: Tick,
    ) {
        let age = now.since(*self.running_since.get_or_insert(now));

        let is_trusted = self.is_open && test.trial.is_none();
        let has_waited = matches!(test.ports, PortRule::AnyWithin(grace) if age >= grace);
        if self.verdict == Verdict::Passed || is_trusted || has_waited || !test.is_gate() {
            return self.pass();
        }

        self.verdict = Verdict::Pending;
        // Only a fault puts this back, so anything else restarts the timeout.
        let earlier_trouble = self.trouble.take();
        let Some(report) = self.current_report(test) else { return };
        let timeout = test.trial.as_ref().map(|trial| trial.timeout).unwrap_or_default();
        let is_only_choice = test.trial.as_ref().is_some_and(|trial| !trial.withholds);

        let report = Arc::clone(report);
        let finding = test.judge(&report, is_healthy);
        self.awaits_port = test.awaits_port(&report, &finding);

        if let Some(trial) = &test.trial
            && let Some(fault) = Fault::of(&finding, &report, self.awaits_port)
        {
            let trouble = self.trouble.insert(Trouble::continued(earlier_trouble, fault, now));
            if trouble.judge(trial, age, mounts, now) {
                self.verdict = Verdict::Failed;
            }
        }

        self.problem = Some(match finding {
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
                // Stay closed during a migration: requests would fail, and count against the new
                // version.
                self.is_open |= is_only_choice && !test.may_migrate();
                why
            }
            Finding::Failing(why) => {
                self.is_open |= is_only_choice;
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
        self.awaits_port = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has the gate judge a reading with these open ports, and returns whether the task has stopped
    /// listening.
    fn read(gate: &mut SmokeGate, test: &SmokeTest, open: &[u16]) -> bool {
        let sockets = Sockets { open: open.iter().copied().collect(), ..Sockets::default() };
        gate.record(Report { sockets: Some(sockets), ..Report::default() });
        gate.update(test, false, None, Tick::default());
        gate.has_stopped_listening()
    }

    #[test]
    fn task_has_stopped_listening_once_all_its_ports_are_closed_twice_in_a_row() {
        let ports = PortRule::All([22, 80].into());
        let mut test = SmokeTest { ports, watches_ports: true, ..SmokeTest::default() };
        let mut gate = SmokeGate::default();
        assert!(!read(&mut gate, &test, &[22, 80]) && gate.is_open());

        for open in [&[][..], &[22, 80], &[80], &[80], &[81]] {
            assert!(!read(&mut gate, &test, open), "{open:?}");
        }
        assert!(read(&mut gate, &test, &[81]));
        assert_eq!(gate.problem(), Some("it listens on port 81, but not on 22 or 80"));

        // The end of the rollout doesn't make it ready.
        test.watches_ports = false;
        assert!(read(&mut gate, &test, &[81]) && gate.needs_port_check(&test));
        assert!(!read(&mut gate, &test, &[80]) && !gate.needs_port_check(&test));
    }
}
