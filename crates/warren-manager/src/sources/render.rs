//! Turns the files of a commit into a request for a release. Compose files see the commit and the
//! source's variables, never the manager's files or environment. This blocks on `git`, so it runs
//! on a thread of its own.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use tokio::runtime::Handle;
use warren_compose::{
    Deployed, FileTree, FileType, ImageConfigs, Inputs, Options, Problem, Project, Release,
    UnsetReplicas,
};
use warren_core::objects::source::Source;
use warren_core::spec::NetworkName;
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
    /// How often `git` has run.
    reads: Cell<usize>,
    /// The size of the files and listings so far.
    bytes: Cell<usize>,
    listings: RefCell<BTreeMap<PathBuf, Rc<[Entry]>>>,
}

/// What a commit declares, before the facts about its images are known.
pub(super) enum Loaded {
    Compose(Box<Project>),
    Manifests(Vec<v1::Member>),
}

impl<'r> Tree<'r> {
    pub(super) fn new(repository: &'r Repository) -> Self {
        Self {
            repository,
            runtime: Handle::current(),
            reads: Cell::new(0),
            bytes: Cell::new(0),
            listings: RefCell::default(),
        }
    }

    /// Loads what the source's path points to: a compose file, a directory with one, or a directory
    /// of manifests. Manifests that name no network join `network`.
    pub(super) fn load(
        &self,
        source: &Source,
        network: Option<&NetworkName>,
    ) -> Result<Loaded, String> {
        let path: PathBuf = Path::new(ROOT).join(&source.settings.path).components().collect();
        let with_path = |error: io::Error| format!("./{}: {error}", source.settings.path);

        let is_file =
            path != Path::new(ROOT) && !self.entry(&path).map_err(with_path)?.is_directory();
        if is_file {
            let directory = path.parent().unwrap_or(&path).to_owned();
            return self.load_compose(source, directory, vec![path]);
        }

        let entries = self.children(&path).map_err(with_path)?;
        if entries.iter().any(is_compose_file) {
            return self.load_compose(source, path, Vec::new());
        }

        let members = self.load_manifests(&entries, network)?;
        if members.is_empty() {
            let problem = "it has neither a compose.yaml nor manifests named *.yaml";
            return Err(with_path(io::Error::other(problem)));
        }
        Ok(Loaded::Manifests(members))
    }

    fn load_compose(
        &self,
        source: &Source,
        directory: PathBuf,
        files: Vec<PathBuf>,
    ) -> Result<Loaded, String> {
        let options = Options {
            directory,
            files,
            name: Some(source.name.to_string()),
            environment: source.settings.env.clone(),
            ..Options::default()
        };
        let read = |file: &Path| String::from_utf8(self.read(file)?).map_err(io::Error::other);
        let project = warren_compose::load(&options, &read).map_err(summarize)?;
        Ok(Loaded::Compose(Box::new(project)))
    }

    fn load_manifests(
        &self,
        entries: &[Entry],
        network: Option<&NetworkName>,
    ) -> Result<Vec<v1::Member>, String> {
        let mut members = Vec::new();
        for entry in entries.iter().filter(|entry| is_yaml(entry)) {
            let bytes = self.content(entry).map_err(|error| format!("{}: {error}", entry.path))?;
            let file = ManifestFile::parse(&entry.path, &bytes).map_err(|error| error.message)?;
            for (_, spec) in &file.services {
                let mut spec = spec.clone();
                if spec.network.networks.is_empty() {
                    spec.network.networks.extend(network.cloned());
                }

                let spec = Some(convert::spec::render(&spec));
                members.push(v1::Member { spec, ..v1::Member::default() });
            }
        }
        Ok(members)
    }

    /// Converts a compose project, given the configs of its images.
    pub(super) fn release(
        &self,
        project: &Project,
        images: &ImageConfigs,
        deployed: &Deployed,
    ) -> Result<Release, String> {
        let inputs = Inputs {
            tree: self,
            images,
            routes: &[],
            ignored: &[],
            in_place: false,
            seeds_volumes: false,
            deployed,
            unset_replicas: UnsetReplicas::One,
        };
        let release = warren_compose::release(project, &inputs).map_err(summarize)?;

        if release.plan.members.is_empty() {
            return Err("the compose file has no services".to_owned());
        }
        if let Some(member) = release.plan.members.iter().find(|member| member.build.is_some()) {
            return Err(format!(
                "{}.build: a source builds nothing: build in CI, and name the image",
                member.key
            ));
        }
        Ok(release)
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        let wanted = relative_path(path)?;
        let siblings = self.children(path.parent().unwrap_or(path))?;
        let found = siblings.iter().find(|entry| entry.path == wanted).cloned();
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it isn't in the commit"))
    }

    fn children(&self, directory: &Path) -> io::Result<Rc<[Entry]>> {
        if let Some(known) = self.listings.borrow().get(directory) {
            return Ok(Rc::clone(known));
        }

        self.spend_read()?;
        let found: Rc<[Entry]> =
            self.runtime.block_on(self.repository.list(&(relative_path(directory)? + "/")))?.into();
        self.spend_on_names(&found)?;
        self.listings.borrow_mut().insert(directory.to_owned(), Rc::clone(&found));
        Ok(found)
    }

    fn content(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        self.spend_read()?;
        let content = self.runtime.block_on(self.repository.read(entry))?;
        self.spend_bytes(content.len())?;
        Ok(content)
    }

    /// Call this before running `git`, so that a commit that's over its budget starts no more
    /// processes.
    fn spend_read(&self) -> io::Result<()> {
        self.reads.update(|reads| reads + 1);
        self.spend_bytes(0)
    }

    fn spend_on_names(&self, entries: &[Entry]) -> io::Result<()> {
        self.spend_bytes(entries.iter().map(|entry| entry.path.len()).sum())
    }

    fn spend_bytes(&self, bytes: usize) -> io::Result<()> {
        self.bytes.update(|spent| spent + bytes);
        if self.reads.get() > READS_MAX || self.bytes.get() > OUTPUT_BYTES_MAX {
            return Err(io::Error::other(
                "a source reads at most 256 files and 4 MiB: put the rest in an image",
            ));
        }
        Ok(())
    }
}

impl FileTree for Tree<'_> {
    fn file_type(&self, path: &Path) -> io::Result<FileType> {
        if path == Path::new(ROOT) {
            return Ok(FileType::Directory);
        }

        let entry = self.entry(path)?;
        Ok(if entry.is_directory() {
            FileType::Directory
        } else if entry.mode & 0o100 == 0 {
            FileType::Regular
        } else {
            FileType::Executable
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = self.children(directory)?;
        self.spend_on_names(&entries)?;
        Ok(entries
            .iter()
            .filter_map(|entry| Path::new(&entry.path).file_name())
            .map(PathBuf::from)
            .collect())
    }

    fn is_tracked(&self, _: &Path) -> bool {
        true
    }

    fn tracked_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.all_files(directory)
    }

    fn all_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut unvisited = vec![directory.to_owned()];
        while let Some(inner) = unvisited.pop() {
            // A cached listing counts too, or a project could make Warren walk a large tree again
            // and again.
            let entries = self.children(&inner)?;
            self.spend_on_names(&entries)?;

            for entry in entries.iter() {
                let path = Path::new(ROOT).join(&entry.path);
                if entry.is_directory() {
                    unvisited.push(path);
                } else {
                    files.push(path.strip_prefix(directory).map_err(io::Error::other)?.to_owned());
                }
            }
        }
        Ok(files)
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        self.content(&self.entry(file)?)
    }

    fn pack(&self, directory: &Path, files: &[PathBuf], empty: &[PathBuf]) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
        let mut append = |name: &Path, kind, mode, content: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, content)
        };

        for file in files {
            let entry = self.entry(&directory.join(file))?;
            append(file, tar::EntryType::Regular, entry.mode & 0o777, &self.content(&entry)?)?;
        }
        for name in empty {
            append(name, tar::EntryType::Directory, 0o755, &[])?;
        }
        archive.into_inner()?.finish()
    }
}

fn is_compose_file(entry: &Entry) -> bool {
    COMPOSE_FILES.contains(&entry.path.rsplit('/').next().unwrap_or_default())
}

fn is_yaml(entry: &Entry) -> bool {
    entry.path.ends_with(".yaml") || entry.path.ends_with(".yml")
}

fn relative_path(path: &Path) -> io::Result<String> {
    let inner =
        path.strip_prefix(ROOT).map_err(|_| io::Error::other("it's outside the repository"))?;
    Ok(inner.to_string_lossy().into_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
fn summarize(problems: Vec<Problem>) -> String {
    problems.iter().take(3).map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
