//! Converts `build` to the arguments of `docker build`.

use super::{Build, Converter, Member, Plan, label};
use crate::node::Node;
use std::collections::BTreeSet;
use std::path::Path;
use warren_core::objects::image::PUSHED;
use warren_core::spec::Image;

/// The keys of `build` with the flags that take their values. A list repeats its flag, and a map
/// gives `KEY=VALUE`.
const FLAGS: [(&str, &str); 13] = [
    ("no_cache_filter", "--no-cache-filter"),
    ("target", "--target"),
    ("network", "--network"),
    ("shm_size", "--shm-size"),
    ("args", "--build-arg"),
    ("labels", "--label"),
    ("tags", "--tag"),
    ("cache_from", "--cache-from"),
    ("cache_to", "--cache-to"),
    ("extra_hosts", "--add-host"),
    ("additional_contexts", "--build-context"),
    ("entitlements", "--allow"),
    ("ssh", "--ssh"),
];

impl Converter<'_> {
    pub(super) fn build(&self, service: &Node) -> Option<Build> {
        let node = service.get("build")?;
        let mut build = Build {
            dockerfile: node.str_at("dockerfile_inline").map(str::to_owned),
            ..Build::default()
        };

        build.add_options(node);
        if let Some(platform) = service.str_at("platform") {
            build.add_flag("--platform", platform);
        }
        // Tag the image, because another service may run it under this name.
        if let Some(image) = service.str_at("image") {
            build.add_flag("--tag", image);
        }

        for secret in node.items("secrets") {
            let key = secret.str_at("source").unwrap_or_default();
            let id = secret.str_at("target").unwrap_or(key);
            let declaration = self.declared("secrets", key)?;
            if let Some(file) = declaration.str_at("file") {
                build.add_flag("--secret", &format!("id={id},src={file}"));
            }
            if let Some(name) = declaration.str_at("environment")
                && let Some(value) = self.project.variables.get(name)
            {
                build.add_flag("--secret", &format!("id={id},env={name}"));
                build.environment.insert(name.to_owned(), value.clone());
            }
        }

        let context = node.str_at("context").unwrap_or(".");
        build.add_dockerfile(node, context);
        build.arguments.push(context.to_owned());
        Some(build)
    }

    /// The image of a service. One that the project builds is pushed to the cluster, under the name
    /// of a service that builds it in the same way, preferably one with ports.
    pub(super) fn image(&self, service: &Node) -> Option<String> {
        let own = self.build(service);
        let image = service.str_at("image");
        let builders = self.project.root.entries("services").filter(|(_, other)| match &own {
            Some(_) => self.build(other) == own,
            None => {
                other.get("build").is_some() && image.is_some() && other.str_at("image") == image
            }
        });
        let lacks_ports =
            |service: &Node| service.get("ports").is_none() && service.get("expose").is_none();

        match builders.min_by_key(|(_, builder)| lacks_ports(builder)) {
            Some((name, _)) => Some(format!("{PUSHED}{}/{}", self.plan.app, label(name, 63))),
            None => image.map(str::to_owned),
        }
    }
}

impl Plan {
    /// The images to build, each once. One may be `FROM` another, so those of a service's
    /// dependencies and of its `service:` contexts come before its own.
    #[must_use]
    pub fn builds(&self) -> Vec<(&Image, Build)> {
        let mut builds = Vec::new();
        let mut visited = BTreeSet::new();
        for member in &self.members {
            self.add_builds(member, &mut visited, &mut builds);
        }
        builds
    }

    fn add_builds<'p>(
        &'p self,
        member: &'p Member,
        visited: &mut BTreeSet<&'p str>,
        builds: &mut Vec<(&'p Image, Build)>,
    ) {
        if !visited.insert(&member.key) {
            return;
        }
        for other in &self.members {
            if member.after.iter().any(|(name, _)| name == other.spec.name.as_str()) {
                self.add_builds(other, visited, builds);
            }
        }

        let Some(mut build) = member.build.clone() else { return };
        for argument in &mut build.arguments {
            // Only Compose knows `service:`, so give Docker the name of that service's image.
            if argument.starts_with("--build-context=")
                && let Some((flag, service)) = argument.split_once("=service:")
                && let Some(base) = self.member_called(service)
            {
                self.add_builds(base, visited, builds);
                *argument = format!("{flag}=docker-image://{}", base.spec.template.image);
            }
        }

        let image = &member.spec.template.image;
        if builds.iter().all(|(known, _)| *known != image) {
            builds.push((image, build));
        }
    }

    fn member_called(&self, service: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.key.strip_prefix("services.") == Some(service))
    }
}

impl Build {
    /// Adds the keys of `build` that map directly to flags.
    fn add_options(&mut self, node: &Node) {
        for (key, flag) in FLAGS {
            // A key holds a single value, a list or a map. Each value or entry becomes one flag.
            let values = node.get(key).into_iter().chain(node.items(key)).filter_map(Node::text);
            for mut value in values {
                if key == "extra_hosts" {
                    value = value.replacen('=', ":", 1);
                }
                self.add_flag(flag, &value);
            }

            for (name, value) in node.entries(key) {
                match value.text() {
                    Some(value) => self.add_flag(flag, &format!("{name}={value}")),
                    None if key == "ssh" => self.add_flag(flag, name),
                    None => {}
                }
            }
        }

        for (name, limit) in node.entries("ulimits") {
            // -1 means unlimited.
            let soft = limit.int_at("soft").unwrap_or(-1);
            let hard = limit.int_at("hard").unwrap_or(-1);
            self.add_flag("--ulimit", &format!("{name}={soft}:{hard}"));
        }

        for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
            if node.is_true(key) {
                self.add_flag(flag, "true");
            }
        }
    }

    fn add_dockerfile(&mut self, node: &Node, context: &str) {
        match (node.str_at("dockerfile"), node.get("dockerfile_inline")) {
            (_, Some(_)) => self.add_flag("--file", "-"),
            (Some(file), None) if context.starts_with('/') => {
                self.add_flag("--file", &Path::new(context).join(file).to_string_lossy());
            }
            (Some(file), None) => self.add_flag("--file", file),
            (None, None) => {}
        }
    }

    fn add_flag(&mut self, flag: &str, value: &str) {
        self.arguments.push(format!("{flag}={value}"));
    }
}
