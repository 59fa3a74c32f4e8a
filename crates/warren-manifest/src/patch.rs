//! Updates of an existing spec. Field masks follow Google's AIP-134.

use crate::path::Path;
use crate::shape::Shape;
use crate::{build, defaults, document, parse, yaml};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use warren_core::spec::{FieldError, Mode, ProfileName, ServiceSpec};

/// The field mask that replaces the whole spec.
pub const REPLACE: &str = "*";

/// The maximum number of paths in a field mask. A spec has about 100 fields, and a mask may name
/// single variables.
const PATHS_MAX: usize = 4096;

/// Changes the fields of `current` that `mask` names to their values in `given`. A field that
/// `given` lacks returns to its default.
///
/// An empty mask stands for the fields that `given` has: objects and maps are merged, and lists
/// replaced. With [`REPLACE`], `given` is the new spec, except that an absent `replicas` keeps its
/// value.
///
/// # Errors
/// The first unknown path or invalid field.
pub fn patch(
    current: &ServiceSpec,
    mut given: Value,
    mask: &[String],
) -> Result<ServiceSpec, FieldError> {
    if mask == [REPLACE] {
        keep_replicas(current, &mut given);
        return parse(given);
    }

    defaults::spread_window(&mut given)?;
    let mut paths = mask.to_vec();
    if paths.is_empty() {
        differences(Shape::service(), None, Some(&given), "", Descend::ObjectsAndMaps, &mut paths);
    }
    if paths.len() > PATHS_MAX {
        return Err(FieldError::new("", format!("changes more than {PATHS_MAX} fields at once")));
    }

    let mut edits = Vec::new();
    for field in &paths {
        let path = Path::parse(field)?;
        let value = path.get(&given).cloned();
        edits.push(Edit { field, path, value });
    }
    edit(current, &edits)
}

/// Whether `text` may be part of a field mask.
#[must_use]
pub fn is_path(text: &str) -> bool {
    text == REPLACE || Path::parse(text).is_ok()
}

/// Gives a replacement for a replicated service the current number of replicas, unless it has its
/// own.
fn keep_replicas(current: &ServiceSpec, given: &mut Value) {
    let Mode::Replicated { replicas } = current.mode else { return };
    let Some(keys) = given.as_object_mut() else { return };

    let stays_replicated = match keys.get("mode") {
        Some(mode) => mode == "replicated",
        // With a schedule, the default mode is `job`.
        None => !keys.contains_key("schedule"),
    };
    if stays_replicated {
        keys.entry("replicas").or_insert(replicas.into());
    }
}

/// Applies assignments such as `resources.memory=64Mi`. Values other than strings are YAML. An
/// empty value restores a field's default, except in a map such as `env`.
///
/// # Errors
/// The first unknown path or invalid field.
pub fn set(spec: &ServiceSpec, values: &[(String, String)]) -> Result<ServiceSpec, FieldError> {
    let mut edits = Vec::new();
    for (key, text) in values {
        let path = Path::parse(key)?;
        let value = match path.shape {
            _ if text.is_empty() && !path.is_map_entry() => Value::Null,
            Shape::Text(_) => text.as_str().into(),
            shape => yaml::value(shape, text).map_err(|problem| FieldError::new(key, problem))?,
        };
        let value = if value.is_null() { None } else { Some(value) };
        edits.push(Edit { field: key, path, value });
    }
    edit(spec, &edits)
}

/// The field mask with which [`patch`] turns `before` into `after`. It's never empty.
#[must_use]
pub fn changed_paths(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut paths = vec!["name".to_owned()];
    if before.update.profile != after.update.profile {
        paths.push("update.profile".to_owned());
    }

    let before = document(&with_profile(before, after.update.profile));
    let after = document(after);
    differences(
        Shape::service(),
        Some(&before),
        Some(&after),
        "",
        Descend::CommonObjects,
        &mut paths,
    );
    paths
}

/// Finds a field that an update would drop although its client has never seen it, because the
/// client is older than the field. A field mask protects such fields, except in a list that it
/// replaces, or with [`REPLACE`].
///
/// `seen` is `current` as the client decoded it.
#[must_use]
pub fn dropped_field(current: &Value, seen: &Value, next: &Value) -> Option<String> {
    let known: BTreeSet<_> = leaves(seen).into_keys().map(|leaf| leaf.path).collect();
    let kept = leaves(next);
    let mut unknown = leaves(current).into_iter().filter(|(leaf, _)| !known.contains(&leaf.path));
    let dropped = unknown.find(|(leaf, count)| kept.get(leaf).is_none_or(|kept| kept < count));
    dropped.map(|(leaf, _)| leaf.path)
}

/// A scalar in a document.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Leaf {
    /// Its path without indexes, because items may move.
    path: String,
    value: String,
}

/// Counts the scalars of a document.
fn leaves(document: &Value) -> BTreeMap<Leaf, usize> {
    let mut leaves = BTreeMap::new();
    let mut unvisited = vec![(String::new(), document)];
    while let Some((path, value)) = unvisited.pop() {
        match value {
            Value::Object(keys) => unvisited.extend(keys.iter().map(|(k, v)| (join(&path, k), v))),
            Value::Array(items) => {
                unvisited.extend(items.iter().map(|item| (format!("{path}[]"), item)))
            }
            scalar => *leaves.entry(Leaf { path, value: scalar.to_string() }).or_default() += 1,
        }
    }
    leaves
}

/// A change to one field.
struct Edit<'a> {
    /// The path as the user wrote it.
    field: &'a str,
    path: Path,
    /// `None` removes the field, which restores its default.
    value: Option<Value>,
}

fn edit(current: &ServiceSpec, edits: &[Edit<'_>]) -> Result<ServiceSpec, FieldError> {
    let apply_edits = |base: &ServiceSpec| {
        let mut new_document = document(base);
        for Edit { field, path, value } in edits {
            path.put(&mut new_document, value.clone())
                .map_err(|problem| FieldError::new(*field, problem))?;
        }
        Ok::<_, FieldError>(new_document)
    };

    // The edits may switch the profile. If so, apply them again on top of its settings.
    let mut new_document = apply_edits(current)?;
    let profile = new_document["update"]["profile"].as_str().and_then(|name| name.parse().ok());
    if profile != current.update.profile {
        new_document = apply_edits(&with_profile(current, profile))?;
    }

    let is_replicated = new_document["mode"] != "global" && new_document["mode"] != "job";
    let sets_replicas = edits.iter().any(|edit| edit.field == "replicas");
    if sets_replicas && new_document["autoscale"].is_object() {
        return Err(FieldError::new("replicas", crate::AUTOSCALED));
    }
    // Drop the count that is left over after a switch to a mode without replicas.
    if !is_replicated
        && !sets_replicas
        && let Some(keys) = new_document.as_object_mut()
    {
        keys.shift_remove("replicas");
    }

    build(new_document)
}

/// Switching to another profile replaces the rollout settings before the other fields of an update
/// apply.
fn with_profile(spec: &ServiceSpec, profile: Option<ProfileName>) -> ServiceSpec {
    let mut spec = spec.clone();
    if let Some(name) = profile
        && profile != spec.update.profile
    {
        spec.update = spec.update.with_profile(name);
    }
    spec
}

/// How far [`differences`] descends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Descend {
    /// Only into objects that both documents have. Anything else is replaced as a whole.
    CommonObjects,
    /// Also into new objects, and into maps, so that they're merged.
    ObjectsAndMaps,
}

/// Collects the paths at which two documents differ.
fn differences(
    shape: &Shape,
    before: Option<&Value>,
    after: Option<&Value>,
    path: &str,
    descend: Descend,
    paths: &mut Vec<String>,
) {
    if before == after {
        return;
    }

    let merges = descend == Descend::ObjectsAndMaps;
    match (shape.full(), after) {
        (Shape::Object(fields), Some(after)) if merges || before.is_some() => {
            for field in fields {
                let before = before.and_then(|before| before.get(&field.name));
                let path = join(path, &field.name);
                differences(&field.shape, before, after.get(&field.name), &path, descend, paths);
            }
        }
        (Shape::Map(..), Some(Value::Object(map))) if merges => {
            paths.extend(map.keys().map(|key| join(path, key)));
        }
        _ => paths.push(path.to_owned()),
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}
