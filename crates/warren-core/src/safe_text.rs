//! Sanitizes untrusted text for terminals and logs. An invisible character could forge a line (log
//! injection), or control the reader's terminal.

use std::borrow::Cow;
use std::fmt::Write;

/// The text contains an invisible character.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("has the invisible character U+{:04X}: write plain text in one line", u32::from(*.0))]
pub struct Hidden(char);

/// Whether `c` is invisible but has an effect: control characters, line breaks, and characters that
/// hide text or change its direction. The two joiners are allowed, because some languages and emoji
/// need them.
#[must_use]
pub fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}'
                | '\u{180b}'..='\u{180f}'
                | '\u{200b}' | '\u{200e}' | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{3164}' | '\u{feff}' | '\u{ffa0}'
                | '\u{fff0}'..='\u{fffb}'
                | '\u{1bca0}'..='\u{1bca3}'
                | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e0fff}'
        )
}

/// Rejects text that contains an invisible character.
///
/// # Errors
/// The first invisible character.
pub fn check(text: &str) -> Result<(), Hidden> {
    match text.chars().find(|c| is_hidden(*c)) {
        Some(c) => Err(Hidden(c)),
        None => Ok(()),
    }
}

/// Returns `text` in one line, with invisible characters escaped, as in `\n` and `\u{1b}`.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    escape_where(text, is_hidden)
}

/// Returns `text` with invisible characters escaped, except for line breaks and tabs.
#[must_use]
pub fn lines(text: &str) -> Cow<'_, str> {
    escape_where(text, |c| is_hidden(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes the invisible characters in JSON. The result means the same, because outside of strings
/// the only ones are line breaks.
#[must_use]
pub fn json(json: &str) -> String {
    let mut units = [0; 2];
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if c != '\n' && is_hidden(c) {
            for unit in c.encode_utf16(&mut units) {
                text.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            text.push(c);
        }
    }
    text
}

/// A part of a program's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Piece<'a> {
    /// Text, which may still have invisible characters.
    Text(&'a str),
    /// A whole SGR sequence (ECMA-48), which only sets colours and the style of the font.
    Colour(&'a str),
}

/// Splits a program's output at its colours. Other ordinary CSI sequences, such as those that move
/// the cursor, are dropped.
#[must_use]
pub fn split_colours(text: &str) -> Vec<Piece<'_>> {
    const CSI: &str = "\u{1b}[";

    let mut pieces = Vec::new();
    let mut text_start = 0;
    for (start, _) in text.match_indices(CSI) {
        let is_parameter = |c: char| c.is_ascii_digit() || ";:?".contains(c);
        let last = text[start + CSI.len()..].trim_start_matches(is_parameter);
        let Some(rest) = last.strip_prefix(|c: char| c.is_ascii_alphabetic()) else { continue };

        pieces.push(Piece::Text(&text[text_start..start]));
        text_start = text.len() - rest.len();

        // With a `?`, it's a query, whose response the terminal would type into the shell.
        let sequence = &text[start..text_start];
        if sequence.ends_with('m') && !sequence.contains('?') {
            pieces.push(Piece::Colour(sequence));
        }
    }
    pieces.push(Piece::Text(&text[text_start..]));
    pieces
}

/// Decodes a line of a program's output, and strips its colours. The result still has to be
/// escaped.
#[must_use]
pub fn without_colours(line: &[u8]) -> String {
    let mut plain = String::with_capacity(line.len());
    for piece in split_colours(&String::from_utf8_lossy(line)) {
        if let Piece::Text(text) = piece {
            plain += text;
        }
    }
    plain
}

fn escape_where(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if needs_escape(c) {
            let _ = write!(escaped, "{}", c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_rejected_or_escaped() {
        for (text, shown) in [
            ("a\x1b[2Jb", "a\\u{1b}[2Jb"),
            ("done\n7 root", "done\\n7 root"),
            ("a\u{9b}31m", "a\\u{9b}31m"),
            ("\u{202e}gpj.exe", "\\u{202e}gpj.exe"),
            ("a\u{200b}b", "a\\u{200b}b"),
            ("x\u{e0041}", "x\\u{e0041}"),
        ] {
            assert!(check(text).is_err(), "{shown}");
            assert_eq!(line(text), shown);
            assert!(check(&line(text)).is_ok());
        }
        assert_eq!(
            check("a\rb").unwrap_err().to_string().split(':').next(),
            Some("has the invisible character U+000D")
        );
    }

    #[test]
    fn text_in_any_language_is_accepted() {
        for text in [
            "",
            "faster checkout",
            "schöner Grüße",
            "می\u{200c}خواهم",
            "👩\u{200d}🚒 ❤\u{fe0f}",
            "日本語",
        ] {
            assert_eq!(check(text), Ok(()));
            assert_eq!(line(text), text);
        }
        assert_eq!(lines("a\n\tb\x07"), "a\n\tb\\u{7}");
    }
}
