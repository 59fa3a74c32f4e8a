//! Keeps a container's hostname from hiding a service.
//!
//! All tasks of a node are in one Docker network, and Docker's resolver answers for their hostnames
//! before it asks Warren. So each container reserves the names of services: see
//! [`TrafficView::reserved_names`]. That only covers the names that exist when it's created, in one
//! spelling, so clashes between apps are also refused unless an administrator has chosen the
//! hostname.
//!
//! [`TrafficView::reserved_names`]: crate::traffic::TrafficView::reserved_names

use super::State;
use crate::spec::{AppName, ServiceName, ServiceSpec, Template};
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
    /// The names and aliases of the services in an app's last release, including those that it
    /// hasn't created yet. An alias that's a hostname with capitals is also listed as it's written.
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

            // Only Docker can resolve any other hostname, such as the container ID of an adopted
            // service.
            if let Some(hostname) = &template.container.hostname
                && names.contains(&hostname.to_ascii_lowercase())
            {
                names.insert(hostname.clone());
            }
        }
        names
    }

    /// The clashes that `spec` would add with services outside `app`. Placement doesn't matter,
    /// since labels change.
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

        for other in self.name_holders() {
            if other.spec.name == spec.name || (app.is_some() && other.app == app) {
                continue;
            }

            let known = current.map(|current| other.clashes(&current.spec)).unwrap_or_default();
            let found = other.clashes(spec).into_iter();
            added.extend(found.filter(|clash| !known.contains(clash)));
        }
        added
    }

    /// The specs of all services, and those that wait in a queue or a release. Nothing checks those
    /// when they start.
    fn name_holders(&self) -> Vec<NameHolder<'_>> {
        let mut holders = Vec::new();
        for service in self.services().filter(|service| !service.deleting) {
            let app = service.app.as_ref();
            let earlier = service.revisions.values().map(|revision| &revision.template).collect();
            holders.push(NameHolder { app, spec: &service.spec, earlier });

            if let Some(queued) = &service.queued {
                holders.push(NameHolder { app, spec: &queued.spec, earlier: Vec::new() });
            }
        }

        for app in self.apps() {
            let Some(release) = app.active_release() else { continue };
            for step in &release.steps {
                let spec = &step.member.spec;
                holders.push(NameHolder { app: Some(&app.name), spec, earlier: Vec::new() });
            }
        }
        holders
    }
}

/// A spec whose names and hostname are taken.
struct NameHolder<'s> {
    app: Option<&'s AppName>,
    spec: &'s ServiceSpec,
    /// The templates that a rollback could bring back.
    earlier: Vec<&'s Template>,
}

impl<'s> NameHolder<'s> {
    /// Its clashes with `spec`. Those over its own hostname come first, because changing `spec`
    /// can't settle them.
    fn clashes(&self, spec: &'s ServiceSpec) -> Vec<HostnameClash<'s>> {
        let own = self.spec;
        let mut found = Vec::from_iter(clash(own, &own.template, spec));

        // Rollbacks aren't checked, and any deployer can prepare one that brings its service's name
        // back as the hostname. One that an administrator has given another hostname is trusted.
        let hostname = own.template.container.hostname.as_deref();
        if hostname.is_none_or(|hostname| hostname == own.name.as_str()) {
            for template in &self.earlier {
                found.extend(clash(own, template, spec).filter(HostnameClash::is_own_name));
            }
        }

        found.extend(clash(spec, &spec.template, own));
        found
    }
}

/// The clash if `holder` runs `template`.
fn clash<'s>(
    holder: &'s ServiceSpec,
    template: &Template,
    hidden: &'s ServiceSpec,
) -> Option<HostnameClash<'s>> {
    let options = &template.container;
    if options.network_mode.is_some() {
        return None;
    }

    // The first task with data has its service's name by default. No service can take the hostname
    // of a later one.
    let default = template.writes_data().then(|| holder.name.as_str());
    let name = options.hostname.as_deref().or(default)?.to_ascii_lowercase();

    let is_alias = hidden.network.aliases.iter().any(|alias| alias.as_str() == name);
    let is_hidden = is_alias || hidden.name.as_str() == name;
    is_hidden.then_some(HostnameClash { name, holder: &holder.name, hidden: &hidden.name })
}

#[cfg(test)]
mod tests {
    use crate::spec::{MountKind, NetworkMode};
    use crate::state::tests::Feed;

    #[test]
    fn hostname_that_a_rollback_would_bring_back_clashes() {
        let mut feed = Feed::cluster();
        feed.node("m1");
        let cache = feed.create_with(MountKind::Volume("data".parse().unwrap()), "cache", 1);
        feed.state.service_mut(cache).unwrap().spec.template.mounts.clear();

        let mut spec = crate::spec::tests::service("shop-cache", 1);
        spec.network.aliases.insert("cache".parse().unwrap());
        assert!(!feed.state.hostname_clashes(None, &spec).is_empty());

        // Any deployer may set these two.
        let options = &mut feed.state.service_mut(cache).unwrap().spec.template.container;
        options.hostname = Some("cache".to_owned());
        options.network_mode = Some(NetworkMode::None);
        assert!(!feed.state.hostname_clashes(None, &spec).is_empty());

        let options = &mut feed.state.service_mut(cache).unwrap().spec.template.container;
        options.hostname = Some("box".to_owned());
        assert_eq!(feed.state.hostname_clashes(None, &spec), []);
    }
}
