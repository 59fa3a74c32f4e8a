//! Applies `x-warren`, and validates the finished spec.
//!
//! The keys of `x-warren` are those of a manifest, with all its shorthands. So they're laid over
//! the manifest of the converted spec, and the result is parsed like any other.

use super::ports::apply_named_protocols;
use super::reader::{ServiceReader, push_unique};
use crate::node::{Node, Value};
use serde_json::Value as Json;
use warren_core::spec::{FieldError, IngressRoute, ServiceSpec};

/// The manifest keys that `x-warren` may set.
const EXTENSIONS: &[&str] = &[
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
    "timeout",
    "volume_settings",
];

/// Manifest fields, each with a compose key of another name that it may come from. They give errors
/// their line.
const ORIGINS: &[(&str, &str)] = &[
    ("args", "command"),
    ("command", "entrypoint"),
    ("configs", "configs"),
    ("configs", "volumes"),
    ("container_labels", "labels"),
    ("env", "environment"),
    ("labels", "deploy.labels"),
    ("mounts", "volumes"),
    ("mounts", "tmpfs"),
    ("placement", "deploy.placement"),
    ("publish", "ports"),
    ("readiness", "healthcheck"),
    ("replicas", "deploy.replicas"),
    ("replicas", "scale"),
    ("resources.cpus", "cpus"),
    ("resources.memory", "mem_limit"),
    ("resources.reserve_memory", "mem_reservation"),
    ("resources", "deploy.resources"),
    ("restart", "deploy.restart_policy"),
    ("stop", "stop_grace_period"),
    ("update", "deploy.update_config"),
];

impl ServiceReader<'_, '_> {
    pub(super) fn has_routes(&self) -> bool {
        !self.routes().is_empty()
    }

    /// Applies the routes and `x-warren` to `spec`. They use the manifest's syntax, so the spec is
    /// written as a manifest, overlaid with them, and parsed again.
    ///
    /// Returns `None` only after reporting an error.
    pub(super) fn with_extensions(
        &mut self,
        spec: &ServiceSpec,
        has_replicas: bool,
    ) -> Option<ServiceSpec> {
        if has_replicas && let Some(node) = self.node.find("x-warren.autoscale") {
            self.refuse(node, "", format!("replicas: {}", warren_manifest::AUTOSCALED));
        }

        let mut manifest = warren_manifest::without_defaults(spec);
        manifest["routes"] = self.routes().into();
        for (key, node) in self.node.entries("x-warren") {
            self.overlay(&mut manifest, key, node);
        }
        // Drop nulls so that defaults apply, and `replicas` unless the Compose file sets it.
        if let Some(keys) = manifest.as_object_mut() {
            keys.retain(|key, value| !value.is_null() && (has_replicas || key != "replicas"));
        }
        warren_manifest::quote_numbers(&mut manifest);

        let mut spec = match warren_manifest::parse(manifest) {
            Ok(spec) => spec,
            Err(error) => {
                self.report(&error);
                return None;
            }
        };

        // Add the platform after the overlay, so that constraints in `x-warren` don't replace it.
        if let Some(platform) = self.platform_constraint() {
            push_unique(&mut spec.placement.constraints, platform);
        }
        if self.node.find("x-warren.publish").is_none() {
            apply_named_protocols(&mut spec);
        }
        Some(spec)
    }

    /// The routes of the file and of the command line, as a manifest has them.
    fn routes(&self) -> Vec<Json> {
        let mut routes = Vec::new();
        for route in self.node.items("x-warren.routes") {
            push_unique(&mut routes, route.to_json());
        }
        for route in self.added_routes() {
            push_unique(&mut routes, route.into());
        }
        routes
    }

    /// The routes from `--route`, in this deploy or an earlier one.
    pub(super) fn added_routes(&self) -> Vec<String> {
        let facts = self.converter.facts;
        let given = facts.routes.iter().filter(|(service, _)| service == self.name);
        let mut routes: Vec<_> = given.map(|(_, route)| route.clone()).collect();

        let earlier = facts.deployed.routes.get(&self.converter.service_name(self.name));
        for route in earlier.into_iter().flatten() {
            if !self.is_declared(route) {
                routes.push(route.to_string());
            }
        }

        // Otherwise, repeating only some of the flags would be a change.
        routes.sort_by_cached_key(|route| host_and_path(route));
        routes
    }

    /// Whether the files or a flag now have a route with the same hostname and path, for any
    /// service.
    fn is_declared(&self, route: &IngressRoute) -> bool {
        let of_flags = self.converter.facts.routes.iter().map(|(_, text)| text.clone());
        let entries = self
            .root()
            .entries("services")
            .flat_map(|(_, service)| service.items("x-warren.routes"));
        let of_files = entries.filter_map(|entry| {
            if let Some(text) = entry.text() {
                return Some(text);
            }
            let host = entry.str_at("host")?;
            let path = entry.str_at("path").unwrap_or_default();
            Some(format!("{host}{path}"))
        });

        of_flags.chain(of_files).any(|text| host_and_path(&text) == Some(route.host_and_path()))
    }

    fn overlay(&mut self, manifest: &mut Json, key: &str, node: &Node) {
        if !EXTENSIONS.contains(&key) {
            let message = format!("is not a key of x-warren: write {}", EXTENSIONS.join(", "));
            return self.invalid(node, &format!("x-warren.{key}"), message);
        }

        match (&node.value, manifest[key].as_object_mut()) {
            (Value::List(_) | Value::Null, _) if key == "routes" => {}
            // This is for anonymous volumes and relative paths, so it adds to those of the named
            // volumes.
            (Value::List(given), _) if key == "volume_settings" => {
                let converted = manifest[key].as_array().into_iter().flatten().cloned();
                manifest[key] = converted.chain(given.iter().map(Node::to_json)).collect();
            }
            // A health check replaces `disable: true`, whereas other sections add to what was
            // converted.
            (Value::Map(given), Some(converted)) if key != "health" => {
                converted.extend(given.iter().map(|(key, node)| (key.clone(), node.to_json())));
            }
            _ => manifest[key] = node.to_json(),
        }
    }

    /// Reports an invalid manifest field at the compose key that it most likely came from.
    fn report(&mut self, error: &FieldError) {
        let field = error.field.split('[').next().unwrap_or_default();
        let section = field.split('.').next().unwrap_or_default();

        let extension = format!("x-warren.{section}");
        let origins = ORIGINS
            .iter()
            .filter(|(manifest_field, _)| [field, section].contains(manifest_field))
            .map(|(_, key)| *key);
        let mut keys = [extension.as_str()].into_iter().chain(origins).chain([section]);
        let key = keys.find(|key| self.node.find(key).is_some()).unwrap_or_default();

        let at = self.node.find(key).unwrap_or(self.node);
        self.invalid(at, key, format!("{} (as Warren's `{}`)", error.problem, error.field));
    }
}

/// The hostname and path of a route, if it's valid.
fn host_and_path(route: &str) -> Option<String> {
    Some(route.parse::<IngressRoute>().ok()?.host_and_path())
}
