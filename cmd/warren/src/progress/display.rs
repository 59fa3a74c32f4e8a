//! Shows progress lines on a terminal or in a log.

use crate::output;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use warren_core::safe_text;

/// The progress on standard error. On a terminal it is redrawn in place. Elsewhere each change is a
/// new line, but a line in which only numbers change is repeated at most every [`REPEAT_INTERVAL`].
pub struct ProgressLines {
    bar: Option<ProgressBar>,
    /// Without a terminal: the current lines as they were last printed, by their patterns.
    last: BTreeMap<String, PrintedLine>,
}

struct PrintedLine {
    text: String,
    at: Instant,
}

impl ProgressLines {
    /// An empty display.
    pub fn new() -> Self {
        let bar = output::live().then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            let template = if output::colours() { "{spinner:.green} {msg}" } else { "{msg}" };
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(120));
            output::say_above(&bar);
            bar
        });
        Self { bar, last: BTreeMap::new() }
    }

    /// Shows `lines` instead of the previous ones.
    pub fn show(&mut self, lines: Vec<String>) {
        if let Some(bar) = &self.bar {
            let lines: Vec<_> =
                lines.iter().map(|line| truncate_line(&safe_text::line(line))).collect();
            bar.set_message(lines.join("\n  "));
            return;
        }

        let mut previous = std::mem::take(&mut self.last);
        for line in lines {
            // An earlier line of this call may have the same pattern.
            let pattern = output::pattern(&line);
            let printed = match previous.remove(&pattern).or_else(|| self.last.remove(&pattern)) {
                Some(old) if old.text == line || old.at.elapsed() < REPEAT_INTERVAL => old,
                Some(_) | None => {
                    output::say(&line);
                    PrintedLine { text: line, at: Instant::now() }
                }
            };
            self.last.insert(pattern, printed);
        }
    }

    /// Clears the lines that are redrawn.
    pub fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// How often a log repeats a count that keeps changing.
const REPEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Cuts a line to the terminal's width, less the spinner's. Wrapped lines couldn't be redrawn after
/// a resize.
fn truncate_line(line: &str) -> String {
    let columns = terminal_size::terminal_size_of(std::io::stderr()).map(|(width, _)| width.0);
    let width = usize::from(columns.unwrap_or(80)).saturating_sub(4);
    match line.char_indices().nth(width) {
        Some((end, _)) => format!("{}…", line[..end].trim_end()),
        None => line.to_owned(),
    }
}
