//! Converts `volumes`, `volumes_from` and `tmpfs`.

use super::paths::Storage;
use super::reader::{ServiceReader, push_unique};
use super::{Converter, hash};
use crate::long_form::bytes;
use crate::node::{Node, join};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use warren_core::id::Slot;
use warren_core::spec::{
    FILES_MAX, FileRef, MOUNTS_MAX, Mode, Mount, MountKind, PATH_BYTES_MAX, ServiceSpec, Template,
    VOLUME_PER_TASK_BYTES_MAX, VolumeName,
};
use warren_core::units::Bytes;

/// The maximum number of entries in `volumes_from`. Each converts another service's mounts again.
const LENDERS_MAX: usize = 16;
/// Backup tools stop a database through the socket, and would then copy its files while it runs
/// again.
const DOCKER_SOCKET: &str = "reaches Docker, but Warren restarts a container that's stopped there within seconds, and \
                             containers aren't named after their `container_name`, which breaks backup tools";

impl Converter<'_> {
    /// The names of the project's external volumes. One that nothing mounts any more still needs
    /// its protection.
    pub(super) fn external_volumes(&self) -> Vec<String> {
        // The cluster can't have a volume with an invalid name, and mounting one is an error of its
        // own.
        let names = self.project.external_volumes.iter();
        names.filter(|name| name.parse::<VolumeName>().is_ok()).cloned().collect()
    }

    /// The options of the top-level volume `key`.
    fn driver_opts(&mut self, key: &str) -> BTreeMap<String, String> {
        let mut options = BTreeMap::new();
        let Some(volume) = self.declared("volumes", key) else { return options };
        let path = format!("volumes.{key}.driver_opts");

        // Each mount gets a copy, so the size is checked here already.
        let is_long = |node: &Node| node.as_str().is_some_and(|text| text.len() > PATH_BYTES_MAX);
        for (name, node) in volume.entries("driver_opts") {
            if !Mount::DRIVER_OPTS.contains(&name.as_str()) || is_long(node) {
                self.errors.push(node.at.problem(
                    &path,
                    format!("write only type, o, device and size, of up to {PATH_BYTES_MAX} bytes"),
                ));
                return options;
            }
        }

        let flags = volume.str_at("driver_opts.o").unwrap_or_default();
        let is_bind = flags.split(',').any(|flag| flag == "bind" || flag == "rbind");

        for (name, node) in volume.entries("driver_opts") {
            let mut value = node.text().unwrap_or_default();
            if name == "device" && is_bind && !value.starts_with('/') {
                value = join(&self.project.directory, &value).display().to_string();
                self.note(node, &path, format!("needs the directory {value} on the node"));
            }
            if name == "o" && value.contains("pass") {
                self.note(node, &path, "has a password, which viewers can read");
            }
            options.insert(name.clone(), value);
        }
        options
    }
}

impl<'a> ServiceReader<'_, 'a> {
    pub(super) fn add_mounts(&mut self, spec: &mut ServiceSpec) {
        // Drop a job's anonymous volumes, because a run has no slot to keep them in, unless another
        // service borrows them with `volumes_from`.
        let is_lender = self.is_lender();
        let keeps_anonymous = spec.mode != Mode::Job || is_lender;
        let has_several_replicas =
            spec.mode.replicas() > Some(1) || self.node.find("x-warren.autoscale").is_some();
        if is_lender && has_several_replicas {
            self.invalid(
                self.node,
                "",
                "has several replicas, so `volumes_from` can't name it: share a named volume",
            );
        }

        self.add_declared_mounts(&mut spec.template, keeps_anonymous);
        // Go backwards, because a later entry wins and `borrow_mounts` keeps the first mount at
        // each path.
        for (index, entry) in self.node.items("volumes_from").iter().rev().enumerate() {
            if index == LENDERS_MAX {
                return self.invalid(
                    entry,
                    "volumes_from",
                    format!("has more than {LENDERS_MAX} entries"),
                );
            }
            self.borrow_mounts(entry, &mut spec.template);
        }
        if keeps_anonymous {
            self.add_image_volumes(&mut spec.template);
        }
    }

    /// Whether another service names this one in `volumes_from`.
    fn is_lender(&self) -> bool {
        self.converter.lenders.contains(self.name)
    }

    /// Adds the mounts of the service in an entry of `volumes_from`, except at paths that already
    /// have one.
    fn borrow_mounts(&mut self, entry: &'a Node, template: &mut Template) {
        let text = entry.as_str().unwrap_or_default();
        let (name, access) = text.split_once(':').unwrap_or((text, "rw"));
        let declaration = self.converter.declared("services", name);
        let Some(node) = declaration.filter(|node| node.items("volumes_from").is_empty()) else {
            return self.refuse(
                entry,
                "volumes_from",
                "name a service of this project that has no `volumes_from` itself",
            );
        };

        let mut lender = ServiceReader { converter: self.converter, name, node };
        let mut borrowed = Template::new(lender.image());
        let keeps_anonymous = true;
        lender.add_declared_mounts(&mut borrowed, keeps_anonymous);
        lender.add_image_volumes(&mut borrowed);

        borrowed.files.retain(|file| !template.has_mount_at(&file.target));
        template.files.append(&mut borrowed.files);
        for mut mount in borrowed.mounts {
            if !matches!(mount.kind, MountKind::Tmpfs { .. })
                && !template.has_mount_at(&mount.target)
            {
                mount.read_only |= access.split(',').any(|mode| mode == "ro");
                template.mounts.push(mount);
            }
        }
    }

    fn add_declared_mounts(&mut self, template: &mut Template, keeps_anonymous: bool) {
        // Refuse early what validation would refuse after a lot of work. An entry that is uploaded
        // becomes a file instead of a mount, so allow for both limits.
        let entry_count = self.node.items("volumes").len() + self.node.items("tmpfs").len();
        if entry_count > MOUNTS_MAX + FILES_MAX {
            return self.invalid(
                self.node,
                "volumes",
                format!("has more than {MOUNTS_MAX} mounts"),
            );
        }

        for text in self.node.items("tmpfs").iter().filter_map(Node::as_str) {
            push_unique(&mut template.mounts, short_tmpfs(text));
        }

        for node in self.node.items("volumes") {
            let target = node.str_at("target").unwrap_or_default();
            let source = node.str_at("source").unwrap_or_default();
            let kind = match node.str_at("type").unwrap_or_default() {
                "tmpfs" => Some(long_tmpfs(node)),
                "volume" if !source.is_empty() => self.named_volume(node, source),
                "volume" if keeps_anonymous => self.anonymous_volume(target),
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

        for node in
            self.node.items("volumes").iter().filter(|node| node.get("x-relative").is_some())
        {
            self.add_nested_paths(node, template);
        }
    }

    /// A mount with the settings of an entry in `volumes`.
    fn mount(&mut self, node: &Node, kind: MountKind, target: &str) -> Mount {
        let mut mount = Mount { read_only: node.is_true("read_only"), ..Mount::new(kind, target) };
        if node.str_at("type") == Some("volume") {
            mount.driver_opts =
                self.converter.driver_opts(node.str_at("source").unwrap_or_default());
        }
        let MountKind::Bind(source) = &mount.kind else { return mount };
        if source.ends_with("/docker.sock") {
            self.note(node, "volumes", DOCKER_SOCKET);
        }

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

        // A shared one keeps the name that it has in slot 1, so adding `volumes_from` keeps its
        // data.
        let own = MountKind::VolumePerTask(self.parse(self.node, "volumes", &name)?);
        if self.is_lender() { own.volume(Slot(1)).map(MountKind::Volume) } else { Some(own) }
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

    /// Converts a relative path. If it's uploaded, it's added to the template's files, and there is
    /// no mount.
    fn project_path(&mut self, node: &Node, template: &mut Template) -> Option<MountKind> {
        let storage = self.converter.paths.get(Path::new(node.str_at("source")?))?.clone();
        let Storage::Upload { name, upload, mode } = storage else {
            return self.data_source(node, &storage);
        };

        let file = self.upload(node, "volumes", name, upload, node.str_at("target")?)?;
        push_unique(&mut template.files, FileRef { mode, ..file });
        None
    }

    /// `None` for an upload.
    fn data_source(&mut self, at: &Node, storage: &Storage) -> Option<MountKind> {
        match storage {
            Storage::Volume(name) => self.parse(at, "volumes", name).map(MountKind::Volume),
            Storage::Bind(path) => Some(MountKind::Bind(path.to_string_lossy().into_owned())),
            Storage::Upload { .. } => None,
        }
    }

    /// Under Compose, a backup job that mounts `./data` sees what a database writes to `./data/db`.
    /// Here that's stored elsewhere, so it needs a mount of its own.
    fn add_nested_paths(&mut self, node: &Node, template: &mut Template) {
        let source = Path::new(node.str_at("source").unwrap_or_default());
        let Some(outer_storage) = self.converter.paths.get(source).cloned() else { return };

        // The paths are sorted, so those inside `source` directly follow it. Stop at one more than
        // the limit, which is enough for the spec to be refused.
        let following = self.converter.paths.range::<&Path, _>(source..).skip(1);
        let nested: Vec<_> = following
            .map_while(|(path, storage)| {
                Some((path.strip_prefix(source).ok()?.to_owned(), storage.clone()))
            })
            .filter(|(subpath, storage)| is_stored_apart(&outer_storage, subpath, storage))
            .take((MOUNTS_MAX + 1).saturating_sub(template.mounts.len()))
            .collect();

        for (subpath, storage) in nested {
            let target =
                format!("{}/{}", node.str_at("target").unwrap_or_default(), subpath.display());
            if template.has_mount_at(&target) {
                continue;
            }

            // Docker can't create a mount point in a read-only mount. An upload comes with the ones
            // that it needs.
            let is_upload = matches!(outer_storage, Storage::Upload { .. });
            if node.is_true("read_only") && !is_upload {
                let message = format!(
                    "{target} is stored separately, and can't be added to a read-only mount: remove `:ro`"
                );
                self.refuse(node, "volumes", message);
            } else if let Some(kind) = self.data_source(node, &storage) {
                template
                    .mounts
                    .push(Mount { read_only: is_upload, ..self.mount(node, kind, &target) });
            }
        }
    }
}

/// The services that others name in `volumes_from`.
pub(super) fn lenders(root: &Node) -> BTreeSet<&str> {
    let entries = root.entries("services").flat_map(|(_, service)| service.items("volumes_from"));
    entries.filter_map(|entry| entry.as_str()?.split(':').next()).collect()
}

/// Whether the path `inner` below a directory has data that the directory's own storage lacks.
fn is_stored_apart(outer: &Storage, inner: &Path, storage: &Storage) -> bool {
    match (outer, storage) {
        (_, Storage::Upload { .. }) => false,
        (Storage::Bind(directory), Storage::Bind(path)) => directory.join(inner) != *path,
        _ => true,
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
    let options = match mount.int_at("tmpfs.mode") {
        Some(mode) => vec![format!("mode={mode:o}")],
        None => Vec::new(),
    };
    MountKind::Tmpfs { size: mount.int_at("tmpfs.size").and_then(size_limit), options }
}

fn size_limit(bytes: i64) -> Option<Bytes> {
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0).map(Bytes)
}
