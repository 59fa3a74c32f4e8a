//! Sanitizes log lines, which can contain anything, including ANSI colours and invalid UTF-8.

use warren_wire::safe_text;

/// Maximum characters shown per line, so that one long line doesn't crowd out the rest.
const CHARS_MAX: usize = 2_000;

/// Decodes a line and strips its colours. Other invisible characters are escaped, as in `\u{7}`.
pub(super) fn plain(line: &[u8]) -> String {
    safe_text::lines(&safe_text::without_colours(line)).into_owned()
}

/// Truncates long text, noting how much was dropped.
pub(super) fn shortened(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(CHARS_MAX) {
        let missing = text[end..].chars().count();
        text.truncate(end);
        text.push_str(&format!(" … and {missing} more characters"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_stripped_and_control_characters_escaped() {
        let cases: [(&[u8], &str); 5] = [
            (b"\x1b[1;31merror\x1b[0m:\tdisk full\x1b[K", "error:\tdisk full"),
            (b"\x1b]0;title\x07ready \xff", "\\u{1b}]0;title\\u{7}ready \u{fffd}"),
            (b"10%\r20%", "10%\\r20%"),
            ("\u{1b}[31 é \u{202e}gpj.exe".as_bytes(), "\\u{1b}[31 é \\u{202e}gpj.exe"),
            (b"", ""),
        ];
        for (line, text) in cases {
            assert_eq!(plain(line), text);
        }
    }

    #[test]
    fn a_long_line_says_how_much_is_missing() {
        let long = "é".repeat(CHARS_MAX);
        assert_eq!(shortened(long.clone()), long);
        let text = shortened(format!("{long}abc"));
        assert_eq!(text, format!("{long} … and 3 more characters"));
    }
}
