//! Converts volumes, bind mounts, secrets and configs. A relative path is on the client, so it's uploaded, or becomes a
//! volume, or is refused if it may hold live data.

use super::service::push;
use super::{Converter, PathKind, Source, Upload};
use crate::long_form::bytes;
use crate::node::{Node, child, join};
use serde_json::{Value as Json, json};
use std::path::Path;
use warren_core::spec::VolumeName;

impl Converter<'_> {
    /// Returns whether the service writes to something that outlives its tasks.
    pub(super) fn mounts(
        &mut self,
        name: &str,
        service: &Node,
        manifest: &mut Json,
        path: &str,
    ) -> bool {
        for kind in ["secrets", "configs"] {
            for mount in service.items(kind) {
                self.file(kind, mount, manifest);
            }
        }
        for text in service.items("tmpfs").iter().filter_map(Node::as_str) {
            let (target, options) = text.split_once(':').unwrap_or((text, ""));
            let size = options.split(',').find_map(|option| bytes(option.strip_prefix("size=")?));
            push(manifest, "mounts", tmpfs(target, size));
        }
        let path = &child(path, "volumes");
        for mount in service.items("volumes") {
            let (target, source) = (
                mount.str_at("target").unwrap_or_default(),
                mount.str_at("source").unwrap_or_default(),
            );
            let converted = match mount.str_at("type").unwrap_or_default() {
                "tmpfs" => Some(tmpfs(target, mount.int_at("tmpfs.size"))),
                // A run has no slot, so nothing of its own outlives it.
                "volume" if source.is_empty() && manifest["mode"] == "job" => None,
                "volume" if source.is_empty() => Some(self.anonymous(name, target)),
                "volume" => Some(json!({ "volume": self.volume(source) })),
                "bind" => self.bind(mount, manifest, path),
                other => {
                    self.refuse(
                        mount,
                        path,
                        format!("Warren has no mounts of type {other}: use a volume"),
                    );
                    None
                }
            };
            if let Some(mut converted) = converted {
                (converted["target"], converted["read_only"]) =
                    (target.into(), mount.is_true("read_only").into());
                push(manifest, "mounts", converted);
            }
        }
        // Compose keeps the data in these when it replaces a container.
        let image = (self.facts.image)(manifest["image"].as_str().unwrap_or_default());
        let is_job = manifest["mode"] == "job";
        for target in
            image["Volumes"].as_object().into_iter().flat_map(|all| all.keys()).filter(|_| !is_job)
        {
            let target = target.trim_end_matches('/');
            if !manifest["mounts"]
                .as_array()
                .is_some_and(|all| all.iter().any(|it| it["target"] == target))
            {
                push(manifest, "mounts", self.anonymous(name, target));
            }
        }
        let is_lasting = |mount: &Json| mount.get("tmpfs").is_none() && mount["read_only"] != true;
        manifest["mounts"].as_array().is_some_and(|all| all.iter().any(is_lasting))
    }

    /// The names of the project's external volumes. One that nothing mounts any more still needs its protection.
    pub(super) fn external_volumes(&self) -> Vec<String> {
        // The cluster can't have a volume with an invalid name, and mounting one is an error of its own.
        let names = self.project.external_volumes.iter();
        names.filter(|name| name.parse::<VolumeName>().is_ok()).cloned().collect()
    }

    fn anonymous(&self, service: &str, target: &str) -> Json {
        json!({ "volume_per_task": self.name_for(&format!("{service}:{target}")), "target": target })
    }

    /// The name that Compose gives a volume, so that existing data is found.
    fn volume(&mut self, key: &str) -> Option<String> {
        let volume = self.project.root.get("volumes")?.get(key)?;
        if let Some(driver) = volume.get("driver").filter(|driver| driver.as_str() != Some("local"))
        {
            self.refuse(
                driver,
                &format!("volumes.{key}.driver"),
                "create the volume yourself, and write `external: true`",
            );
        }
        volume.str_at("name").map(str::to_owned)
    }

    /// Returns the mount, unless the path becomes a secret or a config.
    fn bind(&mut self, mount: &Node, manifest: &mut Json, path: &str) -> Option<Json> {
        let source = Path::new(mount.str_at("source").unwrap_or_default());
        let Some(relative) = mount.str_at("x-relative") else {
            return Some(json!({ "bind": source }));
        };
        // The name must not depend on where the project is checked out.
        let shown = relative_to(source, &self.project.directory);
        let (name, is_read_only) = (self.name_for(&shown), mount.is_true("read_only"));
        let mut choices = self.project.root.entries("x-warren.paths");
        let chosen = choices
            .find(|(key, _)| join(&self.project.directory, key) == source)
            .and_then(|(_, node)| node.as_str());
        let looks_like_file = source.extension().is_some_and(|extension| extension != "d");
        let (upload, mode) = match (chosen, (self.facts.path)(source)) {
            (Some("volume"), _) => return Some(json!({ "volume": name })),
            (Some(on_node), _) if on_node.starts_with('/') => {
                return Some(json!({ "bind": on_node }));
            }
            (_, PathKind::File { is_executable, is_tracked }) => (
                Upload { is_secret: !is_tracked, source: Source::File(source.into()) },
                if is_executable { "0555" } else { "0444" },
            ),
            (_, PathKind::Directory { is_tracked })
                if is_tracked || is_read_only || chosen == Some("files") =>
            {
                (
                    Upload { is_secret: !is_tracked, source: Source::Directory(source.into()) },
                    "0555",
                )
            }
            (_, PathKind::Directory { .. }) => {
                let remedy = format!(
                    "add `x-warren: {{paths: {{./{shown}: volume}}}}`, with `volume`, `files` or a path on the node"
                );
                self.refuse(mount, path, format!("{relative} has files that aren't in Git, and may be a live database: {remedy}"));
                return None;
            }
            (_, PathKind::Missing) if is_read_only || looks_like_file => {
                self.refuse(mount, path, format!("{relative} doesn't exist: create it"));
                return None;
            }
            (_, PathKind::Missing) => {
                self.note(
                    mount,
                    path,
                    format!("{relative} becomes the volume {name}, which starts empty"),
                );
                return Some(json!({ "volume": name }));
            }
        };
        if !is_read_only {
            self.note(mount, path, format!("{relative} is uploaded, so it's read-only"));
        }
        let target = mount.str_at("target").map(|target| target.trim_end_matches('/'));
        let is_archive = matches!(upload.source, Source::Directory(_));
        let kind = if upload.is_secret { "secrets" } else { "configs" };
        push(
            manifest,
            kind,
            json!({ "name": name, "target": target, "mode": mode, "archive": is_archive }),
        );
        self.plan.uploads.insert(name, upload);
        None
    }

    fn file(&mut self, kind: &str, mount: &Node, manifest: &mut Json) {
        let key = mount.str_at("source").unwrap_or_default();
        let Some(declared) = self.project.root.get(kind).and_then(|all| all.get(key)) else {
            return;
        };
        let (name, path) = (self.object_name(key, declared), &child(kind, key));
        let target = join(
            Path::new(if kind == "secrets" { "/run/secrets" } else { "/" }),
            mount.str_at("target").unwrap_or(key),
        );
        let mut file = json!({ "name": name, "target": target, "mode": mount.str_at("mode").unwrap_or("0444") });
        for owner in ["uid", "gid"] {
            mount.str_at(owner).inspect(|id| {
                file[owner] = id.parse::<u32>().map_or_else(|_| (*id).into(), Json::from)
            });
        }
        // A config with a variable's value may have a password in it.
        let is_private = declared.get("environment").is_some()
            || declared.get("content").is_some_and(|it| it.is_private);
        let is_secret = kind == "secrets" || is_private;
        push(manifest, if is_secret { "secrets" } else { "configs" }, file);
        let variable =
            declared.str_at("environment").and_then(|name| self.project.variables.get(name));
        let source = match (
            declared.str_at("file").map(Path::new),
            declared.str_at("content").or_else(|| variable.map(String::as_str)),
        ) {
            _ if declared.is_true("external") => return,
            (Some(file), _) if matches!((self.facts.path)(file), PathKind::File { .. }) => {
                Source::File(file.into())
            }
            (Some(file), _) => {
                return self.refuse(
                    declared,
                    path,
                    format!("{} isn't a file: create it", file.display()),
                );
            }
            (None, Some(text)) => Source::Text(text.to_owned()),
            (None, None) => {
                return self.refuse(
                    declared,
                    path,
                    "has no content: set its variable, or name a file",
                );
            }
        };
        self.plan.uploads.insert(name, Upload { is_secret, source });
    }
}

fn tmpfs(target: &str, size: Option<i64>) -> Json {
    let options = size
        .filter(|size| *size > 0)
        .map_or_else(|| json!({}), |size| json!({ "size": size.to_string() }));
    json!({ "tmpfs": options, "target": target })
}

/// The way from `base` to `path`, which are both absolute.
fn relative_to(path: &Path, base: &Path) -> String {
    let found = base
        .ancestors()
        .enumerate()
        .find_map(|(up, above)| Some((up, path.strip_prefix(above).ok()?)));
    let (up, rest) = found.unwrap_or((0, path));
    format!("{}{}", "../".repeat(up), rest.display())
}
