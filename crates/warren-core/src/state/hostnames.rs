//! Keeps a container's hostname from hiding another app's service.
//!
//! All tasks of a node are in one Docker network, and Docker's resolver answers for their hostnames before it asks
//! Warren. So a hostname means the same to every task on the node, unlike an alias.

use super::State;
use super::shared_data::may_run_on;
use crate::objects::service::Service;
use crate::spec::{AppName, ServiceSpec};

impl State {
    /// A service outside `app` that would hide one of the names of `spec`, or the reverse, with that name. A clash that
    /// the service has already doesn't count.
    #[must_use]
    pub fn hostname_clash(
        &self,
        app: Option<&AppName>,
        spec: &ServiceSpec,
    ) -> Option<(&Service, String)> {
        let current = self.service_named(&spec.name);

        for other in self.services() {
            let is_own =
                other.spec.name == spec.name || (app.is_some() && other.app.as_ref() == app);
            if is_own || other.deleting {
                continue;
            }

            let Some(name) = clash(spec, &other.spec) else { continue };
            let is_new = current.is_none_or(|current| clash(&current.spec, &other.spec).is_none());
            let may_share_node = self.nodes().any(|node| {
                node.facts.has_containers()
                    && may_run_on(spec, node)
                    && may_run_on(&other.spec, node)
            });
            if is_new && may_share_node {
                return Some((other, name));
            }
        }
        None
    }
}

fn clash(a: &ServiceSpec, b: &ServiceSpec) -> Option<String> {
    hidden_name(a, b).or_else(|| hidden_name(b, a))
}

/// The hostname of `spec`, if it's also a name of `other`.
fn hidden_name(spec: &ServiceSpec, other: &ServiceSpec) -> Option<String> {
    let options = &spec.template.container;
    if options.network_mode.is_some() {
        return None;
    }

    // A task with data has its service's name by default.
    let default = spec.template.writes_data().then(|| spec.name.as_str());
    let hostname = options.hostname.as_deref().or(default)?.to_ascii_lowercase();
    let is_alias = other.network.aliases.iter().any(|alias| alias.as_str() == hostname);
    (is_alias || other.name.as_str() == hostname).then_some(hostname)
}
