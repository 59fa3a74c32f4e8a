//! Checks the manifests that people copy: those in `docs/examples`, and the YAML blocks of the
//! guides.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use warren_core::host_access;
use warren_core::spec::{ProfileName, ServiceSpec};

/// The ports of a service of which a guide shows only a part.
const PORTS: &str = "ports: [{name: http, container: 8080}, {name: admin, container: 9000}]\n";

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

fn files(directory: &str, end: &str) -> Vec<(String, String)> {
    let entries =
        std::fs::read_dir(docs().join(directory)).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|found| found == end)).collect();
    paths.sort();
    let name = |path: &Path| path.file_name().unwrap().to_string_lossy().into_owned();
    paths.iter().map(|path| (name(path), std::fs::read_to_string(path).unwrap())).collect()
}

fn read(name: &str, text: &str) -> Vec<ServiceSpec> {
    super::read(text).unwrap_or_else(|failure| panic!("{name}: {failure}"))
}

// req: B53
#[test]
fn every_strategy_and_profile_has_an_example() {
    let mut strategies = BTreeSet::new();
    let mut profiles = BTreeSet::new();
    let mut names = BTreeSet::new();
    let examples = files("examples", "yaml");
    assert!(examples.len() >= 10, "the examples are gone");
    for (file, text) in &examples {
        assert!(text.starts_with("# "), "{file} does not say what it is for");
        let specs = read(file, text);
        let [spec] = &specs[..] else { panic!("{file} has {} services", specs.len()) };
        assert!(names.insert(spec.name.clone()), "{file}: {} is in another one too", spec.name);
        strategies.insert(spec.update.strategy.to_string());
        profiles.extend(spec.update.profile.map(|profile| profile.to_string()));
        // A file has the shape that its name promises.
        if let Some(profile) = file.strip_prefix("profile-").and_then(|f| f.strip_suffix(".yaml")) {
            assert_eq!(
                spec.update.profile.map(|found| found.to_string()).as_deref(),
                Some(profile)
            );
        }
    }
    assert_eq!(
        strategies.into_iter().collect::<Vec<_>>(),
        ["blue-green", "canary", "recreate", "rolling"]
    );
    assert_eq!(profiles, ProfileName::ALL.map(|name| name.to_string()).into());
}

#[test]
fn only_the_example_with_all_settings_needs_the_permission_host() {
    let reaches_nodes = |spec: ServiceSpec| !host_access::uses(&spec, &[]).is_empty();
    let examples = files("examples", "yaml").into_iter();
    let found = examples.filter(|(file, text)| read(file, text).into_iter().any(reaches_nodes));
    assert_eq!(found.map(|(file, _)| file).collect::<Vec<_>>(), ["all-settings.yaml"]);
}

#[test]
fn all_settings_example_is_complete() {
    let examples = files("examples", "yaml");
    let (_, text) = examples.iter().find(|(file, _)| file == "all-settings.yaml").unwrap();
    let guides = files("guides", "md");
    let (_, guide) = guides.iter().find(|(file, _)| file == "deployment-strategies.md").unwrap();
    let (_, settings) = guide.split_once("\n## Settings\n").unwrap();
    let (settings, _) = settings.split_once("\n## ").unwrap();
    let keys: Vec<&str> = settings
        .lines()
        .filter(|line| line.starts_with("| `"))
        .filter_map(|line| line.split('|').nth(1))
        .flat_map(|keys| keys.split(','))
        .map(|key| key.trim().trim_matches('`'))
        .collect();
    assert!(keys.len() >= 15, "the table of settings has lost its rows: {keys:?}");
    // What means something with one strategy alone stands in the file of that strategy.
    let (_, blue) = examples.iter().find(|(file, _)| file == "blue-green.yaml").unwrap();
    for key in keys {
        let text = if key == "standby" { blue } else { text };
        assert!(text.contains(&format!("\n  {key}: ")), "all-settings.yaml has no {key}");
    }
}

#[test]
fn every_yaml_block_of_the_guides_can_be_applied() {
    let readme = std::fs::read_to_string(docs().join("../README.md")).unwrap();
    let mut pages = files("guides", "md");
    pages.push(("README.md".to_owned(), readme));
    let mut blocks = 0;
    for (page, text) in &pages {
        for block in text.split("```yaml\n").skip(1) {
            let (block, _) = block.split_once("```").unwrap();
            // `apps::deploy` and `apps::copies` run these compose files.
            if block.contains("\nservices:\n") || block.starts_with("volumes:") {
                continue;
            }
            // What shows a part of a manifest is read as a part of one.
            let whole = if block.contains("name: ") && block.contains("image: ") {
                block.to_owned()
            } else if block.contains("ports:") {
                format!("name: web\nimage: web:v1\n{block}")
            } else {
                format!("name: web\nimage: web:v1\n{PORTS}{block}")
            };
            read(page, &whole);
            blocks += 1;
        }
    }
    assert!(blocks >= 3, "the guides have lost their manifests");
}
