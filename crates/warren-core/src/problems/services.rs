//! The problems of services and jobs: their tasks, their requests and their runs.

use super::{Facts, Impact, Problem, ProblemKind, Urgency};
use crate::node_problem::{NodeProblem, NodeProblemKind, Subject};
use crate::objects::run::RunOutcome;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::objects::transfer::TransferKind;
use crate::report::{ServiceReport, ServiceStatus};
use crate::smoke::Verdict;
use crate::spec::{Mode, ServiceName};
use crate::units::counted;
use std::collections::BTreeMap;

/// How many times the usual delay of a message a move has to copy its last changes, and then again
/// to start the tasks. Any more downtime is an outage.
const MOVE_GRACE_FACTOR: u32 = 2;

/// What the first node that has noticed something about a service says.
struct Sighting<'a> {
    hostname: String,
    problem: &'a NodeProblem,
}

impl Facts<'_> {
    pub(super) fn of_services(&self, services: &[&Service]) -> Vec<Problem> {
        let sightings = self.sightings();

        let mut problems = Vec::new();
        for service in services.iter().filter(|service| !service.deleting) {
            problems.extend(self.of_rollout(service));
            problems.extend(self.of_last_update(service));
            problems.extend(of_job(service));
            if service.stopped {
                continue;
            }

            problems.extend(self.of_restart(service).or_else(|| self.of_smoke_test(service)));

            let sighting = sightings.get(&service.spec.name);
            let of_requests = sighting.map(|sighting| self.of_requests(service, sighting));
            for mut problem in self.of_tasks(service).into_iter().chain(of_requests) {
                if let Some(sentence) = self.recent_release_hint(service) {
                    problem.text += &format!(" {sentence}");
                }
                problems.push(problem);
            }
        }
        problems
    }

    /// Flags a service that is missing tasks. A rollout may explain that, but not that it has none.
    fn of_tasks(&self, service: &Service) -> Option<Problem> {
        let report = self.report.services.get(&service.id)?;
        let ServiceReport { status, desired, ready, .. } = *report;
        let is_down = desired > 0 && ready == 0;

        let rollout = service.active_rollout().filter(|rollout| !rollout.phase.is_accepted());
        let is_parked = rollout.is_some() && self.awaits_person(service);
        let is_moving = rollout.is_some() && !is_parked;
        let is_first_deploy = rollout.is_some_and(|rollout| rollout.from.is_none());
        let is_explained = (rollout.is_some() && !is_down) || (is_moving && is_first_deploy);
        if is_explained && status != ServiceStatus::CrashLooping {
            return None;
        }

        // A database is down during every update, and a service that still has tasks still serves.
        let (what, is_transient) = match status {
            ServiceStatus::CrashLooping => ("Tasks keep crashing", is_moving),
            ServiceStatus::Failed => ("Tasks have failed", is_moving),
            ServiceStatus::Pending | ServiceStatus::Updating if is_moving => {
                ("It's down during its rollout", true)
            }
            ServiceStatus::Pending if ready < desired => {
                ("Tasks are missing or not ready", !is_down || self.is_restarted_by_move(service))
            }
            ServiceStatus::Updating if is_down && !is_parked => {
                ("It's down while its tasks are replaced", true)
            }
            _ if is_parked => ("Its rollout is waiting, and it's down", false),
            ServiceStatus::Running
            | ServiceStatus::Completed
            | ServiceStatus::Updating
            | ServiceStatus::Pending
            | ServiceStatus::Stopped
            | ServiceStatus::Deleting => return None,
        };

        let (kind, impact) = classify(report, is_moving);
        let mut text = format!("{what}: {ready} of {} ready.", counted(desired, "task"));
        if let Some(reason) = self.reason(service, report, kind) {
            text += &format!(" {reason}");
        }

        let urgency = if is_explained {
            Urgency::Announced
        } else if is_transient {
            Urgency::Low
        } else {
            Urgency::High
        };
        Some(Problem { urgency, impact, ..Problem::of_service(kind, &service.spec.name, text) })
    }

    /// Whether a move of a volume has stopped the service's tasks, and they aren't overdue yet.
    fn is_restarted_by_move(&self, service: &Service) -> bool {
        let grace = self.state.timings().notify_after() * MOVE_GRACE_FACTOR;

        for transfer in self.state.transfers() {
            let may_have_stopped_tasks = transfer.is_in_downtime() || !transfer.is_active();
            if transfer.kind == TransferKind::Move
                && may_have_stopped_tasks
                && self.now.since(transfer.since) < grace
                && transfer.services.contains(&service.spec.name)
            {
                return true;
            }
        }
        false
    }

    /// Whether a service's rollout, if it has one, only continues once a person has acted.
    fn awaits_person(&self, service: &Service) -> bool {
        self.state.freeze_of(service.id).is_some() || self.awaited_action(service).is_some()
    }

    /// Flags a service whose tasks haven't passed their smoke test, and only get traffic because no
    /// others could. A rollout that's still moving has its own verdict.
    fn of_smoke_test(&self, service: &Service) -> Option<Problem> {
        if service.active_rollout().is_some() && !self.awaits_person(service) {
            return None;
        }

        let routable = self.state.tasks_of(service.id).filter(|task| task.is_routable());
        let observed = routable.filter_map(|task| self.observed.tasks.get(&task.id));
        let serving: Vec<_> = observed.filter(|seen| seen.ready_since.is_some()).collect();
        if serving.iter().any(|seen| seen.smoke.is_clear()) {
            return None;
        }

        let mut text = "Its visitors reach a version that hasn't passed its checks.".to_owned();
        let detail = serving.first()?.detail.trim_end_matches('.');
        if !detail.is_empty() {
            text += &format!(" Its task reports: {detail}.");
        }

        let may_recover = serving.iter().any(|seen| seen.smoke.verdict == Verdict::Pending);
        Some(Problem {
            urgency: Urgency::Announced,
            impact: if may_recover { Impact::Unsettled } else { Impact::Broken },
            ..Problem::of_service(ProblemKind::FailingPages, &service.spec.name, text)
        })
    }

    /// Flags a service after whose restart the app's pages fail, or have yet to be checked.
    fn of_restart(&self, service: &Service) -> Option<Problem> {
        service.unchecked_since?;
        let problem =
            |text| Problem::of_service(ProblemKind::FailingPages, &service.spec.name, text);

        if let Some(why) = self.report.failing_pages.get(&service.id) {
            let text =
                format!("Its tasks are back, but a page that has worked before fails: {why}.");
            return Some(Problem { impact: Impact::Broken, ..problem(text) });
        }

        // Until it has a ready task, that's the problem.
        let report = self.report.services.get(&service.id)?;
        let text = "Warren is checking the pages that have worked before.".to_owned();
        let pending =
            Problem { urgency: Urgency::Resolved, impact: Impact::Unsettled, ..problem(text) };
        (report.ready > 0).then_some(pending)
    }

    /// Why a service is missing tasks, as a sentence.
    fn reason(
        &self,
        service: &Service,
        report: &ServiceReport,
        kind: ProblemKind,
    ) -> Option<String> {
        let last_exit = if kind == ProblemKind::CrashLooping {
            self.last_crash(service).or_else(|| self.last_failure(service))
        } else if kind == ProblemKind::TasksFailed {
            self.last_failure(service)
        } else {
            None
        };
        if let Some(how) = last_exit {
            return Some(format!("The last one ended with: {}.", how.trim_end_matches('.')));
        }

        // What one task waits for says more than what the whole rollout does.
        let wait = report.waits.iter().min_by_key(|wait| wait.slot.is_none())?;
        Some(format!("Reason: {}.", wait.reason.to_string().trim_end_matches('.')))
    }

    /// How a task that its node keeps restarting has last exited.
    fn last_crash(&self, service: &Service) -> Option<&str> {
        let live = self.state.tasks_of(service.id).filter(|task| task.is_live());
        let crashed = live
            .filter_map(|task| self.observed.tasks.get(&task.id))
            .filter(|seen| !seen.last_exit.is_empty());
        Some(&crashed.max_by_key(|seen| seen.exits.times().last())?.last_exit)
    }

    fn last_failure(&self, service: &Service) -> Option<&str> {
        let failed = self.state.tasks_of(service.id).filter(|task| task.phase == TaskPhase::Failed);
        Some(&failed.max_by_key(|task| task.changed)?.end.as_ref()?.message)
    }

    /// What the proxies of connected nodes report, by service. A node could make up any name, so
    /// only look names up.
    fn sightings(&self) -> BTreeMap<&ServiceName, Sighting<'_>> {
        let mut sightings = BTreeMap::new();
        for node in self.state.nodes().filter(|node| node.up) {
            for problem in self.reported_by(node.id) {
                if let Subject::Service(name) = &problem.subject {
                    let hostname = node.facts.hostname.to_string();
                    sightings.entry(name).or_insert(Sighting { hostname, problem });
                }
            }
        }
        sightings
    }

    fn of_requests(&self, service: &Service, sighting: &Sighting<'_>) -> Problem {
        // Requests may fail briefly during any release or move of the app, or while a service has
        // no ready task. Those failures can wait, because a bad release and a service that stays
        // down have messages of their own.
        let app = self.state.app_services(service);
        let is_changing =
            app.iter().any(|own| own.rollout.is_some() || self.is_restarted_by_move(own));
        let can_wait = is_changing || sighting.problem.kind == NodeProblemKind::NoReadyTask;

        let text = format!("On {}, {}.", sighting.hostname, sighting.problem.text);
        Problem {
            urgency: if can_wait { Urgency::Low } else { Urgency::High },
            node_problem: Some(sighting.problem.clone()),
            ..Problem::of_service(ProblemKind::FailingRequests, &service.spec.name, text)
        }
    }
}

/// The kind of problem of a service that is missing tasks, and whether it works. `is_moving` says
/// whether a rollout is replacing them.
fn classify(report: &ServiceReport, is_moving: bool) -> (ProblemKind, Impact) {
    let ServiceReport { status, desired, ready, .. } = *report;
    if status == ServiceStatus::Failed {
        return (ProblemKind::TasksFailed, Impact::Broken);
    }

    if status == ServiceStatus::CrashLooping {
        // Tasks that crashed until their database was up may stay ready this time.
        let impact = if ready >= desired { Impact::Unsettled } else { Impact::Broken };
        return (ProblemKind::CrashLooping, impact);
    }

    // A service that still has a task still serves, and a rollout has its own verdict. Otherwise,
    // it may be restarting.
    let impact = if ready > 0 || is_moving { Impact::Warning } else { Impact::Unsettled };
    (ProblemKind::TasksMissing, impact)
}

/// Flags a job whose last run didn't succeed, even if the next one has begun.
fn of_job(service: &Service) -> Option<Problem> {
    if service.spec.mode != Mode::Job {
        return None;
    }

    let run = service.last_result()?;
    let end = run.end.as_ref().filter(|end| end.outcome != RunOutcome::Succeeded)?;
    let text = format!("Run {} {}: {}", run.number, end.outcome, end.message);
    Some(Problem::of_service(ProblemKind::JobFailed, &service.spec.name, text))
}
