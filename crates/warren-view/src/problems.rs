//! Derives the list of everything that needs attention. The leader serves it as `ListProblems`, and sends its
//! notifications from it. Clients only render it.

use crate::format::{counted, version_change};
use crate::summary::{RolloutState, Summary};
use std::collections::BTreeSet;
use warren_wire::v1::{
    self, NodeProblemKind, NodeStatus, Problem, ProblemKind, ProblemUrgency, RunStatus,
    ServiceStatus, SourceState,
};

/// The cluster data that the list is derived from.
#[derive(Clone, Debug, Default)]
pub struct ClusterData {
    /// All services, with their rollouts.
    pub services: Vec<v1::Service>,
    /// All nodes.
    pub nodes: Vec<v1::Node>,
    /// The certificates of all routes.
    pub certificates: Vec<v1::HostCertificate>,
    /// All jobs, each with its last run.
    pub jobs: Vec<v1::Job>,
    /// All volumes.
    pub volumes: Vec<v1::Volume>,
    /// The backups of the cluster's state.
    pub state_backup: Option<v1::BackupStatus>,
    /// All Git sources.
    pub sources: Vec<v1::Source>,
    /// All notification channels.
    pub channels: Vec<v1::Channel>,
}

impl ClusterData {
    /// Everything that needs attention, most urgent first: a broken service's users can't wait.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let mut waiting = Vec::new();
        let mut suspicious = Vec::new();
        for rollout in self.services.iter().filter_map(|service| service.rollout.as_ref()) {
            let summary = Summary::of(rollout);
            if summary.state == RolloutState::Waiting {
                waiting.push(of_rollout(ProblemKind::RolloutWaits, rollout, summary.to_do));
            } else if summary.state == RolloutState::Suspicious {
                let found = of_rollout(ProblemKind::RolloutSuspicious, rollout, summary.health);
                suspicious.push(with_urgency(found, ProblemUrgency::Announced));
            }
        }

        let mut problems: Vec<_> = self.services.iter().filter_map(of_service).collect();
        problems.extend(self.failing());
        problems.extend(waiting);
        problems.extend(suspicious);
        problems.extend(self.services.iter().filter_map(of_alert));
        problems.extend(self.jobs.iter().filter_map(of_job));
        problems.extend(self.nodes.iter().flat_map(of_node));
        problems.extend(self.certificates.iter().filter_map(of_certificate));
        problems.extend(self.volumes.iter().filter_map(of_volume));
        problems.extend(self.state_backup.iter().filter_map(of_state_backup));
        problems.extend(self.sources.iter().filter_map(of_source));
        problems.extend(self.channels.iter().filter_map(of_channel));
        problems
    }

    /// The list of a manager that doesn't know which tasks are ready. It says so, rather than reporting outages that
    /// may not exist, or that all is well.
    #[must_use]
    pub fn problems_without_readiness(&self) -> Vec<Problem> {
        let mut problems = self.problems();
        problems.retain(|found| {
            !matches!(found.kind(), ProblemKind::TasksMissing | ProblemKind::RolloutSuspicious)
        });

        let text =
            "Only a leader that has heard from its nodes knows all problems, so there may be more.";
        let mut incomplete = problem(ProblemKind::Incomplete, "", text.to_owned());
        "this list".clone_into(&mut incomplete.subject);
        problems.push(with_urgency(incomplete, ProblemUrgency::Low));
        problems
    }

    /// Services with failing requests, each as described by the first node that reports it.
    fn failing(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut seen = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| node.status() == NodeStatus::Up) {
            for reported in node.problems.iter().filter(|reported| reported.is_of_service()) {
                let name = reported.service.as_str();
                if let Some(service) = self.serving(name)
                    && seen.insert(name)
                {
                    let urgency = self.urgency_of_failures(service, reported.kind());
                    let text = format!("On {}, {}.", node.hostname, reported.text);
                    let mut found = problem(ProblemKind::FailingRequests, name, text);
                    found.node_problem = Some(reported.clone());
                    problems.push(with_urgency(found, urgency));
                }
            }
        }
        problems
    }

    /// Requests may fail briefly during any release of the app, or while a service has no ready task, as in a move.
    /// Those failures can wait, because a bad release and a service that stays down have messages of their own.
    fn urgency_of_failures(&self, service: &v1::Service, kind: NodeProblemKind) -> ProblemUrgency {
        let is_sibling = |other: &&v1::Service| !service.app.is_empty() && other.app == service.app;
        let mut siblings = self.services.iter().filter(is_sibling);
        let is_releasing =
            service.rollout.is_some() || siblings.any(|sibling| sibling.rollout.is_some());

        if is_releasing || kind == NodeProblemKind::NoReadyTask {
            ProblemUrgency::Low
        } else {
            ProblemUrgency::High
        }
    }

    /// The service of this name, unless it's stopped. A node could make up any name, and it would end up in a command.
    fn serving(&self, name: &str) -> Option<&v1::Service> {
        self.services.iter().find(|service| {
            service.spec.as_ref().is_some_and(|spec| spec.name == name)
                && !matches!(service.status(), ServiceStatus::Stopped | ServiceStatus::Deleting)
        })
    }
}

/// An urgent problem, whose subject is its name.
fn problem(kind: ProblemKind, name: &str, text: String) -> Problem {
    Problem {
        kind: kind.into(),
        name: name.to_owned(),
        subject: name.to_owned(),
        text,
        command: command(kind, name),
        urgency: ProblemUrgency::High.into(),
        node_problem: None,
    }
}

fn with_urgency(problem: Problem, urgency: ProblemUrgency) -> Problem {
    Problem { urgency: urgency.into(), ..problem }
}

/// The command that shows more.
fn command(kind: ProblemKind, name: &str) -> String {
    match kind {
        ProblemKind::CrashLooping
        | ProblemKind::TasksFailed
        | ProblemKind::TasksMissing
        | ProblemKind::FailingRequests
        | ProblemKind::RolloutWaits
        | ProblemKind::RolloutSuspicious
        | ProblemKind::ReleaseDegraded => format!("warren why {name}"),
        ProblemKind::JobFailed => format!("warren job runs {name}"),
        ProblemKind::NodeDown | ProblemKind::NodeSilent | ProblemKind::NodeReported => {
            format!("warren node inspect {name}")
        }
        ProblemKind::Certificate => "warren certificate ls".to_owned(),
        ProblemKind::VolumeBackup | ProblemKind::StateBackup => "warren backup ls".to_owned(),
        ProblemKind::Source => "warren source ls".to_owned(),
        ProblemKind::Channel => format!("warren notify test {name}"),
        ProblemKind::Incomplete | ProblemKind::Unspecified => "warren status".to_owned(),
    }
}

/// Appends the cause of a problem to its text, if it's known.
#[must_use]
pub fn with_cause(text: &str, cause: &str) -> String {
    if cause.is_empty() { text.to_owned() } else { format!("{text} Cause: {cause}") }
}

fn of_rollout(kind: ProblemKind, rollout: &v1::Rollout, text: String) -> Problem {
    let subject = format!("{} {}", rollout.service, version_change(rollout));
    Problem { subject, ..problem(kind, &rollout.service, text) }
}

/// Flags a service that is missing tasks. A rollout may explain that, but not that it has none.
fn of_service(service: &v1::Service) -> Option<Problem> {
    let is_down = service.desired > 0 && service.ready == Some(0);
    let rollout = service.active_rollout();
    let is_parked =
        rollout.is_some_and(|rollout| rollout.needs_action() || service.freeze.is_some());
    let is_moving = rollout.is_some() && !is_parked;
    let is_first_deploy = rollout.is_some_and(|rollout| rollout.from_version == 0);
    if (rollout.is_some() && !is_down) || (is_moving && is_first_deploy) {
        return None;
    }

    let what = match service.status() {
        ServiceStatus::CrashLooping => "Tasks keep crashing",
        ServiceStatus::Failed => "Tasks have failed",
        ServiceStatus::Pending | ServiceStatus::Updating if is_moving => {
            "It's down during its rollout"
        }
        ServiceStatus::Pending if service.ready() < service.desired => {
            "Tasks are missing or not ready"
        }
        ServiceStatus::Updating if is_down && !is_parked => {
            "It's down while its tasks are replaced"
        }
        _ if is_parked => "Its rollout is waiting, and it's down",
        _ => return None,
    };

    // A database is down during every update, and a service that still has tasks still serves.
    let is_transient = match service.status() {
        ServiceStatus::Updating => !is_parked,
        ServiceStatus::Pending => is_moving || !is_down,
        _ => is_moving,
    };
    let urgency = if is_transient { ProblemUrgency::Low } else { ProblemUrgency::High };

    let kind = match service.status() {
        ServiceStatus::CrashLooping => ProblemKind::CrashLooping,
        ServiceStatus::Failed => ProblemKind::TasksFailed,
        _ => ProblemKind::TasksMissing,
    };
    let tasks = counted(service.desired as usize, "task");
    let text = format!("{what}: {} of {tasks} ready.", service.ready());
    Some(with_urgency(problem(kind, &service.spec.as_ref()?.name, text), urgency))
}

/// Flags a service that has got worse since its latest update was accepted.
fn of_alert(service: &v1::Service) -> Option<Problem> {
    if service.alert.is_empty() {
        return None;
    }
    let name = &service.spec.as_ref()?.name;
    let found = problem(ProblemKind::ReleaseDegraded, name, service.alert.clone());
    Some(with_urgency(found, ProblemUrgency::Announced))
}

/// Flags a job whose last run didn't succeed, even if the next one has begun.
fn of_job(job: &v1::Job) -> Option<Problem> {
    let run = job.last_result.as_ref()?;
    let status = run.status();
    if !matches!(
        status,
        RunStatus::Failed | RunStatus::TimedOut | RunStatus::Lost | RunStatus::Missed
    ) {
        return None;
    }
    let text = format!("Run {} {status}: {}", run.number, run.detail);
    Some(problem(ProblemKind::JobFailed, &job.name, text))
}

fn of_node(node: &v1::Node) -> Vec<Problem> {
    let of_kind =
        |kind, text| Problem { subject: node.hostname.clone(), ..problem(kind, &node.id, text) };

    match node.status() {
        NodeStatus::Up => {
            let own = node.problems.iter().filter(|reported| !reported.is_of_service());
            let describe = |reported: &v1::NodeProblem| Problem {
                node_problem: Some(reported.clone()),
                ..of_kind(ProblemKind::NodeReported, format!("The node is up, but {reported}."))
            };
            own.map(describe).collect()
        }
        NodeStatus::Down => {
            let text = "The node is down. Warren has moved its tasks if they fit elsewhere.";
            vec![of_kind(ProblemKind::NodeDown, text.to_owned())]
        }
        NodeStatus::Suspect | NodeStatus::Unspecified => {
            let text = match node.problems.first() {
                Some(silence) => format!("The node is not responding: {silence}."),
                None => "The node is not responding.".to_owned(),
            };
            let mut found = of_kind(ProblemKind::NodeSilent, text);
            found.node_problem = node.problems.first().cloned();
            vec![with_urgency(found, ProblemUrgency::Low)]
        }
    }
}

fn of_certificate(certificate: &v1::HostCertificate) -> Option<Problem> {
    if certificate.problem.is_empty() {
        return None;
    }
    let text = format!("Certificate: {}", certificate.problem);
    Some(problem(ProblemKind::Certificate, &certificate.host, text))
}

fn of_volume(volume: &v1::Volume) -> Option<Problem> {
    of_backup(ProblemKind::VolumeBackup, &volume.name, volume.backup.as_ref()?)
}

fn of_state_backup(status: &v1::BackupStatus) -> Option<Problem> {
    let found = of_backup(ProblemKind::StateBackup, "", status)?;
    Some(Problem { subject: "the cluster's state".to_owned(), ..found })
}

fn of_backup(kind: ProblemKind, name: &str, status: &v1::BackupStatus) -> Option<Problem> {
    if status.problem.is_empty() {
        return None;
    }
    let text = with_cause("There's a problem with its backups.", &status.problem);
    Some(problem(kind, name, text))
}

/// Flags a source that can't be synced.
fn of_source(source: &v1::Source) -> Option<Problem> {
    if source.state() != SourceState::Error {
        return None;
    }
    let text = with_cause("Its Git source can't be synced.", &source.detail);
    // One failed poll says little.
    Some(with_urgency(problem(ProblemKind::Source, &source.name, text), ProblemUrgency::Low))
}

fn of_channel(channel: &v1::Channel) -> Option<Problem> {
    if channel.failure.is_empty() {
        return None;
    }
    let text = with_cause("Warren can't reach this notification channel.", &channel.failure);
    Some(with_urgency(problem(ProblemKind::Channel, &channel.name, text), ProblemUrgency::Low))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{canary, node, service};
    use warren_wire::v1::ActionNeeded;

    fn failing(service: &str, kind: NodeProblemKind) -> v1::NodeProblem {
        v1::NodeProblem { service: service.into(), ..v1::NodeProblem::new(kind, "requests fail") }
    }

    #[test]
    fn failures_during_a_release_or_a_restart_are_only_announced_if_they_last() {
        let in_app = |app: &str, name: &str, rollout| v1::Service {
            app: app.into(),
            spec: Some(v1::ServiceSpec { name: name.into(), ..Default::default() }),
            ..service(rollout, ServiceStatus::Running)
        };

        for (app_of_rollout, kind, expected) in [
            ("shop", NodeProblemKind::FailingRequests, ProblemUrgency::Low),
            ("blog", NodeProblemKind::NoReadyTask, ProblemUrgency::Low),
            ("blog", NodeProblemKind::FailingRequests, ProblemUrgency::High),
        ] {
            let problems = vec![failing("web", kind)];
            let data = ClusterData {
                services: vec![
                    in_app("shop", "web", None),
                    in_app(app_of_rollout, "db", Some(canary())),
                ],
                nodes: vec![v1::Node { problems, ..node("m1", NodeStatus::Up) }],
                ..ClusterData::default()
            };
            assert_eq!(data.failing()[0].urgency(), expected, "{app_of_rollout} {kind}");
        }
    }

    #[test]
    fn problems_have_reasons_and_are_sorted_by_urgency() {
        let analysis = v1::RequestAnalysis { finding: "slower".into(), ..Default::default() };
        let doubtful = v1::Rollout { analysis: Some(analysis), ..canary() };
        let paused = v1::Rollout {
            action_needed: ActionNeeded::Resume.into(),
            pauses: vec!["by ann: lunch".into()],
            ..canary()
        };
        let certificate = v1::HostCertificate {
            host: "shop.example".into(),
            problem: "it expires in 3 days".into(),
            ..Default::default()
        };
        let disk = vec![v1::NodeProblem::new(NodeProblemKind::DiskLow, "the disk is nearly full")];
        let overdue = v1::BackupStatus { problem: "it is overdue".into(), ..Default::default() };
        let data = ClusterData {
            volumes: vec![
                v1::Volume { backup: Some(overdue), ..Default::default() },
                v1::Volume::default(),
            ],
            sources: vec![v1::Source { state: SourceState::Error.into(), ..Default::default() }],
            services: vec![
                service(None, ServiceStatus::Running),
                v1::Service { desired: 4, ready: Some(1), ..service(None, ServiceStatus::Pending) },
                service(None, ServiceStatus::CrashLooping),
                service(Some(doubtful), ServiceStatus::Updating),
                service(Some(paused), ServiceStatus::Updating),
            ],
            nodes: vec![
                node("a", NodeStatus::Up),
                node("b", NodeStatus::Down),
                v1::Node { problems: disk, ..node("c", NodeStatus::Up) },
            ],
            certificates: vec![certificate, v1::HostCertificate::default()],
            ..ClusterData::default()
        };
        let texts: Vec<String> =
            data.problems().iter().map(|problem| problem.text.clone()).collect();
        let expected = [
            "not ready: 1 of 4 tasks ready.",
            "keep crashing",
            "paused by ann: lunch",
            "slower",
            "is down",
            "is up, but the disk is nearly full.",
            "3 days",
            "overdue",
            "synced",
        ];
        assert_eq!(texts.len(), expected.len(), "{texts:?}");
        assert!(texts.iter().zip(expected).all(|(text, part)| text.contains(part)), "{texts:?}");
    }

    #[test]
    fn rollout_explains_missing_tasks_but_not_an_outage() {
        let problems = |from_version, ready| {
            let rollout = v1::Rollout { from_version, ..canary() };
            let updating = service(Some(rollout), ServiceStatus::Updating);
            let services = vec![v1::Service { desired: 2, ready: Some(ready), ..updating }];
            ClusterData { services, ..ClusterData::default() }.problems()
        };
        assert_eq!(problems(1, 1), []);
        assert_eq!(problems(0, 0), [], "a first deploy was never up");
        let [down] = &problems(1, 0)[..] else { panic!("{:?}", problems(1, 0)) };
        assert_eq!(down.urgency(), ProblemUrgency::Low);
    }

    #[test]
    fn unknown_readiness_is_neither_an_outage_nor_an_all_clear() {
        let unheard =
            v1::Service { desired: 2, ready: Some(0), ..service(None, ServiceStatus::Pending) };
        let data = ClusterData { services: vec![unheard], ..ClusterData::default() };

        let kinds: Vec<_> = data.problems_without_readiness().iter().map(Problem::kind).collect();
        assert_eq!(kinds, [ProblemKind::Incomplete]);
    }

    #[test]
    fn a_service_whose_requests_fail_is_listed_once() {
        let problems = vec![
            failing("web", NodeProblemKind::FailingRequests),
            failing("web; rm -rf ~", NodeProblemKind::FailingRequests),
        ];
        let node = v1::Node {
            status: NodeStatus::Up.into(),
            hostname: "m1".into(),
            problems,
            ..Default::default()
        };
        let data = ClusterData {
            services: vec![service(None, ServiceStatus::Running)],
            nodes: vec![node; 2],
            certificates: Vec::new(),
            ..ClusterData::default()
        };
        let [found] = &data.problems()[..] else { panic!("{:?}", data.problems()) };
        assert_eq!(found.kind(), ProblemKind::FailingRequests);
        assert_eq!(found.name, "web");
    }
}
