//! Finds the data that a service would share with a stranger, or take from one.

use super::State;
use super::writers::DataRef;
use crate::hazard::Hazard;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::scheduler::is_met;
use crate::spec::{AppName, Mount, ServiceSpec};

impl State {
    /// The directories of a node that `spec` writes to, and its service doesn't yet. Only those can
    /// be a hazard, so that sharing on purpose is accepted once.
    #[must_use]
    pub fn new_data_paths<'s>(&self, spec: &'s ServiceSpec) -> Vec<&'s str> {
        let current = self.service_named(&spec.name).filter(|service| !service.deleting);

        let mut paths: Vec<_> = spec.template.mounts.iter().filter_map(Mount::data_path).collect();
        paths.retain(|path| current.is_none_or(|current| !writes_to(&current.spec, path)));
        paths
    }

    /// The hazard of a release that results in `after`, if it's from another project. Compose names
    /// a project after its directory, and many are called `docker`.
    pub(super) fn replaced_app(&self, after: &Self, app: &AppName) -> Option<Hazard> {
        let old = self.app(app).ok()?.git_remote.clone();
        let new = after.app(app).ok()?.git_remote.clone();
        (!old.is_empty() && old != new).then(|| Hazard::ReplacesApp { app: app.clone(), old, new })
    }

    /// The hazard of giving `spec` to a service of `app`, or of none, if a service outside it
    /// writes to the same path.
    pub(super) fn shared_data(&self, app: Option<&AppName>, spec: &ServiceSpec) -> Option<Hazard> {
        let is_stranger = |other: &Service| {
            other.spec.name != spec.name && (app.is_none() || other.app.as_ref() != app)
        };
        let may_share_node = |other: &Service| {
            self.nodes().any(|node| may_run_on(spec, node) && may_run_on(&other.spec, node))
        };

        for path in self.new_data_paths(spec) {
            let mut writers = self.services().filter(|other| writes_to(&other.spec, path));
            if let Some(other) = writers.find(|other| is_stranger(other) && may_share_node(other)) {
                // Only the role `host` can add a path, but a token for one app may roll back to it.
                let current = self.service_named(&spec.name);
                let mut kept = current.iter().flat_map(|current| current.revisions.values());
                let other = if kept.any(|revision| revision.template == spec.template) {
                    "a service outside its app".to_owned()
                } else {
                    format!("the service {}", other.spec.name)
                };
                return Some(Hazard::SharesData {
                    service: spec.name.clone(),
                    path: path.to_owned(),
                    other,
                });
            }
        }
        None
    }
}

fn writes_to(spec: &ServiceSpec, path: &str) -> bool {
    let mut paths = spec.template.mounts.iter().filter_map(Mount::data_path);
    paths.any(|own| DataRef::bind(own) == DataRef::bind(path))
}

fn may_run_on(spec: &ServiceSpec, node: &Node) -> bool {
    spec.placement.constraints.iter().all(|constraint| is_met(constraint, node))
}
