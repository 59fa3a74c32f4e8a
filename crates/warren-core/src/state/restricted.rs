//! The part of the state that a scoped token may see.

use super::State;
use super::stored::{Backups, Certificates, Stored};
use crate::objects::backup::Catalog;
use crate::objects::credentials::TokenScope;
use crate::objects::event::{Event, EventKind};
use crate::spec::AppName;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    /// A copy with only the apps of `scope`, what belongs to them, and the nodes. Everything that a
    /// later release adds to the state is left out unless it's named here.
    #[must_use]
    pub fn restricted(&self, scope: &TokenScope) -> Self {
        let all = &self.stored;
        let is_in_scope =
            |app: Option<&AppName>| app.is_some_and(|app| scope.has_app(app.as_str()));

        let services = filtered(&all.services, |_, service| is_in_scope(service.app.as_ref()));
        let tasks = services.keys().flat_map(|id| self.all_tasks_of(*id));
        let is_visible = |event: &&Arc<Event>| {
            matches!(&event.kind, EventKind::App { name, .. } if is_in_scope(Some(name)))
                || event.kind.service().is_some_and(|id| services.contains_key(&id))
        };

        let mut copies: OrdMap<_, Vec<_>> = OrdMap::new();
        for copy in self.copies().filter(|copy| is_in_scope(copy.owner.app.as_ref())) {
            copies.entry(copy.location.volume.clone()).or_default().push(copy.clone());
        }
        let transfers = filtered(&all.transfers, |_, transfer| {
            transfer.items.iter().all(|item| is_in_scope(item.owner.app.as_ref()))
        });

        let mut backups = Backups { volumes: OrdMap::new(), ..all.backups.clone() };
        for (name, catalog) in &all.backups.volumes {
            let mut catalog = Catalog::clone(catalog);
            catalog.backups.retain(|backup| is_in_scope(backup.owner.app.as_ref()));
            backups.volumes.insert(name.clone(), Arc::new(catalog));
        }

        let routes = services.values().flat_map(|service| &service.spec.routes);
        let hosts: BTreeSet<_> = routes.map(|route| &route.host).collect();
        let certificates = Certificates {
            hosts: filtered(&all.certificates.hosts, |host, _| hosts.contains(host)),
            ..Certificates::default()
        };

        Self::from(Stored {
            applied: all.applied,
            time: all.time,
            traffic_epoch: all.traffic_epoch,
            compacted: all.compacted,
            cluster: all.cluster.clone(),
            trust: all.trust.clone(),
            nodes: all.nodes.clone(),
            // These can only be looked up by a digest, and decide where global services belong.
            image_facts: all.image_facts.clone(),
            freeze: all.freeze.clone(),
            apps: filtered(&all.apps, |name, _| is_in_scope(Some(name))),
            files: filtered(&all.files, |(_, name), _| scope.has_object(name.as_str())),
            volumes: filtered(&all.volumes, |_, volume| is_in_scope(volume.app.as_ref())),
            images: self.images().filter(|image| scope.has_image(&image.name)).cloned().collect(),
            events: self.events().filter(is_visible).cloned().collect(),
            tasks: tasks.map(|task| (task.id, Arc::clone(task))).collect(),
            services,
            copies,
            transfers,
            backups,
            certificates,
            ..Stored::default()
        })
    }
}

fn filtered<K: Ord + Clone, V: Clone>(
    map: &OrdMap<K, V>,
    keep: impl Fn(&K, &V) -> bool,
) -> OrdMap<K, V> {
    let kept = map.iter().filter(|(key, value)| keep(key, value));
    kept.map(|(key, value)| (key.clone(), value.clone())).collect()
}
