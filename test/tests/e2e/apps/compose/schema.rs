//! No key of Compose's schema goes unnoticed: the differential test uses it, or Warren notes or
//! refuses it.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde::Deserialize as _;
use serde_json::Value;
use warren_compose::{Support, key_support};
use warren_test::testbed;

use super::{compose_binary, fixture};

/// Compose itself refuses these, so there's nothing to compare with.
const ONLY_IN_SWARM: [&str; 2] = ["configs.*.external", "secrets.*.external"];

#[test]
fn every_key_is_compared_noted_or_refused() {
    let run = || {
        let schema = schema()?;
        let mut keys = BTreeSet::new();
        collect_keys(&schema, &schema, "", &mut keys);
        ensure!(keys.contains("services.*.volumes.bind.propagation"), "{keys:?}");

        let mut settled: Vec<_> = ONLY_IN_SWARM.map(str::to_owned).into();
        settled.extend(keys_with(|support| support != Support::Honoured));
        keys.retain(|key| {
            !settled.iter().any(|outer| key == outer || key.starts_with(&format!("{outer}.")))
        });

        for file in ["compose.yaml", "lib/included.yaml"] {
            let project: Value = serde_saphyr::from_str(&std::fs::read_to_string(fixture(file))?)?;
            keys.retain(|key| !uses(&project, &key.split('.').collect::<Vec<_>>()));
        }
        ensure!(keys.is_empty(), "add these to the differential test, or to keys.rs: {keys:#?}");
        Ok(())
    };
    testbed::or_skip(concat!(module_path!(), "::every_key_is_compared_noted_or_refused"), run());
}

fn keys_with(is_match: fn(Support) -> bool) -> Vec<String> {
    key_support()
        .into_iter()
        .filter(|(_, support)| is_match(*support))
        .map(|(key, _)| key)
        .collect()
}

/// The JSON Schema that's embedded in Compose, so that a new version brings its new keys along.
fn schema() -> anyhow::Result<Value> {
    let binary = std::fs::read(compose_binary()?)?;
    let text = String::from_utf8_lossy(&binary);
    let id = text.find(r#""$id": "compose_spec.json""#).context("Compose has its schema")?;
    let start = text[..id].rfind('{').context("an object")?;
    Ok(Value::deserialize(&mut serde_json::Deserializer::from_str(&text[start..]))?)
}

/// Adds the paths of the keys that `schema` describes, in the form of [`key_support`].
fn collect_keys(root: &Value, schema: &Value, prefix: &str, keys: &mut BTreeSet<String>) {
    let referenced =
        schema["$ref"].as_str().and_then(|pointer| root.pointer(pointer.strip_prefix('#')?));
    let alternatives =
        ["oneOf", "anyOf", "allOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten();
    for inner in alternatives.chain(referenced).chain(schema.get("items")) {
        collect_keys(root, inner, prefix, keys);
    }

    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        keys.insert(format!("{prefix}{name}"));
        collect_keys(root, inner, &format!("{prefix}{name}."), keys);
    }

    let by_pattern =
        schema["patternProperties"].as_object().into_iter().flat_map(|map| map.values());
    for inner in by_pattern.chain(schema.get("additionalProperties")) {
        collect_keys(root, inner, &format!("{prefix}*."), keys);
    }
}

/// Whether a document has the key with this path.
fn uses(document: &Value, path: &[&str]) -> bool {
    let Some((first, rest)) = path.split_first() else { return true };
    match document {
        Value::Array(items) => items.iter().any(|item| uses(item, path)),
        Value::Object(map) => {
            map.iter().any(|(key, inner)| (*first == "*" || key == first) && uses(inner, rest))
        }
        _ => false,
    }
}
