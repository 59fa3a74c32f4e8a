//! Converts `secrets` and `configs`.

use super::reader::{ServiceReader, push_unique};
use super::{PathKind, Source, Upload};
use crate::node::{Node, child, join};
use std::path::Path;
use warren_core::spec::{FileKind, FileMode, FileName, FileRef, Template};

impl ServiceReader<'_, '_> {
    pub(super) fn add_files(&mut self, template: &mut Template) {
        for section in ["secrets", "configs"] {
            for mount in self.node.items(section) {
                if let Some(file) = self.file(section, mount) {
                    push_unique(&mut template.files, file);
                }
            }
        }
    }

    /// Adds an upload to the plan, and returns a reference that mounts it at `target`.
    pub(super) fn upload(
        &mut self,
        at: &Node,
        key: &str,
        name: String,
        upload: Upload,
        target: &str,
    ) -> Option<FileRef> {
        let mut file = file_ref(upload.kind, self.parse(at, key, &name)?, target);
        file.archive = !matches!(upload.source, Source::File(_) | Source::Text(_));

        if self.converter.plan.uploads.get(&name).is_some_and(|other| *other != upload) {
            self.invalid(at, key, format!("two different files are named {name}: rename one"));
        }
        self.converter.plan.uploads.insert(name, upload);
        Some(file)
    }

    fn file(&mut self, section: &str, mount: &Node) -> Option<FileRef> {
        let key = mount.str_at("source")?;
        let declaration = self.converter.declared(section, key)?;
        let name = self.converter.object_name(key, declaration);

        let directory = if section == "secrets" { "/run/secrets" } else { "/" };
        let target = join(Path::new(directory), mount.str_at("target").unwrap_or(key));
        let target = target.to_string_lossy();

        // Store a config with a variable's value as a secret, because it may contain a password.
        let is_private = declaration.get("environment").is_some()
            || declaration.get("content").is_some_and(|content| content.is_private);
        let kind =
            if section == "secrets" || is_private { FileKind::Secret } else { FileKind::Config };

        let mut file = if declaration.is_true("external") {
            file_ref(kind, self.parse(mount, section, &name)?, &target)
        } else {
            let source = self.content_of(declaration, &child(section, key))?;

            // Rename a config that has a secret's name. Compose keeps the two apart, but uploads
            // share one namespace.
            let mut secrets = self.root().entries("secrets");
            let is_taken = section == "configs"
                && secrets.any(|(key, secret)| self.converter.object_name(key, secret) == name);
            let name = if is_taken { self.converter.name_for(&child(section, key)) } else { name };
            self.upload(mount, section, name, Upload { kind, source }, &target)?
        };

        if let Some(mode) = mount.str_at("mode") {
            file.mode = self.parse::<FileMode>(mount, section, mode)?.0;
        }
        file.uid = mount.str_at("uid").and_then(|id| self.parse_number(mount, section, id));
        file.gid = mount.str_at("gid").and_then(|id| self.parse_number(mount, section, id));
        Some(file)
    }

    /// Where the content of a top-level secret or config is. `path` is that of its declaration.
    fn content_of(&mut self, declared: &Node, path: &str) -> Option<Source> {
        if let Some(file) = declared.str_at("file") {
            if matches!((self.converter.facts.path)(Path::new(file)), PathKind::File { .. }) {
                return Some(Source::File(file.into()));
            }
            self.converter.refuse(declared, path, format!("{file} isn't a file: create it"));
            return None;
        }

        let variables = &self.converter.project.variables;
        let variable =
            declared.str_at("environment").and_then(|name| variables.get(name)).map(String::as_str);
        let Some(text) = declared.str_at("content").or(variable) else {
            self.converter.refuse(
                declared,
                path,
                "has no content: set its variable, or name a file",
            );
            return None;
        };
        Some(Source::Text(text.to_owned()))
    }
}

fn file_ref(kind: FileKind, name: FileName, target: &str) -> FileRef {
    FileRef {
        kind,
        name,
        version: None,
        target: target.to_owned(),
        mode: FileRef::MODE,
        uid: None,
        gid: None,
        env: None,
        archive: false,
    }
}
