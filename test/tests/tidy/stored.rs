//! Stored types reject unknown fields. The golden files check this too, but only for the types that
//! occur in them.

use warren_test::tree;

use super::refuse;

/// Everything that implements `Deserialize` here is stored or replicated.
const STORED: &[&str] =
    &["crates/warren-core/src/", "crates/warren-raft/src/", "crates/warren-agent/src/"];

/// serde can't refuse unknown fields on both sides of every `flatten`. For these types, the other
/// side does.
const FLATTENED: [&str; 8] = [
    "AnalysisSettings",
    "ContainerOptions",
    "Files",
    "JobSettings",
    "Manifest",
    "MeasuringChanges",
    "ProxyOptions",
    "RouteRules",
];

#[test]
fn stored_types_deny_unknown_fields() {
    let mut offences = Vec::new();
    for file in tree::rust_files() {
        let is_stored = STORED.iter().any(|directory| file.path.starts_with(directory));
        if !is_stored || file.is_test() {
            continue;
        }
        for (at, _) in file.text.match_indices("\n#[derive(") {
            let item = tree::code_only(file.text[at..].split("\n}").next().unwrap_or_default());
            let item = item.split(';').next().unwrap_or_default();
            // An enum has named fields if one of its variants has braces.
            let has_fields = item.matches('{').count() > usize::from(item.contains("enum "));
            let attributes = file.text[at..].split(" {\n").next().unwrap_or_default();
            let is_strict =
                ["deny_unknown_fields", "from = "].iter().any(|it| attributes.contains(it));
            let is_flattened =
                FLATTENED.iter().any(|name| attributes.ends_with(&format!("struct {name}")));
            if item.contains("Deserialize") && has_fields && !is_strict && !is_flattened {
                offences.push(file.at(file.text[..=at].lines().count(), "ignores unknown fields"));
            }
        }
    }
    refuse("an older build would lose data", "add `#[serde(deny_unknown_fields)]`", &offences);
}
