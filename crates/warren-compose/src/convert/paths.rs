//! Decides what each relative path in `volumes` becomes (ADR-046). Such a path is on the machine
//! that deploys, which may not be a node. The decision is made once for the whole project, so that
//! all services see the same data.

use super::{Converter, PathKind, Source, Upload};
use crate::node::{Node, Value, join, relative_to};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use warren_core::spec::FileKind;

/// The remedy that works for every path.
pub(crate) const IN_PLACE: &str = "run `warren deploy --in-place` on the server";

/// Where the tasks find a path of the project.
#[derive(Clone)]
pub(super) enum Storage {
    /// In the volume with this name.
    Volume(String),
    /// At this path of the node.
    Bind(PathBuf),
    /// In a read-only copy.
    Upload { name: String, upload: Upload, mode: u16 },
}

/// A path, and how the project uses it.
struct Usage<'a> {
    path: &'a Path,
    /// The path from the project's directory, as in `./data`.
    shown: String,
    /// The name of its volume or upload.
    name: String,
    /// The entry that messages point to. It's a writable one, if there is any.
    mount: &'a Node,
    /// The key of that entry.
    key: String,
}

impl Usage<'_> {
    fn is_written(&self) -> bool {
        !self.mount.is_true("read_only")
    }

    /// The text that chooses its storage in a compose file.
    fn choosing(&self, choice: &str) -> String {
        format!("`x-warren: {{paths: {{{}: {choice}}}}}`", self.shown)
    }
}

impl<'a> Converter<'a> {
    pub(super) fn resolve_paths(&mut self) {
        // A directory sorts before the paths inside it, which depend on what it has become.
        for usage in self.usages().values() {
            match self.storage_for(usage) {
                Ok(storage) => {
                    self.paths.insert(usage.path, storage);
                }
                Err(why) => self.refuse(usage.mount, &usage.key, format!("{} {why}", usage.shown)),
            }
        }
    }

    fn usages(&self) -> BTreeMap<&'a Path, Usage<'a>> {
        let mut usages = BTreeMap::new();
        for (service, node) in self.project.root.entries("services") {
            for mount in
                node.items("volumes").iter().filter(|mount| mount.get("x-relative").is_some())
            {
                let path = Path::new(mount.str_at("source").unwrap_or_default());
                if usages.get(path).is_some_and(Usage::is_written) {
                    continue;
                }

                // The name must not depend on where the project is checked out.
                let relative = relative_to(path, &self.project.directory);
                let name = self.name_for(&relative);
                let shown =
                    if relative.starts_with("../") { relative } else { format!("./{relative}") };
                usages.insert(
                    path,
                    Usage { path, shown, name, mount, key: format!("services.{service}.volumes") },
                );
            }
        }
        usages
    }

    /// The error is the rest of a sentence that begins with the path.
    fn storage_for(&mut self, usage: &Usage<'_>) -> Result<Storage, String> {
        let deployed = self.facts.deployed;
        if let Some(choice) = self.choice_for(usage.path) {
            return self.chosen_storage(usage, choice);
        }
        if self.facts.in_place || deployed.binds.contains(usage.path) {
            return Ok(Storage::Bind(usage.path.to_owned()));
        }

        // A path keeps its volume, or a README in `./uploads` would hide all uploads.
        let kind = (self.facts.path)(usage.path);
        let is_file = matches!(kind, PathKind::File { .. });
        if deployed.volumes.contains(&usage.name) && !is_file {
            return Ok(self.volume(usage, kind));
        }

        self.storage_for_new(usage, kind)
    }

    fn storage_for_new(&mut self, usage: &Usage<'_>, kind: PathKind) -> Result<Storage, String> {
        let enclosing = self.enclosing(usage.path);
        if let Some((Storage::Bind(outer), inner)) = &enclosing {
            return Ok(Storage::Bind(outer.join(inner)));
        }
        if matches!(kind, PathKind::File { .. }) {
            return Ok(self.read_only_copy(usage, kind));
        }

        // `conf.d` is a directory by convention.
        let looks_like_file = usage.path.extension().is_some_and(|extension| extension != "d");
        if kind == PathKind::Missing && looks_like_file {
            return Err("doesn't exist: create it".to_owned());
        }

        let is_empty = matches!(kind, PathKind::Missing | PathKind::EmptyDirectory);
        if let Some((Storage::Volume(outer), _)) = &enclosing {
            // In a volume that already has data, a new one would hide what's at this path.
            if !is_empty || self.facts.deployed.volumes.contains(outer) {
                return Err(format!(
                    "is inside the volume {outer}, which can only be mounted as a whole: mount that directory"
                ));
            }
            return Ok(self.volume(usage, kind));
        }

        if !usage.is_written() || kind == (PathKind::Directory { is_tracked: true }) {
            return Ok(self.read_only_copy(usage, kind));
        }
        if is_empty {
            return Ok(self.volume(usage, kind));
        }
        if self.facts.seeds_volumes {
            return self.seeded_volume(usage);
        }
        Err(format!(
            "has files that aren't in Git, and may be a live database. To use them where they are, {IN_PLACE}. \
             To upload a read-only copy, add {}",
            usage.choosing("files")
        ))
    }

    fn choice_for(&self, path: &Path) -> Option<&'a str> {
        let mut choices = self.project.root.entries("x-warren.paths");
        // A map has the settings of whatever the path becomes.
        let (_, choice) = choices.find(|(key, choice)| {
            join(&self.project.directory, key) == path && !matches!(choice.value, Value::Map(_))
        })?;
        Some(choice.as_str().unwrap_or_default())
    }

    fn chosen_storage(&mut self, usage: &Usage<'_>, choice: &str) -> Result<Storage, String> {
        match choice {
            "volume" => Ok(self.volume(usage, (self.facts.path)(usage.path))),
            "seed" => self.seeded_volume(usage),
            "files" => Ok(self.read_only_copy(usage, (self.facts.path)(usage.path))),
            _ if choice.starts_with('/') => Ok(Storage::Bind(choice.into())),
            _ => Err(format!(
                "is {choice:.80?} in x-warren.paths: write volume, seed, files, an absolute path or its `backup` settings"
            )),
        }
    }

    /// The storage of the nearest mounted directory above a path, and the way from there.
    fn enclosing<'p>(&self, path: &'p Path) -> Option<(Storage, &'p Path)> {
        path.ancestors().skip(1).find_map(|outer| {
            Some((self.paths.get(outer)?.clone(), path.strip_prefix(outer).ok()?))
        })
    }

    fn volume(&mut self, usage: &Usage<'_>, kind: PathKind) -> Storage {
        let Usage { shown, name, .. } = usage;
        let has_files = matches!(kind, PathKind::Directory { .. } | PathKind::File { .. });

        if !self.facts.deployed.volumes.contains(name) {
            let note = format!(
                "{shown} becomes the volume {name}, which starts empty. To use the directory itself, {IN_PLACE}"
            );
            self.note(usage.mount, &usage.key, note);
            if kind == (PathKind::Directory { is_tracked: false }) {
                self.plan.left_behind.push(shown.clone());
            }
        } else if has_files && self.choice_for(usage.path).is_none() {
            let note = format!(
                "{shown} stays the volume {name}, without the files that are here now. To mount those instead, add {}",
                usage.choosing("files")
            );
            self.plan.warnings.push(usage.mount.at.problem(&usage.key, note));
        }
        Storage::Volume(name.clone())
    }

    /// A volume that starts with the directory's files. Later deploys leave its data alone.
    fn seeded_volume(&mut self, usage: &Usage<'_>) -> Result<Storage, String> {
        if self.facts.deployed.volumes.contains(&usage.name) {
            return Ok(Storage::Volume(usage.name.clone()));
        }

        if !matches!((self.facts.path)(usage.path), PathKind::Directory { .. }) {
            return Err("isn't a directory with files, so it can't seed a volume".to_owned());
        }
        if !self.facts.seeds_volumes {
            return Err(format!(
                "can only seed a volume over SSH: deploy from the machine that ran `warren node add`, or remove `seed` \
                 and {IN_PLACE}"
            ));
        }

        self.plan.seeds.insert(usage.name.clone(), usage.path.to_owned());
        Ok(Storage::Volume(usage.name.clone()))
    }

    fn read_only_copy(&mut self, usage: &Usage<'_>, kind: PathKind) -> Storage {
        let Usage { path, shown, .. } = usage;
        if usage.is_written() {
            let remedy = if self.facts.seeds_volumes && matches!(kind, PathKind::Directory { .. }) {
                format!(
                    "For a volume that gets its files once, and no later changes, add {}",
                    usage.choosing("seed")
                )
            } else {
                format!("To write to it, {IN_PLACE}")
            };
            let note = format!("{shown} is uploaded, so it's read-only. {remedy}");
            self.note(usage.mount, &usage.key, note);
        } else if kind == PathKind::Missing {
            self.note(
                usage.mount,
                &usage.key,
                format!("{shown} doesn't exist, so it's an empty directory"),
            );
        }

        let source = match kind {
            PathKind::File { .. } => Source::File(path.into()),
            PathKind::Directory { .. } => Source::Directory(path.into()),
            PathKind::Missing | PathKind::EmptyDirectory => Source::EmptyDirectory,
        };
        // Upload what Git doesn't track as a secret, because viewers can read configs.
        let is_secret = matches!(
            kind,
            PathKind::File { is_tracked: false, .. } | PathKind::Directory { is_tracked: false }
        );
        let is_plain_file = matches!(kind, PathKind::File { is_executable: false, .. });

        Storage::Upload {
            name: usage.name.clone(),
            upload: Upload {
                kind: if is_secret { FileKind::Secret } else { FileKind::Config },
                source,
            },
            mode: if is_plain_file { 0o444 } else { 0o555 },
        }
    }
}
