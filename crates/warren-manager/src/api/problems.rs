//! Serves the list of problems, and has its changes announced.
//!
//! The list is derived from the API's own messages, so that the two can't disagree.

use super::notifications::render_channels;
use super::{Api, Snapshot, lookup};
use crate::access::scope;
use crate::wall_clock::wall_now;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use warren_core::command::Command;
use warren_core::leader::damping::{Damper, Observation, Present, Urgency};
use warren_core::objects::notification::{OpenProblems, Problem};
use warren_core::objects::service::Actor;
use warren_core::report::WaitReason;
use warren_core::rollout::RolloutWait;
use warren_core::spec::Mode;
use warren_view::problems::{ClusterData, with_cause};
use warren_wire::v1::{self, NodeProblemKind, NodeStatus, ProblemKind, ProblemUrgency};

/// How many rounds there are in the time that a problem must last.
const ROUNDS_PER_DELAY: u32 = 10;
/// A round renders the whole cluster. In a huge one, the pauses grow to this many times its duration.
const PAUSE_PER_WORK: u32 = 20;

// Prefixes of keys. A message only has room for its first problems, and the digits sort these before all others.
const NODE: &str = "1 node/";
const OUTAGE: &str = "2 outage/";
/// A service that lacks tasks or fails requests. Any visitor can cause that, so it must not stand in for an outage.
const DEGRADED: &str = "3 degraded/";

impl Api {
    /// The problems that the caller may see.
    pub(super) fn visible_problems(&self, snapshot: &Snapshot) -> v1::ListProblemsResponse {
        let data = self.cluster_data(snapshot);
        let mut problems = if is_informed_leader(snapshot) {
            data.problems()
        } else {
            data.problems_without_readiness()
        };

        // The state of a scoped token still has all nodes, whose problems can name other apps. So drop those.
        if scope::current().is_some() {
            problems.retain(|problem| is_for_scoped_tokens(problem.kind()));
        }
        v1::ListProblemsResponse { problems }
    }

    /// Announces problems whenever this manager leads, until `stop`. Run it once, beside the API.
    pub async fn announce_problems(self, stop: CancellationToken) {
        stop.run_until_cancelled(Box::pin(self.watch_problems())).await;
    }

    async fn watch_problems(&self) {
        let mut damper = Damper::default();
        loop {
            let started_at = Instant::now();
            let snapshot = self.local_read();
            let delay = snapshot.state.timings().notify_after();

            let mut changes = Vec::new();
            if is_informed_leader(&snapshot) && snapshot.state.sends_messages() {
                let open = snapshot.state.open_problems();
                let data = self.cluster_data(&snapshot);
                let seen = observe(&data, open, |name| first_wait(&snapshot, name));
                changes = damper.round(&seen, open, delay, snapshot.now);
            } else {
                damper = Damper::default();
            }
            let pause =
                Duration::max(delay / ROUNDS_PER_DELAY, started_at.elapsed() * PAUSE_PER_WORK);
            drop(snapshot);

            for change in changes {
                let command = Command::ChangeNotifications { change, by: Actor::warren() };
                if let Err(error) = self.commit(command).await {
                    tracing::warn!(%error, "cannot queue a notification");
                }
            }
            sleep(pause).await;
        }
    }

    fn cluster_data(&self, snapshot: &Snapshot) -> ClusterData {
        let state = &snapshot.state;
        let sources = snapshot.sources();
        let jobs = state.services().filter(|service| service.spec.mode == Mode::Job);
        let now = wall_now();

        ClusterData {
            services: state.services().map(|service| sources.service(service)).collect(),
            nodes: state.nodes().map(|node| snapshot.node(node)).collect(),
            certificates: self.manager.known_certificates.certificates(state),
            jobs: jobs.map(|service| snapshot.job(service)).collect(),
            volumes: state.volumes().map(|volume| sources.volume(volume, now)).collect(),
            state_backup: Some(state.state_backup_status(now).into()),
            sources: state.sources().map(|source| self.render_source(snapshot, source)).collect(),
            channels: render_channels(state),
        }
    }
}

/// Whether a token that's limited to some apps may see problems of this kind.
const fn is_for_scoped_tokens(kind: ProblemKind) -> bool {
    match kind {
        ProblemKind::CrashLooping
        | ProblemKind::TasksFailed
        | ProblemKind::TasksMissing
        | ProblemKind::FailingRequests
        | ProblemKind::RolloutWaits
        | ProblemKind::RolloutSuspicious
        | ProblemKind::ReleaseDegraded
        | ProblemKind::JobFailed
        | ProblemKind::Certificate
        | ProblemKind::VolumeBackup
        | ProblemKind::Incomplete => true,
        ProblemKind::NodeDown
        | ProblemKind::NodeSilent
        | ProblemKind::NodeReported
        | ProblemKind::StateBackup
        | ProblemKind::Source
        | ProblemKind::Channel
        | ProblemKind::Unspecified => false,
    }
}

/// Whether this manager leads, and no longer waits for the nodes' first reports. Until then it counts no task as ready,
/// and can't tell what a silent node has taken with it.
fn is_informed_leader(snapshot: &Snapshot) -> bool {
    let Some(published) = &snapshot.published else { return false };
    let mut waits = published.report.services.values().flat_map(|service| &service.waits);
    !waits.any(|wait| matches!(wait.reason, WaitReason::Listening))
}

/// The first line of `warren why` that may explain a problem, such as how the last task exited.
fn first_wait(snapshot: &Snapshot, name: &str) -> Option<String> {
    let service = lookup::service(&snapshot.state, name).ok()?;
    let report = snapshot.published.as_ref()?.report.services.get(&service.id)?;

    // `Sources::waits` renders `report.waits` in order, so both lists have the same positions.
    let position = report.waits.iter().position(|wait| !is_probation(&wait.reason))?;
    let wait = snapshot.sources().waits(&service).into_iter().nth(position)?;
    let mut cause = format!("{}: {}", wait.subject, wait.reason);

    // Its output may have secrets, so it stays out of messages.
    if snapshot.sources().service(&service).status() == v1::ServiceStatus::CrashLooping {
        cause += &format!("; see `warren service logs {name}`");
    }
    Some(cause)
}

/// Every recent release waits out its probation. Calling that the cause of an outage would blame the release.
fn is_probation(reason: &WaitReason) -> bool {
    matches!(reason, WaitReason::Rollout(RolloutWait::Probation { .. }))
}

/// The problems that are worth a message. `open` has those that were announced, and `cause` explains a service's.
fn observe(
    data: &ClusterData,
    open: &OpenProblems,
    cause: impl Fn(&str) -> Option<String>,
) -> Observation {
    let mut seen = Observation::default();

    for found in data.problems() {
        let urgency = match found.urgency() {
            ProblemUrgency::High => Urgency::High,
            ProblemUrgency::Low => Urgency::Low,
            ProblemUrgency::Announced | ProblemUrgency::Unspecified => continue,
        };
        let is_explained =
            lacks_tasks(found.kind()) || found.kind() == ProblemKind::FailingRequests;
        let why = if is_explained { cause(&found.name).unwrap_or_default() } else { String::new() };

        // A key can have several problems. The first describes it, and the most urgent one times its message.
        let text = with_cause(&found.text, &why);
        let problem = Problem::new(&found.subject, &text, found.command.clone());
        let entry = seen.present.entry(key(&found)).or_insert(Present { problem, urgency });
        if urgency == Urgency::High {
            entry.urgency = urgency;
        }
    }

    // A service that's down also fails requests, which is no news. The reverse is.
    for key in open.keys().chain(seen.present.keys()) {
        if let Some(name) = key.strip_prefix(OUTAGE) {
            seen.unknown.insert(format!("{DEGRADED}{name}"));
        }
    }
    seen.present.retain(|key, _| !seen.unknown.contains(key));

    for node in &data.nodes {
        let mut kinds = node.problems.iter().map(v1::NodeProblem::kind);
        if node.status() != NodeStatus::Up {
            // A silent node no longer reports its full disk, which doesn't mean that there's room.
            seen.unknown.extend(keys_under(&format!("{NODE}{}/", node.id), open));
        } else if kinds.any(|kind| kind == NodeProblemKind::MoreFailingServices) {
            seen.unknown.extend(keys_under(DEGRADED, open));
        }
    }
    seen
}

fn keys_under(prefix: &str, open: &OpenProblems) -> impl Iterator<Item = String> {
    let keys = open.range(prefix.to_owned()..).map(|(key, _)| key.clone());
    keys.take_while(move |key| key.starts_with(prefix))
}

const fn lacks_tasks(kind: ProblemKind) -> bool {
    matches!(kind, ProblemKind::CrashLooping | ProblemKind::TasksFailed | ProblemKind::TasksMissing)
}

/// What identifies a problem for as long as it lasts. Kinds share a key if a change between them is no news.
fn key(problem: &v1::Problem) -> String {
    let name = &problem.name;
    if let (ProblemKind::NodeReported, Some(reported)) = (problem.kind(), &problem.node_problem) {
        let v1::NodeProblem { service, peer, port, protocol, virtual_address, .. } = reported;
        let kind = reported.kind();
        return format!("{NODE}{name}/{kind}/{peer}/{service}/{port}/{protocol}/{virtual_address}");
    }

    match problem.kind() {
        kind if lacks_tasks(kind) && problem.urgency() == ProblemUrgency::High => {
            format!("{OUTAGE}{name}")
        }
        kind if lacks_tasks(kind) => format!("{DEGRADED}{name}"),
        ProblemKind::FailingRequests => format!("{DEGRADED}{name}"),
        ProblemKind::NodeDown | ProblemKind::NodeSilent => format!("{NODE}{name}"),
        ProblemKind::VolumeBackup | ProblemKind::StateBackup => format!("backup/{name}"),
        kind => format!("{kind}/{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::v1::ServiceStatus;

    fn failing_requests() -> v1::NodeProblem {
        let problem = v1::NodeProblem::new(NodeProblemKind::FailingRequests, "all requests fail");
        v1::NodeProblem { service: "web".into(), ..problem }
    }

    /// One service, and a node with one problem.
    fn cluster(status: ServiceStatus, problem: v1::NodeProblem) -> ClusterData {
        let spec = Some(v1::ServiceSpec { name: "web".into(), ..Default::default() });
        let service = v1::Service { spec, status: status.into(), ..Default::default() };
        let problems = vec![problem];
        let node = v1::Node { status: NodeStatus::Up.into(), problems, ..Default::default() };
        ClusterData { services: vec![service], nodes: vec![node], ..ClusterData::default() }
    }

    fn announced(data: &ClusterData) -> OpenProblems {
        let present = observe(data, &OpenProblems::new(), |_| None).present;
        present.into_iter().map(|(key, present)| (key, present.problem)).collect()
    }

    #[test]
    fn outage_is_news_after_failing_requests_but_not_the_reverse() {
        let failing = cluster(ServiceStatus::Running, failing_requests());
        let crashing = cluster(ServiceStatus::CrashLooping, failing_requests());
        assert_eq!(announced(&crashing).len(), 1);

        let open = announced(&failing);
        let seen = observe(&crashing, &open, |_| None);
        assert!(seen.present.keys().any(|key| !open.contains_key(key)));
        assert!(open.keys().all(|key| seen.unknown.contains(key)), "it hasn't cleared");

        assert!(observe(&failing, &announced(&crashing), |_| None).present.is_empty());
    }

    #[test]
    fn node_problem_is_identified_by_its_kind_and_not_by_its_wording() {
        let keys = |kind, text| -> Vec<String> {
            let data = cluster(ServiceStatus::Running, v1::NodeProblem::new(kind, text));
            announced(&data).keys().cloned().collect()
        };

        let low = keys(NodeProblemKind::DiskLow, "the disk is nearly full");
        assert_eq!(low, keys(NodeProblemKind::DiskLow, "only 3% of the disk is free"));
        assert_ne!(low, keys(NodeProblemKind::DiskFull, "the disk is nearly full"));
    }

    #[test]
    fn broken_path_to_a_second_peer_is_news() {
        let keys = |peer: &str| -> Vec<String> {
            let broken = v1::NodeProblem::new(NodeProblemKind::BrokenPath, "it's unreachable");
            let problem = v1::NodeProblem { peer: peer.into(), ..broken };
            announced(&cluster(ServiceStatus::Running, problem)).keys().cloned().collect()
        };
        assert_ne!(keys("n2"), keys("n3"));
    }

    #[test]
    fn service_that_a_node_has_no_room_to_describe_does_not_clear() {
        let open = announced(&cluster(ServiceStatus::Running, failing_requests()));
        let more = v1::NodeProblem::new(NodeProblemKind::MoreFailingServices, "so do others");
        let seen = observe(&cluster(ServiceStatus::Running, more), &open, |_| None);
        assert_eq!(seen.unknown, open.keys().cloned().collect());
    }
}
