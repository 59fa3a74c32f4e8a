//! Recognises fingerprinted assets, for skew protection.
//!
//! A page references the scripts of its own build, as in `/app.9f3c.js`. While two versions share
//! the traffic, the request for the script may reach the other one, which doesn't have it.

/// The kinds of files that bundlers fingerprint. Pages and JSON aren't listed, because their 404
/// may be deliberate.
const EXTENSIONS: [&str; 21] = [
    "js", "mjs", "cjs", "css", "map", "wasm", "woff", "woff2", "ttf", "otf", "eot", "svg", "png",
    "jpg", "jpeg", "gif", "webp", "avif", "ico", "mp4", "webm",
];

/// Whether `path` looks like a static file with a content hash or build ID in its name or in a
/// directory. A false positive only costs a second request for a file that's missing.
#[must_use]
pub fn is_fingerprinted(path: &str) -> bool {
    let Some((stem, extension)) = path.rsplit_once('.') else { return false };
    let has_hash = |segment: &str| {
        // The hashes of Vite and Rollup are eight characters of base64url, which may include the
        // separators.
        let name = segment.split('.').next().unwrap_or_default().as_bytes();
        let is_vite = matches!(name, [.., b'-', _, _, _, _, _, _, _, _])
            && !name[name.len() - 8..].iter().all(|byte| matches!(byte, b'a'..=b'z' | b'-' | b'_'));
        is_vite || segment.split(['.', '-', '_', '~']).any(is_hash)
    };
    EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
        && stem.split('/').any(has_hash)
}

/// Whether a word is hexadecimal, or too long and irregular to be a name.
fn is_hash(word: &str) -> bool {
    let count = |is: fn(&u8) -> bool| word.bytes().filter(is).count();
    let is_irregular = count(u8::is_ascii_digit) > 0 || count(u8::is_ascii_uppercase) > 2;
    (word.len() >= 4 && count(u8::is_ascii_hexdigit) == word.len())
        || (word.len() >= 8 && is_irregular)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_common_bundlers_is_recognised() {
        for path in [
            "/app.9f3c.js",
            "/static/css/base.5af66c1b1797.css",
            "/static/js/main.1234abcd.chunk.js.map",
            "/assets/index-Bx_3a-Qf.js",
            "/assets/chunk-QWERTYUI.js",
            "/assets/application-908e25f4bf641868d8683022a5b62f54.css",
            "/_next/static/kX2pLmn0qRsT/_buildManifest.js",
            "/_app/immutable/entry/start.Dq7pWzAb.js",
        ] {
            assert!(is_fingerprinted(path), "{path}");
        }
        for path in ["/app.js", "/jquery-3.7.1.min.js", "/orders/9f3c", "/api/9f3c.json", "/", ""] {
            assert!(!is_fingerprinted(path), "{path}");
        }
    }
}
