//! The part of a log that a page shows.

use crate::pages::log_text::{plain, shortened};
use std::collections::{BTreeMap, BTreeSet};
use warren_wire::v1;

/// Maximum lines shown.
pub(super) const LINES_SHOWN: usize = 300;

/// A line as the page shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Line {
    /// When it was written, by the clock of its node.
    pub(super) at_unix_ns: u64,
    /// The name of its task, as in `web.3`.
    pub(super) task: String,
    /// The version that the task runs.
    pub(super) version: u32,
    /// Its node's hostname.
    pub(super) node: String,
    pub(super) text: String,
}

/// What a page has read so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Log {
    /// What a line must contain, in lower case.
    search: String,
    /// The newest lines that contain it, oldest first.
    pub(super) lines: Vec<Line>,
    /// Why lines are missing: the node, the reason, and the names of the tasks.
    pub(super) problems: BTreeMap<(String, String), BTreeSet<String>>,
    /// The timestamp of the latest line read from each task.
    newest: BTreeMap<String, u64>,
    /// A snapshot of `newest` from when the last stream started. That stream repeats lines up to
    /// these timestamps.
    known: BTreeMap<String, u64>,
}

impl Log {
    /// An empty log that keeps lines containing `search`, case-insensitively.
    pub(super) fn new(search: &str) -> Self {
        Self { search: search.to_lowercase(), ..Self::default() }
    }

    /// Whether no line was read yet.
    pub(super) fn is_new(&self) -> bool {
        self.newest.is_empty()
    }

    /// Prepares to deduplicate a new stream, which may start with lines already seen.
    pub(super) fn start_stream(&mut self) {
        self.known.clone_from(&self.newest);
    }

    /// Forgets all tasks but these. Their lines cannot be read again, and those that were read
    /// stay.
    pub(super) fn retain_tasks(&mut self, tasks: &BTreeSet<&str>) {
        self.newest.retain(|id, _| tasks.contains(id.as_str()));
    }

    /// Adds a line, or the reason why a task has none.
    pub(super) fn add(&mut self, response: v1::LogsResponse) {
        let v1::LogsResponse { task_id, task, version, node, at_unix_ns, .. } = response;
        if !response.problem.is_empty() {
            self.problems.entry((node, response.problem)).or_default().insert(task);
            return;
        }

        if self.known.get(&task_id).is_some_and(|known| at_unix_ns <= *known) {
            return;
        }
        let newest = self.newest.entry(task_id).or_default();
        *newest = at_unix_ns.max(*newest);

        let text = plain(&response.line);
        if self.search.is_empty() || text.to_lowercase().contains(&self.search) {
            let text = shortened(text);
            self.lines.push(Line { at_unix_ns, task, version, node, text });
        }
        if self.lines.len() > 2 * LINES_SHOWN {
            self.sort();
        }
    }

    /// Sorts the lines from all nodes by timestamp and drops the oldest.
    pub(super) fn sort(&mut self) {
        self.lines.sort_by_key(|line| line.at_unix_ns);
        self.lines.drain(..self.lines.len().saturating_sub(LINES_SHOWN));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A line of the task with this ID.
    pub(crate) fn line(id: &str, at_unix_ns: u64, text: &str) -> v1::LogsResponse {
        v1::LogsResponse {
            task_id: id.to_owned(),
            task: "web.1".to_owned(),
            node: "worker-1".to_owned(),
            version: 2,
            at_unix_ns,
            line: text.as_bytes().to_vec(),
            ..Default::default()
        }
    }

    fn texts(log: &Log) -> Vec<&str> {
        log.lines.iter().map(|line| line.text.as_str()).collect()
    }

    #[test]
    fn lines_of_several_nodes_are_ordered_and_none_appears_twice() {
        let mut log = Log::new("");
        // The parts of a long line have the same time.
        let (first, last) = (line("t1", 1, "a"), line("t1", 4, "d"));
        let written = [first, last, line("t1", 4, "e"), line("t2", 3, "c")];
        written.iter().cloned().for_each(|line| log.add(line));
        log.start_stream();
        written.into_iter().for_each(|line| log.add(line));
        log.add(line("t3", 2, "b"));
        log.sort();
        assert_eq!(texts(&log), ["a", "b", "c", "d", "e"]);
        log.retain_tasks(&BTreeSet::from(["t2", "t4"]));
        assert_eq!(log.newest.into_keys().collect::<Vec<_>>(), ["t2"]);
    }

    #[test]
    fn a_search_keeps_the_newest_matches_however_many_lines_come() {
        let mut log = Log::new("DISK");
        for at in 0..10_000 {
            log.add(line("t1", at, if at % 10 == 0 { "Disk full" } else { "fine" }));
        }
        log.sort();
        assert_eq!((log.lines.len(), log.lines[0].at_unix_ns), (LINES_SHOWN, 7_000));
    }

    #[test]
    fn a_silent_node_is_named_once_with_its_tasks() {
        let mut log = Log::new("");
        for task in ["web.1", "web.2", "web.1"] {
            let problem = "the node did not respond within 2s".to_owned();
            log.add(v1::LogsResponse { task: task.to_owned(), problem, ..line("t1", 0, "") });
        }
        let (of, tasks) = log.problems.first_key_value().unwrap();
        assert_eq!((of.0.as_str(), tasks.len(), log.problems.len()), ("worker-1", 2, 1));
    }
}
