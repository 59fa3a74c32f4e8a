//! Looks for data that nodes already have for a release, such as the volumes of a compose project.

use super::Api;
use super::release::LOOKUPS_AT_ONCE;
use crate::access::{Permission, Principal};
use futures::{StreamExt as _, stream};
use std::collections::BTreeSet;
use std::time::Duration;
use warren_core::State;
use warren_core::hazard::Hazard;
use warren_core::id::NodeId;
use warren_core::objects::app::Member;
use warren_core::spec::{AppName, HostName, MountKind};
use warren_wire::convert::text;
use warren_wire::internal::relay::Request;
use warren_wire::status::{ApiError, Code};
use warren_wire::{internal, v1};

/// How long a node may take to say which data it has.
const FIND_TIMEOUT: Duration = Duration::from_secs(20);

/// What the data on nodes means for a release, if it doesn't rule that out.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) hazards: Vec<Hazard>,
    pub(super) warnings: Vec<String>,
}

impl Api {
    /// Refuses to start with empty volumes while a node has data that the user may expect to find
    /// in them.
    pub(super) async fn check_data(
        &self,
        principal: &Principal,
        state: &State,
        request: &v1::ReleaseRequest,
        members: &[Member],
    ) -> Result<Findings, ApiError> {
        let app: &AppName = &text("app", &request.app)?;
        let volumes = new_volumes(state, members);
        // Only an app's first release looks for the containers of its compose project.
        let project = if state.app(app).is_ok() || request.adoption.is_some() {
            ""
        } else {
            &request.project
        };
        if volumes.is_empty() && project.is_empty() {
            return Ok(Findings::default());
        }

        let creates_volumes = !volumes.is_empty();
        let nodes: Vec<_> =
            state.nodes().filter(|node| node.facts.has_containers()).map(|node| node.id).collect();
        let volumes = &volumes;
        let lookups = nodes.into_iter().map(|node| async move {
            (node, tokio::time::timeout(FIND_TIMEOUT, self.find_data(node, volumes, project)).await)
        });
        let responses: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;

        let mut findings = Findings::default();
        let mut problems = Vec::new();
        for (id, response) in responses {
            let node = state.host(id);
            let Ok(Ok(found)) = response else {
                // Without new volumes, it could only have containers of the compose project.
                if creates_volumes {
                    findings.hazards.push(Hazard::UncheckedNode { node });
                } else {
                    let warning = format!("{node} didn't say whether it has data of {app} already");
                    findings.warnings.push(warning);
                }
                continue;
            };
            if let Some(name) = found.volumes.first()
                && !principal.may(Permission::Host)
            {
                // Don't advise stopping Compose, because this caller couldn't bring the site up
                // again.
                let message = format!(
                    "{node} already has a volume {name}, and adopting it needs the role `host`"
                );
                let hint = "leave everything running, and ask an administrator to do this deploy";
                return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
            }
            problems.extend(found.advice(&node));
        }

        if problems.is_empty() {
            Ok(findings)
        } else {
            Err(ApiError::new(Code::FailedPrecondition, problems.join("\n")))
        }
    }

    /// Asks an app's node what else writes to the directories that are new to its members. The
    /// state only knows paths, and a project whose directory was renamed has new ones for the same
    /// data.
    pub(super) async fn check_directories(
        &self,
        state: &State,
        app: &AppName,
        host: &HostName,
        members: &[Member],
        findings: &mut Findings,
    ) {
        let Some(node) = state.nodes().find(|node| node.facts.hostname == *host) else { return };
        let is_own = |writer: &String| {
            state.services_of(app).any(|service| service.spec.name.as_str() == writer)
        };

        for Member { spec, .. } in members {
            for path in state.new_data_paths(spec) {
                let relay = self.manager.relay();
                let lookup = relay.texts(node.id, Request::FindPathWriters(path.to_owned()));
                let Ok(Ok(writers)) = tokio::time::timeout(FIND_TIMEOUT, lookup).await else {
                    let warning =
                        format!("{host} didn't say whether anything else writes to {path}");
                    findings.warnings.push(warning);
                    return;
                };

                if let Some(writer) = writers.iter().find(|writer| !is_own(writer)) {
                    let other = match writer.strip_prefix('/') {
                        Some(container) => format!("the container {container:.128}"),
                        None => format!("the service {writer:.128}"),
                    };
                    let service = spec.name.clone();
                    findings.hazards.push(Hazard::SharesData {
                        service,
                        path: path.to_owned(),
                        other,
                    });
                    break;
                }
            }
        }
    }

    /// What a node has of `volumes`, and of the compose `project` unless that's empty.
    async fn find_data(
        &self,
        node: NodeId,
        volumes: &[String],
        project: &str,
    ) -> Result<Found, ApiError> {
        let relay = self.manager.relay();
        let mut found = Found::default();
        if !volumes.is_empty() {
            let query = internal::FindVolumes { volumes: volumes.to_vec() };
            found.volumes = relay.texts(node, Request::FindVolumes(query)).await?;
        }
        if !project.is_empty() {
            found.containers = relay.texts(node, Request::FindProject(project.to_owned())).await?;
        }
        Ok(found)
    }
}

/// The volumes that `members` mount but the cluster doesn't have yet, sorted by name. Data that a
/// user has given up is known as a copy, and doesn't count.
fn new_volumes(state: &State, members: &[Member]) -> Vec<String> {
    let mut names = BTreeSet::new();
    for mount in members.iter().flat_map(|member| &member.spec.template.mounts) {
        if let MountKind::Volume(name) = &mount.kind
            && state.volume(name).is_none()
            && state.named_copies(name).next().is_none()
        {
            names.insert(name.to_string());
        }
    }
    names.into_iter().collect()
}

/// The names of what a node has.
#[derive(Default)]
struct Found {
    volumes: Vec<String>,
    containers: Vec<String>,
}

impl Found {
    fn advice(&self, node: &str) -> Vec<String> {
        // Adopting the project includes its volumes, so one line says it all.
        if let Some(name) = self.containers.first() {
            return vec![format!(
                "{node} still has the container {name} of this project, with data. To take the project over, run \
                 `sudo warren deploy --adopt` in its directory there. To do without its containers, run `docker compose down`"
            )];
        }

        let on_volume = |name| {
            format!(
                "{node} already has a volume {name}. To use its data, run \
                 `warren volume create {name} --node {node} --adopt`"
            )
        };
        self.volumes.iter().map(on_volume).collect()
    }
}
