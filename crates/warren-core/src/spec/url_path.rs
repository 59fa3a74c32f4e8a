//! The normal form of the path in a URL, in which two paths are equal if they mean the same.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Writes a path in its normal form (RFC 3986, section 6.2.2). Letters, digits and `-._~` stand for themselves, and all
/// other escapes have capital letters: `/%7ea%2f` becomes `/~a%2F`. Characters outside of ASCII get an escape for each
/// byte, as in browsers. So does a `%` that begins no escape.
pub(crate) fn normalize(path: &str) -> Cow<'_, str> {
    if path.is_ascii() && !path.contains('%') {
        return Cow::Borrowed(path);
    }
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path.as_bytes());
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

/// The byte for which the beginning of `text` stands, if that is an escape such as `%2F`.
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
        fn a_normal_path_stays_as_it_is(path in "[/%%2345aAfFgü.]{0,12}") {
            let normal = normalize(&path);
            prop_assert_eq!(normalize(&normal), normal.as_ref());
        }

        #[test]
        fn the_segments_of_a_path_stay_apart(path in "[/%%2fF]{0,12}") {
            prop_assert_eq!(normalize(&path).matches('/').count(), path.matches('/').count());
        }
    }

    #[test]
    fn paths_that_mean_the_same_become_equal() {
        for path in ["/über", "/%c3%bcber", "/%C3%BC%62er"] {
            assert_eq!(normalize(path), "/%C3%BCber");
        }
        assert_eq!(normalize("/%7ea%2f/100%"), "/~a%2F/100%25");
    }
}
