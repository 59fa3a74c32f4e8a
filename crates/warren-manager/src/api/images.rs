//! Image resolution: which nodes to ask, and which results to accept.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use warren_core::State;
use warren_core::id::NodeId;
use warren_core::objects::node::Role;
use warren_core::objects::registry::full_name;
use warren_core::objects::service::Service;
use warren_core::observed::Observed;
use warren_core::spec::{Image, PinnedImage};

/// Maximum nodes asked to resolve an image, in sequence. If three can't find it, it's missing.
const RESOLVE_NODES_MAX: usize = 3;

/// Whether to accept a node's claim that `image` resolves to `pinned`. That must be a digest in the
/// same repository, or the hash of the node's local copy. Every node will run the result, so a
/// worker may only return a bare hash for a binary or for an image without a registry.
pub(crate) fn is_valid_resolution(image: &str, pinned: &str, is_manager: bool) -> bool {
    let repository = |name: &str| {
        let name = name.split_once('@').map_or(name, |(name, _)| name);
        let tag = name.rfind(':').filter(|colon| !name[*colon..].contains('/'));
        let name = &name[..tag.unwrap_or(name.len())];
        let name = name.strip_prefix("docker.io/").unwrap_or(name);
        name.strip_prefix("library/").unwrap_or(name).to_owned()
    };

    let registry = image.split_once('/').map(|(host, _)| host).unwrap_or_default();
    let is_local = !registry.contains(['.', ':']) && registry != "localhost";
    (pinned.starts_with("sha256:") && (is_manager || is_local))
        || (pinned.contains("@sha256:") && repository(pinned) == repository(image))
}

/// The nodes to ask about `image`, best first. A manager comes first, even a drained one, because
/// the whole cluster will run the result. Nodes that already run the image come next.
pub(crate) fn candidates(state: &State, observed: &Observed, image: &Image) -> Vec<NodeId> {
    let connected =
        |node: NodeId| observed.nodes.get(&node).is_some_and(|observed| observed.connected);
    let mut with_image = BTreeSet::new();
    for service in state.services().filter(|service| service.spec.template.image == *image) {
        with_image
            .extend(state.tasks_of(service.id).filter(|task| task.is_live()).map(|task| task.node));
    }

    let is_manager = |id: NodeId| state.node(id).is_some_and(|node| node.role == Role::Manager);
    let eligible = state.nodes().filter(|node| node.is_open() || is_manager(node.id));
    let eligible = eligible.filter(|node| connected(node.id));
    let mut nodes: Vec<_> =
        eligible.map(|node| (!with_image.contains(&node.id), node.id)).collect();
    nodes.sort_unstable();

    // Move the best manager to the front, and keep the order of the rest.
    if let Some(first) = nodes.iter().position(|(_, node)| is_manager(*node)) {
        nodes[..=first].rotate_right(1);
    }
    nodes.into_iter().map(|(_, node)| node).take(RESOLVE_NODES_MAX).collect()
}

/// The nodes that serve some version of an image.
pub(crate) fn nodes_with_repository(state: &State, image: &Image) -> BTreeSet<NodeId> {
    nodes_serving(state, |service| has_repository(service, image))
}

/// The nodes that serve an app's current version of an image, and so are likely to run the next
/// one.
pub(crate) fn nodes_to_update(state: &State, app: &str, image: &Image) -> BTreeSet<NodeId> {
    let is_in_app = |service: &Service| service.app.as_ref().is_some_and(|own| own.as_str() == app);
    nodes_serving(state, |service| is_in_app(service) && has_repository(service, image))
}

/// The nodes that serve exactly this image.
pub(crate) fn nodes_with_image(state: &State, pinned: &PinnedImage) -> BTreeSet<NodeId> {
    nodes_serving(state, |service| service.spec.template.pinned.as_ref() == Some(pinned))
}

/// The nodes that are up, and have started exactly this image for a service that still has it.
pub(crate) fn nodes_that_ran(state: &State, pinned: &PinnedImage) -> BTreeSet<NodeId> {
    let mut templates = state.services().map(|service| &service.spec.template);
    let template = templates.find(|template| template.pinned.as_ref() == Some(pinned));
    let Some(facts) = template.and_then(|template| state.image_facts(template)) else {
        return BTreeSet::new();
    };

    let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| node.up);
    facts.nodes.iter().copied().filter(is_up).collect()
}

fn has_repository(service: &Service, image: &Image) -> bool {
    full_name(&service.spec.template.image) == full_name(image)
}

fn nodes_serving(state: &State, matches: impl Fn(&Service) -> bool) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for service in state.services().filter(|service| matches(service)) {
        for task in state.tasks_of(service.id) {
            if task.revision == service.current && task.is_routable() {
                nodes.insert(task.node);
            }
        }
    }
    nodes
}

/// The platforms of the nodes that run containers.
pub(crate) fn platforms(state: &State) -> BTreeSet<String> {
    let nodes = state.nodes().filter(|node| node.facts.has_containers());
    nodes.map(|node| node.facts.platform.clone()).collect()
}

/// The `Volumes` and the `Healthcheck` of an OCI image config, as a JSON object.
pub(crate) fn config_summary(image: &Value) -> String {
    let config = &image["config"];
    json!({ "Volumes": config["Volumes"], "Healthcheck": config["Healthcheck"] }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_substitute_another_image() {
        for (image, pinned, manager, may) in [
            ("web:v1", "web@sha256:aa", false, true),
            ("docker.io/library/web", "web@sha256:aa", false, true),
            ("r.example:5000/web:v1", "r.example:5000/web@sha256:aa", false, true),
            ("/opt/web", "sha256:aa", false, true),
            ("web:v1", "sha256:aa", false, true),
            ("r.example/web:v1", "sha256:aa", true, true),
            ("r.example/web:v1", "sha256:aa", false, false),
            ("web:v1", "evil/web@sha256:aa", true, false),
            ("r.example:5000/web:v1", "web@sha256:aa", true, false),
            ("web:v1", "web:v1", true, false),
        ] {
            assert_eq!(is_valid_resolution(image, pinned, manager), may, "{image} {pinned}");
        }
    }
}
