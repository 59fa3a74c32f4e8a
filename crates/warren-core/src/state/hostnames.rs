//! Keeps a container's hostname from hiding another app's service.
//!
//! All tasks of a node are in one Docker network, and Docker's resolver answers for their hostnames before it asks
//! Warren. So a hostname means the same to every task on the node, unlike an alias.

use super::State;
use crate::spec::{AppName, ServiceName, ServiceSpec};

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

impl State {
    /// A clash that `spec` would add with a service outside `app`. Their placement doesn't matter, since labels change.
    #[must_use]
    pub fn hostname_clash<'s>(
        &'s self,
        app: Option<&AppName>,
        spec: &'s ServiceSpec,
    ) -> Option<HostnameClash<'s>> {
        if !self.has_networks() {
            return None;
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
            let mut found = clashes(spec, &other.spec).into_iter();
            if let Some(new) = found.find(|clash| !known.contains(clash)) {
                return Some(new);
            }
        }
        None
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
