//! Parses the URLs and headers that users give to ask which service and version would handle a
//! request.

use std::str::FromStr;

/// The parts of a URL that determine its route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WebAddress {
    /// Whether the request comes over HTTPS.
    pub is_secure: bool,
    /// The hostname in lower case, without a port.
    pub host: String,
    /// The path, which starts with `/`. It has no query.
    pub path: String,
}

impl FromStr for WebAddress {
    type Err = String;

    /// Parses a URL. The scheme defaults to `http://`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let is_secure = match scheme {
            "http" => false,
            "https" => true,
            _ => return Err(format!("{scheme}:// has no routes: write http:// or https://")),
        };

        let (without_query, _) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
        let (authority, path) =
            without_query.split_at(without_query.find('/').unwrap_or(without_query.len()));
        let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
        if host.is_empty() {
            let why = "the hostname is missing: write it as in https://shop.example/cart";
            return Err(why.to_owned());
        }
        if !["", "80", "443"].contains(&port) {
            return Err(format!(
                "port {port} has no routes, which are on 80 and 443: `warren service ls` shows who publishes it"
            ));
        }

        let path = if path.is_empty() { "/" } else { path };
        Ok(Self { is_secure, host: host.to_ascii_lowercase(), path: path.to_owned() })
    }
}

impl WebAddress {
    /// A note about HTTPS for this URL, or empty if there's nothing to say. `tls` is the route's
    /// certificate source, as in `IngressRoute`.
    #[must_use]
    pub fn note(&self, tls: &str) -> &'static str {
        match (self.is_secure, tls) {
            (true, "off") => "the route has no HTTPS: add tls=auto or tls=SECRET to it",
            (false, "auto") => "clients are sent to https:// as soon as there is a certificate",
            (false, "off") | (true, _) => "",
            (false, _) => "clients are sent to https://",
        }
    }
}

/// Parses a header the way curl does: `NAME: VALUE`. The name is lowercased.
///
/// # Errors
/// The text has no colon, or no name.
pub fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once(':') {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
        }
        Some(_) | None => {
            Err(format!("{text:?} is not a header: write NAME: VALUE, as in 'x-canary: true'"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_as_users_paste_them() {
        let read = |text: &str| {
            let address = text.parse::<WebAddress>();
            address.map(|address| (address.is_secure, address.host + &address.path))
        };
        for (text, is_secure, place) in [
            ("https://Shop.example/cart?id=7#top", true, "shop.example/cart"),
            ("http://shop.example:80", false, "shop.example/"),
            ("shop.example/a/b", false, "shop.example/a/b"),
            ("shop.example?a=/b", false, "shop.example/"),
        ] {
            assert_eq!(read(text), Ok((is_secure, place.to_owned())), "{text}");
        }
        for (text, says) in [
            ("ftp://shop.example", "write http://"),
            ("https:///cart", "hostname is missing"),
            ("http://shop.example:8080/", "port 8080 has no routes"),
        ] {
            let refused = text.parse::<WebAddress>().unwrap_err();
            assert!(refused.contains(says), "{text}: {refused}");
        }
    }

    #[test]
    fn a_header_is_written_as_for_curl() {
        assert_eq!(header("X-Canary: a:b"), Ok(("x-canary".to_owned(), "a:b".to_owned())));
        assert_eq!(header("x-empty:"), Ok(("x-empty".to_owned(), String::new())));
        for wrong in ["x-canary=true", ": true", ""] {
            assert!(header(wrong).unwrap_err().contains("'x-canary: true'"), "{wrong}");
        }
    }
}
