//! Collects what the judges and the metrics have found against a new revision, without what a user
//! has waived.

use crate::observed::{Judgement, Observed};
use crate::rollout::{
    MetricFacts, Objection, OldPages, Pending, Rollout, Standing, Trigger, Waiver,
};
use crate::spec::TriggerAction;

/// See the fields of the same names in [`Facts`](crate::rollout::Facts).
#[derive(Default)]
pub(super) struct Findings {
    pub(super) finding: Option<(Trigger, String)>,
    pub(super) waiver: Option<Waiver>,
    pub(super) is_gradual: bool,
    pub(super) objection: Option<Objection>,
    pub(super) pending: Option<Pending>,
}

/// How the pages do that worked before, if the rollout depends on that: the comparison with the old
/// revision needs both enough requests and an old revision that works.
pub(super) fn page_standing<'o>(
    observed: &'o Observed,
    rollout: &Rollout,
    is_quiet: bool,
) -> Option<&'o Standing> {
    let can_compare = !is_quiet && rollout.old_pages != OldPages::Failing;
    if can_compare || !rollout.is_undecided() || rollout.has_waived_judges() {
        return None;
    }
    Some(&observed.pages.get(&rollout.id)?.standing)
}

impl Findings {
    /// The judges' finding takes precedence over that of a metric.
    pub(super) fn of(
        rollout: &Rollout,
        judgement: Option<&Judgement>,
        pages: Option<&Standing>,
        metrics: &MetricFacts,
    ) -> Self {
        let mut findings = judgement.map(|own| Self::of_judges(rollout, own)).unwrap_or_default();
        findings.objection = findings.objection.or_else(|| metrics.objection());

        match pages {
            Some(Standing::Failed(trigger, why)) if findings.finding.is_none() => {
                findings.finding = Some((*trigger, why.clone()));
                findings.waiver =
                    Some(Waiver::Errors(judgement.map(|own| own.errors).unwrap_or_default()));
            }
            Some(Standing::Doubtful(_)) => findings.pending = Some(Pending::Pages),
            Some(Standing::Failed(..) | Standing::Good) | None => {}
        }

        if findings.finding.is_none()
            && let Some(failed) = metrics.finding(rollout)
        {
            findings.finding = Some((failed.trigger, failed.reason));
            findings.waiver = failed.waiver;
            findings.is_gradual = failed.action == TriggerAction::Gradual;
        }
        findings
    }

    fn of_judges(rollout: &Rollout, judgement: &Judgement) -> Self {
        // The judges only learn of a waiver at the end of their next cell.
        if judgement.waivers != rollout.waivers && rollout.has_waived_judges() {
            return Self::default();
        }

        let waiver = judgement.finding.as_ref().map(|(trigger, _)| {
            if *trigger == Trigger::Latency {
                Waiver::Latency
            } else {
                Waiver::Errors(judgement.errors)
            }
        });

        // Without `analyze`, the requests of selected users are only worth a warning.
        let of_selected = Waiver::SelectedUsers(rollout.step);
        let is_analysed = rollout.current_step().is_some_and(|step| step.analyze.is_on());
        let objection = match &judgement.objection {
            Some(reason) if is_analysed && !rollout.has_waived(&of_selected) => {
                Some(Objection { reason: reason.clone(), waiver: of_selected })
            }
            Some(_) | None => None,
        };

        Self { finding: judgement.finding.clone(), waiver, objection, ..Self::default() }
    }
}
