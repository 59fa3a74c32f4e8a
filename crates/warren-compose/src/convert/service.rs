//! Converts one service, by filling its spec one group of keys at a time.

use super::reader::{ServiceReader, push_unique};
use super::{MIGRATION_TIMEOUT, Member};
use crate::node::Node;
use warren_core::objects::app::Condition;
use warren_core::spec::{Image, Mode, ServiceSpec};

impl<'a> ServiceReader<'_, 'a> {
    /// Converts the service to a member of the app. Returns `None` only after reporting an error.
    pub(super) fn member(&mut self) -> Option<Member> {
        let name = self.converter.service_name(self.name);
        let mut spec = ServiceSpec::new(self.parse(self.node, "", &name)?, self.image());

        let replicas = self.count("deploy.replicas").or_else(|| self.count("scale"));
        spec.mode = self.mode(replicas);
        let has_replicas = replicas.is_some() && matches!(spec.mode, Mode::Replicated { .. });

        spec.labels = self.map("deploy.labels");
        spec.placement = self.placement();
        spec.update = self.update_settings();
        self.set_restart_policy(&mut spec);
        if spec.mode == Mode::Job && self.is_awaited() {
            spec.job.timeout = Some(MIGRATION_TIMEOUT);
        }

        spec.template.labels = self.map("labels");
        spec.template.container = self.container_options();
        spec.template.resources = self.resources();
        self.set_process(&mut spec.template);
        self.set_gpu_capabilities(&mut spec.template);
        self.set_readiness(&mut spec);

        self.set_networks(&mut spec);
        self.set_ports(&mut spec);
        self.support_other_proxies(&mut spec.template);
        self.add_files(&mut spec.template);
        self.add_mounts(&mut spec);
        self.add_volume_settings(&mut spec);

        // These two depend on everything above.
        self.set_update_order(&mut spec);
        let mut spec = self.with_extensions(&spec, has_replicas)?;
        if is_switched_off(self.node) {
            spec.job.schedule = None;
        }
        self.check_network_owner(&spec);

        let optional = self.dependencies().find(|(_, dependency)| is_optional(dependency));
        if let Some((name, node)) = optional {
            self.note(
                node,
                "depends_on",
                format!("{name} is optional, but if its update fails, so does the release"),
            );
        }

        // Leave out the owner of its network, because the node already restarts the two together.
        let owner = spec.template.container.network_owner().map(ToString::to_string);
        let mut restarts_with = self.dependencies_where(|dependency| dependency.is_true("restart"));
        restarts_with.retain(|name| Some(name) != owner.as_ref());

        let is_due = spec.job.schedule.is_none() || self.is_awaited();
        Some(Member {
            key: self.path(""),
            has_replicas,
            runs: spec.mode == Mode::Job && is_due && !is_switched_off(self.node),
            after: self.start_conditions(),
            optional: self.dependencies_where(is_optional),
            restarts_with,
            external_volumes: self.converter.external_volumes(),
            added_routes: self.added_routes(),
            build: self.converter.build(self.node),
            spec,
        })
    }

    /// After an error, this is a placeholder, so that the other keys are still checked.
    pub(super) fn image(&mut self) -> Image {
        let name = self.converter.image(self.node).unwrap_or_default();
        let at = self.node.get("image").unwrap_or(self.node);
        self.parse(at, "image", &name)
            .unwrap_or_else(|| Image::parse("invalid").expect("it's a valid reference"))
    }

    /// The entries of `depends_on`, without optional ones in a profile that isn't enabled, and
    /// without jobs that are switched off, for which Compose doesn't wait either.
    fn dependencies(&self) -> impl Iterator<Item = (&'a String, &'a Node)> {
        self.node.entries("depends_on").filter(|(name, dependency)| {
            let is_awaited = condition_of(dependency) == Condition::Completed;
            let service = self.converter.declared("services", name);
            service.is_some_and(|service| !(is_awaited && is_switched_off(service)))
        })
    }

    /// The names in the cluster of the dependencies that match.
    fn dependencies_where(&self, is_match: fn(&Node) -> bool) -> Vec<String> {
        let matching = self.dependencies().filter(|(_, dependency)| is_match(dependency));
        matching.map(|(name, _)| self.converter.service_name(name)).collect()
    }

    fn start_conditions(&self) -> Vec<(String, Condition)> {
        let mut conditions = Vec::new();
        let owner = self.network_owner();
        for (name, dependency) in self.dependencies() {
            // The owner isn't ready until this service listens on its ports, so the node waits for
            // its check instead.
            let condition = if Some(name.as_str()) == owner {
                Condition::Started
            } else {
                condition_of(dependency)
            };
            conditions.push((self.converter.service_name(name), condition));
        }

        // `container:NAME` implies no dependency in Compose.
        if let Some(owner) = owner {
            push_unique(&mut conditions, (self.converter.service_name(owner), Condition::Started));
        }
        conditions
    }

    /// Whether the owner of its network has to be healthy first, as when that's a VPN whose tunnel
    /// must be up.
    pub(super) fn waits_for_network(&self) -> bool {
        let dependency =
            self.network_owner().and_then(|owner| self.node.get("depends_on")?.get(owner));
        dependency.is_some_and(|dependency| condition_of(dependency) == Condition::Ready)
    }

    /// The entries of other services' `depends_on` that name this one.
    pub(super) fn dependents(&self) -> impl Iterator<Item = &'a Node> {
        self.root()
            .entries("services")
            .filter_map(|(_, other)| other.get("depends_on")?.get(self.name))
    }

    /// Whether another service waits for this one to complete.
    pub(super) fn is_awaited(&self) -> bool {
        self.dependents().any(|dependency| condition_of(dependency) == Condition::Completed)
    }
}

fn condition_of(dependency: &Node) -> Condition {
    match dependency.str_at("condition") {
        Some("service_healthy") => Condition::Ready,
        Some("service_completed_successfully") => Condition::Completed,
        Some(_) | None => Condition::Started,
    }
}

fn is_optional(dependency: &Node) -> bool {
    dependency.get("required").is_some() && !dependency.is_true("required")
}

/// Whether a service has no replicas. For a job, that's how Compose's users keep it from running.
fn is_switched_off(service: &Node) -> bool {
    let replicas = service.find("deploy.replicas").or_else(|| service.get("scale"));
    replicas.and_then(Node::text).is_some_and(|count| count == "0")
}
