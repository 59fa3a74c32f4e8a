//! The last step of loading: profiles, environment files, defaults, and checks that span several
//! keys.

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
    let all_services = std::mem::take(root.or_insert("services", Value::Null).map_mut());
    let (mut services, disabled): (Map, Map) =
        all_services.into_iter().partition(|(_, service)| is_enabled(service, profiles));

    for service in services.values_mut() {
        inherit(loader, service, "environment", variables);
        read_files(loader, service, "env_file", "environment", variables);
        read_files(loader, service, "label_file", "labels", variables);
        set_defaults(loader, service, variables);
        add_dependencies(service);
        if let Some(dependencies) = service.map_mut().get_mut("depends_on") {
            dependencies.map_mut().retain(|name, dependency| {
                dependency.is_true("required") || !disabled.contains_key(name)
            });
        }
    }

    let mut problems = check_services(&services, &disabled);
    // Ignore top-level models. A service that uses one is refused at its own `models` key.
    root.map_mut().remove("models");
    for kind in ["networks", "volumes", "secrets", "configs"] {
        keep_used(root, kind, &services, &mut problems);
    }

    // Skip keys that already have a problem: their values were removed, so they would be reported
    // again as missing.
    let reported_keys: Vec<String> =
        loader.problems.iter().map(|problem| problem.key.clone()).collect();
    loader
        .problems
        .extend(problems.into_iter().filter(|problem| !reported_keys.contains(&problem.key)));

    root.or_insert("services", Value::Null).value = Value::Map(services);
}

fn is_enabled(service: &Node, profiles: &[String]) -> bool {
    let is_active = |profile: &Node| {
        profiles.iter().any(|active| active == "*" || Some(active.as_str()) == profile.as_str())
    };
    service.items("profiles").is_empty() || service.items("profiles").iter().any(is_active)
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
        if let Some(value) = variables.get(name)
            && loader.spend(value.len(), &node.at)
        {
            node.value = value.as_str().into();
            node.is_private = true;
        }
    }
}

/// Moves the entries of the files at `files_key` into the mapping at `key`, whose own entries win.
fn read_files(
    loader: &mut Loader<'_>,
    service: &mut Node,
    files_key: &str,
    key: &str,
    variables: &Variables,
) {
    let mut file_entries = Map::new();
    for file in service.items(files_key) {
        let path = Path::new(file.as_str().or_else(|| file.str_at("path")).unwrap_or_default());
        let is_required = file.get("required").is_none() || file.is_true("required");
        let Some(text) = loader.read_file(path, is_required, &file.at) else { continue };

        let lookup = |name: &str| {
            if let Some(value) = variables.get(name) {
                return Some(value.clone());
            }
            let own_entry = service.get(key).and_then(|mapping| mapping.get(name));
            own_entry.or_else(|| file_entries.get(name))?.text()
        };
        let entries: Variables = if file.str_at("format") == Some("raw") {
            parse_raw(&text)
        } else {
            loader.env_file(path, &text, &lookup)
        };

        let size = entries.values().map(String::len).sum();
        if !loader.spend(size, &file.at) {
            break;
        }
        for (name, value) in entries {
            file_entries.insert(name, Node { is_private: true, ..file.with(Value::Text(value)) });
        }
    }

    service.map_mut().remove(files_key);
    if !file_entries.is_empty() {
        let own_entries = service.or_insert(key, Value::Null).map_mut();
        file_entries.append(own_entries);
        *own_entries = file_entries;
    }
}

/// Parses an environment file with `format: raw`, in which quotes and variables have no meaning.
fn parse_raw(text: &str) -> Variables {
    let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
    let entries = lines.filter_map(|line| line.split_once('='));
    entries.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn set_defaults(loader: &mut Loader<'_>, service: &mut Node, variables: &Variables) {
    if let Some(build) = service.map_mut().get_mut("build")
        && build.value != Value::Null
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

    let has_own_network = ["network_mode", "provider"].iter().any(|key| service.get(key).is_some());
    if !has_own_network && service.entries("networks").next().is_none() {
        service.or_insert("networks", Value::Null).or_insert("default", Value::Null);
    }
}

/// Adds the dependencies that links and shared namespaces imply.
fn add_dependencies(service: &mut Node) {
    let service_name = |node: &Node| Some(node.as_str()?.split(':').next()?.to_owned());
    let linked_services = service.items("links").iter().filter_map(service_name);
    let namespace_owners = ["network_mode", "ipc", "pid", "uts", "cgroup"]
        .into_iter()
        .filter_map(|key| Some(service.str_at(key)?.strip_prefix("service:")?.to_owned()));
    // `container:NAME` doesn't name a service.
    let lenders: Vec<_> = service
        .items("volumes_from")
        .iter()
        .filter_map(service_name)
        .filter(|name| name != "container")
        .collect();
    let restarts_with: Vec<_> = linked_services.chain(namespace_owners).collect();

    let dependency = |restart: bool| {
        let entries = [
            ("condition", "service_started".into()),
            ("restart", Value::Bool(restart)),
            ("required", true.into()),
        ];
        service.with_map(entries).value
    };
    let with_restart = dependency(true);
    let without_restart = dependency(false);

    for name in restarts_with {
        service.or_insert("depends_on", Value::Null).or_insert(&name, with_restart.clone());
    }
    for name in lenders {
        service.or_insert("depends_on", Value::Null).or_insert(&name, without_restart.clone());
    }
}

fn check_services(services: &Map, disabled: &Map) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut dependencies: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, service) in services {
        check_required_keys(name, service, &mut problems);

        for (other, dependency) in service.entries("depends_on") {
            match check_dependency(other, dependency, services, disabled) {
                Ok(()) => dependencies.entry(name.as_str()).or_default().push(other.as_str()),
                Err(message) => {
                    let key = format!("services.{name}.depends_on.{other}");
                    problems.push(dependency.at.problem(&key, message));
                }
            }
        }
    }

    let blocked = blocked_by_cycles(dependencies);
    if let Some(&name) = blocked.first() {
        let message = format!(
            "none of {} can start, because their dependencies form a cycle",
            blocked.join(", ")
        );
        problems.push(services[name].at.problem(&format!("services.{name}.depends_on"), message));
    }
    problems
}

fn check_required_keys(name: &str, service: &Node, problems: &mut Vec<Problem>) {
    let mut report = |node: &Node, key: &str, message: &str| {
        problems.push(node.at.problem(&format!("services.{name}.{key}"), message));
    };

    let lacks = |key: &str| service.find(key).is_none_or(|node| node.as_str() == Some(""));
    if lacks("image") && lacks("build") && lacks("provider") {
        report(service, "image", "a service needs an image or a build");
    }
    for mount in service.items("volumes") {
        if mount.get("target").is_none() || mount.get("type").is_none() {
            report(mount, "volumes", "a mount needs a type and a target");
        }
    }
    for port in service.items("ports") {
        if port.get("target").is_none() {
            report(port, "ports", "a port needs a target");
        }
    }
}

/// Checks an entry of `depends_on` that names the service `other`.
fn check_dependency(
    other: &str,
    dependency: &Node,
    services: &Map,
    disabled: &Map,
) -> Result<(), String> {
    const CONDITIONS: [&str; 3] =
        ["service_started", "service_healthy", "service_completed_successfully"];

    if !CONDITIONS.contains(&dependency.str_at("condition").unwrap_or_default()) {
        return Err(format!("write one of the conditions {}", CONDITIONS.join(", ")));
    }
    if disabled.contains_key(other) {
        return Err(format!(
            "{other} is in a profile that isn't enabled: add --profile, or write `required: false`"
        ));
    }
    if !services.contains_key(other) {
        return Err(format!("there is no service {other}"));
    }
    Ok(())
}

/// The services that are in a dependency cycle or depend on one, given what each service is
/// `waiting` for. As in a topological sort, those that could start are removed until only the
/// blocked ones are left.
fn blocked_by_cycles<'a>(mut waiting: BTreeMap<&'a str, Vec<&'a str>>) -> Vec<&'a str> {
    loop {
        let startable = waiting
            .iter()
            .find(|(_, others)| others.iter().all(|other| !waiting.contains_key(other)));
        let Some((&name, _)) = startable else { return waiting.into_keys().collect() };
        waiting.remove(name);
    }
}

/// Names the networks, volumes, secrets or configs that services use, and removes the others.
fn keep_used(root: &mut Node, kind: &str, services: &Map, problems: &mut Vec<Problem>) {
    let project = root.str_at("name").unwrap_or_default().to_owned();
    let declared = root.or_insert(kind, Value::Null);

    let mut used = BTreeSet::new();
    for (name, service) in services {
        for (source, node) in references(service, kind) {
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

/// The networks, volumes, secrets or configs that a service refers to, each with the node that
/// names it.
fn references<'a>(service: &'a Node, kind: &str) -> Vec<(&'a str, &'a Node)> {
    let mut references = Vec::new();
    for mount in service.items(kind).iter().chain(service.items(&format!("build.{kind}"))) {
        if kind == "volumes" && mount.str_at("type") != Some("volume") {
            continue;
        }
        if let Some(source) = mount.str_at("source")
            && !source.is_empty()
        {
            references.push((source, mount));
        }
    }

    // Networks are a map, whereas the others are lists of mounts.
    references.extend(service.entries(kind).map(|(network, node)| (network.as_str(), node)));
    references
}

/// The names of the volumes that are declared as external. Call this before [`resolve`] removes the
/// unused ones.
pub(super) fn external_volumes(root: &Node) -> Vec<String> {
    let external = root.entries("volumes").filter(|(_, volume)| volume.is_true("external"));
    external.map(|(key, volume)| volume.str_at("name").unwrap_or(key).to_owned()).collect()
}
