//! Services behind a proxy that reads their labels, such as Traefik.

use super::ports::target_of;
use super::reader::ServiceReader;
use crate::node::Node;
use warren_core::spec::{IngressRoute, Port, Protocol, Template};

const ROUTER_PREFIX: &str = "traefik.http.routers.";
const SERVICE_PREFIX: &str = "traefik.http.services.";
const PORT_SUFFIX: &str = ".loadbalancer.server.port";
const PUBLIC_ENTRY_POINTS: [&str; 4] = ["web", "websecure", "http", "https"];

const NOT_READ: &str =
    "Warren doesn't read other proxies' settings: for a route, add `x-warren: {routes: [HOST]}`";
const OWN_TRAEFIK: &str = "Traefik sends requests to a new task before it's ready, so an update can fail some of \
                           them, as under Compose. Warren's own routes don't";

impl ServiceReader<'_, '_> {
    /// Gives Traefik what it would learn from Compose, and says how to do without another proxy.
    pub(super) fn support_other_proxies(&mut self, template: &mut Template) {
        let mut labels = self.node.entries("labels");
        let rule = labels.find(|(name, _)| is_label(name, ROUTER_PREFIX, ".rule"));
        let Some((name, rule)) = rule else { return self.note_other_proxy() };

        self.name_traefik_service(template, rule);
        if self.has_routes() {
            return;
        }
        self.expose_lowest_port(template);

        let note = if self.has_traefik() {
            OWN_TRAEFIK.to_owned()
        } else if let Some(route) =
            self.route_of(name.to_ascii_lowercase().trim_end_matches(".rule"), rule)
        {
            format!(
                "needs Traefik: unless another app runs one, deploy with `--route {}={route}`",
                self.name
            )
        } else {
            NOT_READ.to_owned()
        };
        self.note(rule, "", note);
    }

    fn note_other_proxy(&mut self) {
        let mut entries = self.node.entries("labels").chain(self.node.entries("environment"));
        let setting = entries.find(|(name, _)| ["caddy", "VIRTUAL_HOST"].contains(&name.as_str()));
        if !self.has_routes()
            && let Some((_, node)) = setting
        {
            self.note(node, "", NOT_READ);
        }
    }

    /// Without Compose's labels, Traefik makes a service of each container, and drops a router that
    /// has two of those. Any option of a service gives them all the same one, so this sets one to
    /// its default.
    fn name_traefik_service(&mut self, template: &mut Template, at: &Node) {
        if self.node.entries("labels").any(|(name, _)| is_label(name, SERVICE_PREFIX, "")) {
            return;
        }

        // Routers may refer to the name that it has under Compose.
        let service = format!("{}-{}", self.name, self.converter.plan.app);
        let service = service.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        let label = format!("{SERVICE_PREFIX}{service}.loadbalancer.passhostheader");
        if let Some(label) = self.parse(at, "labels", &label) {
            template.labels.insert(label, "true".to_owned());
        }
    }

    /// Without a port label, Traefik takes the lowest port that the container exposes.
    fn expose_lowest_port(&self, template: &mut Template) {
        if self.labelled_port().is_some() || template.container.network_mode.is_some() {
            return;
        }
        let Some(container) = self.lowest_port() else { return };

        if template.ports.iter().all(|port| port.container != container) {
            template.ports.push(Port {
                name: None,
                container,
                protocol: Protocol::Tcp,
                host: None,
            });
        }
    }

    fn labelled_port(&self) -> Option<u16> {
        let mut labels = self.node.entries("labels");
        let (_, port) = labels.find(|(name, _)| is_label(name, SERVICE_PREFIX, PORT_SUFFIX))?;
        port.text()?.parse().ok()
    }

    /// The lowest TCP port in `expose` and `ports`.
    fn lowest_port(&self) -> Option<u16> {
        let exposed = self.node.items("expose").iter().filter_map(Node::as_str);
        let exposed = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse::<u16>().ok());
        let mapped = self.node.items("ports").iter();
        let mapped = mapped.filter(|port| port.str_at("protocol").is_none_or(|name| name == "tcp"));
        exposed.chain(mapped.filter_map(target_of)).min()
    }

    fn has_traefik(&self) -> bool {
        let services = self.root().entries("services");
        let mut images = services.filter_map(|(_, service)| service.str_at("image"));
        images.any(|image| image.split(['/', ':', '@']).any(|part| part == "traefik"))
    }

    /// Whether the routers name no entry point, or have TLS on those that are public by convention.
    fn has_usual_entry_points(&self, has_tls: bool) -> bool {
        for (name, value) in self.node.entries("labels") {
            if !is_label(name, ROUTER_PREFIX, ".entrypoints") {
                continue;
            }

            let text = value.text().unwrap_or_default();
            let is_public = text.split(',').all(|name| PUBLIC_ENTRY_POINTS.contains(&name.trim()));
            if !has_tls || !is_public {
                return false;
            }
        }
        true
    }

    /// The value of `--route` that replaces a router, which is named by the prefix of its labels.
    /// `None` unless it's the only one, and only matches a hostname. A middleware or an entry point
    /// may guard the service, or add TLS, so a route without that isn't safe to suggest.
    fn route_of(&self, router: &str, rule: &Node) -> Option<String> {
        let count = |suffix: &str| {
            let labels = self.node.entries("labels");
            labels.filter(|(name, _)| is_label(name, ROUTER_PREFIX, suffix)).count()
        };
        let is_false = |value: &Node| value.text().as_deref() == Some("false");
        let tls_prefix = format!("{router}.tls");
        let mut labels = self.node.entries("labels");
        let has_tls =
            labels.any(|(name, value)| is_label(name, &tls_prefix, "") && !is_false(value));

        let enable = self.node.get("labels").and_then(|labels| labels.get("traefik.enable"));
        let may_be_guarded = count(".middlewares") > 0 || !self.has_usual_entry_points(has_tls);
        if count(".rule") > 1 || may_be_guarded || enable.is_some_and(is_false) {
            return None;
        }

        let host = rule.as_str()?.trim().strip_prefix("Host(`")?.strip_suffix("`)")?;
        let mut route = host.to_owned();
        let port = self.labelled_port().or_else(|| self.lowest_port());
        if let Some(port) = port {
            route += &format!(",to={port}");
        }
        if has_tls {
            route += ",tls=auto";
        }

        route.parse::<IngressRoute>().ok()?;
        if port.is_none() {
            route += ",to=PORT";
        }
        Some(route)
    }
}

/// Traefik ignores the case of its labels.
fn is_label(name: &str, prefix: &str, suffix: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(prefix) && name.ends_with(suffix)
}
