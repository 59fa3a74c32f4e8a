//! Gives each service the `x-warren` of the top-level volumes that it mounts.

use super::reader::ServiceReader;
use serde_json::{Value as Json, json};
use warren_core::spec::{MountKind, ServiceSpec};

impl ServiceReader<'_, '_> {
    pub(super) fn add_volume_settings(&mut self, spec: &mut ServiceSpec) {
        for (key, volume) in self.root().entries("volumes") {
            let Some(node) = volume.get("x-warren") else { continue };
            let name = volume.str_at("name").unwrap_or_default();
            let is_mounted = spec.template.mounts.iter().any(|mount| {
                matches!(&mount.kind, MountKind::Volume(mounted) if mounted.as_str() == name)
            });
            if !is_mounted {
                continue;
            }

            match warren_manifest::parse(manifest_with(name, node.to_json())) {
                Ok(parsed) => spec.volume_settings.extend(parsed.volume_settings),
                Err(error) => {
                    let field = error.field.trim_start_matches("volume_settings[0]");
                    let path = format!("volumes.{key}.x-warren{field}");
                    self.converter.errors.push(node.at.problem(&path, error.problem));
                }
            }
        }
    }
}

/// The smallest manifest with these settings, in which any error is theirs.
fn manifest_with(volume: &str, mut settings: Json) -> Json {
    if let Some(keys) = settings.as_object_mut() {
        keys.insert("volume".to_owned(), volume.into());
        if let Some(is_enabled) = keys.get("backup").and_then(Json::as_bool) {
            keys.insert("backup".to_owned(), json!({ "disable": !is_enabled }));
        }
    }

    json!({
        "name": "any",
        "image": "any",
        "mounts": [{ "volume": volume, "target": "/data" }],
        "volume_settings": [settings],
    })
}
