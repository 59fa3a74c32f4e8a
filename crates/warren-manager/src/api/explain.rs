//! Collects what a service, an app or the whole cluster is waiting for.

use super::{Api, Snapshot, lookup};
use warren_core::id::ServiceId;
use warren_core::spec::AppName;
use warren_wire::status::ApiError;
use warren_wire::v1;

impl Api {
    /// Explains the service or else the app with this name, or everything if it's empty.
    pub(super) fn explain(
        &self,
        snapshot: &Snapshot,
        name: &str,
    ) -> Result<v1::ExplainServiceResponse, ApiError> {
        let state = &snapshot.state;
        let sources = snapshot.sources();
        let mut waits: Vec<_> = state.apps().flat_map(|app| sources.release_waits(app)).collect();
        waits.extend(self.source_waits(snapshot));

        let app = name.parse().ok().and_then(|name| state.app(&name).ok());
        match (lookup::service(state, name), app) {
            _ if name.is_empty() => {
                waits.extend(state.services().flat_map(|service| sources.waits(service)));
                waits.extend(self.problems(snapshot, None));
            }
            // Accept a name that only a release knows: a new service doesn't exist until its
            // release gets to it.
            (Err(_), None) if waits.iter().any(|wait| wait.subject == name) => {
                waits.retain(|wait| wait.subject == name);
            }
            (Err(error), None) => return Err(error),
            (Err(_), Some(app)) => {
                waits.retain(|wait| wait.subject == name);
                waits.extend(sources.release_waits(app));
                for service in state.services_of(&app.name) {
                    waits.extend(sources.waits(service));
                    waits.extend(self.problems(snapshot, Some(service.id)));
                }
            }
            (Ok(service), _) => {
                let app = service.app.as_ref().map(AppName::as_str);
                waits.retain(|wait| {
                    wait.subject == service.spec.name.as_str() || Some(&*wait.subject) == app
                });
                waits.extend(sources.waits(&service));
                waits.extend(self.problems(snapshot, Some(service.id)));
            }
        }

        // Include every node's network faults, because any node may forward a service's requests or
        // run its clients.
        for node in state.nodes() {
            let faults = sources.observed.path_problems(node.id);
            let mut reasons: Vec<_> = faults.into_iter().map(|fault| fault.text).collect();
            if !reasons.is_empty() && crate::access::scope::current().is_some() {
                // A scoped token may not see the nodes' addresses.
                reasons = vec!["its network has a fault: ask an administrator".to_owned()];
            }
            for reason in reasons {
                waits.push(v1::Wait {
                    subject: state.host(node.id),
                    reason,
                    ..v1::Wait::default()
                });
            }
        }
        Ok(v1::ExplainServiceResponse { waits })
    }

    /// What the planner's report doesn't have.
    fn problems(&self, snapshot: &Snapshot, of: Option<ServiceId>) -> Vec<v1::Wait> {
        let mut waits = Vec::from_iter(snapshot.failing_jobs(of));
        waits.extend(snapshot.silences(of));
        waits.extend(snapshot.violations(of));
        waits.extend(snapshot.port_problems(of));
        waits.extend(snapshot.closed_ports(of));
        waits.extend(self.manager.known_certificates.waits(&snapshot.state, of));
        waits
    }
}
