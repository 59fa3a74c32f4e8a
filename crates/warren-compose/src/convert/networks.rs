//! Converts networks, and the names by which services call each other.

use super::reader::ServiceReader;
use crate::node::Node;
use warren_core::spec::{
    AddressMode, Alias, Mode, NetworkMode, NetworkSettings, Order, ServiceSpec, Strategy,
};

impl<'a> ServiceReader<'_, 'a> {
    pub(super) fn set_networks(&mut self, spec: &mut ServiceSpec) {
        self.join_networks(&mut spec.network);
        self.check_links();

        // Aliases have no effect in the cluster's default network, nor without an address.
        if spec.network.named().next().is_some() && spec.template.container.network_mode.is_none() {
            self.add_aliases(&mut spec.network);
        }
        if self.node.str_at("deploy.endpoint_mode") == Some("dnsrr") {
            spec.address = AddressMode::Tasks;
        }
    }

    pub(super) fn network_mode(&mut self) -> Option<NetworkMode> {
        let node = self.node.get("network_mode")?;
        if let Some(owner) = self.network_owner() {
            return self.shared_network(node, owner);
        }

        let why = match node.as_str()? {
            "" | "bridge" | "default" => return None,
            "host" => return Some(NetworkMode::Host),
            "none" => return Some(NetworkMode::None),
            other if other.contains(':') => {
                "add that container to this project, and write service:NAME"
            }
            _ => "name the network in `networks`",
        };
        self.refuse(node, "network_mode", why);
        None
    }

    /// The compose name of the service whose network namespace this one joins.
    pub(super) fn network_owner(&self) -> Option<&'a str> {
        self.root()
            .entries("services")
            .find(|(name, other)| joins(self.node, name, other))
            .map(|(name, _)| name.as_str())
    }

    /// Whether another service joins this one's network namespace.
    pub(super) fn is_network_owner(&self) -> bool {
        self.root().entries("services").any(|(_, other)| joins(other, self.name, self.node))
    }

    fn shared_network(&mut self, at: &Node, owner: &str) -> Option<NetworkMode> {
        if self.is_network_owner() {
            self.invalid(
                at,
                "network_mode",
                format!("others use its network in turn: give them service:{owner} too"),
            );
        }
        self.note(at, "network_mode", format!("gets a new container whenever {owner} restarts"));

        let name = self.converter.service_name(owner);
        self.parse(at, "network_mode", &name).map(NetworkMode::Service)
    }

    /// Tasks can only join one namespace, so a second task of the owner would get requests that nothing serves.
    pub(super) fn check_network_owner(&mut self, spec: &ServiceSpec) {
        let is_single = spec.mode != Mode::Job
            && spec.mode.replicas() <= Some(1)
            && spec.autoscale.is_none()
            && spec.update.order == Order::StopFirst
            && matches!(spec.update.strategy, Strategy::Rolling | Strategy::Recreate);
        if !is_single && self.is_network_owner() {
            self.invalid(
                self.node,
                "",
                "shares its network, so it must be a service with one replica and stop-first updates",
            );
        }
    }

    fn join_networks(&mut self, settings: &mut NetworkSettings) {
        let mut names = Vec::new();
        settings.internal = true;
        for (key, _) in self.node.entries("networks") {
            let Some(network) = self.converter.declared("networks", key) else { continue };
            names.push(self.converter.object_name(key, network));
            settings.internal &= network.is_true("internal");
        }

        // `network_mode: bridge` has no networks, but must not leave the app's isolation.
        if names.is_empty() {
            names.push(format!("{}_default", self.converter.plan.app));
            settings.internal = false;
        }

        let at = self.node.get("networks").unwrap_or(self.node);
        settings.networks =
            names.iter().filter_map(|name| self.parse(at, "networks", name)).collect();
    }

    /// An alias is the same for all callers, whereas a link is only the name in one service.
    fn check_links(&mut self) {
        let root = self.root();
        for link in self.node.items("links") {
            let Some((target, alias)) = link.as_str().and_then(|text| text.split_once(':')) else {
                continue;
            };
            if target == alias {
                continue;
            }

            let mut others = root.entries("services").filter(|(name, _)| *name != target);
            let rival =
                others.find(|(name, service)| aliases(root, name, service).any(|own| own == alias));
            if let Some((rival, _)) = rival {
                self.refuse(
                    link,
                    "links",
                    format!("{alias} is also a name of {rival}: use another alias"),
                );
            }
        }
    }

    fn add_aliases(&mut self, settings: &mut NetworkSettings) {
        for name in aliases(self.root(), self.name, self.node).map(str::to_ascii_lowercase) {
            if let Ok(alias) = Alias::parse(&name) {
                settings.aliases.insert(alias);
            } else {
                self.note(
                    self.node,
                    "",
                    format!("can't be called {name:?}, which isn't a valid DNS name"),
                );
            }
        }
    }
}

/// Whether the `network_mode` of `service` refers to `owner`, which is called `name`.
fn joins(service: &Node, name: &str, owner: &Node) -> bool {
    match service.str_at("network_mode").and_then(|mode| mode.split_once(':')) {
        Some(("service", target)) => target == name,
        Some(("container", target)) => Some(target) == owner.str_at("container_name"),
        Some(_) | None => false,
    }
}

/// Every name by which the project's services may call this one.
fn aliases<'n>(root: &'n Node, name: &'n str, service: &'n Node) -> impl Iterator<Item = &'n str> {
    let own = ["container_name", "hostname"].into_iter().filter_map(|key| service.str_at(key));
    let listed = service.entries("networks").flat_map(|(_, network)| network.items("aliases"));
    let links = root.entries("services").flat_map(|(_, other)| other.items("links"));
    let linked = links.filter_map(move |link| link.as_str()?.strip_prefix(name)?.strip_prefix(':'));
    let all = [name].into_iter().chain(own).chain(listed.filter_map(Node::as_str)).chain(linked);
    all.filter(|name| !name.is_empty())
}
