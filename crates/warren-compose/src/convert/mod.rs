//! Converts a project to the services of an app. Where Compose and a cluster disagree, the data is
//! kept and a note says so.

mod build;
mod container;
mod extensions;
mod files;
mod lifecycle;
mod mounts;
mod networks;
pub(crate) mod paths;
mod placement;
mod ports;
mod process;
mod proxies;
mod reader;
mod readiness;
mod service;
mod volume_settings;

use crate::keys::{Key, Kind, PROJECT, Support};
use crate::load::Project;
use crate::node::{Node, Problem, Value, child};
use reader::ServiceReader;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::objects::app::{Condition, MEMBERS_MAX};
use warren_core::spec::{FileKind, IngressRoute, ServiceSpec};

/// The maximum length of an app's name, which leaves room for those of its services in a DNS label.
const APP_BYTES_MAX: usize = 30;

/// Compose waits for ever for a migration. Killing one is worse than waiting, so this only ends
/// those that hang.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// What a path in the project's directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathKind {
    /// Nothing.
    Missing,
    /// A directory without files, apart from placeholders such as `.gitkeep`.
    EmptyDirectory,
    /// A regular file.
    File {
        /// Whether its owner may execute it.
        is_executable: bool,
        /// Whether it's in a Git repository, and not ignored. Otherwise it's treated as a secret.
        is_tracked: bool,
    },
    /// A directory with files.
    Directory {
        /// Whether Git tracks any of them. Otherwise it may be a live database.
        is_tracked: bool,
    },
}

/// What the caller knows or decides beyond the project's files.
pub struct Facts<'a> {
    /// Classifies an absolute path.
    pub path: &'a dyn Fn(&Path) -> PathKind,
    /// The config of an image, of which `Volumes` and `Healthcheck` are read. `null` if it's
    /// unknown.
    pub image: &'a dyn Fn(&str) -> Json,
    /// Further routes, each with the compose name of its service and in the form of `--route`.
    pub routes: &'a [(String, String)],
    /// Keys such as `oom_score_adj`, which get a note instead of being refused.
    pub ignored: &'a [String],
    /// Whether the project's directory is on the app's node, and its paths are to be mounted from
    /// there.
    pub in_place: bool,
    /// Whether the caller can fill a new volume with the files of a directory.
    pub seeds_volumes: bool,
    /// What earlier releases have left in the cluster.
    pub deployed: &'a Deployed,
}

/// The parts of the cluster's state that a conversion must preserve.
#[derive(Clone, Debug, Default)]
pub struct Deployed {
    /// The names of existing volumes.
    pub volumes: BTreeSet<String>,
    /// The paths that the app's services mount from their node.
    pub binds: BTreeSet<PathBuf>,
    /// The routes that earlier deploys got from `--route`, by the name of their service in the
    /// cluster.
    pub routes: BTreeMap<String, Vec<IngressRoute>>,
}

/// A project as Warren would run it.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The app's name.
    pub app: String,
    /// Its services, sorted by name.
    pub members: Vec<Member>,
    /// The secrets and configs to store first, by name.
    pub uploads: BTreeMap<String, Upload>,
    /// Everything that won't behave as under Compose, sorted by position.
    pub notes: Vec<Problem>,
    /// Notes that matter even if the release changes nothing.
    pub warnings: Vec<Problem>,
    /// The directories with untracked files that new, empty volumes replace, as in `./pgdata`.
    pub left_behind: Vec<String>,
    /// The new volumes that the caller has to fill, each with its directory.
    pub seeds: BTreeMap<String, PathBuf>,
}

impl Plan {
    /// The directories that the upload `name` needs as mount points, because Docker can't create
    /// them inside a read-only mount.
    #[must_use]
    pub fn mount_points(&self, name: &str) -> Vec<PathBuf> {
        let mut mount_points = Vec::new();
        for member in &self.members {
            let template = &member.spec.template;
            for file in template.files.iter().filter(|file| file.name.as_str() == name) {
                for mount in &template.mounts {
                    if let Ok(inside) = Path::new(&mount.target).strip_prefix(&file.target) {
                        mount_points.push(inside.to_owned());
                    }
                }
            }
        }
        mount_points
    }
}

/// One service of an app.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its spec, named `APP-SERVICE`.
    pub spec: ServiceSpec,
    /// Its path in the project, such as `services.web`.
    pub key: String,
    /// Whether the file names its number of replicas.
    pub has_replicas: bool,
    /// Whether it's a job that a release runs.
    pub runs: bool,
    /// The members that a release waits for before it rolls this one out.
    pub after: Vec<(String, Condition)>,
    /// Those of them with `required: false`.
    pub optional: Vec<String>,
    /// Those of them with `restart: true`.
    pub restarts_with: Vec<String>,
    /// The names of the volumes that the project marks as `external`.
    pub external_volumes: Vec<String>,
    /// Its routes that aren't in the files, in the form of `--route`.
    pub added_routes: Vec<String>,
    /// How to build its image, if it has no ready one.
    pub build: Option<Build>,
}

/// The `docker build` of a service.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Build {
    /// Its options, followed by the context.
    pub arguments: Vec<String>,
    /// The variables that its `--secret` options refer to.
    pub environment: BTreeMap<String, String>,
    /// The Dockerfile, if it's inline. It's read from standard input.
    pub dockerfile: Option<String>,
}

impl std::fmt::Debug for Build {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Build").field("context", &self.arguments.last()).finish_non_exhaustive()
    }
}

/// A secret or a config that comes from the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Upload {
    /// Which of the two it is.
    pub kind: FileKind,
    /// Where its content is.
    pub source: Source,
}

/// The content of an upload.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// A file.
    File(PathBuf),
    /// A directory, to be sent as an archive.
    Directory(PathBuf),
    /// An archive without files.
    EmptyDirectory,
    /// This text.
    Text(String),
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) | Self::Directory(path) => path.fmt(f),
            Self::EmptyDirectory => f.write_str("empty directory"),
            Self::Text(_) => f.write_str("text"),
        }
    }
}

/// Converts a project.
///
/// # Errors
/// Every key that Warren can't honour, sorted by position.
pub fn convert(project: &Project, facts: &Facts<'_>) -> Result<Plan, Vec<Problem>> {
    // Check the number of services first, because the work below is quadratic in it.
    if let Some((_, service)) = project.root.entries("services").nth(MEMBERS_MAX) {
        let message = format!("an app has at most {MEMBERS_MAX}: split the project");
        return Err(vec![service.at.problem("services", message)]);
    }

    let app = app_name(&project.name);
    let mut converter = Converter {
        project,
        facts,
        plan: Plan { app, ..Plan::default() },
        paths: BTreeMap::new(),
        lenders: mounts::lenders(&project.root),
        errors: Vec::new(),
    };
    converter.triage(&project.root, PROJECT, "");
    converter.check_networks();
    converter.resolve_paths();

    let mut compose_names = BTreeMap::new();
    for (name, node) in project.root.entries("services") {
        let namesake = compose_names.insert(converter.service_name(name), name);
        let mut service = ServiceReader { converter: &mut converter, name, node };
        if let Some(other) = namesake {
            service.invalid(node, "", format!("gets the same name as {other}: rename one of them"));
        }
        if let Some(member) = service.member() {
            converter.plan.members.push(member);
        }
    }

    ports::bypass_proxy_between_peers(&mut converter.plan.members);

    for (name, _) in facts.routes {
        if converter.declared("services", name).is_none() {
            let message = format!("the project has no service {name}");
            converter.errors.push(crate::Position::default().problem("--route", message));
        }
    }

    let Converter { mut plan, mut errors, .. } = converter;
    for problems in [&mut plan.notes, &mut errors] {
        problems.sort();
        problems.dedup();
    }
    if errors.is_empty() { Ok(plan) } else { Err(errors) }
}

/// The name of the app that a project becomes.
#[must_use]
pub fn app_name(project: &str) -> String {
    let starts_with_letter =
        project.trim_start_matches(['_', '-']).starts_with(|c: char| c.is_ascii_alphabetic());
    let prefix = if starts_with_letter { "" } else { "app-" };
    label(&format!("{prefix}{project}"), APP_BYTES_MAX)
}

/// The name in the cluster of a service in an app's compose file.
#[must_use]
pub fn service_name(app: &str, service: &str) -> String {
    label(&format!("{app}-{service}"), 63)
}

struct Converter<'a> {
    project: &'a Project,
    facts: &'a Facts<'a>,
    plan: Plan,
    /// What the project's relative paths have become, except those that were refused.
    paths: BTreeMap<&'a Path, paths::Storage>,
    /// The services that others name in `volumes_from`.
    lenders: BTreeSet<&'a str>,
    errors: Vec<Problem>,
}

impl<'a> Converter<'a> {
    /// An entry of a top-level section, such as `volumes`. Its name may have dots.
    fn declared(&self, section: &str, name: &str) -> Option<&'a Node> {
        self.project.root.get(section)?.get(name)
    }

    /// Reports every key that the table doesn't honour, so that none is dropped silently.
    fn triage(&mut self, node: &Node, kind: Kind, path: &str) {
        match (kind, &node.value) {
            (Kind::Short(_, long), _) => self.triage(node, *long, path),
            (Kind::ListOf(item_kind, _), Value::List(items)) => {
                for item in items {
                    self.triage(item, *item_kind, path);
                }
            }
            (Kind::MapOf(value_kind), Value::Map(map)) => {
                for (name, value) in map {
                    self.triage(value, *value_kind, &child(path, name));
                }
            }
            (Kind::Record(keys), _) => self.triage_record(node, keys, path),
            _ => {}
        }
    }

    fn triage_record(&mut self, record: &Node, keys: &[Key], path: &str) {
        for key in keys {
            let Some(node) = record.get(key.name) else { continue };
            if node.value == Value::Bool(false) {
                continue;
            }

            let path = child(path, key.name);
            match key.support {
                Support::Honoured => self.triage(node, key.kind, &path),
                Support::Noted(why) => self.note(node, &path, format!("has no effect: {why}")),
                Support::Refused(why) => self.refuse(node, &path, why),
            }
        }
    }

    fn note(&mut self, node: &Node, path: &str, message: impl std::fmt::Display) {
        self.plan.notes.push(node.at.problem(path, message));
    }

    fn refuse(&mut self, node: &Node, path: &str, message: impl std::fmt::Display) {
        if self.facts.ignored.iter().any(|key| path.rsplit('.').next() == Some(key)) {
            self.note(node, path, "is ignored, as you asked");
        } else {
            self.errors.push(node.at.problem(path, message));
        }
    }

    /// The name of a network, a secret or a config in the cluster: `APP_KEY`, unless it's external
    /// or has a name.
    fn object_name(&self, key: &str, declared: &Node) -> String {
        // The loader has already given every unnamed object Compose's default name.
        let default_name = format!("{}_{key}", self.project.name);
        if let Some(name) = declared.str_at("name")
            && (name != default_name || declared.is_true("external"))
        {
            return name.to_owned();
        }

        if self.plan.app.len() + key.len() < 63 {
            format!("{}_{key}", self.plan.app)
        } else {
            self.name_for(key)
        }
    }

    /// A name for something that the project only knows by its path. The hash keeps it apart from
    /// declared names.
    fn name_for(&self, path: &str) -> String {
        volume_for_path(&self.plan.app, path)
    }

    fn service_name(&self, service: &str) -> String {
        service_name(&self.plan.app, service)
    }
}

/// The name of the volume that a relative path of `app` becomes, such as `data/db`, unless it's
/// mounted in place.
#[must_use]
pub fn volume_for_path(app: &str, path: &str) -> String {
    format!("{app}_{}-{}", label(path, 16), hash(path))
}

/// Turns a name into a DNS label of at most `length` bytes. One that is too long ends in a hash of
/// the whole.
fn label(name: &str, length: usize) -> String {
    let plain =
        name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let plain = plain.trim_matches('-');
    if plain.len() <= length {
        return plain.to_owned();
    }
    format!("{}-{}", plain[..length - 9].trim_end_matches('-'), hash(name))
}

/// The 32-bit FNV-1a hash, as eight digits. It names volumes, so it must never change.
fn hash(text: &str) -> String {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;

    let mut hash = OFFSET_BASIS;
    for byte in text.bytes() {
        hash = (hash ^ u32::from(byte)).wrapping_mul(PRIME);
    }
    format!("{hash:08x}")
}
