//! Stores the results of a rollout's smoke test, request analysis and metrics in the state.

use super::{Now, State};
use crate::analysis::checks::{Measurements, Tallies, Tally, Verdict};
use crate::command::Rejection;
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::baseline::Baseline;
use crate::objects::service::Actor;
use crate::rollout::{Back, Evidence, MetricFacts, Phase, Rollout, RolloutEvent};
use crate::smoke::{self, Report};
use crate::spec::METRIC_SPAN_MIN;
use crate::traffic::describe_gap;
use crate::units::span;
use std::sync::Arc;

impl State {
    /// Stores the smoke test's report about the old or the new revision of a rollout.
    pub(super) fn store_report(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        number: RevisionNumber,
        report: Arc<Report>,
    ) -> Result<(), Rejection> {
        let running =
            self.tasks_of(id).filter(|task| task.revision == number && task.is_routable());
        let started_at = running.map(|task| task.changed).min().unwrap_or(now.at);

        let service = self.service_mut(id)?;
        let Some(revision) = service.revisions.get_mut(&number).map(Arc::make_mut) else {
            return Err(Rejection::Stale(format!("{id} has no {number}")));
        };

        // An update without analysis requests no pages, but a rollback still has to know which ones
        // have worked.
        let mut kept = Arc::clone(&report);
        if let Some(earlier) = &revision.smoke
            && report.pages.is_empty()
            && !rollout.heeds_smoke_test()
            && number != rollout.to
        {
            Arc::make_mut(&mut kept).pages.clone_from(&earlier.pages);
        }
        revision.smoke = Some(kept);

        if number != rollout.to {
            // Its pages may only have been found now.
            if service.baseline.is_none() && service.has_served_pages(number) {
                let pages = Some(report);
                service.baseline = Some(Baseline { since: now.at, pages, ..Baseline::default() });
            }
            return Ok(());
        }

        if let Some(sockets) = &report.sockets {
            revision.unused_ports =
                &smoke::served_ports(&service.spec, &revision.template) - &sockets.open;
        }
        revision.start_time = now.at.since(started_at);

        let mut summary =
            smoke::summary(&service.spec, &revision.template, &report, rollout.from.is_none());
        let listens = report.sockets.as_ref().is_some_and(|sockets| !sockets.open.is_empty());
        if listens && let Some(stopped_at) = rollout.stopped_at {
            summary += &format!("; {}", describe_gap(now.at.since(stopped_at)));
        }
        self.edit_rollout(id, |rollout| rollout.smoke_summary = Some(summary));
        Ok(())
    }

    /// Stores the evidence, so that a new leader can continue from it. Each old task that was an
    /// outlier before the rollout is reported once.
    pub(super) fn store_evidence(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        evidence: Evidence,
    ) {
        let old_outliers =
            rollout.evidence.as_ref().map(Evidence::outlier_tasks).unwrap_or_default();
        for text in evidence.outlier_tasks().into_iter().filter(|text| !old_outliers.contains(text))
        {
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
        }
        let evidence = Evidence { at: now.at, ..evidence };
        self.edit_rollout(id, |rollout| rollout.evidence = Some(evidence));
    }

    /// Tells users what an accepted revision was seen to do, how its requests compared, and what
    /// was flagged.
    pub(super) fn note_verdict(&mut self, now: Now, id: ServiceId, rollout: &Rollout) {
        // Staying up is all that such a task has shown.
        let is_running =
            self.tasks_of(id).any(|task| task.revision == rollout.to && task.is_routable());
        if is_running
            && !rollout.min_ready().is_zero()
            && rollout.smoke_summary.as_deref() == Some(smoke::NO_PORT)
        {
            let summary = format!("running for {}; {}", span(rollout.min_ready()), smoke::NO_PORT);
            self.edit_rollout(id, |rollout| rollout.smoke_summary = Some(summary));
        }

        if self.service(id).is_some_and(|service| service.analysed_rollout().is_some()) {
            let evidence = rollout.evidence.clone().unwrap_or_default();
            let flags = evidence.flags.iter().map(|flag| format!("warning: {flag}"));
            for text in std::iter::once(evidence.summary()).chain(flags) {
                self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
            }
        }
    }

    /// Records a suspicion, and tells users about it.
    pub(super) fn record_suspicion(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        reason: String,
    ) {
        let text = format!("the requests suggest a fault in {}: {reason}", rollout.to);
        self.edit_rollout(id, |rollout| rollout.suspicion = Some(reason));
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
    }

    /// Adds measurements of metrics. The first warning and the first failure in each step are
    /// reported to users.
    pub(super) fn store_measurements(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        measurements: Measurements,
    ) {
        let step = (rollout.attempt, rollout.step);
        let old_tallies = rollout.tallies().cloned();
        let mut tallies = old_tallies.unwrap_or_else(|| Tallies { step, metrics: Vec::new() });
        let is_holding =
            matches!(rollout.phase, Phase::Holding | Phase::Gating | Phase::Monitoring);
        let rules = rollout.rules();
        tallies.metrics.resize_with(rules.len(), Tally::default);

        let mut messages = Vec::new();
        for (position, measurement) in measurements.found {
            let position = position as usize;
            let Some(rule) = rules.get(position) else { continue };
            let Some(tally) = tallies.metrics.get_mut(position) else { continue };

            // Skip duplicates: a slow leader may have measured twice before the first result was
            // stored.
            if tally.last.is_some() && measurements.at < tally.at.after(METRIC_SPAN_MIN) {
                continue;
            }

            let is_first_of_verdict = match measurement.verdict {
                Verdict::Warn => tally.warned == 0,
                Verdict::Fail => tally.failed == 0,
                Verdict::Pass | Verdict::NoData | Verdict::Error => false,
            };
            if is_first_of_verdict {
                messages.push(format!("{} is {}", rule.check.name, measurement.text));
            }
            tally.add(measurement, measurements.at, is_holding);
        }

        self.edit_rollout(id, |rollout| rollout.tallies = Some(tallies));
        for text in messages {
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
        }
    }

    /// Tells users at the end of a step which metrics had no data or failed, because neither counts
    /// as a pass.
    pub(super) fn note_missing_metrics(&mut self, now: Now, id: ServiceId, rollout: &Rollout) {
        let service = self.service(id).filter(|service| service.measured_rollout().is_some());
        let Some(service) = service else { return };
        let missing = MetricFacts::of(rollout, &service.spec, rollout.tallies()).missing(rollout);
        for text in missing {
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
        }
    }

    /// Stalls a gradual rollback, so that it needs attention and an update replaces it at once.
    pub(super) fn hold_rollback(&mut self, now: Now, id: ServiceId, rollout: &Rollout) {
        self.set_suspended(id, true);
        self.enter_phase(now, id, Phase::RollbackStalled);

        let text = rollout.suspension_reason();
        self.raise_alert(now, id, text.clone());
        self.notify_of_alert(now, id, &text);
    }

    pub(super) fn resume_rollback(&mut self, now: Now, id: ServiceId) {
        self.set_suspended(id, false);
        self.edit_rollout(id, |rollout| rollout.alert = None);
        self.enter_phase(now, id, Phase::RollingBack);
    }

    fn set_suspended(&mut self, id: ServiceId, is_suspended: bool) {
        self.edit_rollout(id, |rollout| {
            if let Some(abort) = rollout.abort.as_mut() {
                abort.is_suspended = is_suspended;
            }
        });
    }

    /// Returns the rest of the traffic at once in a gradual rollback.
    pub(super) fn hasten_rollback(&mut self, now: Now, id: ServiceId, reason: &str) {
        self.edit_rollout(id, |rollout| {
            if let Some(abort) = rollout.abort.as_mut() {
                abort.back = Back::Immediate;
            }
        });
        let text = format!("returns all traffic at once: {reason}");
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Analysed { text });
    }
}
