//! Parses the Prometheus text exposition format. Pages come from tasks, so they're untrusted input.

use crate::analysis::checks::series::{SERIES_MAX, Series};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum line length. Real applications stay below 2 KB.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// How much of an invalid line an error message quotes.
const QUOTED_CHARS_MAX: usize = 60;

/// A streaming parser for a page. It only keeps the series that are needed, so memory use doesn't
/// grow with the page.
#[derive(Debug)]
pub struct Exposition<'a> {
    names: &'a BTreeSet<String>,
    /// A partial line whose end hasn't arrived yet.
    partial_line: Vec<u8>,
    lines: usize,
    found: BTreeMap<Series, f64>,
}

impl<'a> Exposition<'a> {
    /// Keeps the series with these names.
    #[must_use]
    pub const fn new(names: &'a BTreeSet<String>) -> Self {
        Self { names, partial_line: Vec::new(), lines: 0, found: BTreeMap::new() }
    }

    /// Parses the next chunk of the page.
    ///
    /// # Errors
    /// A line is malformed, or there are too many series.
    pub fn read(&mut self, chunk: &[u8]) -> Result<(), String> {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if self.partial_line.len() > LINE_BYTES_MAX {
                return Err(format!("line {} is longer than 64 KB", self.lines + 1));
            }
            if part.ends_with(b"\n") {
                let mut line = std::mem::take(&mut self.partial_line);
                self.add(&line)?;
                line.clear();
                self.partial_line = line;
            }
        }
        Ok(())
    }

    /// The series that were found. Their values can be NaN or infinite.
    ///
    /// # Errors
    /// The page is truncated.
    pub fn finish(self) -> Result<Vec<(Series, f64)>, String> {
        if !self.partial_line.is_empty() {
            return Err("the page ends in the middle of a line".to_owned());
        }
        Ok(self.found.into_iter().collect())
    }

    fn add(&mut self, line: &[u8]) -> Result<(), String> {
        self.lines += 1;
        let line = String::from_utf8_lossy(line);
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return Ok(());
        }

        let malformed = || {
            let quoted: String = line.chars().take(QUOTED_CHARS_MAX).collect();
            let number = self.lines;
            format!("line {number} is not a metric in the text format of Prometheus: {quoted:?}")
        };
        let (name, labels, value) = split(line).ok_or_else(malformed)?;
        if self.names.contains(name) {
            let labels = read_labels(labels).ok_or_else(malformed)?;
            self.found.insert(Series { name: name.to_owned(), labels }, value);
        }

        if self.found.len() > SERIES_MAX {
            return Err(format!(
                "there are more than {SERIES_MAX} series, the last one of {name}: use a metric with fewer labels"
            ));
        }
        Ok(())
    }
}

/// The name, the text between the braces, and the value of a line. A trailing timestamp is ignored,
/// because the task's clock may be wrong.
fn split(line: &str) -> Option<(&str, &str, f64)> {
    let (name, rest) = split_name(line)?;
    let (labels, value) = match rest.trim_start().strip_prefix('{') {
        Some(rest) => {
            let end = end_of_labels(rest)?;
            (&rest[..end], &rest[end + 1..])
        }
        None if rest.starts_with(char::is_whitespace) => ("", rest),
        None => return None,
    };
    Some((name, labels, value.split_whitespace().next()?.parse().ok()?))
}

/// Splits `text` after a leading metric or label name. `None` if it starts with something else.
pub(crate) fn split_name(text: &str) -> Option<(&str, &str)> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let end = text.find(|c: char| !is_part(c)).unwrap_or(text.len());
    let is_name = end > 0 && !text.starts_with(|c: char| c.is_ascii_digit());
    is_name.then(|| text.split_at(end))
}

/// The position of the brace that closes the labels. Label values may contain braces too.
fn end_of_labels(text: &str) -> Option<usize> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'"' if !is_escaped => is_quoted = !is_quoted,
            b'}' if !is_quoted => return Some(at),
            _ => {}
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    None
}

fn read_labels(mut text: &str) -> Option<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    loop {
        text = text.trim_start();
        if text.is_empty() {
            return Some(labels);
        }

        let (name, rest) = split_name(text)?;
        let (value, rest) = unquote(rest.trim_start().strip_prefix('=')?.trim_start())?;
        labels.insert(name.to_owned(), value);

        let rest = rest.trim_start();
        text = if rest.is_empty() { rest } else { rest.strip_prefix(',')? };
    }
}

/// Parses a quoted string, and returns it with the remaining input. `None` if it's unterminated or
/// has an unknown escape.
pub(crate) fn unquote(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first))?;
    let mut value = String::new();
    let mut chars = text.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        match c {
            _ if c == quote => return Some((value, &text[at + 1..])),
            '\\' => value.push(match chars.next()?.1 {
                'n' => '\n',
                escaped @ ('\\' | '"' | '\'') => escaped,
                _ => return None,
            }),
            _ => value.push(c),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(page: &str, names: &[&str]) -> Result<Vec<(Series, f64)>, String> {
        let names = names.iter().map(ToString::to_string).collect();
        let mut exposition = Exposition::new(&names);
        exposition.read(page.as_bytes())?;
        exposition.finish()
    }

    #[test]
    fn needed_series_are_parsed_like_prometheus_does() {
        let page = "# HELP jobs_total Jobs, \"by\" {result}.\n\
                    # TYPE jobs_total counter\n\
                    jobs_total{result=\"ok\",queue=\"a } b, \\\"c\\\"\"} 1.5e3 1700000000000\n\
                    jobs_total {result = \"failed\",} +Inf\r\n\
                    \n\
                    up 1\n\
                    jobs 7\n";
        let found = parse(page, &["jobs_total", "up", "jobs_totl"]).unwrap();
        let found = found.iter().map(|(series, value)| {
            let labels = series.labels.iter().map(|(name, value)| format!("{name}={value}"));
            format!("{} {} {value}", series.name, labels.collect::<Vec<_>>().join(" "))
        });
        let wanted = [
            "jobs_total queue=a } b, \"c\" result=ok 1500",
            "jobs_total result=failed inf",
            "up  1",
        ];
        assert_eq!(found.collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn malformed_or_truncated_page_is_rejected() {
        for (page, why) in [
            ("<!DOCTYPE html>\n<html>\n", "line 1 is not a metric"),
            ("up 1\n404 not found\n", "line 2 is not a metric"),
            ("up\n", "is not a metric"),
            ("up one\n", "is not a metric"),
            ("up.time 1\n", "is not a metric"),
            ("up{job=\"a} 1\n", "is not a metric"),
            ("up{job=a} 1\n", "is not a metric"),
            ("up{job=\"a\" zone=\"b\"} 1\n", "is not a metric"),
            ("up 1\nup 1", "ends in the middle of a line"),
        ] {
            let refused = parse(page, &["up"]).unwrap_err();
            assert!(refused.contains(why), "{page:?}: {refused}");
        }
        let page: String = (0..=SERIES_MAX).map(|i| format!("up{{job=\"{i}\"}} 1\n")).collect();
        assert!(parse(&page, &["up"]).unwrap_err().contains("fewer labels"));
        assert_eq!(parse(&page, &["down"]), Ok(Vec::new()));
        let line = "x".repeat(LINE_BYTES_MAX + 1);
        assert!(parse(&line, &["up"]).unwrap_err().contains("line 1 is longer"));
    }

    proptest! {
        /// A hostile page does no harm, however it's chunked.
        #[test]
        fn any_page_is_parsed_or_rejected_however_it_is_chunked(
            page in "([a-c ]|[{}=,\"\\\\ 1\n]|.){0,80}\n?",
            cut in 0..80_usize,
        ) {
            let names = ["a", "b", "c"].map(str::to_owned).into();
            let read = |pieces: &[&[u8]]| {
                let mut exposition = Exposition::new(&names);
                pieces.iter().try_for_each(|piece| exposition.read(piece))?;
                exposition.finish().map(|found| format!("{found:?}"))
            };
            let bytes = page.as_bytes();
            let (start, end) = bytes.split_at(cut.min(bytes.len()));
            prop_assert_eq!(read(&[bytes]), read(&[start, end]));
        }

        #[test]
        fn quoting_round_trips(value in ".{0,20}", rest in ".{0,9}") {
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let text = format!("\"{escaped}\"{rest}");
            prop_assert_eq!(unquote(&text), Some((value, rest.as_str())));
        }
    }

    #[test]
    fn fuzz_metrics_exposition() {
        let names = ["jobs_total", "a", "ttft_bucket"].map(str::to_owned).into();
        warren_fuzz::check("metrics_exposition", |page| {
            let read = |chunk_bytes| {
                let mut exposition = Exposition::new(&names);
                let read = page.chunks(chunk_bytes).try_for_each(|chunk| exposition.read(chunk));
                // Compared as text, because NaN doesn't equal itself.
                format!("{:?}", read.and_then(|()| exposition.finish()))
            };
            assert_eq!(read(usize::MAX), read(3), "the result depends on how the page is chunked");
            read(usize::MAX).starts_with("Ok([(")
        });
    }
}
