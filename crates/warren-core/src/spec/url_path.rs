//! URL path normalization, so that equivalent paths compare equal.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Normalizes a path (RFC 3986, section 6.2.2). Unreserved characters (letters, digits and `-._~`)
/// are decoded, and all other escapes use upper-case hex digits: `/%7ea%2f` becomes `/~a%2F`.
/// Non-ASCII characters are percent-encoded byte by byte, as in browsers. So is a `%` that doesn't
/// start an escape.
pub(crate) fn normalize(path: &str) -> Cow<'_, str> {
    if path.is_ascii() && !path.contains('%') {
        return Cow::Borrowed(path);
    }

    let mut normal = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [first, others @ ..] = rest {
        let escaped = unescape(rest);
        let (byte, is_plain) = match escaped {
            Some(byte) => (byte, byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)),
            None => (*first, first.is_ascii() && *first != b'%'),
        };
        if is_plain {
            normal.push(byte.into());
        } else {
            // Writing to a string never fails.
            let _ = write!(normal, "%{byte:02X}");
        }
        rest = if escaped.is_some() { &others[2..] } else { others };
    }
    Cow::Owned(normal)
}

/// Whether `path` begins with the segments of `start`.
pub(crate) fn is_below(path: &str, start: &str) -> bool {
    let is_rest = |rest: &str| rest.is_empty() || rest.starts_with('/');
    start == "/" || path.strip_prefix(start).is_some_and(is_rest)
}

/// Whether some framework would take `path` for one below `start`.
///
/// Express and ASP.NET ignore case. Rails and Apache's content negotiation ignore a suffix such as
/// `.json`, Spring and Flask trim whitespace, and PHP's front controllers also serve `/admin` as
/// `/index.php/admin`. nginx is often set up to serve `/admin.php` as `/admin`.
pub(crate) fn may_be_below(path: &str, start: &str) -> bool {
    let is_ignored =
        |c: char| c.is_whitespace() || c.is_control() || "\u{feff}\u{fffd}".contains(c);
    let is_spelling = |segment: &str, name: &str| {
        let name = name.strip_suffix(".php").filter(|stem| *stem == segment).unwrap_or(name);
        let suffix = segment.trim_start_matches(is_ignored).strip_prefix(name);
        suffix.is_some_and(|suffix| {
            suffix.chars().next().is_none_or(|c| is_ignored(c) || ".:;?#".contains(c))
        })
    };

    // A second proxy in front of the application may decode the path once more. Dot segments could
    // then lead anywhere, so assume a match.
    let decoded_once = fold(path);
    let decoded_twice = fold(&decoded_once);
    let segments = decoded_twice.split(['/', '\\']);
    if decoded_twice != decoded_once
        && segments.clone().any(|segment| matches!(name_of(segment), "." | ".."))
    {
        return true;
    }

    // So could tabs and line breaks, which URL parsers drop (WHATWG URL Standard, section 4.4), and
    // IIS's `%u002e`.
    if decoded_twice.contains(['\t', '\n', '\r']) || has_unicode_escape(&decoded_twice) {
        return true;
    }

    // ASP.NET removes a cookieless session, such as `(S(id))`.
    let is_session = |segment: &str| segment.starts_with('(') && segment.ends_with("))");
    let mut segments = segments
        .filter(|segment| !name_of(segment).chars().all(is_ignored) && !is_session(segment));
    for name in fold(start).split(['/', '\\']).filter(|name| !name_of(name).chars().all(is_ignored))
    {
        // Skip front controllers such as `index.php`.
        let next = segments.find(|segment| is_spelling(segment, name) || !segment.contains(".php"));
        if !next.is_some_and(|segment| is_spelling(segment, name)) {
            return false;
        }
    }
    true
}

fn has_unicode_escape(path: &str) -> bool {
    let is_code = |rest: &str| rest.bytes().take(4).filter(u8::is_ascii_hexdigit).count() == 4;
    path.split("%u").skip(1).any(is_code)
}

/// A segment without its `;parameters`.
fn name_of(segment: &str) -> &str {
    segment.split(';').next().unwrap_or_default()
}

/// Decodes all escapes, and folds the case. The detour through upper case turns `ı` and `ſ` into
/// ASCII, as Java does.
fn fold(path: &str) -> String {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [first, others @ ..] = rest {
        let escaped = unescape(rest);
        bytes.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() { &others[2..] } else { others };
    }
    String::from_utf8_lossy(&bytes).replace('İ', "i").to_uppercase().to_lowercase()
}

/// What some servers read as a separator, and others don't.
const SEPARATORS: [(&str, &str); 4] = [("%2F", "/"), ("%5C", "/"), ("\\", "/"), ("%3B", ";")];

// A server's quirks are a bit set: these three, followed by a bit for each of the separators that
// it decodes.
const TAKES_HOST: u8 = 1;
const MERGES_SLASHES: u8 = 1 << 1;
const DROPS_PARAMETERS: u8 = 1 << 2;
const FIRST_SEPARATOR: u8 = 1 << 3;
const QUIRK_COMBINATIONS: u8 = FIRST_SEPARATOR << SEPARATORS.len();

/// The ways in which servers resolve `path`, or none if it's plain. All of them remove dot segments
/// (RFC 3986, section 5.2.4). Some first turn one or more of [`SEPARATORS`] into what they stand
/// for, some merge repeated slashes, servlet containers drop `;parameters`, and URL parsers take
/// the first segment of `//a/b` for a host.
pub(crate) fn readings(path: &str) -> impl Iterator<Item = String> {
    let path = normalize(path).into_owned();
    let found = SEPARATORS.map(|(separator, _)| path.contains(separator));
    let is_ambiguous =
        found.contains(&true) || path.contains(';') || path.contains("//") || path.contains("/.");
    let combinations = if is_ambiguous { QUIRK_COMBINATIONS } else { 0 };

    // Decoding a separator only makes a difference if the path contains it.
    let is_needed = move |quirks: &u8| (0..found.len()).all(|i| found[i] || !decodes(*quirks, i));
    (0..combinations).filter(is_needed).map(move |quirks| resolve(&path, quirks))
}

/// Whether a server with these quirks decodes the separator at this index of [`SEPARATORS`].
const fn decodes(quirks: u8, separator: usize) -> bool {
    quirks & (FIRST_SEPARATOR << separator) != 0
}

/// Resolves `path` like a server with these quirks.
fn resolve(path: &str, quirks: u8) -> String {
    let mut decoded = path.to_owned();
    for (i, (from, to)) in SEPARATORS.into_iter().enumerate() {
        if decodes(quirks, i) {
            decoded = decoded.replace(from, to);
        }
    }

    let mut path = decoded.as_str();
    if quirks & TAKES_HOST != 0 && path.starts_with("//") {
        path = path.trim_start_matches('/').trim_start_matches(|c| c != '/');
    }

    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        let name = if quirks & DROPS_PARAMETERS != 0 { name_of(segment) } else { segment };
        match name {
            "." => {}
            "" if quirks & MERGES_SLASHES != 0 => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }
    format!("/{}", segments.join("/"))
}

/// Decodes the percent-escape at the start of `text`, such as `%2F`, if there is one.
fn unescape(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    let [high, low] = [high, low].map(|digit| char::from(*digit).to_digit(16));
    u8::try_from(high? * 16 + low?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn normalization_is_idempotent(path in "[/%%2345aAfFgü.]{0,12}") {
            let normal = normalize(&path);
            prop_assert_eq!(normalize(&normal), normal.as_ref());
        }

        #[test]
        fn normalization_preserves_segments(path in "[/%%2fF]{0,12}") {
            prop_assert_eq!(normalize(&path).matches('/').count(), path.matches('/').count());
        }
    }

    #[test]
    fn equivalent_paths_normalize_equally() {
        for path in ["/über", "/%c3%bcber", "/%C3%BC%62er"] {
            assert_eq!(normalize(path), "/%C3%BCber");
        }
        assert_eq!(normalize("/%7ea%2f/100%"), "/~a%2F/100%25");
    }

    #[test]
    fn blank_segments_and_missing_suffixes_do_not_hide_a_path() {
        for path in
            ["/%20/admin", "/%255cadmin", "/admin%255cx", "/%253b/admin", "/x/..%253b/admin"]
        {
            assert!(may_be_below(path, "/admin"), "{path}");
        }
        assert!(may_be_below("/admin", "/admin.php"));
        assert!(!may_be_below("/admin.css", "/admin.php"));
    }

    #[test]
    fn line_breaks_and_the_escapes_of_iis_do_not_hide_a_path() {
        for path in [
            "/ad%09min",
            "/ad%0Amin/x",
            "/%256%091dmin",
            "/%09/x/admin",
            "/x/.%09./admin",
            "/%u0061dmin",
            "/%2525u0061dmin",
            "/(S(1))/admin",
        ] {
            assert!(may_be_below(&normalize(path), "/admin"), "{path}");
        }
        for path in ["/100%25up", "/(S(1))/shop"] {
            assert!(!may_be_below(&normalize(path), "/admin"), "{path}");
        }
    }

    #[test]
    fn disguised_paths_are_recognized() {
        for path in [
            "/a%5Cb/..%2Fadmin",
            "/a%2Fb\\..\\admin",
            "//x/admin",
            "/\\x/admin",
            "/%2e%2e/admin",
            "/x/..%3B/admin",
        ] {
            assert!(readings(path).any(|reading| reading == "/admin"), "{path}");
        }
        assert_eq!(readings("/caf%C3%A9").count(), 0);
    }
}
