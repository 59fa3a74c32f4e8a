//! Turns the files of a commit into a request for a release. Compose files see the commit and the source's variables,
//! never the manager's files or environment. This blocks on `git`, so it runs on a thread of its own.

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;
use warren_compose::{Facts, Options, PathKind, Plan, Problem, Project, Source as Content};
use warren_core::objects::source::Source;
use warren_manifest::ManifestFile;
use warren_outbound::git::{Entry, OUTPUT_BYTES_MAX, Repository};
use warren_wire::{convert, v1};

/// Where the compose loader sees the repository.
const ROOT: &str = "/repository";
/// The maximum number of files and directories that one commit may make Warren read.
const READS_MAX: usize = 256;
const COMPOSE_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The fetched commit, and the runtime that its processes run on.
pub(super) struct Tree<'r> {
    repository: &'r Repository,
    runtime: Handle,
    /// The reads and the bytes so far.
    used: Cell<(usize, usize)>,
}

/// What a commit declares, before the facts about its images are known.
pub(super) enum Loaded {
    Compose(Box<Project>),
    Manifests(Vec<v1::Member>),
}

impl<'r> Tree<'r> {
    pub(super) fn new(repository: &'r Repository) -> Self {
        Self { repository, runtime: Handle::current(), used: Cell::default() }
    }

    pub(super) fn load(&self, source: &Source) -> Result<Loaded, String> {
        let path: PathBuf = Path::new(ROOT).join(&source.settings.path).components().collect();
        let shown = |error: io::Error| format!("./{}: {error}", source.settings.path);
        let is_file = path != Path::new(ROOT) && !self.entry(&path).map_err(shown)?.is_directory();
        let entries = if is_file { Vec::new() } else { self.children(&path).map_err(shown)? };
        let is_compose = |entry: &Entry| {
            COMPOSE_FILES.contains(&entry.path.rsplit('/').next().unwrap_or_default())
        };
        if is_file || entries.iter().any(is_compose) {
            let options = Options {
                directory: path.parent().filter(|_| is_file).unwrap_or(&path).to_owned(),
                files: Vec::from_iter(is_file.then(|| path.clone())),
                name: Some(source.name.to_string()),
                environment: source.settings.env.clone(),
                ..Options::default()
            };
            let read = |file: &Path| {
                String::from_utf8(self.read(&self.entry(file)?)?).map_err(io::Error::other)
            };
            return Ok(Loaded::Compose(Box::new(
                warren_compose::load(&options, &read).map_err(joined)?,
            )));
        }
        let mut members = Vec::new();
        for entry in
            entries.iter().filter(|it| it.path.ends_with(".yaml") || it.path.ends_with(".yml"))
        {
            let bytes = self.read(entry).map_err(|error| format!("{}: {error}", entry.path))?;
            let file = ManifestFile::parse(&entry.path, &bytes).map_err(|error| error.message)?;
            let member = |(_, spec): &(_, _)| v1::Member {
                spec: Some(convert::spec::render(spec)),
                ..v1::Member::default()
            };
            members.extend(file.services.iter().map(member));
        }
        match members.is_empty() {
            true => Err(shown(io::Error::other(
                "it has neither a compose.yaml nor manifests named *.yaml",
            ))),
            false => Ok(Loaded::Manifests(members)),
        }
    }

    /// Converts a compose project, given the configs of its images.
    pub(super) fn convert(
        &self,
        project: &Project,
        images: &BTreeMap<String, Value>,
    ) -> Result<Plan, String> {
        let path = &|path: &Path| match self.entry(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => PathKind::Missing,
            Ok(entry) if entry.is_directory() => PathKind::Directory { is_tracked: true },
            // Reading it will report any error.
            found => PathKind::File {
                is_executable: found.is_ok_and(|it| it.mode & 0o100 != 0),
                is_tracked: true,
            },
        };
        let image = &|name: &str| images.get(name).cloned().unwrap_or_default();
        let plan =
            warren_compose::convert(project, &Facts { path, image, routes: &[], ignored: &[] })
                .map_err(joined)?;
        match plan.members.iter().find(|member| member.build.is_some()) {
            Some(member) => Err(format!(
                "{}.build: a source builds nothing: build in CI, and name the image",
                member.key
            )),
            None if plan.members.is_empty() => Err("the compose file has no services".to_owned()),
            None => Ok(plan),
        }
    }

    /// Reads the files of a plan. In Git, a key that's left out has its default, so `replicas` is always set.
    pub(super) fn request(&self, plan: &Plan) -> Result<v1::ReleaseRequest, String> {
        let uploads = plan.uploads.iter().map(|(name, upload)| {
            let content = match &upload.source {
                Content::Text(text) => text.clone().into_bytes(),
                Content::File(path) | Content::Directory(path) => {
                    let content = self.content(path, &plan.mount_points(name));
                    content.map_err(|error| {
                        format!("{}: {error}", path.strip_prefix(ROOT).unwrap_or(path).display())
                    })?
                }
            };
            let kind = upload.kind;
            Ok(v1::Upload { kind: v1::FileKind::from(kind).into(), name: name.clone(), content })
        });
        let members = plan.members.iter().map(|member| {
            let after =
                member.after.iter().map(|(name, condition)| (name.clone(), condition.to_string()));
            v1::Member {
                spec: Some(convert::spec::render(&member.spec)),
                after: after.collect(),
                runs: member.runs,
                external_volumes: member.external_volumes.clone(),
            }
        });
        Ok(v1::ReleaseRequest {
            members: members.collect(),
            uploads: uploads.collect::<Result<_, String>>()?,
            ..v1::ReleaseRequest::default()
        })
    }

    /// A file, or a directory as a `.tar.gz` archive that also has the `empty` directories.
    fn content(&self, path: &Path, empty: &[PathBuf]) -> io::Result<Vec<u8>> {
        if path != Path::new(ROOT)
            && let entry = self.entry(path)?
            && !entry.is_directory()
        {
            return self.read(&entry);
        }
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
        let mut append = |name: &Path, kind, mode, content: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, content)
        };
        let mut left = self.children(path)?;
        while let Some(entry) = left.pop() {
            let inner = Path::new(ROOT).join(&entry.path);
            if entry.is_directory() {
                left.extend(self.children(&inner)?);
            } else {
                let name = inner.strip_prefix(path).map_err(io::Error::other)?;
                append(name, tar::EntryType::Regular, entry.mode & 0o777, &self.read(&entry)?)?;
            }
        }
        empty.iter().try_for_each(|name| append(name, tar::EntryType::Directory, 0o755, &[]))?;
        archive.into_inner()?.finish()
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        let path = inside(path)?;
        let found = self
            .runtime
            .block_on(self.repository.list(&path))?
            .into_iter()
            .find(|it| it.path == path);
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it isn't in the commit"))
    }

    fn children(&self, path: &Path) -> io::Result<Vec<Entry>> {
        let found = self.runtime.block_on(self.repository.list(&(inside(path)? + "/")))?;
        self.spend(found.iter().map(|entry| entry.path.len()).sum()).map(|()| found)
    }

    fn read(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        let content = self.runtime.block_on(self.repository.read(entry))?;
        self.spend(content.len()).map(|()| content)
    }

    fn spend(&self, bytes: usize) -> io::Result<()> {
        self.used.update(|(reads, all)| (reads + 1, all + bytes));
        match self.used.get() {
            (..=READS_MAX, ..=OUTPUT_BYTES_MAX) => Ok(()),
            _ => Err(io::Error::other(
                "a source reads at most 256 files and 4 MiB: put the rest in an image",
            )),
        }
    }
}

fn inside(path: &Path) -> io::Result<String> {
    let inner =
        path.strip_prefix(ROOT).map_err(|_| io::Error::other("it's outside the repository"))?;
    Ok(inner.to_string_lossy().into_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
fn joined(problems: Vec<Problem>) -> String {
    problems.iter().take(3).map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
