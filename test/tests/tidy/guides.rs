//! Lists in the guides that are written by hand, but have to match a table in the code.

use std::collections::BTreeSet;

use warren_compose::{Support, key_support};
use warren_core::hazard::HazardKind;
use warren_test::tree;

/// The text below a heading, up to the next one.
fn section(guide: &str, heading: &str) -> String {
    let text = std::fs::read_to_string(tree::root().join("docs/guides").join(guide)).expect(guide);
    let (_, below) = text.split_once(&format!("# {heading}\n")).expect(heading);
    below.split("\n#").next().unwrap_or_default().to_owned()
}

#[test]
fn compose_guide_lists_the_noted_and_refused_keys() {
    let mut noted = BTreeSet::new();
    let mut refused = BTreeSet::new();
    for (path, support) in key_support() {
        let key = path.trim_start_matches("services.*.").to_owned();
        if matches!(support, Support::Noted(_)) {
            noted.insert(key);
        } else if matches!(support, Support::Refused(_)) {
            refused.insert(key);
        }
    }

    for (heading, keys) in
        [("Keys that only get a note", noted), ("Keys that are refused", refused)]
    {
        let section = section("compose.md", heading);
        let listed: BTreeSet<_> =
            section.split('`').skip(1).step_by(2).map(str::to_owned).collect();
        assert_eq!(listed, keys, "{heading}");
    }
}

#[test]
fn releases_guide_lists_every_hazard() {
    let section = section("releases.md", "Hazards");
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
    let listed: BTreeSet<_> = rows.filter_map(|row| row.split('`').next()).collect();
    assert_eq!(listed, HazardKind::names().iter().copied().collect());
}
