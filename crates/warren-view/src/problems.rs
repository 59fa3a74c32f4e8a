//! Everything in the cluster that needs attention, for the home page, `warren top`, `warren status --check` and
//! notifications.

use crate::format::{counted, version_change};
use crate::summary::{RolloutState, Summary};
use std::collections::BTreeSet;
use warren_wire::v1::{self, NodeProblemKind, NodeStatus, RunStatus, ServiceStatus, SourceState};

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

/// Something that needs attention.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttentionItem {
    /// The display name.
    pub subject: String,
    /// What it is about.
    pub about: About,
    /// What is wrong or wanted, and what to do.
    pub text: String,
    /// The cause, such as a remote server's error. Empty if the text says it all.
    pub detail: String,
    /// When it's worth a notification.
    pub notify: Notify,
}

/// When an item is worth a notification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notify {
    /// As soon as it's clear that Warren can't fix it right away.
    Soon,
    /// If it lasts for minutes. It's normal for a moment, or users don't notice it yet.
    IfItLasts,
    /// Never, because the rollout that it's about has messages of its own.
    Never,
}

/// What an item is about, and where to find its details.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum About {
    /// The rollout of the service with this name.
    Rollout(String),
    /// The service with this name.
    Service(String),
    /// The failing requests of the service with this name, which any visitor can cause.
    Requests(String),
    /// The job with this name.
    Job(String),
    /// The node with this ID, which is silent or down.
    Node(String),
    /// A problem that a node reports about itself.
    NodeProblem {
        /// The node's ID.
        id: String,
        /// What it reports.
        problem: v1::NodeProblem,
    },
    /// The certificate of this hostname.
    Certificate(String),
    /// The backups of the volume with this name, or else of the cluster's state.
    Backup(Option<String>),
    /// The Git source of the app with this name.
    Source(String),
    /// The notification channel with this name.
    Channel(String),
}

impl AttentionItem {
    fn new(subject: &str, about: About, text: String) -> Self {
        Self {
            subject: subject.to_owned(),
            about,
            text,
            detail: String::new(),
            notify: Notify::Soon,
        }
    }

    fn notifying(self, notify: Notify) -> Self {
        Self { notify, ..self }
    }

    fn because(self, detail: &str) -> Self {
        Self { detail: detail.to_owned(), ..self }
    }

    /// The text with its detail.
    #[must_use]
    pub fn full_text(&self) -> String {
        match self.detail.as_str() {
            "" => self.text.clone(),
            detail => format!("{} Cause: {detail}", self.text),
        }
    }

    /// The command that shows more.
    #[must_use]
    pub fn command(&self) -> String {
        match &self.about {
            About::Rollout(name) | About::Service(name) | About::Requests(name) => {
                format!("warren why {name}")
            }
            About::Source(_) => "warren source ls".to_owned(),
            About::Job(name) => format!("warren job runs {name}"),
            About::Node(id) | About::NodeProblem { id, .. } => format!("warren node inspect {id}"),
            About::Certificate(_) => "warren certificate ls".to_owned(),
            About::Backup(_) => "warren backup ls".to_owned(),
            About::Channel(name) => format!("warren notify test {name}"),
        }
    }
}

impl ClusterData {
    /// The rollouts in progress.
    pub fn live(&self) -> impl Iterator<Item = &v1::Rollout> {
        self.services.iter().filter_map(|service| service.rollout.as_ref())
    }

    /// Everything that needs attention, most urgent first: a broken service's users can't wait.
    #[must_use]
    pub fn items(&self) -> Vec<AttentionItem> {
        let mut waiting = Vec::new();
        let mut suspicious = Vec::new();
        for rollout in self.live() {
            let summary = Summary::of(rollout);
            if summary.state == RolloutState::Waiting {
                waiting.push(of_rollout(rollout, summary.to_do));
            } else if summary.state == RolloutState::Suspicious {
                suspicious.push(of_rollout(rollout, summary.health).notifying(Notify::Never));
            }
        }

        let mut items: Vec<_> = self.services.iter().filter_map(of_service).collect();
        items.extend(self.failing());
        items.extend(waiting);
        items.extend(suspicious);
        items.extend(self.services.iter().filter_map(of_alert));
        items.extend(self.jobs.iter().filter_map(of_job));
        items.extend(self.nodes.iter().flat_map(of_node));
        items.extend(self.certificates.iter().filter_map(of_certificate));
        items.extend(self.volumes.iter().filter_map(of_volume));
        items.extend(self.state_backup.iter().filter_map(of_state_backup));
        items.extend(self.sources.iter().filter_map(of_source));
        items.extend(self.channels.iter().filter_map(of_channel));
        items
    }

    /// Services with failing requests, each as described by the first node that reports it.
    fn failing(&self) -> Vec<AttentionItem> {
        let mut items = Vec::new();
        let mut seen = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| node.status() == NodeStatus::Up) {
            for problem in node.problems.iter().filter(|problem| problem.is_of_service()) {
                let name = problem.service.as_str();
                if let Some(service) = self.serving(name)
                    && seen.insert(name)
                {
                    let notify = self.urgency_of_failures(service, problem.kind());
                    let text = format!("On {}, {}.", node.hostname, problem.text);
                    let item = AttentionItem::new(name, About::Requests(name.to_owned()), text);
                    items.push(item.notifying(notify));
                }
            }
        }
        items
    }

    /// Requests may fail briefly during any release of the app, or while a service has no ready task, as in a move.
    /// Those failures can wait, because a bad release and a service that stays down have messages of their own.
    fn urgency_of_failures(&self, service: &v1::Service, kind: NodeProblemKind) -> Notify {
        let is_sibling = |other: &&v1::Service| !service.app.is_empty() && other.app == service.app;
        let mut siblings = self.services.iter().filter(is_sibling);
        let is_releasing =
            service.rollout.is_some() || siblings.any(|sibling| sibling.rollout.is_some());

        if is_releasing || kind == NodeProblemKind::NoReadyTask {
            Notify::IfItLasts
        } else {
            Notify::Soon
        }
    }

    /// The service of this name, unless it's stopped. A node could make up any name, and it would end up in a command.
    fn serving(&self, name: &str) -> Option<&v1::Service> {
        self.services.iter().find(|service| {
            service.spec.as_ref().is_some_and(|spec| spec.name == name)
                && !matches!(service.status(), ServiceStatus::Stopped | ServiceStatus::Deleting)
        })
    }

    /// A sentence about the cluster's size, shown when nothing needs attention.
    #[must_use]
    pub fn size(&self) -> String {
        let services = self.services.len();
        let nodes = self.nodes.len();
        format!("{} on {}. All nodes are up.", counted(services, "service"), counted(nodes, "node"))
    }
}

fn of_rollout(rollout: &v1::Rollout, text: String) -> AttentionItem {
    let subject = format!("{} {}", rollout.service, version_change(rollout));
    AttentionItem::new(&subject, About::Rollout(rollout.service.clone()), text)
}

/// Flags a service that is missing tasks. A rollout may explain that, but not that it has none.
fn of_service(service: &v1::Service) -> Option<AttentionItem> {
    let is_down = service.desired > 0 && service.ready == Some(0);
    let rollout = service.active_rollout();
    let is_parked =
        rollout.is_some_and(|rollout| rollout.needs_action() || service.freeze.is_some());
    let is_moving = rollout.is_some() && !is_parked;
    let is_first_deploy = rollout.is_some_and(|rollout| rollout.from_version == 0);
    if (rollout.is_some() && !is_down) || (is_moving && is_first_deploy) {
        return None;
    }

    let problem = match service.status() {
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
    let notify = if is_transient { Notify::IfItLasts } else { Notify::Soon };

    let name = service.spec.as_ref()?.name.clone();
    let tasks = counted(service.desired as usize, "task");
    let text = format!("{problem}: {} of {tasks} ready.", service.ready());
    Some(AttentionItem::new(&name, About::Service(name.clone()), text).notifying(notify))
}

/// Flags a service that has got worse since its latest update was accepted.
fn of_alert(service: &v1::Service) -> Option<AttentionItem> {
    if service.alert.is_empty() {
        return None;
    }
    let name = service.spec.as_ref()?.name.clone();
    let item = AttentionItem::new(&name, About::Service(name.clone()), service.alert.clone());
    Some(item.notifying(Notify::Never))
}

/// Flags a job whose last run didn't succeed, even if the next one has begun.
fn of_job(job: &v1::Job) -> Option<AttentionItem> {
    let run = job.last_result.as_ref()?;
    let status = run.status();
    if !matches!(
        status,
        RunStatus::Failed | RunStatus::TimedOut | RunStatus::Lost | RunStatus::Missed
    ) {
        return None;
    }
    let text = format!("Run {} {status}: {}", run.number, run.detail);
    Some(AttentionItem::new(&job.name, About::Job(job.name.clone()), text))
}

fn of_node(node: &v1::Node) -> Vec<AttentionItem> {
    let item = |text| AttentionItem::new(&node.hostname, About::Node(node.id.clone()), text);
    match node.status() {
        NodeStatus::Up => {
            let own = node.problems.iter().filter(|problem| !problem.is_of_service());
            own.map(|problem| of_node_problem(node, problem)).collect()
        }
        NodeStatus::Down => {
            vec![item("The node is down. Warren has moved its tasks if they fit elsewhere.".into())]
        }
        NodeStatus::Suspect | NodeStatus::Unspecified => {
            let text = match node.problems.first() {
                Some(silence) => format!("The node is not responding: {silence}."),
                None => "The node is not responding.".to_owned(),
            };
            vec![item(text).notifying(Notify::IfItLasts)]
        }
    }
}

/// Flags something that a node reports about itself, such as a full disk.
fn of_node_problem(node: &v1::Node, problem: &v1::NodeProblem) -> AttentionItem {
    let text = format!("The node is up, but {problem}.");
    let about = About::NodeProblem { id: node.id.clone(), problem: problem.clone() };
    AttentionItem::new(&node.hostname, about, text)
}

fn of_certificate(certificate: &v1::HostCertificate) -> Option<AttentionItem> {
    let v1::HostCertificate { host, problem, .. } = certificate;
    if problem.is_empty() {
        return None;
    }
    let text = format!("Certificate: {problem}");
    Some(AttentionItem::new(host, About::Certificate(host.clone()), text))
}

fn of_volume(volume: &v1::Volume) -> Option<AttentionItem> {
    of_backup(&volume.name, About::Backup(Some(volume.name.clone())), volume.backup.as_ref()?)
}

fn of_state_backup(status: &v1::BackupStatus) -> Option<AttentionItem> {
    of_backup("the cluster's state", About::Backup(None), status)
}

fn of_backup(subject: &str, about: About, status: &v1::BackupStatus) -> Option<AttentionItem> {
    if status.problem.is_empty() {
        return None;
    }
    let text = "There's a problem with its backups.".to_owned();
    Some(AttentionItem::new(subject, about, text).because(&status.problem))
}

/// Flags a source that can't be synced.
fn of_source(source: &v1::Source) -> Option<AttentionItem> {
    if source.state() != SourceState::Error {
        return None;
    }
    let text = "Its Git source can't be synced.".to_owned();
    let item = AttentionItem::new(&source.name, About::Source(source.name.clone()), text);
    // One failed poll says little.
    Some(item.because(&source.detail).notifying(Notify::IfItLasts))
}

fn of_channel(channel: &v1::Channel) -> Option<AttentionItem> {
    if channel.failure.is_empty() {
        return None;
    }
    let text = "Warren can't reach this notification channel.".to_owned();
    let item = AttentionItem::new(&channel.name, About::Channel(channel.name.clone()), text);
    Some(item.because(&channel.failure).notifying(Notify::IfItLasts))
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
            ("shop", NodeProblemKind::FailingRequests, Notify::IfItLasts),
            ("blog", NodeProblemKind::NoReadyTask, Notify::IfItLasts),
            ("blog", NodeProblemKind::FailingRequests, Notify::Soon),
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
            assert_eq!(data.failing()[0].notify, expected, "{app_of_rollout} {kind}");
        }
    }

    #[test]
    fn items_have_reasons_and_are_sorted_by_urgency() {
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
        let texts: Vec<String> = data.items().iter().map(AttentionItem::full_text).collect();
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
        let items = |from_version, ready| {
            let rollout = v1::Rollout { from_version, ..canary() };
            let updating = service(Some(rollout), ServiceStatus::Updating);
            let services = vec![v1::Service { desired: 2, ready: Some(ready), ..updating }];
            ClusterData { services, ..ClusterData::default() }.items()
        };
        assert_eq!(items(1, 1), []);
        assert_eq!(items(0, 0), [], "a first deploy was never up");
        let [down] = &items(1, 0)[..] else { panic!("{:?}", items(1, 0)) };
        assert_eq!(down.notify, Notify::IfItLasts);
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
        let [item] = &data.items()[..] else { panic!("{:?}", data.items()) };
        assert_eq!(item.about, About::Requests("web".into()));
    }
}
