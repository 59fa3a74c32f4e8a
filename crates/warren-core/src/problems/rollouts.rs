//! The problems of rollouts: those that wait for a person, look bad, or have gone wrong lately.

use super::{Facts, Impact, Problem, ProblemKind, Urgency};
use crate::analysis::checks::Verdict;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::observed::Observed;
use crate::outside_faults;
use crate::report::ServiceStatus;
use crate::rollout::{
    ActionNeeded, Kind, Outcome, Rollout, RolloutEvent, RolloutWait, Standing, Trigger, Waiver,
};
use crate::time::ClusterTime;
use std::time::Duration;

/// How long the end of an update is mentioned. Only another update would clear it, which may take
/// weeks, and meanwhile it would hide new problems from whoever only sees the exit code of
/// `warren status --check`.
const MENTIONED_FOR: Duration = Duration::from_hours(1);

impl Facts<'_> {
    /// Flags a rollout in progress that waits for a person, or whose new version may be worse than
    /// the old one.
    pub(super) fn of_rollout(&self, service: &Service) -> Option<Problem> {
        let rollout = service.rollout.as_ref()?;
        // While the old version stands in, visitors don't get the one that was deployed.
        let has_stand_in = rollout.stand_in_since.is_some();
        let of_kind = |kind, text| Problem {
            subject: version_change(service, rollout),
            ..Problem::of_service(kind, &service.spec.name, text)
        };

        if let Some(wait) = self.awaited_action(service) {
            let request = match wait.action_needed()? {
                ActionNeeded::Approve => "Approve or roll back",
                ActionNeeded::Resume => "Resume or roll back",
                ActionNeeded::Advance => "Advance or roll back",
                ActionNeeded::Rollback => "Decide whether to roll back",
                ActionNeeded::Repair => "Look into it",
            };
            let wait = wait.describe_for(&service.spec.name);
            let problem = of_kind(ProblemKind::RolloutWaits, format!("{request}: {wait}."));
            let impact = if has_stand_in { Impact::Broken } else { Impact::Warning };
            return Some(Problem { impact, ..problem });
        }

        let impact = if has_stand_in { Impact::Unsettled } else { Impact::Warning };
        let problem =
            of_kind(ProblemKind::RolloutWarning, rollout_warning(self.observed, rollout)?);
        Some(Problem { urgency: Urgency::Announced, impact, ..problem })
    }

    /// The wait of a service's rollout that only a person can end.
    pub(super) fn awaited_action(&self, service: &Service) -> Option<&RolloutWait> {
        self.report.rollout_waits(service).find(|wait| wait.action_needed().is_some())
    }

    /// Flags an update that Warren has rolled back, or that has gone wrong after its acceptance and
    /// still runs.
    pub(super) fn of_last_update(&self, service: &Service) -> Option<Problem> {
        let name = &service.spec.name;
        if let Some(text) = degradation(service, self.now) {
            let problem = Problem::of_service(ProblemKind::ReleaseDegraded, name, text);
            return Some(Problem { urgency: Urgency::Announced, ..problem });
        }

        if let Some(problem) = self.of_outage(service).or_else(|| self.of_late_crashes(service)) {
            return Some(problem);
        }

        let latest = recent_rollout(service, self.now).filter(|latest| is_rolled_back(latest))?;
        let abort = latest.abort.as_ref()?;
        if matches!(abort.trigger, Trigger::Manual | Trigger::Reverted) {
            return None;
        }
        let text = format!("Warren has rolled {} back: {}.", latest.to, abort.reason);
        let problem = Problem::of_service(ProblemKind::RolledBack, name, text);
        Some(Problem { urgency: Urgency::Resolved, ..problem })
    }

    /// Flags the service that has failed a recent release, if going back didn't help.
    fn of_outage(&self, service: &Service) -> Option<Problem> {
        let name = &service.spec.name;
        let release = self.state.last_release_of(service)?;
        let why = release.outage.as_ref()?;

        // A rollback that a user has asked for blames nobody, so the last of the app's dependents
        // stands for it.
        let blamed = match &release.failure {
            Some((failed, _)) => failed,
            None => &release.steps.last()?.member.spec.name,
        };
        if blamed != name || self.now > release.changed.after(MENTIONED_FOR) {
            return None;
        }

        let rollback = match release.restores {
            Some(target) => format!("Returning to release {target}"),
            None => format!("Rolling back release {}", release.number),
        };
        let text = format!("{rollback} has left the site down: {why}.");
        let problem = Problem::of_service(ProblemKind::ReleaseDegraded, name, text);
        Some(Problem { urgency: Urgency::Announced, ..problem })
    }

    /// Flags a recent update whose tasks crash again and again, but too rarely for a crash loop.
    fn of_late_crashes(&self, service: &Service) -> Option<Problem> {
        let latest = recent_rollout(service, self.now).filter(|latest| !latest.old_tasks_crash)?;
        if self.report.services.get(&service.id)?.status != ServiceStatus::Running {
            return None;
        }

        let tasks = self.state.tasks_of(service.id).filter(|task| task.revision == latest.to);
        let reports = tasks.filter_map(|task| self.observed.tasks.get(&task.id));
        let exits: Vec<_> = reports
            .filter(|report| report.crashes > 0)
            .flat_map(|report| report.exits.times())
            .filter(|at| *at > latest.attempt_at && !latest.excuses(*at))
            .collect();

        // Exits within one outage probably share a cause outside the release, such as a restart of
        // its database.
        let span = exits.iter().max()?.since(*exits.iter().min()?);
        if span <= self.state.timings().outage() * 2 {
            return None;
        }

        let text = format!(
            "Its tasks have exited {} times. {}",
            exits.len(),
            self.recent_release_hint(service)?
        );
        let problem = Problem::of_service(ProblemKind::ReleaseDegraded, &service.spec.name, text);
        Some(Problem { urgency: Urgency::Low, ..problem })
    }

    /// A sentence that names the update before a service's trouble, if Warren no longer rolls that
    /// back by itself.
    pub(super) fn recent_release_hint(&self, service: &Service) -> Option<String> {
        let latest = recent_rollout(service, self.now)?;
        let is_final = latest.accepted.is_some() && service.judged_after_acceptance().is_none();
        if !is_final || latest.kind != Kind::Update || latest.from == Some(latest.to) {
            return None;
        }

        // A rollback wouldn't help against a lost node or a full disk.
        let view = LeaderView { state: self.state, observed: self.observed, now: self.now };
        if outside_faults::find(view, service, latest).is_some() {
            return None;
        }

        let image = &latest.to_image.as_ref()?.image;
        Some(format!(
            "{} ({image}) was released within the last hour; if that's the cause, run `warren service rollback {}`.",
            latest.to, service.spec.name
        ))
    }
}

/// Why the new version of a rollout in progress may be worse than the old one, as a sentence.
#[must_use]
pub fn rollout_warning(observed: &Observed, rollout: &Rollout) -> Option<String> {
    let new = rollout.to;
    if rollout.phase.is_back() {
        return None;
    }

    if let (Some(_), Some(old)) = (rollout.stand_in_since, rollout.from) {
        return Some(format!("{new} went down, so {old} serves until it recovers."));
    }
    if rollout.probation_until().is_some() {
        return match observed.standings.get(&rollout.id)? {
            Standing::Good => None,
            Standing::Doubtful(why) | Standing::Failed(_, why) => {
                Some(format!("{new} is on probation, and {why}."))
            }
        };
    }

    if let Some(finding) = disregarded_finding(observed, rollout) {
        return Some(format!("{new} is worse than the version before: {finding}."));
    }

    let tallies = rollout.tallies().map(|tallies| &tallies.metrics[..]).unwrap_or_default();
    for (rule, tally) in rollout.rules().iter().zip(tallies) {
        if let Some(last) = &tally.last
            && matches!(last.verdict, Verdict::Warn | Verdict::Fail)
        {
            return Some(format!("{} of {new} is beyond its limit: {}.", rule.title(), last.text));
        }
    }

    let (slot, why) = rollout.failed_slots.first_key_value()?;
    Some(format!("Task {slot} of {new} failed: {why}."))
}

/// What the analysis has found against a new revision without rolling it back.
#[must_use]
pub fn disregarded_finding(observed: &Observed, rollout: &Rollout) -> Option<String> {
    let judgement = observed.judgements.get(&rollout.id);
    let objection = judgement.and_then(|judgement| judgement.objection.as_ref());
    let of_selected = objection.map(|reason| {
        format!("{reason}; the versions have different users, so it isn't rolled back")
    });
    let waived = rollout.timeline.iter().rev().find_map(|entry| {
        let RolloutEvent::Waived { waiver, reason } = &entry.what else { return None };
        let is_finding = !matches!(waiver, Waiver::Freeze(_) | Waiver::MissingData(_));
        (is_finding && rollout.has_waived(waiver)).then(|| reason.clone())
    });
    rollout.suspicion.clone().or(of_selected).or(waived)
}

/// What has gone wrong with a service's latest update after its acceptance, unless that is being
/// undone or is long ago.
#[must_use]
pub fn degradation(service: &Service, now: ClusterTime) -> Option<&str> {
    let latest = recent_rollout(service, now)?;
    let has_failed = latest.end.as_ref().is_some_and(|end| end.outcome == Outcome::Failed);
    if latest.abort.is_none() || has_failed { latest.alert.as_deref() } else { None }
}

fn recent_rollout(service: &Service, now: ClusterTime) -> Option<&Rollout> {
    let latest = service.latest_rollout()?;
    let is_old = latest.end.as_ref().is_some_and(|end| now > end.at.after(MENTIONED_FOR));
    if is_old { None } else { Some(latest) }
}

fn is_rolled_back(rollout: &Rollout) -> bool {
    rollout.end.as_ref().is_some_and(|end| end.outcome == Outcome::RolledBack)
}

/// As in `web v1 → v2`.
fn version_change(service: &Service, rollout: &Rollout) -> String {
    match rollout.from {
        Some(from) => format!("{} {from} → {}", service.spec.name, rollout.to),
        None => format!("{} {}", service.spec.name, rollout.to),
    }
}
