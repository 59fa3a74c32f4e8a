//! The problems of nodes, certificates, backups, sources and notification channels.

use super::{CertificateFacts, Facts, Impact, Problem, ProblemKind, Urgency, with_cause};
use crate::closed_ports::{concerns, is_closed_everywhere};
use crate::id::NodeId;
use crate::node_problem::{NodeProblem, NodeProblemKind, Subject};
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::volume_copy::{CopyCause, Retention, VolumeCopy};
use crate::spec::AppName;
use crate::state::BackupStatus;
use std::collections::BTreeMap;

impl<'a> Facts<'a> {
    /// The problems of all nodes. One about a port names those of `services` that need the port.
    pub(super) fn of_nodes(
        &self,
        services: &[&Service],
        silent_nodes: &BTreeMap<NodeId, String>,
    ) -> Vec<Problem> {
        let mut problems = Vec::new();
        for node in self.state.nodes() {
            if !node.up {
                let text = format!(
                    "The node is down. Warren has moved its tasks if they fit elsewhere. If it's gone for good, run \
                     `warren node replace {}`.",
                    node.facts.hostname
                );
                problems.push(of_node(ProblemKind::NodeDown, node, text));
                continue;
            }
            if let Some(silence) = silent_nodes.get(&node.id) {
                let text = format!("The node is not responding: {silence}.");
                problems.push(Problem {
                    urgency: Urgency::Low,
                    node_problem: Some(NodeProblem::new(NodeProblemKind::Silent, silence)),
                    ..of_node(ProblemKind::NodeSilent, node, text)
                });
                continue;
            }

            let paths = self.observed.path_problems(node.id);
            for reported in self.reported_by(node.id).iter().chain(&paths) {
                if !matches!(reported.subject, Subject::Service(_)) {
                    problems.push(self.of_report(node, reported, services));
                }
            }
        }
        problems
    }

    /// What a node reports. The last report of a disconnected one doesn't count, because it may be
    /// outdated.
    pub(super) fn reported_by(&self, node: NodeId) -> &'a [NodeProblem] {
        match self.observed.nodes.get(&node) {
            Some(report) if report.connected => &report.problems,
            Some(_) | None => &[],
        }
    }

    fn of_report(&self, node: &Node, reported: &NodeProblem, services: &[&Service]) -> Problem {
        let affected = services.iter().filter(|service| concerns(reported, &service.spec));
        let affected: Vec<_> = affected.map(|service| service.spec.name.clone()).collect();

        // While another entry point has the port open, the services can still be reached.
        let is_unreachable = !affected.is_empty() && is_closed_everywhere(self.observed, reported);
        Problem {
            services: affected,
            impact: if is_unreachable { Impact::Broken } else { Impact::Warning },
            node_problem: Some(reported.clone()),
            ..of_node(ProblemKind::NodeReported, node, format!("The node is up, but {reported}."))
        }
    }

    pub(super) fn of_certificates(&self) -> impl Iterator<Item = Problem> {
        self.certificates.iter().filter_map(|certificate| self.of_certificate(certificate))
    }

    fn of_certificate(&self, certificate: &CertificateFacts) -> Option<Problem> {
        let CertificateFacts { host, services, expires, failure, is_ordering } = certificate;
        let is_valid = expires.is_some_and(|expires| expires > self.wall);
        // Only the leader opens the certificates in secrets.
        if failure.is_empty() && (is_valid || !self.is_leader) {
            return None;
        }

        let impact = if is_valid {
            Impact::Warning
        } else if failure.is_empty() || *is_ordering {
            Impact::Unsettled
        } else {
            Impact::Broken
        };
        let (why, urgency) = if failure.is_empty() {
            ("it's still being ordered", Urgency::Low)
        } else {
            (failure.as_str(), Urgency::High)
        };
        let what = if expires.is_some() { "Certificate" } else { "It has no certificate yet" };
        Some(Problem {
            urgency,
            impact,
            services: services.clone(),
            ..Problem::new(ProblemKind::Certificate, host, format!("{what}: {why}"))
        })
    }

    pub(super) fn of_backups(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for volume in self.state.volumes() {
            let status = self.state.backup_status(volume, self.wall);
            problems.extend(of_backup(ProblemKind::VolumeBackup, volume.name.as_str(), status));
        }

        // Users delete the other kinds of copies by hand, and some of those never had any data.
        let is_snapshot =
            |copy: &&VolumeCopy| matches!(copy.cause, CopyCause::Snapshot | CopyCause::Release);
        let vanished = self.state.copies().filter(|copy| copy.retention == Retention::Vanished);
        let mut by_volume = BTreeMap::new();
        for copy in vanished.filter(is_snapshot) {
            by_volume.insert(&copy.location.volume, copy);
        }
        for (name, copy) in by_volume {
            let text = format!(
                "Something has deleted its snapshot {0} from {1}, as `docker system prune --volumes` does. `warren \
                 volume rm {name}@{0}` takes that off the list.",
                copy.id,
                self.state.host(copy.node)
            );
            problems.push(Problem::new(ProblemKind::VanishedCopies, name, text));
        }

        let status = self.state.state_backup_status(self.wall);
        if let Some(problem) = of_backup(ProblemKind::StateBackup, "", status) {
            problems.push(Problem { subject: "the cluster's state".to_owned(), ..problem });
        }
        problems
    }

    pub(super) fn of_sources(&self, failed_polls: &BTreeMap<AppName, String>) -> Vec<Problem> {
        let mut problems = Vec::new();
        for source in self.state.sources() {
            let is_polled = !source.is_paused && !source.is_overridden(self.now);
            if is_polled && let Some(error) = failed_polls.get(&source.name) {
                let text = with_cause("Its Git source can't be synced.", error);
                // One failed poll says little.
                let problem = Problem::new(ProblemKind::Source, &source.name, text);
                problems.push(Problem { urgency: Urgency::Low, ..problem });
            }
        }
        problems
    }

    pub(super) fn of_channels(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, channel) in self.state.channels() {
            if let Some(failure) = &channel.failure {
                let text = with_cause("Warren can't reach this notification channel.", failure);
                let problem = Problem::new(ProblemKind::Channel, name, text);
                problems.push(Problem { urgency: Urgency::Low, ..problem });
            }
        }
        problems
    }
}

fn of_node(kind: ProblemKind, node: &Node, text: String) -> Problem {
    Problem { subject: node.facts.hostname.to_string(), ..Problem::new(kind, node.id, text) }
}

fn of_backup(kind: ProblemKind, name: &str, status: BackupStatus) -> Option<Problem> {
    let text = with_cause("There's a problem with its backups.", &status.problem?);
    Some(Problem::new(kind, name, text))
}
