//! What a release needs in the tree: its notes, its frozen formats and a working `make`.

use warren_test::tree;

// req: B54
#[test]
fn version_has_release_notes_and_frozen_formats() {
    let version = env!("CARGO_PKG_VERSION");
    let changelog = std::fs::read_to_string(tree::root().join("CHANGELOG.md")).unwrap();
    assert!(changelog.contains(&format!("\n## {version} (")), "CHANGELOG.md lacks {version}");

    let frozen = tree::root().join("test/tests/formats/released").join(version);
    if changelog.contains(&format!("\n## {version} (unreleased)")) {
        assert!(!frozen.exists(), "{version} is unreleased, so its formats aren't frozen yet");
        return;
    }

    let api = tree::root().join("proto/released.txt");
    assert!(api.is_file(), "list the API in {}; see CONTRIBUTING.md", api.display());
    assert!(frozen.is_dir(), "copy the golden log, snapshot and state to {}", frozen.display());
}

/// A bare `make` is the first thing that a new user types.
#[test]
fn make_help_lists_every_target() {
    let make = std::process::Command::new("make").current_dir(tree::root()).output().unwrap();
    assert!(make.status.success(), "{make:?}");
    let help = String::from_utf8(make.stdout).unwrap();
    let makefile = std::fs::read_to_string(tree::root().join("Makefile")).unwrap();
    let makefile = makefile.replace("\\\n", " ");
    let targets = makefile.lines().find_map(|line| line.strip_prefix(".PHONY: help ")).unwrap();
    for target in targets.split_whitespace() {
        assert!(help.contains(&format!("  make {target} ")), "{target} is missing from:\n{help}");
    }
}
