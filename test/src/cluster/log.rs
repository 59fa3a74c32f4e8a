//! The log of a node, for the output of a failed test.

use std::path::PathBuf;

use super::Node;

/// How many lines of a node's log a test shows.
const LINES: usize = 40;
/// Marks the lines that usually explain a flaky test.
const NOTABLE: [&str; 5] =
    [" WARN warren", " ERROR ", "status=Failing", "status=Unhealthy", "leadership changed"];
/// Warnings that nearly every node of a test logs.
const EXPECTED: [&str; 3] = ["short timings", "the configured pool", "the pool has no effect"];

impl Node {
    /// The last lines of its log.
    pub fn log_end(&self) -> String {
        format!("the end of its log:\n{}", self.last_lines(|_| true))
    }

    /// Prints the node's warnings, failed health checks and elections. A test that returns an error
    /// has dropped its nodes before it panics, so this can't depend on the outcome; nextest only
    /// shows it if the test fails.
    pub(super) fn print_notable_lines(&self) {
        let has = |line: &str, marks: &[&str]| marks.iter().any(|mark| line.contains(mark));
        let lines = self.last_lines(|line| has(line, &NOTABLE) && !has(line, &EXPECTED));
        if !lines.is_empty() && std::env::var_os("NEXTEST").is_some() {
            crate::say(&format!("from the log of the node at {}:\n{lines}", self.listen()));
        }
    }

    fn last_lines(&self, is_wanted: impl Fn(&&str) -> bool) -> String {
        let log = std::fs::read_to_string(self.log_file()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().filter(is_wanted).collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    pub(super) fn log_file(&self) -> PathBuf {
        self.scratch("warren.log")
    }
}
