//! Converts what a service runs: its command, its environment and its `pre_start` steps.

use super::reader::ServiceReader;
use super::{MIGRATION_TIMEOUT, Source, Upload};
use crate::node::Node;
use serde_json::json;
use std::collections::BTreeMap;
use warren_core::spec::{ALL_VARIABLES, FileKind, FileRef, PullPolicy, RunSpec, Template};

const VISIBLE: &str =
    "has the value of a variable, which viewers can read: pass a password in `environment`";

impl ServiceReader<'_, '_> {
    pub(super) fn set_process(&mut self, template: &mut Template) {
        template.pull = match self.node.str_at("pull_policy") {
            Some("always") => PullPolicy::Always,
            Some("never") => PullPolicy::Never,
            Some(_) | None => PullPolicy::Missing,
        };

        template.args = self.words(self.node.items("command"), "command");
        template.command = self.words(self.node.items("entrypoint"), "entrypoint");
        // An empty list clears the image's entrypoint, which Docker's API spells as one empty word.
        if template.command.is_empty() && self.node.get("entrypoint").is_some() {
            template.command.push(String::new());
        }
        for key in ["command", "entrypoint", "healthcheck.test"] {
            if let Some(word) = self.node.items(key).iter().find(|word| word.is_private) {
                self.note(word, key, VISIBLE);
            }
        }

        template.user = self.value("user");
        template.working_dir = self.value("working_dir");
        template.init = self.node.is_true("init");
        self.set_environment(template);

        template.stop.signal = self.value("stop_signal");
        if let Some(timeout) = self.duration("stop_grace_period") {
            template.stop.timeout = timeout;
        }

        for step in self.node.items("pre_start") {
            template.pre_start.push(self.pre_start_step(step));
        }
    }

    /// Values from `.env`, an `env_file` or the caller go into a secret, because viewers can read
    /// the spec.
    fn set_environment(&mut self, template: &mut Template) {
        let first_unset = self.node.entries("environment").find(|(_, node)| node.text().is_none());
        if let Some((name, node)) = first_unset {
            self.note(
                node,
                "environment",
                format!("an unset variable, such as {name}, keeps the image's value"),
            );
        }

        let mut private_env = BTreeMap::new();
        for (name, node) in self.node.entries("environment") {
            let Some(value) = node.text() else { continue };
            let destination = if node.is_private { &mut private_env } else { &mut template.env };
            destination.insert(name.clone(), value);
        }
        if private_env.is_empty() {
            return;
        }

        let name = self.converter.name_for(&format!("{}:env", self.name));
        let upload =
            Upload { kind: FileKind::Secret, source: Source::Text(json!(private_env).to_string()) };
        if let Some(file) =
            self.upload(self.node, "environment", name, upload, "/run/warren/env.json")
        {
            template.files.push(FileRef {
                mode: 0o400,
                env: Some(ALL_VARIABLES.to_owned()),
                ..file
            });
        }
    }

    fn pre_start_step(&mut self, step: &Node) -> RunSpec {
        let other_image =
            step.str_at("image").filter(|image| Some(*image) != self.node.str_at("image"));
        let variables = step
            .entries("environment")
            .filter_map(|(name, value)| Some((name.clone(), value.text()?)));

        RunSpec {
            image: other_image.and_then(|image| self.parse(step, "pre_start.image", image)),
            args: self.words(step.items("command"), "pre_start.command"),
            env: variables.collect(),
            user: step.str_at("user").map(str::to_owned),
            working_dir: step.str_at("working_dir").map(str::to_owned),
            timeout: Some(MIGRATION_TIMEOUT),
            ..RunSpec::default()
        }
    }
}
