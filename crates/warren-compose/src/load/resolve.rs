//! The last step of loading: profiles, environment files, defaults, and checks that span several keys.

use crate::load::{Loader, Variables};
use crate::node::{Map, Node, Problem, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Completes a merged project.
pub(crate) fn resolve(
    loader: &mut Loader<'_>,
    root: &mut Node,
    profiles: &[String],
    variables: &Variables,
) {
    let is_on = |profile: &Node| {
        profiles.iter().any(|on| on == "*" || Some(on.as_str()) == profile.as_str())
    };
    let is_enabled = |service: &Node| {
        service.items("profiles").is_empty() || service.items("profiles").iter().any(is_on)
    };
    let all = std::mem::take(root.or_insert("services", Value::Null).map_mut());
    let (mut services, disabled): (Map, Map) =
        all.into_iter().partition(|(_, service)| is_enabled(service));
    for service in services.values_mut() {
        inherit(loader, service, "environment", variables);
        read_files(loader, service, "env_file", "environment", variables);
        read_files(loader, service, "label_file", "labels", variables);
        set_defaults(loader, service, variables);
        add_dependencies(service);
        if let Some(dependencies) = service.map_mut().get_mut("depends_on") {
            dependencies
                .map_mut()
                .retain(|name, it| it.is_true("required") || !disabled.contains_key(name));
        }
    }
    // A value that is invalid or unknown was removed, so it would be reported again as missing.
    let known: Vec<String> = loader.problems.iter().map(|problem| problem.key.clone()).collect();
    let mut problems = check_services(&services, &disabled);
    // A service that uses one is refused by its own key.
    root.map_mut().remove("models");
    for kind in ["networks", "volumes", "secrets", "configs"] {
        keep_used(root, kind, &services, &mut problems);
    }
    loader.problems.extend(problems.into_iter().filter(|problem| !known.contains(&problem.key)));
    root.or_insert("services", Value::Null).value = Value::Map(services);
}

/// A build without a context uses its project's `directory`. An included project has its own.
pub(super) fn set_build_contexts(root: &mut Node, directory: &Path) {
    for service in root.each_mut("services") {
        if let Some(build) = service.map_mut().get_mut("build") {
            build.or_insert("context", &*directory.to_string_lossy());
        }
    }
}

/// Gives the entries of a mapping that have no value the value of the variable with their name.
pub(crate) fn inherit(
    loader: &mut Loader<'_>,
    parent: &mut Node,
    key: &str,
    variables: &Variables,
) {
    let Some(Value::Map(map)) = parent.map_mut().get_mut(key).map(|node| &mut node.value) else {
        return;
    };
    for (name, node) in map.iter_mut().filter(|(_, node)| node.value == Value::Null) {
        if let Some(value) = variables.get(name).filter(|it| loader.spend(it.len(), &node.at)) {
            (node.value, node.is_private) = (value.as_str().into(), true);
        }
    }
}

/// Moves the entries of the files at `files` into the mapping at `key`, whose own entries win.
fn read_files(
    loader: &mut Loader<'_>,
    service: &mut Node,
    files: &str,
    key: &str,
    variables: &Variables,
) {
    let mut found = Map::new();
    for file in service.items(files) {
        let path = Path::new(file.as_str().or_else(|| file.str_at("path")).unwrap_or_default());
        let is_required = file.get("required").is_none() || file.is_true("required");
        let Some(text) = loader.text(path, is_required, &file.at) else { continue };
        let known = |name: &str| {
            let own = service.get(key).and_then(|own| own.get(name));
            variables.get(name).cloned().or_else(|| own.or_else(|| found.get(name))?.text())
        };
        let entries: Variables = if file.str_at("format") == Some("raw") {
            let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
            lines
                .filter_map(|line| line.trim_start().split_once('='))
                .map(|(key, value)| (key.into(), value.into()))
                .collect()
        } else {
            loader.env_file(path, &text, &known)
        };
        let size = entries.values().map(String::len).sum();
        if !loader.spend(size, &file.at) {
            break;
        }
        found.extend(entries.into_iter().map(|(name, value)| {
            (name, Node { is_private: true, ..file.with(Value::Text(value)) })
        }));
    }
    service.map_mut().remove(files);
    if !found.is_empty() {
        let own = service.or_insert(key, Value::Null).map_mut();
        found.append(own);
        *own = found;
    }
}

fn set_defaults(loader: &mut Loader<'_>, service: &mut Node, variables: &Variables) {
    if let Some(build) =
        service.map_mut().get_mut("build").filter(|build| build.value != Value::Null)
    {
        if build.get("dockerfile_inline").is_none() {
            build.or_insert("dockerfile", "Dockerfile");
        }
        inherit(loader, build, "args", variables);
        if let Some(args) = build.map_mut().get_mut("args") {
            args.map_mut().retain(|_, value| value.value != Value::Null);
        }
    }
    if service.str_at("pull_policy") == Some("if_not_present") {
        service.or_insert("pull_policy", "").value = "missing".into();
    }
    for label in service.each_mut("labels").into_iter().filter(|label| label.value == Value::Null) {
        label.value = "".into();
    }
    for port in service.each_mut("ports") {
        port.or_insert("mode", "ingress");
    }
    for secret in service.each_mut("secrets") {
        let target = format!("/run/secrets/{}", secret.str_at("source").unwrap_or_default());
        secret.or_insert("target", target.as_str());
    }
    let image = service.get("image").map(|image| image.value.clone()).unwrap_or_default();
    for step in service.each_mut("pre_start") {
        step.or_insert("image", image.clone());
    }
    for dependency in service.each_mut("depends_on") {
        dependency.or_insert("condition", "service_started");
        dependency.or_insert("required", true);
    }
    let has_own = ["network_mode", "provider"].iter().any(|key| service.get(key).is_some());
    if !has_own && service.entries("networks").next().is_none() {
        service.or_insert("networks", Value::Null).or_insert("default", Value::Null);
    }
}

/// Adds the dependencies that links and shared namespaces imply.
fn add_dependencies(service: &mut Node) {
    let first = |node: &Node| Some(node.as_str()?.split(':').next()?.to_owned());
    let linked = service.items("links").iter().filter_map(first);
    let shared = ["network_mode", "ipc", "pid", "uts", "cgroup"].into_iter();
    let shared =
        shared.filter_map(|key| Some(service.str_at(key)?.strip_prefix("service:")?.to_owned()));
    let lenders =
        service.items("volumes_from").iter().filter_map(first).filter(|name| name != "container");
    let implied: Vec<_> = linked
        .chain(shared)
        .map(|name| (name, true))
        .chain(lenders.map(|name| (name, false)))
        .collect();
    for (name, restart) in implied {
        let entries = [
            ("condition", "service_started".into()),
            ("restart", Value::Bool(restart)),
            ("required", true.into()),
        ];
        let dependency = service.with_map(entries).value;
        service.or_insert("depends_on", Value::Null).or_insert(&name, dependency);
    }
}

fn check_services(services: &Map, disabled: &Map) -> Vec<Problem> {
    const CONDITIONS: [&str; 3] =
        ["service_started", "service_healthy", "service_completed_successfully"];
    let mut problems = Vec::new();
    let mut waiting = BTreeMap::new();
    for (name, service) in services {
        if ["image", "build", "provider"]
            .iter()
            .all(|key| service.find(key).is_none_or(|it| it.as_str() == Some("")))
        {
            problems.push(
                service.at.problem(
                    &format!("services.{name}.image"),
                    "a service needs an image or a build",
                ),
            );
        }
        for mount in service
            .items("volumes")
            .iter()
            .filter(|it| it.get("target").is_none() || it.get("type").is_none())
        {
            problems.push(
                mount.at.problem(
                    &format!("services.{name}.volumes"),
                    "a mount needs a type and a target",
                ),
            );
        }
        for port in service.items("ports").iter().filter(|port| port.get("target").is_none()) {
            problems
                .push(port.at.problem(&format!("services.{name}.ports"), "a port needs a target"));
        }
        for (other, dependency) in service.entries("depends_on") {
            let message = if !CONDITIONS
                .contains(&dependency.str_at("condition").unwrap_or_default())
            {
                format!("write one of the conditions {}", CONDITIONS.join(", "))
            } else if disabled.contains_key(other) {
                format!(
                    "{other} is in a profile that isn't enabled: add --profile, or write `required: false`"
                )
            } else if !services.contains_key(other) {
                format!("there is no service {other}")
            } else {
                waiting.entry(name).or_insert_with(Vec::new).push(other);
                continue;
            };
            problems.push(
                dependency.at.problem(&format!("services.{name}.depends_on.{other}"), message),
            );
        }
    }
    // Services that could start are removed until only cycles, and what depends on them, are left.
    while let Some(free) = waiting
        .iter()
        .find(|(_, others)| others.iter().all(|it| !waiting.contains_key(it)))
        .map(|it| *it.0)
    {
        waiting.remove(free);
    }
    if let Some((name, service)) = waiting.keys().find_map(|name| services.get_key_value(*name)) {
        let names: Vec<_> = waiting.keys().map(|name| name.as_str()).collect();
        let message = format!(
            "none of {} can start, because their dependencies form a cycle",
            names.join(", ")
        );
        problems.push(service.at.problem(&format!("services.{name}.depends_on"), message));
    }
    problems
}

/// Names the networks, volumes, secrets or configs that services use, and removes the others.
fn keep_used(root: &mut Node, kind: &str, services: &Map, problems: &mut Vec<Problem>) {
    let project = root.str_at("name").unwrap_or_default().to_owned();
    let declared = root.or_insert(kind, Value::Null);
    let mut used = BTreeSet::new();
    for (name, service) in services {
        let mounts = service.items(kind).iter().chain(service.items(&format!("build.{kind}")));
        let mounts =
            mounts.filter(|mount| kind != "volumes" || mount.str_at("type") == Some("volume"));
        let mounts = mounts
            .filter_map(|mount| Some((mount.str_at("source").filter(|it| !it.is_empty())?, mount)));
        for (source, node) in
            mounts.chain(service.entries(kind).map(|(network, node)| (network.as_str(), node)))
        {
            if (kind, source) == ("networks", "default") {
                declared.or_insert(source, Value::Null);
            } else if !declared.map_mut().contains_key(source) {
                let message = format!("{source} isn't declared: add it to the top-level `{kind}`");
                problems.push(node.at.problem(&format!("services.{name}.{kind}"), message));
            }
            used.insert(source);
        }
    }
    declared.map_mut().retain(|key, _| used.contains(key.as_str()));
    for (key, resource) in declared.map_mut() {
        let name =
            if resource.is_true("external") { key.clone() } else { format!("{project}_{key}") };
        resource.or_insert("name", name.as_str());
    }
}

/// The names of the volumes that are declared as external. Call this before [`resolve`] removes the unused ones.
pub(super) fn external_volumes(root: &Node) -> Vec<String> {
    let external = root.entries("volumes").filter(|(_, volume)| volume.is_true("external"));
    external.map(|(key, volume)| volume.str_at("name").unwrap_or(key).to_owned()).collect()
}
