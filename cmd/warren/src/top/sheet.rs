//! A page as lines of text that fit a terminal. Texts may come from other people and machines, so
//! invisible characters are escaped here.

use super::page::Page;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};
use warren_core::safe_text;

/// The default text style.
pub const PLAIN: Style = Style::new();
/// The style of details.
pub const FAINT: Style = Style::new().add_modifier(Modifier::DIM);
/// The style of headings and highlights.
pub const STRONG: Style = Style::new().add_modifier(Modifier::BOLD);

/// The widest column of a table, except for the last one. With it, four columns fit into 80.
const CELL_MAX: usize = 30;
/// The space between two columns.
const GAP: &str = "  ";

/// One line of a page.
#[derive(Debug)]
pub struct Row {
    /// What it shows.
    pub line: Line<'static>,
    /// Whether `j` and `k` stop here.
    pub is_selectable: bool,
    /// The page that `Enter` opens.
    pub opens: Option<Page>,
}

/// A row of a table.
#[derive(Default)]
pub struct Entry {
    /// Its columns.
    pub cells: Vec<String>,
    /// The style of the last column.
    pub style: Style,
    /// The page that `Enter` opens.
    pub opens: Option<Page>,
    /// A text below the row. Empty if there is none.
    pub note: String,
}

/// The lines of a page, from top to bottom.
pub struct Sheet {
    width: usize,
    rows: Vec<Row>,
}

impl Sheet {
    /// Starts a page for a terminal with `width` columns.
    pub fn new(width: u16) -> Self {
        Self { width: usize::from(width), rows: Vec::new() }
    }

    /// The lines so far.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// Adds an empty line, except at the top.
    pub fn gap(&mut self) {
        if !self.rows.is_empty() {
            self.push(Line::default());
        }
    }

    /// Starts a new part of the page.
    pub fn heading(&mut self, text: &'static str) {
        self.gap();
        self.push(Line::styled(text, STRONG));
    }

    /// Adds a text after `start`, which is a label or an indentation. If the text needs more lines,
    /// they begin below its first word.
    pub fn text(&mut self, start: impl Into<Span<'static>>, text: &str, style: Style) {
        let mut start: Span<'static> = start.into();
        let indent = start.width();
        for part in wrap(&safe_text::line(text), self.width.saturating_sub(indent)) {
            self.push(Line::from(vec![start, Span::styled(part, style)]));
            start = Span::raw(" ".repeat(indent));
        }
    }

    /// Adds a line where `j` and `k` stop. `Enter` opens a page, if there is one.
    pub fn selectable(&mut self, text: &str, opens: Option<Page>) {
        let line = Line::styled(safe_text::line(text).into_owned(), STRONG);
        self.rows.push(Row { line, is_selectable: true, opens });
    }

    /// Adds a table. Rows that link to a page are selectable.
    pub fn table(&mut self, header: &[&str], entries: Vec<Entry>) {
        let column_width = |column: usize| {
            let cells = entries.iter().filter_map(|entry| entry.cells.get(column));
            let widest = cells.map(|cell| columns(&safe_text::line(cell))).max().unwrap_or(0);
            widest.max(columns(header[column])).min(CELL_MAX)
        };
        let widths: Vec<usize> = (0..header.len()).map(column_width).collect();

        let line = |cells: &[&str], style: Style| {
            let last = cells.len().saturating_sub(1);
            let mut line = Line::default();
            for (column, (text, width)) in cells.iter().zip(&widths).enumerate() {
                if column == last {
                    line.push_span(Span::styled(safe_text::line(text).into_owned(), style));
                } else {
                    line.push_span(cell(text, *width) + GAP);
                }
            }
            line
        };

        self.push(line(header, PLAIN).style(FAINT));
        for Entry { cells, style, opens, note } in entries {
            let cells: Vec<&str> = cells.iter().map(String::as_str).collect();
            self.rows.push(Row {
                line: line(&cells, style),
                is_selectable: opens.is_some(),
                opens,
            });
            if !note.is_empty() {
                self.text(GAP, &note, FAINT);
            }
        }
    }

    fn push(&mut self, line: Line<'static>) {
        self.rows.push(Row { line, is_selectable: false, opens: None });
    }
}

/// The number of columns that a text takes on a terminal.
fn columns(text: &str) -> usize {
    Span::raw(text).width()
}

/// The text in exactly `width` columns. If it is longer, it ends with `…`.
fn cell(text: &str, width: usize) -> String {
    let text = safe_text::line(text);
    if columns(&text) <= width {
        return format!("{text}{}", " ".repeat(width - columns(&text)));
    }
    let kept = &text[..fitting_prefix_len(&text, width.saturating_sub(1))];
    let free = width.saturating_sub(columns(kept) + 1);
    format!("{kept}…{}", " ".repeat(free))
}

/// Word-wraps a text to `width` columns. Returns at least one line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest = text;
    while columns(rest) > width.max(1) {
        let end = fitting_prefix_len(rest, width);
        let is_between = rest[end..].starts_with(' ');
        let space = rest[..end].rfind(' ').filter(|at| !is_between && *at > 0);
        let (line, more) = rest.split_at(space.unwrap_or(end));
        lines.push(line.to_owned());
        rest = more.trim_start();
    }
    lines.push(rest.to_owned());
    lines
}

/// The length in bytes of the longest prefix of `text` that fits into `width` columns. It has at
/// least one character.
fn fitting_prefix_len(text: &str, width: usize) -> usize {
    let ends = text.char_indices().map(|(at, letter)| at + letter.len_utf8());
    let fits = ends.take_while(|end| columns(&text[..*end]) <= width).last();
    fits.unwrap_or_else(|| text.chars().next().map_or(0, char::len_utf8))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(sheet: &Sheet) -> Vec<String> {
        sheet.rows().iter().map(|row| row.line.to_string().trim_end().to_owned()).collect()
    }

    #[test]
    fn text_wraps_at_spaces_and_breaks_long_words() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("one two three", 6), ["one", "two", "three"]);
        assert_eq!(wrap("sha256:5f70a1", 5), ["sha25", "6:5f7", "0a1"]);
        assert_eq!(wrap("日本語", 4), ["日本", "語"]);
        assert_eq!(wrap("ab", 0), ["a", "b"]);
        assert_eq!(wrap("", 5), [""]);
    }

    #[test]
    fn wrapped_lines_have_a_hanging_indent() {
        let mut sheet = Sheet::new(12);
        sheet.text("Next  ", "v2 gets all", PLAIN);
        assert_eq!(lines(&sheet), ["Next  v2", "      gets", "      all"]);
    }

    #[test]
    fn columns_are_aligned_and_long_names_are_truncated() {
        let mut sheet = Sheet::new(80);
        let row = |name: &str, state: &str| Entry {
            cells: vec![name.to_owned(), state.to_owned()],
            ..Entry::default()
        };
        let long = "a".repeat(CELL_MAX + 1);
        sheet.table(&["Service", "State"], vec![row("web", "running"), row(&long, "failed")]);
        let cut = "a".repeat(CELL_MAX - 1);
        let expected = [
            format!("{:<CELL_MAX$}  State", "Service"),
            format!("{:<CELL_MAX$}  running", "web"),
            format!("{cut}…  failed"),
        ];
        assert_eq!(lines(&sheet), expected);
    }
}
