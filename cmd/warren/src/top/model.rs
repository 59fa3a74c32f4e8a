//! The state of `warren top`, and how key presses and polls change it.

use super::page::{Content, Page};
use super::sheet::{FAINT, PLAIN, STRONG, Sheet};
use super::{attention, rollout, rollouts, usage};
use crate::error::{Error, Result};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use warren_view::format::version_change;

/// The pages in the menu, each with the key that opens it after `g`. The dashboard has the same.
pub const MENU: [(Page, &str, char); 3] = [
    (Page::Attention, "Problems", 'a'),
    (Page::Usage, "Services and nodes", 's'),
    (Page::Rollouts, "Rollouts", 'r'),
];
/// The other keys.
const KEYS: [(&str, &str); 6] = [
    ("j, Down", "next row"),
    ("k, Up", "previous row"),
    ("PgDn, PgUp", "several rows"),
    ("Enter", "open the row"),
    ("?", "this help"),
    ("q, Ctrl-C", "quit"),
];
/// How many rows `PgDn` and `PgUp` move. It is half of a small terminal.
const PAGE_ROWS: usize = 10;
/// The time without an update after which a page counts as stale, as in the dashboard.
const STALE_AFTER_MS: u64 = 12_000;

/// Why the page's content is out of date.
#[derive(Clone, Copy)]
pub struct Staleness<'a> {
    /// When it was read, in milliseconds since the Unix epoch.
    pub read_ms: u64,
    /// Why there is nothing newer.
    pub reason: &'a str,
}

/// All that is on the screen.
pub struct Model {
    /// The current page.
    pub page: Page,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The number of the selected row, or of the first line on a page without rows to choose.
    pub cursor: usize,
    /// Whether the user wants to quit.
    pub should_quit: bool,
    /// Whether colours may be used.
    pub has_colours: bool,
    /// The newest content of the page.
    content: Option<Content>,
    /// When it was read, in milliseconds since the Unix epoch.
    read_ms: u64,
    /// Why the last poll failed.
    problem: Option<Error>,
    /// Whether the last key was `g`.
    has_goto_prefix: bool,
    has_help: bool,
}

impl Model {
    /// Begins with the first page.
    pub fn new(has_colours: bool) -> Self {
        Self {
            page: Page::Attention,
            now_ms: 0,
            cursor: 0,
            should_quit: false,
            has_colours,
            content: None,
            read_ms: 0,
            problem: None,
            has_goto_prefix: false,
            has_help: false,
        }
    }

    /// Reacts to a key.
    pub fn press(&mut self, key: KeyEvent) {
        let has_goto_prefix = std::mem::take(&mut self.has_goto_prefix);
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            // Handle Ctrl-C here, because a terminal in raw mode doesn't send SIGINT.
            self.should_quit |= key.code == KeyCode::Char('c');
            return;
        }

        // Any key closes the help.
        if self.has_help {
            self.has_help = false;
            return;
        }

        let menu_item = MENU.into_iter().find(|(_, _, letter)| key.code == KeyCode::Char(*letter));
        if has_goto_prefix && let Some((page, ..)) = menu_item {
            return self.open(page);
        }

        match key.code {
            KeyCode::Char('q') => self.should_quit = true,
            KeyCode::Char('?') => self.has_help = true,
            KeyCode::Char('g') => self.has_goto_prefix = true,
            KeyCode::Char('j') | KeyCode::Down => self.cursor += 1,
            KeyCode::Char('k') | KeyCode::Up => self.cursor = self.cursor.saturating_sub(1),
            KeyCode::PageDown => self.cursor += PAGE_ROWS,
            KeyCode::PageUp => self.cursor = self.cursor.saturating_sub(PAGE_ROWS),
            KeyCode::Enter => {
                let sheet = self.sheet(u16::MAX);
                let selected_row =
                    sheet.rows().iter().filter(|row| row.is_selectable).nth(self.cursor);
                if let Some(page) = selected_row.and_then(|row| row.opens.clone()) {
                    self.open(page);
                }
            }
            _ => {}
        }
    }

    fn open(&mut self, page: Page) {
        if page != self.page {
            *self = Self { page, now_ms: self.now_ms, ..Self::new(self.has_colours) };
        }
    }

    /// Applies the result of a poll.
    pub fn update(&mut self, result: Result<Content>, now_ms: u64) {
        match result {
            Ok(content) => {
                self.content = Some(content);
                self.read_ms = now_ms;
                self.problem = None;
            }
            Err(problem) => self.problem = Some(problem),
        }
    }

    /// Whether the page has its content.
    pub fn is_loaded(&self) -> bool {
        self.content.is_some()
    }

    /// `None` if the content is current, or if there is none yet.
    pub fn staleness(&self) -> Option<Staleness<'_>> {
        if !self.is_loaded() {
            return None;
        }

        let reason = match &self.problem {
            Some(problem) => problem.message.as_str(),
            None if self.age_ms() > STALE_AFTER_MS => "the cluster does not respond",
            None => return None,
        };
        Some(Staleness { read_ms: self.read_ms, reason })
    }

    fn age_ms(&self) -> u64 {
        self.now_ms.saturating_sub(self.read_ms)
    }

    /// The heading of the page.
    pub fn title(&self) -> String {
        if self.has_help {
            return "Keyboard".to_owned();
        }
        match (&self.page, &self.content) {
            (Page::Attention, _) => "Problems".to_owned(),
            (Page::Usage, _) => "Services and nodes".to_owned(),
            (Page::Rollouts, _) => "Rollouts".to_owned(),
            (Page::Rollout(name), Some(Content::Rollout { rollout, .. })) => {
                format!("{name} {}", version_change(rollout))
            }
            (Page::Rollout(name), _) => name.clone(),
        }
    }

    /// The page below its heading, for a terminal with `width` columns.
    pub fn sheet(&self, width: u16) -> Sheet {
        let mut sheet = Sheet::new(width);
        if self.has_help {
            help(&mut sheet);
            return sheet;
        }

        match (&self.content, &self.problem) {
            (Some(Content::Attention(data)), _) => attention::write(&mut sheet, data),
            (Some(Content::Usage(data)), _) => usage::write(&mut sheet, data),
            (Some(Content::Rollouts(services)), _) => rollouts::write(&mut sheet, services),
            (Some(Content::Rollout { rollout, samples, tasks }), _) => {
                // Countdowns of a stale page stand still.
                let passed = if self.staleness().is_some() { 0 } else { self.age_ms() };
                rollout::write(&mut sheet, rollout, samples, tasks, passed);
            }
            (None, Some(problem)) => {
                sheet.text("", &problem.message, STRONG);
                sheet.text("", &problem.hint, PLAIN);
            }
            (None, None) => sheet.text("", "Loading…", FAINT),
        }
        sheet
    }
}

fn help(sheet: &mut Sheet) {
    for (_, name, letter) in MENU {
        sheet.text(format!("{:<12}", format!("g {letter}")), name, PLAIN);
    }
    for (key, effect) in KEYS {
        sheet.text(format!("{key:<12}"), effect, PLAIN);
    }
    sheet.gap();
    sheet.text("", "`warren dashboard` has more pages, and you can act there.", FAINT);
}
