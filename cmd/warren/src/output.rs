//! The output of commands. Data goes to standard output as a table, JSON or YAML. Messages go to
//! standard error. Invisible characters are escaped, because texts may come from other people and
//! machines.

use crate::error::{Error, Result};
use clap::{Args, ValueEnum};
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::Interest;
use tokio::net::unix::pipe;
use warren_core::safe_text;
pub use warren_view::format::{duration, size, usage};

static IS_VERBOSE: AtomicBool = AtomicBool::new(false);

/// Records `--verbose` for the rest of the process.
pub fn set_verbose(is_verbose: bool) {
    IS_VERBOSE.store(is_verbose, Ordering::Relaxed);
}

/// Whether the user wants to see internals.
pub fn is_verbose() -> bool {
    IS_VERBOSE.load(Ordering::Relaxed)
}

/// `text` with `--verbose`, and otherwise an empty string, which [`pairs`] leaves out.
pub fn detail(text: String) -> String {
    if is_verbose() { text } else { String::new() }
}

/// A text without its digits. Two lines of progress with the same pattern only differ in a count or
/// a countdown.
pub fn pattern(text: &str) -> String {
    text.replace(|letter: char| letter.is_ascii_digit(), "")
}

/// The format in which data is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// Machine-readable API messages.
    Json,
    /// The messages of the API as YAML.
    Yaml,
}

/// The output flag of every command that reads.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct OutputArgs {
    /// Output format
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT")]
    pub output: Format,
}

/// Writes `text` unchanged to standard output.
///
/// # Errors
/// Standard output cannot be written. If its reader has seen enough, as in
/// `warren service ls | head -1`, the error has exit code 0, so commands whose exit code matters
/// must use [`ignore_broken_pipe`].
pub fn raw(text: impl AsRef<[u8]>) -> Result {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_ref()).and_then(|()| out.flush()).map_err(write_error)
}

/// Waits for the next item to print, unless the reader of standard output goes away first.
/// Otherwise `warren service logs -f | grep -q ready` would hang until the service logs another
/// line.
///
/// # Errors
/// As [`raw`] after its reader has seen enough.
pub async fn while_read<T>(next: impl Future<Output = T>) -> Result<T> {
    // Regular files can't be polled, and have no reader to lose.
    let closed = async {
        let stdout = std::io::stdout().as_fd().try_clone_to_owned()?;
        // The checked constructor would make standard output non-blocking.
        pipe::Sender::from_owned_fd_unchecked(stdout)?.ready(Interest::ERROR).await
    };
    tokio::select! {
        biased;
        next = next => Ok(next),
        Ok(_) = closed => Err(Error::code(0)),
    }
}

fn write_error(error: std::io::Error) -> Error {
    if error.kind() == std::io::ErrorKind::BrokenPipe { Error::code(0) } else { error.into() }
}

/// Makes untrusted lines safe for terminals and CI logs. Besides escaping invisible characters,
/// this breaks up the workflow commands of GitHub Actions (`::name::`, `##[name]`) and Azure
/// Pipelines (`##vso[name]`), with which a task could set outputs in the job that deploys it.
pub fn inert(text: &str) -> String {
    let text = safe_text::lines(text).replace("##[", "## [").replace("##vso[", "## vso[");

    let mut escaped = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let is_command =
            line.trim_start().strip_prefix("::").is_some_and(|rest| rest.contains("::"));
        if is_command {
            escaped += &line.replacen("::", ": :", 1);
        } else {
            escaped += line;
        }
    }
    escaped
}

/// Like [`inert`], without changing what the JSON means.
fn inert_json(json: &str) -> String {
    safe_text::json(json).replace("##", "#\\u0023")
}

/// Writes human-readable text to standard output.
///
/// # Errors
/// Standard output cannot be written.
pub fn page(text: &str) -> Result {
    raw(inert(text))
}

/// Writes one line of data to standard output.
///
/// # Errors
/// Standard output cannot be written.
pub fn line(text: impl std::fmt::Display) -> Result {
    page(&format!("{text}\n"))
}

/// Ignores a broken pipe on standard output. Commands use this if they have more to do than to
/// print, or if their exit code matters.
///
/// # Errors
/// Standard output cannot be written for another reason.
pub fn ignore_broken_pipe(written: Result) -> Result {
    match written {
        Err(error) if error.exit == 0 => Ok(()),
        result => result,
    }
}

/// Prints a message to standard error. Errors are ignored, because nobody is reading then.
pub fn say(text: impl std::fmt::Display) {
    let write = || drop(writeln!(std::io::stderr().lock(), "{}", inert(&text.to_string())));
    let live = LIVE.lock().ok().and_then(|bar| bar.as_ref()?.upgrade());
    match live {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

/// The progress display that is being redrawn on standard error.
static LIVE: std::sync::Mutex<Option<indicatif::WeakProgressBar>> = std::sync::Mutex::new(None);

/// Makes [`say`] print above `bar` for as long as that exists.
pub fn say_above(bar: &indicatif::ProgressBar) {
    if let Ok(mut live) = LIVE.lock() {
        *live = Some(bar.downgrade());
    }
}

/// Prints `data` as JSON or YAML, or as the text that `table` returns.
///
/// # Errors
/// Standard output cannot be written.
pub fn print<T: Serialize>(format: Format, data: &T, table: impl FnOnce(&T) -> String) -> Result {
    match format {
        Format::Table => page(&table(data)),
        Format::Json => line(json(data)?),
        Format::Yaml => raw(yaml(data)?),
    }
}

/// `data` as indented JSON.
///
/// # Errors
/// The value cannot be written as JSON.
pub fn json<T: Serialize>(data: &T) -> Result<String> {
    let json = serde_json::to_string_pretty(data);
    Ok(inert_json(&json.map_err(|e| Error::from(anyhow::Error::new(e)))?))
}

/// `data` as JSON in one line.
///
/// # Errors
/// The value cannot be written as JSON.
pub fn json_line<T: Serialize>(data: &T) -> Result<String> {
    let json = serde_json::to_string(data);
    Ok(inert_json(&json.map_err(|e| Error::from(anyhow::Error::new(e)))?))
}

/// `data` as YAML, with a newline at the end. If a text has invisible characters, the result is
/// JSON, which is also valid YAML and can escape them.
///
/// # Errors
/// The value cannot be written as YAML.
pub fn yaml<T: Serialize>(data: &T) -> Result<String> {
    let text = serde_saphyr::to_string(data).map_err(|e| Error::from(anyhow::Error::new(e)))?;
    if inert(&text) != text {
        return Ok(json(data)? + "\n");
    }
    Ok(if text.ends_with('\n') { text } else { text + "\n" })
}

/// Formats a table with `header`, its rows, and a newline at the end.
pub fn table<R: IntoIterator<Item = Vec<String>>>(header: &[&str], rows: R) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| (*name).to_owned()));
    for row in rows {
        table.add_row(row.iter().map(|cell| safe_text::line(cell).into_owned()));
    }
    trimmed(&table.to_string())
}

/// Like [`table`], but the columns named in `details` only appear with `--verbose`.
pub fn brief_table<R>(header: &[&str], details: &[&str], rows: R) -> String
where
    R: IntoIterator<Item = Vec<String>>,
{
    let is_shown = |name: &&str| is_verbose() || !details.contains(name);
    let rows = rows.into_iter().map(|row| {
        row.into_iter()
            .zip(header)
            .filter(|(_, name)| is_shown(name))
            .map(|(cell, _)| cell)
            .collect()
    });
    table(&header.iter().copied().filter(is_shown).collect::<Vec<_>>(), rows)
}

/// Formats pairs of a name and a value, one per line. Pairs with an empty value are left out.
pub fn pairs(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 1;
    let shown = pairs.iter().filter(|(_, value)| !value.is_empty());
    let line = |(name, value): &(&str, String)| {
        format!("{:<width$} {}\n", format!("{name}:"), safe_text::line(value))
    };
    shown.map(line).collect()
}

fn trimmed(text: &str) -> String {
    text.lines()
        .map(|line| format!("{}\n", line.strip_prefix(' ').unwrap_or(line).trim_end()))
        .collect()
}

/// Whether standard error is a terminal on which lines can be redrawn.
pub fn live() -> bool {
    std::io::stderr().is_terminal() && can_redraw()
}

/// Whether there is a terminal that supports a full-screen UI.
pub fn has_screen() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && can_redraw()
}

fn can_redraw() -> bool {
    std::env::var_os("TERM").is_some_and(|term| term != "dumb")
}

/// Whether the output on standard error may have colours.
pub fn colours() -> bool {
    wants_colours() && live()
}

/// Whether the user allows colours.
pub fn wants_colours() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Formats milliseconds since the Unix epoch as `2026-01-31T12:00:00Z`. The text is empty for 0.
pub fn moment(unix_ms: u64) -> String {
    i64::try_from(unix_ms)
        .ok()
        .filter(|ms| *ms != 0)
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .map(|at| at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_have_a_header_and_no_padding_at_their_edges() {
        let text = table(&["NAME", "STATE"], [vec!["web".into(), "ready".into()]]);
        assert_eq!(text, "NAME  STATE\nweb   ready\n");
    }

    #[test]
    fn untrusted_text_cannot_move_the_cursor_or_forge_lines() {
        let evil = "ok\n9  root  \u{1b}[2J\u{202e}";
        let shown = table(&["DETAIL"], [vec![evil.into()]]);
        assert_eq!(shown, "DETAIL\nok\\n9  root  \\u{1b}[2J\\u{202e}\n");
        assert_eq!(pairs(&[("why", "a\nb".into())]), "why: a\\nb\n");
        let data = serde_json::json!({ "why": "\u{9b}2J\u{e0041}" });
        for text in [json(&data).unwrap(), json_line(&data).unwrap()] {
            assert!(text.contains(r"\u009b2J\udb40\udc41"), "{text}");
            assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), data);
        }
    }

    #[test]
    fn broken_pipe_is_ignored_but_other_errors_are_not() {
        let failed = |kind: std::io::ErrorKind| Err(write_error(kind.into()));
        assert!(ignore_broken_pipe(failed(std::io::ErrorKind::BrokenPipe)).is_ok());
        assert!(ignore_broken_pipe(failed(std::io::ErrorKind::StorageFull)).is_err());
        let lost = Error::from(std::io::Error::from(std::io::ErrorKind::BrokenPipe));
        assert_eq!(lost.exit, 141, "`run` and `exec` can't know their command's exit code");
    }

    #[test]
    fn workflow_commands_are_broken_up() {
        let text = "  ::error::a\nx ##[set-output name=k;]b ##vso[task.complete]\n";
        let shown = "  : :error::a\nx ## [set-output name=k;]b ## vso[task.complete]\n";
        assert_eq!(inert(text), shown);
        assert_eq!(inert("::1\nstd::io::Stdin"), "::1\nstd::io::Stdin");
        for printed in [json(&"###[a]"), yaml(&"###[a]")].map(Result::unwrap) {
            assert!(!printed.contains("##["), "{printed}");
            assert_eq!(serde_json::from_str::<String>(&printed).unwrap(), "###[a]");
        }
    }

    #[test]
    fn an_empty_first_column_keeps_its_place() {
        let rows = [vec!["*".into(), "a".into()], vec![String::new(), "b".into()]];
        assert_eq!(table(&["", "NAME"], rows), "   NAME\n*  a\n   b\n");
    }

    #[test]
    fn pairs_omit_empty_values() {
        let text = pairs(&[("id", "s1".into()), ("user", String::new()), ("name", "web".into())]);
        assert_eq!(text, "id:   s1\nname: web\n");
    }

    #[test]
    fn timestamp_is_exact_and_may_be_absent() {
        assert_eq!(moment(0), "");
        assert_eq!(moment(1_000), "1970-01-01T00:00:01Z");
    }
}
