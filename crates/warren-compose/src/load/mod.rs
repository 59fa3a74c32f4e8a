//! Finds a project's files, and merges them with those that they extend and include.

mod resolve;

use crate::keys::{PROJECT, SERVICE};
use crate::long_form::Reader;
use crate::merge::{merge, remove_resets};
use crate::node::{Map, Node, Position, Problem, Value, child, join};
use crate::yaml;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use warren_manifest::env_file;

/// The default files, in the order in which Compose looks for them.
const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The files that override a default file beside them. Only the first that exists is used.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// The memory that a project's files may take once aliases, variables and `extends` are expanded.
const BYTES_MAX: usize = 64 << 20;
/// The maximum length of a chain of `extends` or `include`.
const CHAIN_MAX: usize = 32;
/// What a file costs on top of its content. Without it, a few empty files could include each other
/// a billion times.
const FILE_OVERHEAD_BYTES: usize = 4096;
/// A rough estimate of the memory that a node takes for each byte of its JSON.
const BYTES_PER_JSON_BYTE: usize = 20;

const TOO_LARGE: &str = "the project is too large";

pub(crate) type Variables = BTreeMap<String, String>;

/// What to load. The fields are the flags of `docker compose`.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The absolute working directory.
    pub directory: PathBuf,
    /// The files to merge. By default `COMPOSE_FILE`, or the nearest `compose.yaml` with its
    /// override file.
    pub files: Vec<PathBuf>,
    /// The files with variables. By default, `.env` next to the first file.
    pub env_files: Vec<PathBuf>,
    /// The enabled profiles, or `*` for all. By default `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// The project's name. By default `COMPOSE_PROJECT_NAME`, the files' `name`, or that of their
    /// directory.
    pub name: Option<String>,
    /// The caller's variables. They win over those in files.
    pub environment: BTreeMap<String, String>,
    /// Whether a variable without a value or a default is empty, as in Compose. Otherwise it's an
    /// error, so that a forgotten `.env` can't deploy empty passwords.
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

    /// The project in the shape of `docker compose config`, with sizes in bytes and durations in
    /// milliseconds.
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
        budget: BYTES_MAX,
        files: Vec::new(),
        problems: Vec::new(),
        chain: Vec::new(),
    };
    let project = loader.project();

    let mut problems = loader.problems;
    problems.sort();
    problems.dedup();
    match project {
        Some(project) if problems.is_empty() => Ok(project),
        Some(_) | None => Err(problems),
    }
}

pub(crate) struct Loader<'a> {
    options: &'a Options,
    read: &'a dyn Fn(&Path) -> io::Result<String>,
    /// How much of [`BYTES_MAX`] is left.
    budget: usize,
    files: Vec<PathBuf>,
    pub(crate) problems: Vec<Problem>,
    /// The files that are being included, and the services that are being extended.
    chain: Vec<String>,
}

impl Options {
    /// The files that replace `.env`: those of `--env-file`, or else of `COMPOSE_ENV_FILES`.
    fn chosen_env_files(&self) -> Vec<PathBuf> {
        match self.environment.get("COMPOSE_ENV_FILES") {
            Some(list) if self.env_files.is_empty() => {
                list.split(',').filter(|file| !file.is_empty()).map(PathBuf::from).collect()
            }
            Some(_) | None => self.env_files.clone(),
        }
    }

    fn disables_env_file(&self) -> bool {
        let value = self.environment.get("COMPOSE_DISABLE_ENV_FILE");
        value.is_some_and(|value| ["1", "t", "true"].contains(&&*value.to_ascii_lowercase()))
    }
}

impl Loader<'_> {
    fn project(&mut self) -> Option<Project> {
        let options = self.options;
        let no_position = Position::default();
        let absolute = |paths: &[PathBuf]| {
            paths.iter().map(|path| join(&options.directory, path)).collect::<Vec<_>>()
        };
        let mut files = absolute(&options.files);
        let env_files = absolute(&options.chosen_env_files());
        let mut variables = options.environment.clone();

        // Read `.env` before looking for the files, because it may set `COMPOSE_FILE`.
        let env_directory =
            files.first().and_then(|file| file.parent()).unwrap_or(&options.directory).to_owned();
        self.add_variables(&mut variables, &env_files, &env_directory, &no_position);
        if files.is_empty() {
            files = self.default_files(&variables)?;
        }
        let directory = files.first()?.parent()?.to_owned();
        if env_files.is_empty() && directory != env_directory {
            self.add_variables(&mut variables, &[], &directory, &no_position);
        }

        let documents = self.parse_all(&files, &no_position);
        let name = self.name(&documents, &directory, &variables)?;
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());

        let mut root = self.merged(documents, &directory, &variables);
        remove_resets(&mut root);
        resolve::set_build_contexts(&mut root, &directory);
        root.or_insert("name", "").value = name.as_str().into();

        let env_profiles: Vec<_> = variables
            .get("COMPOSE_PROFILES")
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(|profile| profile.trim().to_owned())
            .collect();
        let profiles = if options.profiles.is_empty() { &env_profiles } else { &options.profiles };
        let external_volumes = resolve::external_volumes(&root);

        // Don't resolve if a file is missing or broken (a problem without a key), because every
        // reference into it would be reported too.
        let are_files_intact = self.problems.iter().all(|problem| !problem.key.is_empty());
        if are_files_intact {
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

        let find = |directory: &Path, names: [&str; 4]| {
            let mut candidates = names.into_iter().map(|name| directory.join(name));
            candidates.find(|file| (self.read)(file).is_ok())
        };
        let Some(file) = here.ancestors().find_map(|directory| find(directory, NAMES)) else {
            let message = format!(
                "there is no compose.yaml in {} or above it: name a file with -f",
                here.display()
            );
            self.problems.push(Position::default().problem("", message));
            return None;
        };

        match find(file.parent()?, OVERRIDE_NAMES) {
            Some(override_file) => Some(vec![file, override_file]),
            None => Some(vec![file]),
        }
    }

    /// The project's normalized name. See [`Options::name`] for where it comes from.
    fn name(
        &mut self,
        documents: &[Node],
        directory: &Path,
        variables: &Variables,
    ) -> Option<String> {
        let name_node = documents.iter().rev().find_map(|document| document.get("name"));
        let mut name_node = name_node.cloned().unwrap_or_default();

        let name_override =
            self.options.name.as_ref().or_else(|| variables.get("COMPOSE_PROJECT_NAME"));
        let mut name = name_override.cloned().unwrap_or_default();
        if name.is_empty() {
            self.interpolate(&mut name_node, "name", variables);
            name = name_node.text().unwrap_or_default();
        }
        if name.is_empty() {
            name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        }

        let is_invalid = |c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c);
        let name = name.to_lowercase().replace(is_invalid, "");
        let name = name.trim_start_matches(['_', '-']);
        if !name.is_empty() {
            return Some(name.to_owned());
        }

        if self.problems.is_empty() {
            let message = "the project needs a name with a letter or a digit";
            self.problems.push(name_node.at.problem("name", message));
        }
        None
    }

    fn position(&self, file: &Path) -> Position {
        let shown = file.strip_prefix(&self.options.directory).unwrap_or(file);
        Position { file: shown.to_string_lossy().into(), line: 0, column: 0 }
    }

    /// Charges for a copy of a value. It's a problem if that exceeds the project's size limit.
    pub(crate) fn spend(&mut self, bytes: usize, at: &Position) -> bool {
        let fits = self.try_spend(bytes);
        if !fits {
            self.problems.push(at.problem("", TOO_LARGE));
            self.budget = 0;
        }
        fits
    }

    /// Subtracts `bytes` from the budget. If they exceed it, returns `false` and changes nothing.
    fn try_spend(&mut self, bytes: usize) -> bool {
        let Some(left) = self.budget.checked_sub(bytes) else { return false };
        self.budget = left;
        true
    }

    /// Reads a file that is named at `origin`. It's a problem if that fails, unless it's optional
    /// and doesn't exist.
    pub(crate) fn read_file(
        &mut self,
        file: &Path,
        is_required: bool,
        origin: &Position,
    ) -> Option<String> {
        match self.try_read_file(file) {
            Ok(text) => Some(text),
            Err(error) => {
                let is_absent =
                    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory);
                if is_required || !is_absent {
                    let message = format!("can't read {}: {error}", self.position(file).file);
                    self.problems.push(origin.problem("", message));
                }
                None
            }
        }
    }

    fn try_read_file(&mut self, file: &Path) -> io::Result<String> {
        let text = (self.read)(file)?;
        if !self.try_spend(text.len() + FILE_OVERHEAD_BYTES) {
            return Err(io::Error::other(TOO_LARGE));
        }

        if !self.files.iter().any(|known| known == file) {
            self.files.push(file.to_owned());
        }
        Ok(text)
    }

    /// Parses an environment file, in which `known` variables win over its own.
    pub(crate) fn env_file(
        &mut self,
        file: &Path,
        text: &str,
        known: &dyn Fn(&str) -> Option<String>,
    ) -> Variables {
        let at = self.position(file);
        let unset = RefCell::new(Vec::new());
        let parsed = env_file::parse_with(text, known, &|name| note_unset(&unset, name));
        self.report_unset(&at, "", unset.into_inner());

        match parsed {
            Ok(variables) => variables.into_iter().collect(),
            Err(why) => {
                self.problems.push(at.problem("", why));
                Variables::new()
            }
        }
    }

    /// Adds the variables in `files`, or else in the directory's `.env`. Existing ones stay, and a
    /// later file wins.
    fn add_variables(
        &mut self,
        variables: &mut Variables,
        files: &[PathBuf],
        directory: &Path,
        origin: &Position,
    ) {
        let is_required = !files.is_empty();
        if !is_required && self.options.disables_env_file() {
            return;
        }
        let files = if is_required { files.to_vec() } else { vec![directory.join(".env")] };

        let mut found = Variables::new();
        for file in files {
            let Some(text) = self.read_file(&file, is_required, origin) else { continue };
            let more = self.env_file(&file, &text, &|name| {
                variables.get(name).or_else(|| found.get(name)).cloned()
            });
            found.extend(more);
        }

        found.append(variables);
        *variables = found;
    }

    fn report_unset(&mut self, at: &Position, key: &str, names: Vec<String>) {
        if self.options.allow_unset {
            return;
        }
        for name in names {
            let message = format!(
                "${name} is not set: set it in .env, where `{name}=` means empty, or write $$ for a dollar"
            );
            self.problems.push(at.problem(key, message));
        }
    }

    fn parse_all(&mut self, files: &[PathBuf], origin: &Position) -> Vec<Node> {
        let mut documents = Vec::new();
        for file in files {
            documents.extend(self.parse(file, origin));
        }
        documents
    }

    fn parse(&mut self, file: &Path, origin: &Position) -> Vec<Node> {
        let Some(text) = self.read_file(file, true, origin) else { return Vec::new() };
        let position = self.position(file);
        match yaml::parse(&position.file, &text, &mut self.budget) {
            Ok(documents) => documents,
            Err(problem) => {
                self.problems.push(problem);
                Vec::new()
            }
        }
    }

    /// Replaces the variables in every string below `node`.
    fn interpolate(&mut self, node: &mut Node, path: &str, variables: &Variables) {
        match &mut node.value {
            Value::Map(map) => {
                for (key, value) in map {
                    self.interpolate(value, &child(path, key), variables);
                }
            }
            Value::List(items) => {
                for item in items {
                    self.interpolate(item, path, variables);
                }
            }
            Value::Text(_) => self.interpolate_text(node, path, variables),
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => {}
        }
    }

    /// A string that can't be interpolated is reported, and becomes null.
    fn interpolate_text(&mut self, node: &mut Node, path: &str, variables: &Variables) {
        let Some(text) = node.as_str().filter(|text| text.contains('$')) else { return };

        let unset = RefCell::new(Vec::new());
        let uses_variable = Cell::new(false);
        let lookup = |name: &str| {
            let value = variables.get(name)?;
            uses_variable.set(true);
            Some(value.clone())
        };
        let mut result = env_file::interpolate(text, &lookup, &|name| note_unset(&unset, name));
        if let Ok(text) = &result
            && !self.try_spend(text.len())
        {
            result = Err(TOO_LARGE.to_owned());
        }

        let unset = unset.into_inner();
        let is_complete = unset.is_empty() || self.options.allow_unset;
        self.report_unset(&node.at, path, unset);

        node.is_private = uses_variable.get();
        node.value = match result {
            Ok(text) if is_complete => Value::Text(text),
            // Drop the text, so that a missing variable isn't reported again as, say, an invalid
            // port.
            Ok(_) => Value::Null,
            Err(why) => {
                self.problems.push(node.at.problem(path, why));
                Value::Null
            }
        };
    }

    /// Interpolates a document, and brings it into long form.
    fn prepare(&mut self, document: &mut Node, directory: &Path, variables: &Variables) {
        self.interpolate(document, "", variables);
        let home = self.options.environment.get("HOME").map(String::as_str);
        Reader { directory, home, problems: &mut self.problems }.read(document, PROJECT, "");
    }

    /// Merges documents in order, each on top of what it includes.
    fn merged(&mut self, documents: Vec<Node>, directory: &Path, variables: &Variables) -> Node {
        let mut root = Node::default();
        for mut document in documents {
            self.prepare(&mut document, directory, variables);

            let includes = document.items("include").to_vec();
            document.map_mut().remove("include");
            let mut with_includes = Node::default();
            for include in &includes {
                let included = self.include(include, variables);
                merge(&mut with_includes, included, PROJECT);
            }

            // Resolve `extends` against the included services too.
            let mut siblings = with_includes.clone();
            merge(&mut siblings, document.clone(), PROJECT);
            let mut extended_services = Map::new();
            for (name, service) in document.entries("services") {
                if service.get("extends").is_some() {
                    extended_services
                        .insert(name.clone(), self.extend(name, service, &siblings, variables));
                }
            }
            if !extended_services.is_empty() {
                document.or_insert("services", Value::Null).map_mut().extend(extended_services);
            }

            merge(&mut with_includes, document, PROJECT);
            merge(&mut root, with_includes, PROJECT);
        }
        root
    }

    /// Runs `work` unless `link` is already on the way here, which would be a cycle, or the way is
    /// too long.
    fn with_cycle_check(
        &mut self,
        link: String,
        at: &Position,
        key: &str,
        work: impl FnOnce(&mut Self) -> Node,
    ) -> Node {
        if self.chain.contains(&link) {
            self.problems.push(
                at.problem(key, format!("forms a cycle: {} -> {link}", self.chain.join(" -> "))),
            );
            return Node::default();
        }
        if self.chain.len() == CHAIN_MAX {
            let why = format!("is nested more than {CHAIN_MAX} deep: shorten the chain");
            self.problems.push(at.problem(key, why));
            return Node::default();
        }

        self.chain.push(link);
        let node = work(self);
        self.chain.pop();
        node
    }

    /// Loads another project, with its own directory and variables.
    fn include(&mut self, include: &Node, variables: &Variables) -> Node {
        let paths = |key: &str| -> Vec<PathBuf> {
            include.items(key).iter().filter_map(Node::as_str).map(PathBuf::from).collect()
        };
        let files = paths("path");
        let Some(first) = files.first() else { return Node::default() };
        let directory = match include.str_at("project_directory") {
            Some(directory) => Path::new(directory),
            None => first.parent().unwrap_or(first),
        };

        let link = self.position(first).file.to_string();
        self.with_cycle_check(link, &include.at, "include", |loader| {
            let mut variables = variables.clone();
            loader.add_variables(&mut variables, &paths("env_file"), directory, &include.at);
            let documents = loader.parse_all(&files, &include.at);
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
        let extends = own.map_mut().remove("extends").unwrap_or_default();
        if extends.value == Value::Null {
            return own;
        }

        let key = format!("services.{name}.extends");
        let link = format!("{name} in {}", extends.at.file);
        let mut base = self.with_cycle_check(link, &extends.at, &key, |loader| {
            loader.base_service(&extends, &key, document, variables)
        });

        base.at = own.at.clone();
        merge(&mut base, own, SERVICE);
        base
    }

    /// The service that `extends` names, with everything that it extends in turn. Problems are
    /// reported at `key`.
    fn base_service(
        &mut self,
        extends: &Node,
        key: &str,
        document: &Node,
        variables: &Variables,
    ) -> Node {
        let mut other_document = None;
        if let Some(file) = extends.str_at("file").map(Path::new) {
            let mut other = self.parse(file, &extends.at).pop().unwrap_or_default();
            self.prepare(&mut other, file.parent().unwrap_or(file), variables);
            other_document = Some(other);
        }
        let document = other_document.as_ref().unwrap_or(document);

        let base_name = extends.str_at("service").unwrap_or_default();
        let Some(base) = document.get("services").and_then(|services| services.entry(base_name))
        else {
            let message = format!("there is no service {base_name:?} to extend");
            self.problems.push(extends.at.problem(key, message));
            return Node::default();
        };

        let estimated_bytes = base.to_json().to_string().len() * BYTES_PER_JSON_BYTE;
        if !self.try_spend(estimated_bytes) {
            self.problems.push(extends.at.problem(key, TOO_LARGE));
            return Node::default();
        }
        self.extend(base_name, base, document, variables)
    }
}

fn note_unset(names: &RefCell<Vec<String>>, name: &str) -> Result<(), String> {
    names.borrow_mut().push(name.to_owned());
    Ok(())
}
