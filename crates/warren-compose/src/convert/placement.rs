//! Converts `deploy.placement` and `platform`.

use super::reader::{ServiceReader, push_unique};
use warren_core::spec::{Constraint, Placement};

impl ServiceReader<'_, '_> {
    pub(super) fn placement(&mut self) -> Placement {
        let mut spread = Vec::new();
        let key = "deploy.placement.preferences";
        for preference in self.node.items(key) {
            if let Some(label) = preference.str_at("spread")
                && let Some(label) =
                    self.parse(preference, key, label.trim_start_matches("node.labels."))
            {
                push_unique(&mut spread, label);
            }
        }

        Placement {
            constraints: self.constraints(),
            spread,
            max_per_node: self.count("deploy.placement.max_replicas_per_node"),
        }
    }

    /// Swarm names the OS and the architecture separately.
    fn constraints(&mut self) -> Vec<Constraint> {
        let key = "deploy.placement.constraints";
        let mut constraints = Vec::new();
        for node in self.node.items(key) {
            let mut text = node.text().unwrap_or_default();
            let compact = text.replace(' ', "").to_ascii_lowercase();
            if compact.is_empty() || compact == "node.platform.os==linux" {
                continue;
            }

            if let Some(rest) = compact.strip_prefix("node.platform.arch")
                && let Some((operator, architecture)) = rest.split_at_checked(2)
            {
                text = format!("node.platform{operator}{}", node_platform(architecture));
            }
            if let Some(constraint) = self.parse(node, key, &text) {
                constraints.push(constraint);
            }
        }
        constraints
    }

    pub(super) fn platform_constraint(&mut self) -> Option<Constraint> {
        let node = self.node.get("platform")?;
        let platform = node.as_str().filter(|platform| !platform.is_empty())?;
        self.parse(node, "platform", &format!("node.platform=={}", node_platform(platform)))
    }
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
