//! Keeps a container's hostname from hiding a service.
//!
//! All tasks of a node are in one Docker network, and Docker's resolver answers for their hostnames before it asks
//! Warren. So each container reserves the names of services: see [`TrafficView::reserved_names`]. That only covers the
//! names that exist when it's created, in one spelling, so clashes between apps are also refused unless an
//! administrator has chosen the hostname.
//!
//! [`TrafficView::reserved_names`]: crate::traffic::TrafficView::reserved_names

use super::State;
use crate::spec::{AppName, ServiceName, ServiceSpec};
use std::collections::BTreeSet;

/// A hostname of one service that's also a name of another.
#[derive(PartialEq, Eq, Debug)]
pub struct HostnameClash<'s> {
    /// The name, in lower case.
    pub name: String,
    /// The service whose containers have it as their hostname.
    pub holder: &'s ServiceName,
    /// The service whose clients would get those containers.
    pub hidden: &'s ServiceName,
}

impl HostnameClash<'_> {
    /// Whether the hostname is just its service's name, which any deployer can give a container.
    #[must_use]
    pub fn is_own_name(&self) -> bool {
        self.holder.as_str() == self.name
    }
}

impl State {
    /// The names and aliases of the services in an app's last release, including those that it hasn't created yet. An
    /// alias that's a hostname with capitals is also listed as it's written.
    #[must_use]
    pub fn names_in_release(&self, app: &AppName) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let Some(release) = self.stored.apps.get(app).and_then(|app| app.releases.last()) else {
            return names;
        };

        for step in &release.steps {
            let ServiceSpec { name, template, network, .. } = &step.member.spec;
            names.insert(name.to_string());
            names.extend(network.aliases.iter().map(ToString::to_string));

            // Only Docker can resolve any other hostname, such as the container ID of an adopted service.
            if let Some(hostname) = &template.container.hostname
                && names.contains(&hostname.to_ascii_lowercase())
            {
                names.insert(hostname.clone());
            }
        }
        names
    }

    /// The clashes that `spec` would add with services outside `app`. Placement doesn't matter, since labels change.
    #[must_use]
    pub fn hostname_clashes<'s>(
        &'s self,
        app: Option<&AppName>,
        spec: &'s ServiceSpec,
    ) -> Vec<HostnameClash<'s>> {
        let mut added = Vec::new();
        if !self.has_networks() {
            return added;
        }
        let current = self.service_named(&spec.name);

        for other in self.services() {
            let is_own =
                other.spec.name == spec.name || (app.is_some() && other.app.as_ref() == app);
            if is_own || other.deleting {
                continue;
            }

            let known =
                current.map(|current| clashes(&current.spec, &other.spec)).unwrap_or_default();
            let found = clashes(spec, &other.spec).into_iter();
            added.extend(found.filter(|clash| !known.contains(clash)));
        }
        added
    }
}

/// Those in which `other` is the holder come first, because changing `spec` can't settle them.
fn clashes<'s>(spec: &'s ServiceSpec, other: &'s ServiceSpec) -> Vec<HostnameClash<'s>> {
    clash(other, spec).into_iter().chain(clash(spec, other)).collect()
}

fn clash<'s>(holder: &'s ServiceSpec, hidden: &'s ServiceSpec) -> Option<HostnameClash<'s>> {
    let options = &holder.template.container;
    if options.network_mode.is_some() {
        return None;
    }

    // A task with data has its service's name by default.
    let default = holder.template.writes_data().then(|| holder.name.as_str());
    let name = options.hostname.as_deref().or(default)?.to_ascii_lowercase();

    let is_alias = hidden.network.aliases.iter().any(|alias| alias.as_str() == name);
    let is_hidden = is_alias || hidden.name.as_str() == name;
    is_hidden.then_some(HostnameClash { name, holder: &holder.name, hidden: &hidden.name })
}
