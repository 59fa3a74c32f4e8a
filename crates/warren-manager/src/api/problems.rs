//! Serves the list of problems, and has its changes announced.

use super::{Api, Snapshot, lookup};
use crate::access::scope;
use crate::certificates::KnownCertificates;
use crate::wall_clock::wall_now;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use warren_core::command::Command;
use warren_core::leader::announcements::observe;
use warren_core::leader::damping::Damper;
use warren_core::objects::service::{Actor, Service};
use warren_core::problems::{CertificateFacts, Connections, Facts, Problem, ProblemKind};
use warren_core::report::WaitReason;
use warren_core::rollout::RolloutWait;
use warren_core::spec::AppName;
use warren_wire::convert::text;
use warren_wire::render::{self, Sources};
use warren_wire::status::ApiError;
use warren_wire::v1;

/// How many rounds there are in the time that a problem must last.
const ROUNDS_PER_DELAY: u32 = 10;
/// A round renders the whole cluster. In a huge one, the pauses grow to this many times its
/// duration.
const PAUSE_PER_WORK: u32 = 20;

impl Api {
    /// The problems that the caller may see: all, or those of the requested app or service.
    pub(super) fn visible_problems(
        &self,
        snapshot: &Snapshot,
        request: &v1::ListProblemsRequest,
    ) -> Result<v1::ListProblemsResponse, ApiError> {
        let sources = snapshot.sources();
        let known = &self.manager.known_certificates;

        let mut problems = if !request.app.is_empty() {
            let app = snapshot.state.app(&text("app", &request.app)?)?;
            problems_of_app(&sources, known, &app.name)
        } else if !request.service_id.is_empty() {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            problems_of(&sources, known, &[&service])
        } else {
            self.all_problems(snapshot)
        };

        if scope::current().is_some() {
            problems.retain(is_for_scoped_tokens);
        }
        Ok(v1::ListProblemsResponse { problems: render::problems(&problems) })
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
            if facts(&snapshot.sources(), &[]).is_informed() && snapshot.state.sends_messages() {
                let open = snapshot.state.open_problems();
                let problems = self.all_problems(&snapshot);
                let seen = observe(&problems, open, |name| first_wait(&snapshot, name));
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

    fn all_problems(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let state = &snapshot.state;
        let mut connections = Connections::default();
        for node in state.nodes() {
            if let Some(silence) = snapshot.silence(node) {
                connections.silent_nodes.insert(node.id, silence);
            }
        }
        for source in state.sources() {
            if let Some(error) = self.manager.source_poller.last_poll(&source.name).error {
                connections.failed_polls.insert(source.name.clone(), error);
            }
        }

        let certificates = self.manager.known_certificates.facts(state);
        facts(&snapshot.sources(), &certificates).problems(&connections)
    }
}

/// The problems of an app's services.
pub(super) fn problems_of_app(
    sources: &Sources<'_>,
    known: &KnownCertificates,
    app: &AppName,
) -> Vec<Problem> {
    let services: Vec<_> = sources.state.services_of(app).map(AsRef::as_ref).collect();
    problems_of(sources, known, &services)
}

fn problems_of(
    sources: &Sources<'_>,
    known: &KnownCertificates,
    services: &[&Service],
) -> Vec<Problem> {
    facts(sources, &known.facts(sources.state)).problems_of(services)
}

fn facts<'a>(sources: &Sources<'a>, certificates: &'a [CertificateFacts]) -> Facts<'a> {
    let Sources { state, observed, report, now, is_leader, .. } = *sources;
    Facts { state, observed, report, is_leader, now, wall: wall_now(), certificates }
}

/// Whether a token that's limited to some apps may see a problem. Its state only has its own
/// services and volumes, but all nodes, whose problems can name other apps.
fn is_for_scoped_tokens(problem: &Problem) -> bool {
    !problem.services.is_empty()
        || matches!(
            problem.kind,
            ProblemKind::VolumeBackup | ProblemKind::VanishedCopies | ProblemKind::Incomplete
        )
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

/// Every recent release waits out its probation. Calling that the cause of an outage would blame
/// the release.
fn is_probation(reason: &WaitReason) -> bool {
    matches!(reason, WaitReason::Rollout(RolloutWait::Probation { .. }))
}
