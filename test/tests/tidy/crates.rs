//! Each crate inherits the workspace's lints, a crate with its own bans repeats the root's, each
//! dependency is justified, and test support stays out of the product.

use cargo_metadata::DependencyKind;
use warren_test::tree;

use super::layers::packages;
use super::refuse;

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let offences: Vec<String> = tree::files()
        .into_iter()
        .filter(|file| file.path.ends_with("/Cargo.toml"))
        // It calls libFuzzer, and the workspace forbids unsafe code.
        .filter(|file| file.path != "test/suites/fuzz/Cargo.toml")
        .filter(|file| !file.text.contains("[lints]\nworkspace = true\n"))
        .map(|file| file.path)
        .collect();
    refuse("a crate sets its own lints", "write `[lints]` and `workspace = true` in it", &offences);
}

/// The `path = "…"` of each ban.
fn bans(text: &str) -> Vec<&str> {
    text.lines().filter_map(|line| line.split_once("path = \"")?.1.split('"').next()).collect()
}

#[test]
fn every_crate_repeats_the_root_bans() {
    let files = tree::files().into_iter().filter(|file| file.path.ends_with("clippy.toml"));
    let (root, own): (Vec<_>, Vec<_>) = files.partition(|file| file.path == "clippy.toml");
    let root: Vec<&str> = root.iter().flat_map(|file| bans(&file.text)).collect();
    assert!(!root.is_empty(), "the root bans nothing: was clippy.toml renamed?");
    let mut offences = Vec::new();
    for file in &own {
        let lacks = root.iter().filter(|ban| !bans(&file.text).contains(ban));
        offences.extend(lacks.map(|ban| format!("{} lacks {ban}", file.path)));
    }
    refuse(
        "a crate lost a ban of the root",
        "copy it: a crate's clippy.toml replaces the root's, it does not add to it",
        &offences,
    );
}

#[test]
fn every_dependency_has_a_reason() {
    let manifest = std::fs::read_to_string(tree::root().join("Cargo.toml")).expect("Cargo.toml");
    let page = std::fs::read_to_string(tree::root().join("docs/reference/dependencies.md"))
        .expect("docs/reference/dependencies.md");
    let table =
        manifest.split("[workspace.dependencies]").nth(1).expect("the table of dependencies");
    let table = table.split("\n[").next().expect("a section has a start");
    let offences: Vec<String> = table
        .lines()
        .filter_map(|line| Some(line.split_once(" = ")?.0))
        .filter(|name| !name.starts_with('#') && !name.starts_with("warren-"))
        .filter(|name| !page.contains(&format!("| `{name}` |")))
        .map(|name| format!("{name} is in no row of docs/reference/dependencies.md"))
        .collect();
    refuse("a dependency came without a reason", "add one row: what it does for us", &offences);
}

#[test]
fn no_product_crate_enables_the_testing_feature() {
    let is_testing = |feature: &String| feature == "testing" || feature.ends_with("/testing");
    let mut offences = Vec::new();
    for package in packages() {
        let name = package.name.as_str();
        if name == "warren-test" {
            continue;
        }

        for dependency in &package.dependencies {
            if dependency.kind != DependencyKind::Development
                && dependency.features.iter().any(is_testing)
            {
                offences.push(format!("{name} enables it in {}", dependency.name));
            }
        }

        // Another feature, such as `default`, could turn it on too.
        for (feature, implied) in &package.features {
            if feature != "testing" && implied.iter().any(is_testing) {
                offences.push(format!("{name} enables it through its feature `{feature}`"));
            }
        }
    }

    refuse(
        "the feature `testing` would compile fakes and contract tests into the product",
        "enable it under [dev-dependencies] instead",
        &offences,
    );
}
