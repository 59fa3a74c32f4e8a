//! What the release procedure in `CONTRIBUTING.md` leaves in the tree.

use warren_test::tree;

// req: B54
#[test]
fn version_has_release_notes_and_frozen_formats() {
    let version = env!("CARGO_PKG_VERSION");
    let changelog = std::fs::read_to_string(tree::root().join("CHANGELOG.md")).unwrap();
    assert!(changelog.contains(&format!("\n## {version} (")), "CHANGELOG.md lacks {version}");
    let frozen = tree::root().join("test/tests/it/formats/released").join(version);
    assert!(frozen.is_dir(), "copy the golden log, snapshot and state to {}", frozen.display());
}
