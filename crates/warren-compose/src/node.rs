//! A YAML tree in which every node knows where it was written.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use warren_core::safe_text;

/// A place in a file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    /// The file, relative to the working directory if it's inside it.
    pub file: Arc<str>,
    /// The line, from 1. 0 stands for the file as a whole.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
}

/// An error or a note.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Problem {
    /// Where it is.
    pub at: Position,
    /// The path of its key, as in `services.web.ports`. Empty for the file as a whole.
    pub key: String,
    /// What is wrong, and what to do.
    pub message: String,
}

impl Position {
    pub(crate) fn problem(&self, key: &str, message: impl fmt::Display) -> Problem {
        Problem { at: self.clone(), key: key.to_owned(), message: message.to_string() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { file, line, column } = &self.at;
        let location =
            if *line == 0 { file.to_string() } else { format!("{file}:{line}:{column}") };
        let location = safe_text::line(&location);
        let key = safe_text::line(&self.key);
        let parts = [&*location, &*key, &self.message].into_iter().filter(|part| !part.is_empty());
        f.write_str(&parts.collect::<Vec<_>>().join(": "))
    }
}

/// How a value combines with the one that it overrides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Tag {
    #[default]
    Merge,
    /// `!reset` removes it.
    Reset,
    /// `!override` replaces it.
    Override,
}

pub(crate) type Map = BTreeMap<String, Node>;

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Node {
    pub(crate) value: Value,
    /// In a map, the position of its key.
    pub(crate) at: Position,
    pub(crate) tag: Tag,
    /// Whether any of it came from a variable or an environment file, and so may be a password.
    pub(crate) is_private: bool,
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Bool(is_true)
    }
}

impl Node {
    /// A node with another value at the same place.
    pub(crate) fn with(&self, value: impl Into<Value>) -> Self {
        Self {
            value: value.into(),
            at: self.at.clone(),
            tag: Tag::Merge,
            is_private: self.is_private,
        }
    }

    /// A map at the same place.
    pub(crate) fn with_map<'k>(&self, entries: impl IntoIterator<Item = (&'k str, Value)>) -> Self {
        self.with(Value::Map(
            entries.into_iter().map(|(key, value)| (key.to_owned(), self.with(value))).collect(),
        ))
    }

    /// The value of a key, unless it's null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entry(key).filter(|node| node.value != Value::Null)
    }

    /// The value of a key, even if it's null.
    pub(crate) fn entry(&self, key: &str) -> Option<&Self> {
        let Value::Map(map) = &self.value else { return None };
        map.get(key)
    }

    /// The value at a dotted path.
    pub(crate) fn find(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, Self::get)
    }

    /// The text at a dotted path.
    pub(crate) fn str_at(&self, path: &str) -> Option<&str> {
        self.find(path)?.as_str()
    }

    pub(crate) fn int_at(&self, path: &str) -> Option<i64> {
        if let Value::Int(number) = self.find(path)?.value { Some(number) } else { None }
    }

    pub(crate) fn is_true(&self, path: &str) -> bool {
        self.find(path).is_some_and(|node| node.value == Value::Bool(true))
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// A scalar as text.
    pub(crate) fn text(&self) -> Option<String> {
        match &self.value {
            Value::Bool(value) => Some(value.to_string()),
            Value::Int(value) => Some(value.to_string()),
            Value::Float(value) => Some(value.to_string()),
            Value::Text(value) => Some(value.clone()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// The items of the list at a dotted path.
    pub(crate) fn items(&self, path: &str) -> &[Self] {
        if let Some(Value::List(items)) = self.find(path).map(|node| &node.value) {
            items
        } else {
            &[]
        }
    }

    /// The entries of the map at a dotted path.
    pub(crate) fn entries(&self, path: &str) -> impl Iterator<Item = (&String, &Self)> + use<'_> {
        let map = if let Some(Value::Map(map)) = self.find(path).map(|node| &node.value) {
            Some(map)
        } else {
            None
        };
        map.into_iter().flatten()
    }

    /// Edits the node as a map. Anything else becomes an empty one first.
    pub(crate) fn map_mut(&mut self) -> &mut Map {
        if !matches!(self.value, Value::Map(_)) {
            self.value = Value::Map(Map::new());
        }
        let Value::Map(map) = &mut self.value else { unreachable!("it was just made a map") };
        map
    }

    /// The value of a key, which gets `default` if it's absent or null.
    pub(crate) fn or_insert(&mut self, key: &str, default: impl Into<Value>) -> &mut Self {
        let default = self.with(default);
        let node = self.map_mut().entry(key.to_owned()).or_insert_with(|| default.clone());
        if node.value == Value::Null {
            node.value = default.value;
        }
        node
    }

    /// The items of a list, or the values of a map.
    pub(crate) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => {
                Vec::new()
            }
        }
    }

    /// Like [`Self::children_mut`], for the value of a key.
    pub(crate) fn each_mut(&mut self, key: &str) -> Vec<&mut Self> {
        let Value::Map(map) = &mut self.value else { return Vec::new() };
        map.get_mut(key).map(Self::children_mut).unwrap_or_default()
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(value) => (*value).into(),
            Value::Int(value) => (*value).into(),
            Value::Float(value) => (*value).into(),
            Value::Text(value) => value.as_str().into(),
            Value::List(items) => items.iter().map(Self::to_json).collect(),
            Value::Map(map) => {
                map.iter().map(|(key, node)| (key.clone(), node.to_json())).collect()
            }
        }
    }
}

/// Resolves `path` against `base` and removes `.` and `..`, without looking at the file system.
pub(crate) fn join(base: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut joined = PathBuf::new();
    for part in base.join(path).components() {
        if part == Component::ParentDir {
            joined.pop();
        } else {
            joined.push(part);
        }
    }
    joined
}

/// Appends a key to a dotted path.
pub(crate) fn child(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// The relative path from `base` to `path`, which are both absolute.
pub(crate) fn relative_to(path: &Path, base: &Path) -> String {
    let found = base
        .ancestors()
        .enumerate()
        .find_map(|(up, above)| Some((up, path.strip_prefix(above).ok()?)));
    let (up, rest) = found.unwrap_or((0, path));
    format!("{}{}", "../".repeat(up), rest.display())
}
