//! Converts `volumes` and `tmpfs`.

use super::reader::{ServiceReader, push_unique};
use super::{Converter, PathKind, Source, Upload, hash};
use crate::long_form::bytes;
use crate::node::{Node, join, relative_to};
use std::path::Path;
use warren_core::spec::{
    FileKind, FileRef, Mode, Mount, MountKind, ServiceSpec, Template, VOLUME_PER_TASK_BYTES_MAX,
    VolumeName,
};
use warren_core::units::Bytes;

impl Converter<'_> {
    /// The names of the project's external volumes. One that nothing mounts any more still needs its protection.
    pub(super) fn external_volumes(&self) -> Vec<String> {
        // The cluster can't have a volume with an invalid name, and mounting one is an error of its own.
        let names = self.project.external_volumes.iter();
        names.filter(|name| name.parse::<VolumeName>().is_ok()).cloned().collect()
    }
}

impl ServiceReader<'_, '_> {
    pub(super) fn add_mounts(&mut self, spec: &mut ServiceSpec) {
        // A run has no slot, so nothing of its own outlives it.
        let has_slots = spec.mode != Mode::Job;
        let template = &mut spec.template;

        for text in self.node.items("tmpfs").iter().filter_map(Node::as_str) {
            push_unique(&mut template.mounts, short_tmpfs(text));
        }

        for node in self.node.items("volumes") {
            let target = node.str_at("target").unwrap_or_default();
            let source = node.str_at("source").unwrap_or_default();
            let kind = match node.str_at("type").unwrap_or_default() {
                "tmpfs" => Some(long_tmpfs(node)),
                "volume" if !source.is_empty() => self.named_volume(node, source),
                "volume" if has_slots => self.anonymous_volume(target),
                "volume" => None,
                "bind" if node.get("x-relative").is_some() => self.project_path(node, template),
                "bind" => Some(MountKind::Bind(source.to_owned())),
                other => {
                    self.refuse(
                        node,
                        "volumes",
                        format!("Warren has no mounts of type {other}: use a volume"),
                    );
                    None
                }
            };
            if let Some(kind) = kind {
                let mount = self.mount(node, kind, target);
                push_unique(&mut template.mounts, mount);
            }
        }

        if has_slots {
            self.add_image_volumes(template);
        }
    }

    /// A mount with the settings of an entry in `volumes`.
    fn mount(&mut self, node: &Node, kind: MountKind, target: &str) -> Mount {
        let mut mount = Mount { read_only: node.is_true("read_only"), ..Mount::new(kind, target) };
        let MountKind::Bind(source) = &mount.kind else { return mount };

        let may_create =
            node.find("bind.create_host_path").is_none() || node.is_true("bind.create_host_path");
        let has_colon = source.contains(':') || target.contains(':');
        mount.create = may_create && !has_colon;

        mount.propagation = match node.str_at("bind.propagation") {
            None | Some("private" | "rprivate") => None,
            Some(kind) => self.parse(node, "volumes", kind),
        };
        mount
    }

    /// Compose keeps the data in an image's `VOLUME`s when it replaces a container.
    fn add_image_volumes(&mut self, template: &mut Template) {
        let image = (self.converter.facts.image)(template.image.as_str());
        let Some(volumes) = image["Volumes"].as_object() else { return };

        for target in volumes.keys().map(|target| target.trim_end_matches('/')) {
            if !template.has_mount_at(target)
                && let Some(kind) = self.anonymous_volume(target)
            {
                template.mounts.push(Mount::new(kind, target));
            }
        }
    }

    fn anonymous_volume(&mut self, target: &str) -> Option<MountKind> {
        let identity = format!("{}:{target}", self.name);
        let mut name = self.converter.name_for(&identity);
        if name.len() > VOLUME_PER_TASK_BYTES_MAX {
            name = format!("{}_{}", self.converter.plan.app, hash(&identity));
        }
        self.parse(self.node, "volumes", &name).map(MountKind::VolumePerTask)
    }

    /// It has the name that Compose gives it, so that existing data is found.
    fn named_volume(&mut self, at: &Node, key: &str) -> Option<MountKind> {
        let Some(volume) = self.converter.declared("volumes", key) else {
            self.invalid(at, "volumes", format!("{key} isn't declared in the top-level `volumes`"));
            return None;
        };

        if let Some(driver) = volume.get("driver").filter(|driver| driver.as_str() != Some("local"))
        {
            let remedy = "create the volume yourself, and write `external: true`";
            self.converter.refuse(driver, &format!("volumes.{key}.driver"), remedy);
        }
        self.parse(at, "volumes", volume.str_at("name").unwrap_or_default()).map(MountKind::Volume)
    }

    /// Converts a relative path. If it's uploaded, it's added to the template's files, and there is no mount.
    fn project_path(&mut self, node: &Node, template: &mut Template) -> Option<MountKind> {
        let source = Path::new(node.str_at("source")?);
        let relative = node.str_at("x-relative")?;
        let directory = &self.converter.project.directory;

        // The name must not depend on where the project is checked out.
        let shown = relative_to(source, directory);
        let name = self.converter.name_for(&shown);

        let choice =
            self.root().entries("x-warren.paths").find(|(key, _)| join(directory, key) == source);
        let choice = choice.and_then(|(_, choice)| choice.as_str()).unwrap_or_default();
        if choice == "volume" {
            return self.parse(node, "volumes", &name).map(MountKind::Volume);
        } else if choice.starts_with('/') {
            return Some(MountKind::Bind(choice.to_owned()));
        }

        let is_read_only = node.is_true("read_only");
        let looks_like_file = source.extension().is_some_and(|extension| extension != "d");
        let (source, is_tracked, mode) = match (self.converter.facts.path)(source) {
            PathKind::File { is_executable, is_tracked } => {
                (Source::File(source.into()), is_tracked, if is_executable { 0o555 } else { 0o444 })
            }
            PathKind::Directory { is_tracked }
                if is_tracked || is_read_only || choice == "files" =>
            {
                (Source::Directory(source.into()), is_tracked, 0o555)
            }
            PathKind::Directory { .. } => {
                let message = format!(
                    "{relative} has files that aren't in Git, and may be a live database: add \
                     `x-warren: {{paths: {{./{shown}: volume}}}}`, with `volume`, `files` or a path on the node"
                );
                self.refuse(node, "volumes", message);
                return None;
            }
            PathKind::Missing if is_read_only || looks_like_file => {
                self.refuse(node, "volumes", format!("{relative} doesn't exist: create it"));
                return None;
            }
            PathKind::Missing => {
                self.note(
                    node,
                    "volumes",
                    format!("{relative} becomes the volume {name}, which starts empty"),
                );
                return self.parse(node, "volumes", &name).map(MountKind::Volume);
            }
        };

        if !is_read_only {
            self.note(node, "volumes", format!("{relative} is uploaded, so it's read-only"));
        }
        let kind = if is_tracked { FileKind::Config } else { FileKind::Secret };
        let file =
            self.upload(node, "volumes", name, Upload { kind, source }, node.str_at("target")?)?;
        push_unique(&mut template.files, FileRef { mode, ..file });
        None
    }
}

/// Parses `TARGET[:OPTION,…]`.
fn short_tmpfs(text: &str) -> Mount {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let size = options.split(',').find_map(|option| bytes(option.strip_prefix("size=")?));
    let is_read_only = options.split(',').any(|option| option == "ro");

    // The rest of these are Docker's defaults, or only affect timestamps.
    let is_handled = |option: &&str| {
        (option.starts_with("size=") && size.is_some())
            || ["", "ro", "rw", "noexec", "nosuid", "nodev", "noatime", "relatime"].contains(option)
    };
    let options =
        options.split(',').filter(|option| !is_handled(option)).map(str::to_owned).collect();

    let kind = MountKind::Tmpfs { size: size.and_then(size_limit), options };
    Mount { read_only: is_read_only, ..Mount::new(kind, target) }
}

fn long_tmpfs(mount: &Node) -> MountKind {
    MountKind::Tmpfs {
        size: mount.int_at("tmpfs.size").and_then(size_limit),
        options: mount.int_at("tmpfs.mode").iter().map(|mode| format!("mode={mode:o}")).collect(),
    }
}

fn size_limit(bytes: i64) -> Option<Bytes> {
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0).map(Bytes)
}
