//! Static assets, embedded in the binary.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::LazyLock;
use warren_wire::pki::{hex, sha256};

/// The stylesheet.
pub(crate) const STYLE: &str = "style.css";
/// The script.
pub(crate) const SCRIPT: &str = "script.js";
/// The favicon.
pub(crate) const ICON: &str = "icon.svg";

/// The URL prefix for assets.
pub(crate) const PATH: &str = "/assets/";

/// Each asset's name, content type and content.
const FILES: [(&str, &str, &str); 3] = [
    (STYLE, "text/css; charset=utf-8", include_str!("../assets/style.css")),
    (SCRIPT, "text/javascript; charset=utf-8", include_str!("../assets/script.js")),
    (ICON, "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// A content hash for cache busting, which lets browsers cache the assets indefinitely.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let all: String = FILES.iter().map(|(_, _, content)| *content).collect();
    hex(&sha256(all.as_bytes())[..4])
});

/// An asset's URL.
pub(crate) fn url(name: &str) -> String {
    format!("{PATH}{name}?v={}", *VERSION)
}

/// Serves an asset.
pub(crate) fn respond(name: &str) -> Response {
    let Some((_, kind, content)) = FILES.iter().find(|(known, _, _)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let headers =
        [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "max-age=31536000, immutable")];
    (headers, *content).into_response()
}
