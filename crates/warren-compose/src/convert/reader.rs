//! Reads the keys of one service as core's types. A value that doesn't parse is reported at its
//! line and then treated as absent, so that one run finds all of a file's problems.

use super::Converter;
use crate::node::{Node, child};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

/// One service that's being converted. Every `key` below is a dotted path within it, such as
/// `deploy.replicas`.
pub(super) struct ServiceReader<'r, 'a> {
    pub(super) converter: &'r mut Converter<'a>,
    /// Its name in the compose file.
    pub(super) name: &'a str,
    pub(super) node: &'a Node,
}

impl<'a> ServiceReader<'_, 'a> {
    /// The top level of the project.
    pub(super) fn root(&self) -> &'a Node {
        &self.converter.project.root
    }

    /// The path of a key in the project. An empty key stands for the service itself.
    pub(super) fn path(&self, key: &str) -> String {
        let service = child("services", self.name);
        if key.is_empty() { service } else { child(&service, key) }
    }

    /// Reports something that works, but not as under Compose.
    pub(super) fn note(&mut self, at: &Node, key: &str, message: impl Display) {
        let path = self.path(key);
        self.converter.note(at, &path, message);
    }

    /// Reports something that Warren doesn't support. `--ignore` turns this into a note.
    pub(super) fn refuse(&mut self, at: &Node, key: &str, message: impl Display) {
        let path = self.path(key);
        self.converter.refuse(at, &path, message);
    }

    /// Reports a mistake, which can't be ignored.
    pub(super) fn invalid(&mut self, at: &Node, key: &str, message: impl Display) {
        let problem = at.at.problem(&self.path(key), message);
        self.converter.errors.push(problem);
    }

    /// Parses text that was derived from the node `at`.
    pub(super) fn parse<T: FromStr<Err: Display>>(
        &mut self,
        at: &Node,
        key: &str,
        text: &str,
    ) -> Option<T> {
        match text.parse() {
            Ok(value) => Some(value),
            Err(error) => {
                self.invalid(at, key, error);
                None
            }
        }
    }

    /// Like [`Self::parse`] for an integer, whose own errors don't quote the text.
    pub(super) fn parse_number<T: FromStr>(
        &mut self,
        at: &Node,
        key: &str,
        text: &str,
    ) -> Option<T> {
        let number = text.parse().ok();
        if number.is_none() {
            self.invalid(at, key, format!("{text:.80?} is out of range, or not a whole number"));
        }
        number
    }

    /// A single value. An empty string counts as absent, as it does in Docker.
    pub(super) fn value<T: FromStr<Err: Display>>(&mut self, key: &str) -> Option<T> {
        let node = self.node.find(key)?;
        let text = node.text().filter(|text| !text.is_empty())?;
        self.parse(node, key, &text)
    }

    /// A list of values, without empty strings.
    pub(super) fn list<T: FromStr<Err: Display>>(&mut self, key: &str) -> Vec<T> {
        let mut values = Vec::new();
        for item in self.node.items(key) {
            if let Some(text) = item.text().filter(|text| !text.is_empty())
                && let Some(value) = self.parse(item, key, &text)
            {
                values.push(value);
            }
        }
        values
    }

    /// A map of strings, in which a key without a value has an empty one.
    pub(super) fn map<K: FromStr<Err: Display> + Ord>(&mut self, key: &str) -> BTreeMap<K, String> {
        let mut map = BTreeMap::new();
        for (name, node) in self.node.entries(key) {
            if let Some(name) = self.parse(node, key, name) {
                map.insert(name, node.text().unwrap_or_default());
            }
        }
        map
    }

    /// The words of a command, including empty ones.
    pub(super) fn words(&mut self, items: &[Node], key: &str) -> Vec<String> {
        let mut words = Vec::new();
        for item in items {
            match item.text() {
                Some(word) => words.push(word),
                None => self.invalid(
                    item,
                    key,
                    "has a word without a value: write \"\" for an empty one",
                ),
            }
        }
        words
    }

    /// A number from 0.
    pub(super) fn count(&mut self, key: &str) -> Option<u32> {
        let node = self.node.find(key)?;
        self.parse_number(node, key, &node.text()?)
    }

    /// A resource limit. Zero and -1 mean that there is none.
    pub(super) fn limit<T: FromStr<Err: Display>>(&mut self, key: &str) -> Option<T> {
        let text = self.node.find(key)?.text()?;
        if text == "0" || text.starts_with('-') { None } else { self.value(key) }
    }

    pub(super) fn duration(&self, key: &str) -> Option<Duration> {
        let milliseconds = u64::try_from(self.node.int_at(key)?).ok()?;
        Some(Duration::from_millis(milliseconds))
    }
}

/// Appends an item unless the list has it. Files often repeat an entry, such as a port for IPv4 and
/// for IPv6.
pub(super) fn push_unique<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
