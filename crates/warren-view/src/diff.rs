//! Line-based diff, shared with the CLI.

use serde::Serialize;
use similar::{Algorithm, ChangeTag};
use std::time::{Duration, Instant};

/// The time after which the rest of a comparison counts as replaced. The worst case is quadratic,
/// and users choose the input.
const DEADLINE: Duration = Duration::from_millis(200);
/// Up to this many lines, even the worst case is quick, so the result needn't depend on how busy
/// the machine is.
const SMALL_LINES_MAX: usize = 1_000;

/// A line of the diff.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DiffLine {
    /// ` ` in both texts, `-` in the first, `+` in the second.
    pub sign: char,
    /// The line itself.
    pub text: String,
}

/// Compares two lists of lines with Myers' algorithm.
#[must_use]
pub fn compare(old: &[String], new: &[String]) -> Vec<DiffLine> {
    let is_large = old.len() + new.len() > SMALL_LINES_MAX;
    let deadline = is_large.then(|| Instant::now() + DEADLINE);
    let operations = similar::capture_diff_slices_deadline(Algorithm::Myers, old, new, deadline);
    let changes = operations.iter().flat_map(|operation| operation.iter_changes(old, new));
    let lines = changes.map(|change| {
        let sign = match change.tag() {
            ChangeTag::Equal => ' ',
            ChangeTag::Delete => '-',
            ChangeTag::Insert => '+',
        };
        DiffLine { sign, text: change.value() }
    });
    lines.collect()
}

/// The settings that differ, each with all of its lines. In YAML, the lines of a list or a section
/// follow its key, with an indent or a dash.
#[must_use]
pub fn changed(lines: &[DiffLine]) -> Vec<DiffLine> {
    let settings = lines.chunk_by(|_, next| next.text.starts_with([' ', '-']));
    let changed = settings.filter(|lines| lines.iter().any(|line| line.sign != ' '));
    changed.flatten().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(old: &[&str], new: &[&str]) -> String {
        let lines = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        let compared = compare(&lines(old), &lines(new));
        compared.iter().map(|line| format!("{}{} ", line.sign, line.text)).collect()
    }

    #[test]
    fn common_lines_stay_together() {
        assert_eq!(text(&["a", "b", "c", "d"], &["a", "x", "c", "y", "d"]), " a -b +x  c +y  d ");
        assert_eq!(text(&["a", "a"], &["a"]), " a -a ");
        assert_eq!(text(&[], &["a"]), "+a ");
    }

    #[test]
    fn huge_diff_falls_back_to_full_replacement() {
        const LINES: usize = 20_000;
        let many = |first: &str, name: &str| {
            let lines = (0..LINES).map(|at| format!("{name}{at}"));
            [first.to_owned()].into_iter().chain(lines).collect::<Vec<_>>()
        };
        let compared = compare(&many("same", "a"), &many("same", "b"));
        let signs: String = compared.iter().map(|line| line.sign).collect();
        assert_eq!(signs.trim_start().rfind('-'), Some(LINES - 1));
        assert_eq!(compared.len(), 1 + 2 * LINES);
    }
}
