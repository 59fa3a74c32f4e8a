//! Groups HTTP requests by method and normalised path.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// How many endpoints of a service are counted separately. The rest only count towards the
/// service's total.
pub const ENDPOINTS_MAX: usize = 32;
/// The maximum length of an endpoint. It fits most gRPC methods.
const BYTES_MAX: usize = 100;
/// Anything longer without a separator is a token rather than a word.
const WORD_MAX: usize = 24;
/// How many leading segments of a path tell endpoints apart.
const SEGMENTS_MAX: usize = 4;

/// A method and a normalised path, such as `GET /orders/*/items`.
///
/// Paths are untrusted input and end up in terminals and notifications, so this holds only
/// unreserved ASCII and `/*`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HttpEndpoint(Arc<str>);

impl HttpEndpoint {
    /// Replaces `name` with the endpoint of a request, without allocating. Segments that look like
    /// IDs or tokens become `*`, as does the rest of a long path. `path` must not include the
    /// query.
    pub fn write(name: &mut String, method: &str, path: &str) {
        name.clear();
        name.push_str(if method.len() <= 16 && is_word(method) { method } else { "*" });
        name.push(' ');
        for (index, segment) in path.strip_prefix('/').unwrap_or(path).split('/').enumerate() {
            let is_last = index == SEGMENTS_MAX || name.len() + segment.len() + 3 > BYTES_MAX;
            name.push('/');
            name.push_str(if !is_last && is_word(segment) { segment } else { "*" });
            if is_last {
                break;
            }
        }
    }

    /// Accepts what [`Self::write`] can produce. `None` if `name` is too long or has other
    /// characters.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let is_safe = name.bytes().all(|byte| is_unreserved(byte) || b" /*".contains(&byte));
        (is_safe && name.len() <= BYTES_MAX).then(|| Self(name.into()))
    }

    pub(crate) fn is_front_page(&self) -> bool {
        &*self.0 == "GET /"
    }
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Whether a segment is a name such as `v2`, `oauth2` or `shop.v1.Orders`, rather than `42`,
/// `app.3f9a1c.js` or a token. Names are stored and sent to hooks, so a secret in a path mustn't
/// pass for one.
fn is_word(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    let is_number = segment.starts_with(|first: char| first.is_ascii_digit());
    let capitals = segment.bytes().filter(u8::is_ascii_uppercase).count();
    let is_long = |word: &str| word.len() > WORD_MAX;
    let is_token = (segment.len() >= 10 && capitals * 4 > segment.len())
        || segment.split(['.', '-', '_']).any(is_long);
    digits <= 1 && !is_number && !is_token && segment.bytes().all(is_unreserved)
}

impl Borrow<str> for HttpEndpoint {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HttpEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn name(method: &str, path: &str) -> String {
        let mut name = "an earlier one".to_owned();
        HttpEndpoint::write(&mut name, method, path);
        name
    }

    #[test]
    fn ids_and_tokens_become_wildcards() {
        for (path, expected) in [
            ("/", "GET /"),
            ("/api/v2/orders/42", "GET /api/v2/orders/*"),
            ("/static/app.3f9a1c.js", "GET /static/*"),
            ("/reset/c0ffee12-aaaa-4bbb-8ccc-123456789abc/", "GET /reset/*/"),
            ("/shop.v1.Orders/Create", "GET /shop.v1.Orders/Create"),
            ("/users/ann@example.com", "GET /users/*"),
            ("/hooks/xKqTzRwbN7pLmVcdHsYfGjQa", "GET /hooks/*"),
            ("/a/b/c/d/e/f", "GET /a/b/c/d/*"),
            ("/%1b[2J", "GET /*"),
        ] {
            assert_eq!(name("GET", path), expected);
        }
    }

    proptest! {
        #[test]
        fn every_request_has_a_short_and_safe_name(
            method in ".{0,20}", path in "(/([a-z]{0,99}|.{0,9})){0,8}",
        ) {
            prop_assert!(HttpEndpoint::parse(&name(&method, &path)).is_some());
        }
    }
}
