//! Finds a project's files, and merges them with those that they extend and include.

mod resolve;

use crate::keys::{PROJECT, SERVICE};
use crate::long_form::Reader;
use crate::merge::{merge, remove_resets};
use crate::node::{Map, Node, Position, Problem, Value, child, join};
use crate::yaml;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use warren_manifest::env_file;

/// The default files, in the order in which Compose looks for them.
const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The memory that a project's files may take once aliases, variables and `extends` are expanded.
const BYTES_MAX: usize = 64 << 20;
/// The maximum length of a chain of `extends` or `include`.
const CHAIN_MAX: usize = 32;

pub(crate) type Variables = BTreeMap<String, String>;

/// What to load. The fields are the flags of `docker compose`.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The absolute working directory.
    pub directory: PathBuf,
    /// The files to merge. By default `COMPOSE_FILE`, or the nearest `compose.yaml` with its override file.
    pub files: Vec<PathBuf>,
    /// The files with variables. By default, `.env` next to the first file.
    pub env_files: Vec<PathBuf>,
    /// The enabled profiles, or `*` for all. By default `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// The project's name. By default `COMPOSE_PROJECT_NAME`, the files' `name`, or that of their directory.
    pub name: Option<String>,
    /// The caller's variables. They win over those in files.
    pub environment: BTreeMap<String, String>,
    /// Whether a variable without a value or a default is empty, as in Compose. Otherwise it's an error, so that a
    /// forgotten `.env` can't deploy empty passwords.
    pub allow_unset: bool,
}

/// A merged and validated compose project.
#[derive(Clone, Debug)]
pub struct Project {
    /// Its name, as Compose would use it for volumes.
    pub name: String,
    /// The directory of its first file.
    pub directory: PathBuf,
    /// Every file that was read, in order.
    pub files: Vec<PathBuf>,
    pub(crate) root: Node,
    /// The names of all external volumes. `root` lacks those that no enabled service mounts.
    pub(crate) external_volumes: Vec<String>,
    pub(crate) variables: Variables,
}

impl Project {
    /// The names of its enabled services.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.root.entries("services").map(|(name, _)| name.as_str())
    }

    /// The project in the shape of `docker compose config`, with sizes in bytes and durations in milliseconds.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        self.root.to_json()
    }
}

/// Loads a project. `read` returns the content of a file, given its absolute path.
///
/// # Errors
/// All problems that could be found, sorted by position.
pub fn load(
    options: &Options,
    read: &dyn Fn(&Path) -> io::Result<String>,
) -> Result<Project, Vec<Problem>> {
    let mut loader = Loader {
        options,
        read,
        room: BYTES_MAX,
        files: Vec::new(),
        problems: Vec::new(),
        chain: Vec::new(),
    };
    let project = loader.project();
    let mut problems = loader.problems;
    problems.sort();
    problems.dedup();
    project.filter(|_| problems.is_empty()).ok_or(problems)
}

pub(crate) struct Loader<'a> {
    options: &'a Options,
    read: &'a dyn Fn(&Path) -> io::Result<String>,
    room: usize,
    files: Vec<PathBuf>,
    pub(crate) problems: Vec<Problem>,
    /// The files that are being included, and the services that are being extended.
    chain: Vec<String>,
}

impl Loader<'_> {
    fn project(&mut self) -> Option<Project> {
        let (options, nowhere) = (self.options, Position::default());
        let absolute = |paths: &[PathBuf]| {
            paths.iter().map(|path| join(&options.directory, path)).collect::<Vec<_>>()
        };
        let (mut files, env_files) = (absolute(&options.files), absolute(&options.env_files));
        let mut variables = options.environment.clone();
        // A `.env` in the working directory may name the files.
        let first =
            files.first().and_then(|file| file.parent()).unwrap_or(&options.directory).to_owned();
        self.add_variables(&mut variables, &env_files, &first, &nowhere);
        if files.is_empty() {
            files = self.default_files(&variables)?;
        }
        let directory = files.first()?.parent()?.to_owned();
        if env_files.is_empty() && directory != first {
            self.add_variables(&mut variables, &[], &directory, &nowhere);
        }
        let documents: Vec<_> = files.iter().flat_map(|file| self.parse(file, &nowhere)).collect();
        let name = self.name(&documents, &directory, &variables)?;
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        let mut root = self.merged(documents, &directory, &variables);
        remove_resets(&mut root);
        resolve::set_build_contexts(&mut root, &directory);
        root.or_insert("name", "").value = name.as_str().into();
        let listed = variables.get("COMPOSE_PROFILES").into_iter().flat_map(|list| list.split(','));
        let listed: Vec<_> = listed.map(|profile| profile.trim().to_owned()).collect();
        let profiles = if options.profiles.is_empty() { &listed } else { &options.profiles };
        let external_volumes = resolve::external_volumes(&root);

        // If a file is missing or broken, every reference into it would be reported too.
        let is_whole = self.problems.iter().all(|problem| !problem.key.is_empty());
        if is_whole {
            resolve::resolve(self, &mut root, profiles, &variables);
        }
        Some(Project {
            name,
            directory,
            files: std::mem::take(&mut self.files),
            root,
            external_volumes,
            variables,
        })
    }

    fn default_files(&mut self, variables: &Variables) -> Option<Vec<PathBuf>> {
        let here = &self.options.directory;
        if let Some(list) = variables.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
            let separator = variables.get("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
            return Some(list.split(separator).map(|file| join(here, file)).collect());
        }
        let find = |directory: &Path, names: [String; 4]| {
            names
                .into_iter()
                .map(|name| directory.join(name))
                .find(|file| (self.read)(file).is_ok())
        };
        let Some(file) =
            here.ancestors().find_map(|directory| find(directory, NAMES.map(str::to_owned)))
        else {
            let message = format!(
                "there is no compose.yaml in {} or above it: name a file with -f",
                here.display()
            );
            self.problems.push(Position::default().problem("", message));
            return None;
        };
        let overrides = [
            "compose.override.yml",
            "compose.override.yaml",
            "docker-compose.override.yml",
            "docker-compose.override.yaml",
        ];
        let second = find(file.parent()?, overrides.map(str::to_owned));
        Some([file].into_iter().chain(second).collect())
    }

    fn name(
        &mut self,
        documents: &[Node],
        directory: &Path,
        variables: &Variables,
    ) -> Option<String> {
        let mut written = documents
            .iter()
            .rev()
            .find_map(|document| document.get("name"))
            .cloned()
            .unwrap_or_default();
        let given = self.options.name.as_ref().or_else(|| variables.get("COMPOSE_PROJECT_NAME"));
        let name = given.filter(|name| !name.is_empty()).cloned().or_else(|| {
            self.interpolate(&mut written, "name", variables);
            written.text().filter(|name| !name.is_empty())
        });
        let name = name.unwrap_or_else(|| {
            directory.file_name().unwrap_or_default().to_string_lossy().into_owned()
        });
        let name = name
            .to_lowercase()
            .replace(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it), "");
        let name = name.trim_start_matches(['_', '-']);
        if name.is_empty() && self.problems.is_empty() {
            self.problems.push(
                written.at.problem("name", "the project needs a name with a letter or a digit"),
            );
        }
        (!name.is_empty()).then(|| name.to_owned())
    }

    fn position(&self, file: &Path) -> Position {
        let shown = file.strip_prefix(&self.options.directory).unwrap_or(file);
        Position { file: shown.to_string_lossy().into(), line: 0, column: 0 }
    }

    /// Charges for a copy of a value. It's a problem if that exceeds the project's size limit.
    pub(crate) fn spend(&mut self, bytes: usize, at: &Position) -> bool {
        let left = self.room.checked_sub(bytes);
        self.problems.extend(left.is_none().then(|| at.problem("", "the project is too large")));
        self.room = left.unwrap_or(0);
        left.is_some()
    }

    /// Reads a file that is named at `named`. It's a problem if that fails, unless it's optional and doesn't exist.
    pub(crate) fn text(
        &mut self,
        file: &Path,
        is_required: bool,
        named: &Position,
    ) -> Option<String> {
        let text = (self.read)(file).and_then(|text| {
            // Even an empty file has a cost, or a few files could include each other a billion times.
            self.room = self
                .room
                .checked_sub(text.len() + 4096)
                .ok_or_else(|| io::Error::other("the project is too large"))?;
            Ok(text)
        });
        match &text {
            Ok(_) if !self.files.iter().any(|known| known == file) => {
                self.files.push(file.to_owned())
            }
            Err(error)
                if is_required
                    || ![io::ErrorKind::NotFound, io::ErrorKind::IsADirectory]
                        .contains(&error.kind()) =>
            {
                self.problems.push(
                    named.problem("", format!("can't read {}: {error}", self.position(file).file)),
                );
            }
            Ok(_) | Err(_) => {}
        }
        text.ok()
    }

    /// Parses an environment file, in which `known` variables win over its own.
    pub(crate) fn env_file(
        &mut self,
        file: &Path,
        text: &str,
        known: &dyn Fn(&str) -> Option<String>,
    ) -> Variables {
        let (at, unset) = (self.position(file), RefCell::new(Vec::new()));
        let parsed = env_file::parse_with(text, known, &|name| note_unset(&unset, name));
        self.report_unset(&at, "", unset.into_inner());
        parsed
            .map_err(|why| self.problems.push(at.problem("", why)))
            .into_iter()
            .flatten()
            .collect()
    }

    /// Adds the variables in `files`, or else in the directory's `.env`. Existing ones stay, and a later file wins.
    fn add_variables(
        &mut self,
        variables: &mut Variables,
        files: &[PathBuf],
        directory: &Path,
        named: &Position,
    ) {
        let mut found = Variables::new();
        for file in if files.is_empty() { vec![directory.join(".env")] } else { files.to_vec() } {
            let Some(text) = self.text(&file, !files.is_empty(), named) else { continue };
            let more = self.env_file(&file, &text, &|name| {
                variables.get(name).or_else(|| found.get(name)).cloned()
            });
            found.extend(more);
        }
        found.append(variables);
        *variables = found;
    }

    fn report_unset(&mut self, at: &Position, key: &str, names: Vec<String>) {
        for name in names.into_iter().filter(|_| !self.options.allow_unset) {
            let message = format!(
                "${name} is not set: set it in .env, where `{name}=` means empty, or write $$ for a dollar"
            );
            self.problems.push(at.problem(key, message));
        }
    }

    fn parse(&mut self, file: &Path, named: &Position) -> Vec<Node> {
        let Some(text) = self.text(file, true, named) else { return Vec::new() };
        let parsed = yaml::parse(&self.position(file).file, &text, &mut self.room);
        parsed.map_err(|problem| self.problems.push(problem)).unwrap_or_default()
    }

    fn interpolate(&mut self, node: &mut Node, path: &str, variables: &Variables) {
        if let Value::Map(map) = &mut node.value {
            return map
                .iter_mut()
                .for_each(|(key, node)| self.interpolate(node, &child(path, key), variables));
        }
        let Some(text) = node.as_str().filter(|text| text.contains('$')) else {
            return node
                .children_mut()
                .into_iter()
                .for_each(|node| self.interpolate(node, path, variables));
        };
        let (unset, is_private) = (RefCell::new(Vec::new()), std::cell::Cell::new(false));
        let lookup = |name: &str| variables.get(name).inspect(|_| is_private.set(true)).cloned();
        let text = env_file::interpolate(text, &lookup, &|name| note_unset(&unset, name)).and_then(
            |text| {
                self.room = self.room.checked_sub(text.len()).ok_or("the project is too large")?;
                Ok(text)
            },
        );
        let unset = unset.into_inner();
        // What follows from a missing variable, such as an invalid port, isn't a problem of its own.
        let is_known = unset.is_empty() || self.options.allow_unset;
        self.report_unset(&node.at, path, unset);
        let text = text
            .map_err(|why| self.problems.push(node.at.problem(path, why)))
            .ok()
            .filter(|_| is_known);
        (node.value, node.is_private) = (text.map_or(Value::Null, Value::Text), is_private.get());
    }

    /// Interpolates a document, and brings it into long form.
    fn prepare(&mut self, document: &mut Node, directory: &Path, variables: &Variables) {
        self.interpolate(document, "", variables);
        let home = self.options.environment.get("HOME").map(String::as_str);
        Reader { directory, home, problems: &mut self.problems }.read(document, PROJECT, "");
    }

    fn merged(&mut self, documents: Vec<Node>, directory: &Path, variables: &Variables) -> Node {
        let mut root = Node::default();
        for mut document in documents {
            self.prepare(&mut document, directory, variables);
            let includes = document.items("include").to_vec();
            document.map_mut().remove("include");
            let mut whole = Node::default();
            for include in &includes {
                let included = self.include(include, variables);
                merge(&mut whole, included, PROJECT);
            }
            // A service may extend one that the file includes.
            let mut siblings = whole.clone();
            merge(&mut siblings, document.clone(), PROJECT);
            let extending = document
                .entries("services")
                .filter(|(_, service)| service.get("extends").is_some());
            let extended: Map = extending
                .map(|(name, service)| {
                    (name.clone(), self.extend(name, service, &siblings, variables))
                })
                .collect();
            if !extended.is_empty() {
                document.or_insert("services", Value::Null).map_mut().extend(extended);
            }
            merge(&mut whole, document, PROJECT);
            merge(&mut root, whole, PROJECT);
        }
        root
    }

    /// Runs `work` unless `link` is already on the way here, which would be a cycle.
    fn guarded(
        &mut self,
        link: String,
        at: &Position,
        key: &str,
        work: impl FnOnce(&mut Self) -> Node,
    ) -> Node {
        if self.chain.contains(&link) || self.chain.len() == CHAIN_MAX {
            self.problems.push(
                at.problem(key, format!("forms a cycle: {} -> {link}", self.chain.join(" -> "))),
            );
            return Node::default();
        }
        self.chain.push(link);
        let node = work(self);
        self.chain.pop();
        node
    }

    /// Loads another project, with its own directory and variables.
    fn include(&mut self, include: &Node, variables: &Variables) -> Node {
        let paths = |key| {
            include
                .items(key)
                .iter()
                .filter_map(Node::as_str)
                .map(PathBuf::from)
                .collect::<Vec<_>>()
        };
        let files = paths("path");
        let Some(first) = files.first() else { return Node::default() };
        let directory = include
            .str_at("project_directory")
            .map(Path::new)
            .or_else(|| first.parent())
            .unwrap_or(first);
        self.guarded(self.position(first).file.to_string(), &include.at, "include", |loader| {
            let mut variables = variables.clone();
            loader.add_variables(&mut variables, &paths("env_file"), directory, &include.at);
            let documents = files.iter().flat_map(|file| loader.parse(file, &include.at)).collect();
            let mut included = loader.merged(documents, directory, &variables);
            included.map_mut().retain(|key, _| {
                !["name", "version"].contains(&key.as_str()) && !key.starts_with("x-")
            });
            resolve::set_build_contexts(&mut included, directory);
            for service in included.each_mut("services") {
                resolve::inherit(loader, service, "environment", &variables);
            }
            included
        })
    }

    /// Returns a service of `document` with everything that it extends.
    fn extend(
        &mut self,
        name: &str,
        service: &Node,
        document: &Node,
        variables: &Variables,
    ) -> Node {
        let mut own = service.clone();
        let Some(extends) = own.map_mut().remove("extends").filter(|it| it.value != Value::Null)
        else {
            return own;
        };
        let (key, wanted) =
            (format!("services.{name}.extends"), extends.str_at("service").unwrap_or_default());
        let mut base =
            self.guarded(format!("{name} in {}", extends.at.file), &extends.at, &key, |loader| {
                let other = extends.str_at("file").map(Path::new).map(|file| {
                    let mut other = loader.parse(file, &extends.at).pop().unwrap_or_default();
                    loader.prepare(&mut other, file.parent().unwrap_or(file), variables);
                    other
                });
                let document = other.as_ref().unwrap_or(document);
                let Some((_, base)) =
                    document.entries("services").find(|(name, _)| *name == wanted)
                else {
                    loader.problems.push(
                        extends
                            .at
                            .problem(&key, format!("there is no service {wanted:?} to extend")),
                    );
                    return Node::default();
                };
                match loader.room.checked_sub(base.to_json().to_string().len() * 20) {
                    Some(room) => loader.room = room,
                    None => {
                        loader.problems.push(extends.at.problem(&key, "the project is too large"));
                        return Node::default();
                    }
                }
                loader.extend(wanted, base, document, variables)
            });
        base.at = own.at.clone();
        merge(&mut base, own, SERVICE);
        base
    }
}

fn note_unset(names: &RefCell<Vec<String>>, name: &str) -> Result<(), String> {
    names.borrow_mut().push(name.to_owned());
    Ok(())
}
