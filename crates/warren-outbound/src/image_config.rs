//! Reads an image's config from its registry, without its layers.

use crate::registry::Registry;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Parsed JSON takes many times its size in memory. Real manifests and configs have a few
/// kilobytes.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// What a registry says about an image.
pub struct RemoteImage {
    /// The OCI config for one of its platforms.
    pub config: Value,
    /// All of its platforms, such as `linux/amd64`.
    pub platforms: Vec<String>,
}

/// Reads `name@digest`, with the config of the first of its platforms that's in `platforms`. `name`
/// is a full name, and `login` a username and a password. `None` if it can't be read, in which case
/// an engine may still be able to pull.
pub async fn read(
    name: &str,
    digest: &str,
    platforms: &BTreeSet<String>,
    login: Option<(&str, &str)>,
) -> Option<RemoteImage> {
    let secure = Registry::without_rule("https", name, login);
    if let Some(image) = read_from(secure, digest, platforms).await {
        return Some(image);
    }

    // Digests protect the content without TLS, but nothing would protect a login.
    if login.is_some() {
        return None;
    }
    read_from(Registry::without_rule("http", name, None), digest, platforms).await
}

async fn read_from(
    mut registry: Registry,
    digest: &str,
    platforms: &BTreeSet<String>,
) -> Option<RemoteImage> {
    let root = document(&mut registry, "manifests", &json!({ "digest": digest })).await?;
    let Some(index) = root["manifests"].as_array() else {
        let config = document(&mut registry, "blobs", &root["config"]).await?;
        return Some(RemoteImage { platforms: vec![platform_of(&config)], config });
    };

    let listed: Vec<String> = index.iter().map(|entry| platform_of(&entry["platform"])).collect();
    let chosen = listed.iter().position(|platform| platforms.contains(platform))?;
    let manifest = document(&mut registry, "manifests", &index[chosen]).await?;
    let config = document(&mut registry, "blobs", &manifest["config"]).await?;
    Some(RemoteImage { config, platforms: listed })
}

fn platform_of(object: &Value) -> String {
    let field = |key: &str| object[key].as_str().unwrap_or_default();
    format!("{}/{}", field("os"), field("architecture"))
}

async fn document(registry: &mut Registry, kind: &str, descriptor: &Value) -> Option<Value> {
    let body = registry.get_by_digest(kind, descriptor).await.ok()??;
    if body.len() > DOCUMENT_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(&body).ok()
}
