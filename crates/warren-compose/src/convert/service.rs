//! Writes the manifest of one service.

use super::{Condition, Converter, Member, Source, Upload};
use crate::node::{Node, Value, child};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use warren_core::spec::{AppProtocol, ServiceSpec};

/// Compose keys, and the manifest keys that take their values unchanged. A later one wins.
const COPIED: &[(&str, &str)] = &[
    ("image", "image"),
    ("command", "args"),
    ("entrypoint", "command"),
    ("user", "user"),
    ("working_dir", "working_dir"),
    ("init", "init"),
    ("hostname", "hostname"),
    ("domainname", "domainname"),
    ("dns", "dns"),
    ("dns_opt", "dns_opt"),
    ("dns_search", "dns_search"),
    ("tty", "tty"),
    ("stdin_open", "stdin_open"),
    ("read_only", "read_only"),
    ("sysctls", "sysctls"),
    ("cap_add", "cap_add"),
    ("cap_drop", "cap_drop"),
    ("group_add", "group_add"),
    ("security_opt", "security_opt"),
    ("privileged", "privileged"),
    ("runtime", "runtime"),
    ("labels", "container_labels"),
    ("deploy.labels", "labels"),
    ("stop_signal", "stop.signal"),
    ("scale", "replicas"),
    ("deploy.replicas", "replicas"),
    ("deploy.placement.constraints", "placement.constraints"),
    ("deploy.placement.max_replicas_per_node", "placement.max_per_node"),
    ("deploy.restart_policy.max_attempts", "restart.attempts"),
    ("deploy.update_config.parallelism", "update.parallelism"),
    ("deploy.update_config.failure_action", "update.failure_action"),
];

/// Likewise for numbers, which become strings with this unit. Zero and -1 mean that there is no limit.
const AMOUNTS: &[(&str, &str, &str)] = &[
    ("cpus", "resources.cpus", ""),
    ("deploy.resources.limits.cpus", "resources.cpus", ""),
    ("mem_limit", "resources.memory", ""),
    ("deploy.resources.limits.memory", "resources.memory", ""),
    ("mem_reservation", "resources.reserve_memory", ""),
    ("deploy.resources.reservations.memory", "resources.reserve_memory", ""),
    ("deploy.resources.reservations.cpus", "resources.reserve_cpus", ""),
    ("shm_size", "resources.shm_size", ""),
    ("stop_grace_period", "stop.timeout", "ms"),
    ("deploy.restart_policy.delay", "restart.delay", "ms"),
    ("deploy.restart_policy.window", "restart.window", "ms"),
    ("deploy.update_config.delay", "update.delay", "ms"),
    ("deploy.update_config.monitor", "update.monitor", "ms"),
    ("deploy.update_config.max_failure_ratio", "update.max_failure_ratio", ""),
];

/// Manifest keys that are derived from a compose key of another name, for errors.
const DERIVED: &[(&str, &str)] = &[
    ("environment", "env"),
    ("volumes", "mounts"),
    ("ports", "publish"),
    ("healthcheck", "readiness"),
];

/// The manifest keys that `x-warren` may set.
const EXTENSIONS: [&str; 12] = [
    "advance",
    "autoscale",
    "ports",
    "routes",
    "publish",
    "health",
    "update",
    "canary",
    "analysis",
    "placement",
    "address",
    "schedule",
];

/// Sets the value at a dotted path.
pub(super) fn set(manifest: &mut Json, path: &str, value: impl Into<Json>) {
    *path.split('.').fold(manifest, |map, key| &mut map[key]) = value.into();
}

/// Appends to the list at a dotted path.
pub(super) fn push(manifest: &mut Json, path: &str, item: Json) {
    let list = path.split('.').fold(manifest, |map, key| &mut map[key]);
    match list.as_array_mut() {
        Some(items) if items.contains(&item) => {}
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

impl Converter<'_> {
    pub(super) fn member(&mut self, name: &str, service: &Node, path: &str) -> Option<Member> {
        let mut manifest =
            json!({ "name": self.service_name(name), "health": { "disable": true } });
        copy(service, &mut manifest);
        manifest["image"] = self.image(service).into();
        let routes = self.facts.routes.iter().filter(|(of, _)| of == name);
        let extension = service.items("x-warren.routes").iter().map(Node::to_json);
        for route in extension.chain(routes.map(|(_, route)| route.as_str().into())) {
            push(&mut manifest, "routes", route);
        }
        self.environment(name, service, &mut manifest, path);
        self.networks(name, service, &mut manifest, path);
        self.container(service, &mut manifest, path);
        self.lifecycle(name, service, &mut manifest, path);
        self.ports(service, &mut manifest, path);
        let writes = self.mounts(name, service, &mut manifest, path);
        self.order(name, service, &mut manifest, writes, path);
        self.extensions(service, &mut manifest, path);
        let has_replicas = manifest.get("replicas").is_some();
        if let Some(node) = service.find("x-warren.autoscale").filter(|_| has_replicas) {
            self.refuse(node, path, format!("replicas: {}", warren_manifest::AUTOSCALED));
        }
        let runs = manifest["mode"] == "job"
            && (manifest.get("schedule").is_none() || self.is_awaited(name));
        warren_manifest::quote_numbers(&mut manifest);
        let spec = warren_manifest::parse(manifest).map_err(|error| {
            let keys =
                COPIED.iter().chain(DERIVED).copied().chain(AMOUNTS.iter().map(|it| (it.0, it.1)));
            let field = error.field.split('[').next().unwrap_or_default();
            let top = field.split('.').next().unwrap_or_default();
            let keys = keys
                .filter(|(_, ours)| [field, top].contains(ours))
                .map(|(theirs, _)| theirs.to_owned());
            let mut keys =
                [format!("x-warren.{top}")].into_iter().chain(keys).chain([top.to_owned()]);
            let (key, node) = keys
                .find_map(|key| Some((child(path, &key), service.find(&key)?)))
                .unwrap_or_else(|| (path.to_owned(), service));
            self.errors.push(
                node.at.problem(&key, format!("{} (as Warren's `{}`)", error.problem, error.field)),
            );
        });
        // An optional dependency may be in a profile that isn't enabled.
        let is_there = |(other, _): &(&String, _)| {
            self.project.root.entries("services").any(|it| it.0 == *other)
        };
        let after = service.entries("depends_on").filter(is_there).map(|(other, dependency)| {
            let condition = match dependency.str_at("condition") {
                Some("service_healthy") => Condition::Ready,
                Some("service_completed_successfully") => Condition::Completed,
                Some(_) | None => Condition::Started,
            };
            (self.service_name(other), condition)
        });
        let spec = with_named_protocols(service, spec.ok()?);
        Some(Member {
            external_volumes: self.external_volumes(),
            spec,
            key: path.to_owned(),
            has_replicas,
            runs,
            after: after.collect(),
            build: self.build(service),
        })
    }

    /// Values from `.env`, an `env_file` or the caller go into a secret, because viewers can read the spec.
    fn environment(&mut self, name: &str, service: &Node, manifest: &mut Json, path: &str) {
        let mut private = BTreeMap::new();
        for (name, node) in service.entries("environment") {
            match node.text() {
                Some(value) if node.is_private => drop(private.insert(name.clone(), value)),
                Some(value) => manifest["env"][name] = value.into(),
                None => {}
            }
        }
        for key in ["command", "entrypoint", "healthcheck.test"] {
            if let Some(word) = service.items(key).iter().find(|word| word.is_private) {
                self.note(word, &child(path, key), "has the value of a variable, which viewers can read: pass a password in `environment`");
            }
        }
        if !private.is_empty() {
            let (name, source) =
                (self.name_for(&format!("{name}:env")), Source::Text(json!(private).to_string()));
            push(
                manifest,
                "secrets",
                json!({ "name": name, "target": "/run/warren/env.json", "mode": "0400", "env": "*" }),
            );
            self.plan.uploads.insert(name, Upload { is_secret: true, source });
        }
    }

    /// Whether another service waits for this one to complete.
    fn is_awaited(&self, name: &str) -> bool {
        self.project.root.entries("services").any(|(_, other)| {
            let dependency = other.get("depends_on").and_then(|all| all.get(name));
            dependency.and_then(|it| it.str_at("condition"))
                == Some("service_completed_successfully")
        })
    }

    fn container(&mut self, service: &Node, manifest: &mut Json, path: &str) {
        for (name, limit) in service.entries("ulimits") {
            let [soft, hard] = ["soft", "hard"].map(|key| limit.int_at(key).unwrap_or(-1));
            manifest["ulimits"][name] = format!("{soft}:{hard}").into();
        }
        for host in service.items("extra_hosts").iter().filter_map(Node::as_str) {
            push(manifest, "extra_hosts", host.replacen('=', ":", 1).into());
        }
        for device in service.items("devices") {
            let parts = ["source", "target", "permissions"]
                .into_iter()
                .filter_map(|key| device.str_at(key));
            push(manifest, "devices", parts.collect::<Vec<_>>().join(":").into());
        }
        for request in service
            .items("gpus")
            .iter()
            .chain(service.items("deploy.resources.reservations.devices"))
        {
            let ids: Vec<_> = request.items("device_ids").iter().filter_map(Node::as_str).collect();
            let count = request
                .int_at("count")
                .filter(|count| *count >= 0)
                .map_or_else(|| "all".to_owned(), |it| it.to_string());
            manifest["gpus"] =
                if ids.is_empty() { count } else { format!("device={}", ids.join(",")) }.into();
        }
        let pids =
            service.int_at("deploy.resources.limits.pids").or_else(|| service.int_at("pids_limit"));
        if let Some(pids) = pids.filter(|pids| *pids > 0) {
            set(manifest, "resources.pids", pids);
        }
        if let Some(platform) = service.str_at("platform").map(node_platform) {
            push(manifest, "placement.constraints", format!("node.platform=={platform}").into());
        }
        for label in service
            .items("deploy.placement.preferences")
            .iter()
            .filter_map(|it| it.str_at("spread"))
        {
            push(manifest, "placement.spread", label.trim_start_matches("node.labels.").into());
        }
        for key in ["pid", "network_mode"] {
            let Some(node) = service.get(key) else { continue };
            match (key, node.as_str().unwrap_or_default()) {
                (_, "") | ("network_mode", "bridge" | "default") => {}
                ("pid", "host") => manifest["pid"] = "host".into(),
                (_, "host" | "none") => self.refuse(node, &child(path, key), "every task has an address of its own: list its ports instead"),
                _ => self.refuse(node, &child(path, key), "tasks can't share a namespace with another service: run both programs in one image"),
            }
        }
    }

    fn lifecycle(&mut self, name: &str, service: &Node, manifest: &mut Json, path: &str) {
        let mode = service.str_at("deploy.mode").unwrap_or("replicated");
        let is_job = mode.ends_with("-job") || self.is_awaited(name);
        if is_job || mode == "global" || service.find("x-warren.schedule").is_some() {
            manifest["mode"] = if mode == "global" { "global" } else { "job" }.into();
            manifest.as_object_mut().map(|keys| keys.remove("replicas"));
        }
        let restart =
            service.str_at("deploy.restart_policy.condition").or_else(|| service.str_at("restart"));
        let (restart, attempts) =
            restart.map_or(("on-failure", ""), |text| text.split_once(':').unwrap_or((text, "")));
        set(
            manifest,
            "restart.condition",
            match restart {
                "always" | "unless-stopped" => "any",
                "no" | "none" | "false" => "never",
                other => other,
            },
        );
        if let Ok(attempts) = attempts.parse::<u32>() {
            set(manifest, "restart.attempts", attempts);
        }
        if !manifest["restart"]["attempts"].is_null() && manifest["mode"] != "job" {
            let note = "never gives up: after its restart attempts, a new task replaces it";
            self.note(service, path, note);
        }
        if let Some(policy @ ("always" | "never")) = service.str_at("pull_policy") {
            manifest["pull"] = policy.into();
        }
        if service.str_at("deploy.endpoint_mode") == Some("dnsrr") {
            manifest["address"] = "tasks".into();
        }
        for step in service.items("pre_start") {
            let mut run = json!({});
            for (theirs, ours) in [
                ("command", "args"),
                ("environment", "env"),
                ("user", "user"),
                ("working_dir", "working_dir"),
            ] {
                step.get(theirs).inspect(|node| run[ours] = node.to_json());
            }
            step.str_at("image")
                .filter(|image| Some(*image) != service.str_at("image"))
                .inspect(|image| run["image"] = (*image).into());
            push(manifest, "pre_start", run);
        }
        if manifest["mode"] != "job" {
            self.readiness(service, manifest, path);
        }
    }

    /// Compose never runs two copies of a container, so a service only gets a seamless update where that is safe.
    fn order(&mut self, name: &str, service: &Node, manifest: &mut Json, writes: bool, path: &str) {
        let has_dependent = self
            .project
            .root
            .entries("services")
            .any(|(_, other)| other.entries("depends_on").any(|it| it.0 == name));
        let is_called = has_dependent
            || manifest.get("routes").is_some()
            || ["ports", "expose"].iter().any(|key| service.find(key).is_some());
        let given = service
            .str_at("x-warren.update.order")
            .or_else(|| service.str_at("deploy.update_config.order"));
        let order =
            given.unwrap_or(if writes || !is_called { "stop-first" } else { "start-first" });
        if manifest["mode"] == "job" || order == "start-first" {
            return;
        }
        for (key, value) in [("order", order), ("max_surge", "0"), ("max_unavailable", "1")] {
            manifest["update"][key] = value.into();
        }
        if given.is_none() {
            let why = if writes {
                "it writes to a mount"
            } else {
                "nothing calls it, so it may be a scheduler"
            };
            let remedy = "if two copies may run at once, add `deploy: {update_config: {order: start-first}}`";
            // A volume of a single task never has two writers, whatever the order.
            let is_single = manifest["replicas"].as_u64().unwrap_or(1) <= 1;
            let is_exclusive = manifest["mounts"].as_array().into_iter().flatten().any(|mount| {
                mount["read_only"] != true
                    && (mount.get("volume_per_task").is_some()
                        || (is_single && mount.get("volume").is_some()))
            });
            let why = if is_exclusive {
                "only one task may write to its volume".to_owned()
            } else {
                format!("{why}: {remedy}")
            };
            self.note(service, path, format!("is down during its updates, because {why}"));
        }
    }

    fn extensions(&mut self, service: &Node, manifest: &mut Json, path: &str) {
        for (key, node) in service.entries("x-warren") {
            match (&node.value, manifest[key].as_object_mut()) {
                _ if !EXTENSIONS.contains(&key.as_str()) => {
                    let message =
                        format!("is not a key of x-warren: write {}", EXTENSIONS.join(", "));
                    self.errors.push(node.at.problem(&format!("{path}.x-warren.{key}"), message));
                }
                _ if key == "routes" && matches!(node.value, Value::List(_)) => {}
                (Value::Map(given), Some(derived)) if key != "health" => {
                    derived.extend(given.iter().map(|(key, node)| (key.clone(), node.to_json())));
                }
                _ => manifest[key] = node.to_json(),
            }
        }
        manifest
            .as_object_mut()
            .into_iter()
            .for_each(|keys| keys.retain(|_, value| !value.is_null()));
        let is_rule =
            |name: &str| name.starts_with("traefik.http.routers.") && name.ends_with(".rule");
        let mut entries = service.entries("labels").chain(service.entries("environment"));
        let proxied = entries
            .find(|(name, _)| is_rule(name) || ["caddy", "VIRTUAL_HOST"].contains(&name.as_str()));
        if let Some((_, node)) = proxied.filter(|_| manifest.get("routes").is_none()) {
            self.note(node, path, "Warren doesn't read other proxies' settings: for a route, add `x-warren: {routes: [HOST]}`");
        }
    }
}

fn copy(service: &Node, manifest: &mut Json) {
    for (theirs, ours) in COPIED {
        let Some(mut value) = service.find(theirs).map(Node::to_json) else { continue };
        match &mut value {
            Json::Array(words) if *theirs == "entrypoint" && words.is_empty() => {
                words.push("".into())
            }
            Json::Array(items) if theirs.starts_with("dns") => items.retain(|item| item != ""),
            Json::Object(map) => map
                .values_mut()
                .filter(|value| value.is_null())
                .for_each(|value| *value = "".into()),
            Json::String(text) if text.is_empty() => continue,
            _ => {}
        }
        set(manifest, ours, value);
    }
    // Compose files overcommit, so a limit reserves nothing.
    for (limit, reserved) in [("cpus", "reserve_cpus"), ("memory", "reserve_memory")] {
        if AMOUNTS.iter().any(|(key, ours, _)| {
            ours.strip_prefix("resources.") == Some(limit) && service.find(key).is_some()
        }) {
            manifest["resources"][reserved] = "0".into();
        }
    }
    for (theirs, ours, unit) in AMOUNTS {
        let amount = service
            .find(theirs)
            .and_then(Node::text)
            .filter(|text| text != "0" && !text.starts_with('-'));
        amount.inspect(|amount| set(manifest, ours, format!("{amount}{unit}")));
    }
}

/// Publishes a TCP port as HTTP if the service's final list of ports names it so, whether by `x-warren` or because of a
/// route. As TCP, its requests would bypass the analysis. An explicit `x-warren.publish` is left alone.
fn with_named_protocols(service: &Node, mut spec: ServiceSpec) -> ServiceSpec {
    for port in spec.publish.iter_mut().filter(|_| service.find("x-warren.publish").is_none()) {
        if port.count == 1 && port.app.take_if(|app| *app == AppProtocol::Tcp).is_some() {
            let named = port.app_in(&spec.template);
            port.app = Some(if named.has_requests() { named } else { AppProtocol::Tcp });
        }
    }
    spec
}

/// A platform as nodes report theirs: with an OS, Go's name for the architecture, and no variant.
fn node_platform(platform: &str) -> String {
    let platform = platform.to_ascii_lowercase();
    let (os, rest) = platform.split_once('/').unwrap_or(("linux", &platform));
    let architecture = match rest.split('/').next().unwrap_or_default() {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "armhf" | "armel" => "arm",
        other => other,
    };
    format!("{os}/{architecture}")
}

#[cfg(test)]
mod tests {
    use super::node_platform;

    #[test]
    fn platforms_have_many_spellings() {
        assert_eq!(
            ["linux/x86_64", "amd64", "Linux/amd64/v2"].map(node_platform),
            ["linux/amd64"; 3]
        );
        assert_eq!(["linux/arm64/v8", "aarch64"].map(node_platform), ["linux/arm64"; 2]);
    }
}
