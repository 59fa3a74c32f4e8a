//! Gives each service the settings of the volumes and paths that it mounts: the `x-warren` of a
//! top-level volume, or a map in `x-warren.paths`.

use super::paths::Storage;
use super::reader::ServiceReader;
use crate::node::{Node, Value, join};
use serde_json::{Value as Json, json};
use warren_core::spec::{AppName, Mount, ServiceSpec, VolumeName, normalize_path};

impl ServiceReader<'_, '_> {
    pub(super) fn add_volume_settings(&mut self, spec: &mut ServiceSpec) {
        for (key, volume) in self.root().entries("volumes") {
            let Some(node) = volume.get("x-warren") else { continue };
            let name = volume.str_at("name").unwrap_or_default();
            self.add_settings(spec, name, node, &format!("volumes.{key}.x-warren"));
        }

        for (key, node) in self.root().entries("x-warren.paths") {
            if matches!(node.value, Value::Map(_))
                && let Some(name) = self.name_path(spec, key)
            {
                self.add_settings(spec, &name, node, &format!("x-warren.paths.{key}"));
            }
        }
    }

    /// Returns the name of the volume that a path is or has become. Its bind mounts get that name.
    fn name_path(&self, spec: &mut ServiceSpec, key: &str) -> Option<String> {
        let written = join(&self.converter.project.directory, key);
        let path = match self.converter.paths.get(written.as_path()) {
            Some(Storage::Volume(name)) => return Some(name.clone()),
            Some(Storage::Upload { .. }) => return None,
            Some(Storage::Bind(path)) => path,
            None => &written,
        };

        let path = normalize_path(&path.to_string_lossy());
        let name = VolumeName::of_path(&self.converter.plan.app.parse::<AppName>().ok()?, &path);
        for mount in &mut spec.template.mounts {
            if mount.app_path().as_ref() == Some(&path) {
                mount.as_volume = Some(name.clone());
            }
        }
        Some(name.into())
    }

    /// Adds the settings in `node`, if the service mounts their volume.
    fn add_settings(&mut self, spec: &mut ServiceSpec, name: &str, node: &Node, key: &str) {
        let mut mounted = spec.template.mounts.iter().filter_map(Mount::shared_volume);
        if !mounted.any(|volume| volume.as_str() == name) {
            return;
        }

        match warren_manifest::parse(manifest_with(name, node.to_json())) {
            Ok(parsed) => spec.volume_settings.extend(parsed.volume_settings),
            Err(error) => {
                let field = error.field.trim_start_matches("volume_settings[0]");
                self.converter
                    .errors
                    .push(node.at.problem(&format!("{key}{field}"), error.problem));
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
