//! Converts networks, and the names by which services call each other.

use super::Converter;
use super::reader::ServiceReader;
use crate::node::{Node, Value};
use warren_core::spec::{
    AddressMode, Alias, Mode, NetworkMode, NetworkSettings, Order, ServiceSpec, Strategy,
};

/// The option of a bridge that sets the default address of published ports, usually to keep them
/// off the internet.
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

impl Converter<'_> {
    /// Reports what the top-level networks ask for beyond connecting services.
    pub(super) fn check_networks(&mut self) {
        for (key, network) in self.project.root.entries("networks") {
            if let Some(driver) = network.get("driver")
                && !matches!(driver.as_str(), Some("" | "bridge" | "overlay"))
            {
                let why = "tasks can't have an address in another network: use `ports`, or `network_mode: host`";
                self.refuse(driver, &format!("networks.{key}.driver"), why);
            }

            for (option, node) in network.entries("driver_opts") {
                if option != HOST_BINDING {
                    let note = format!("{option} has no effect: Warren runs the network itself");
                    self.note(node, &format!("networks.{key}.driver_opts"), note);
                }
            }
        }
    }
}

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

    /// Tasks can only join one namespace, so a second task of the owner would get requests that
    /// nothing serves.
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
        for (key, attachment) in self.node.entries("networks") {
            let Some(network) = self.converter.declared("networks", key) else { continue };
            self.check_fixed_addresses(key, network, attachment);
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

    /// A fixed address can only be dropped if nothing can be using it. A neighbour may have it in
    /// its own database, and without `ports`, it's how the server itself reaches the service.
    fn check_fixed_addresses(&mut self, name: &str, network: &Node, attachment: &Node) {
        for key in ["ipv4_address", "ipv6_address"] {
            let Some(node) = attachment.get(key) else { continue };
            let Some(address) = node.as_str().filter(|address| !address.is_empty()) else {
                continue;
            };

            let attachments = self
                .root()
                .entries("services")
                .flat_map(|(_, service)| service.entries("networks"));
            let members = attachments.filter(|(joined, _)| *joined == name);
            // The one member is this service, and the one mention is this key.
            let is_unused = !network.is_true("external")
                && members.count() == 1
                && self.node.get("ports").is_some()
                && mentions(self.root(), address) == 1;
            if !is_unused {
                let why = format!(
                    "tasks get new addresses with every update: replace {address} with the name {} wherever it's \
                     used, then remove this key or add --ignore {key}",
                    self.name
                );
                self.refuse(node, &format!("networks.{name}.{key}"), why);
            }
        }
    }

    /// The address of published ports that name none, if one of the service's networks sets it.
    pub(super) fn default_host_address(&self) -> Option<&'a str> {
        self.node.entries("networks").find_map(|(key, _)| {
            let network = self.converter.declared("networks", key)?;
            network.get("driver_opts")?.get(HOST_BINDING)?.as_str()
        })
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

/// The number of strings in a node, at any depth, that contain `text`.
fn mentions(node: &Node, text: &str) -> usize {
    match &node.value {
        Value::List(items) => items.iter().map(|item| mentions(item, text)).sum(),
        Value::Map(map) => map.values().map(|value| mentions(value, text)).sum(),
        _ => node.as_str().is_some_and(|value| value.contains(text)).into(),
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
