//! Images of the demo workload, built without a registry. Each contains one static binary and is
//! loaded into the engine as an archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use bollard::Docker;
use bollard::query_parameters::{
    ImportImageOptions, InspectImageOptions, ListImagesOptions, RemoveImageOptions,
};
use futures::StreamExt as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::binary;

/// The repository of all images that this module creates.
pub const REPOSITORY: &str = "warren-test-web";
/// The timeout of a request to the engine. Without an engine, the socket fails at once. A running
/// engine may be busy with the containers of other tests.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);

/// A client for the local engine, or `None` if there isn't one, in which case the test calls
/// [`crate::skip`].
pub async fn docker() -> Option<Docker> {
    let docker = Docker::connect_with_local_defaults().ok()?.negotiate_version().await.ok()?;
    let response = tokio::time::timeout(RESPONSE_TIME_MAX, docker.ping()).await;
    response.is_ok_and(|ping| ping.is_ok()).then_some(docker)
}

/// Creates an image of the workload that reports `version`, and returns its name. The name contains
/// a digest of the content, so tests that need the same image share it. Images of earlier builds of
/// this tree are removed.
///
/// # Errors
/// The workload cannot be built, or the engine refuses the archive.
pub async fn web(docker: &Docker, version: &str) -> anyhow::Result<String> {
    made(docker, version, version, None).await
}

/// Like [`web`], but the image also defines a health check for the engine. Other tools need it for
/// the comparison.
///
/// # Errors
/// The same as for [`web`].
pub async fn checked(docker: &Docker, version: &str) -> anyhow::Result<String> {
    // Each check starts a process in the container. Twelve containers doing that twice a second
    // keep two cores busy.
    const INTERVAL_NS: u64 = 2_000_000_000;
    let test = ["CMD", "/web", "get", "http://127.0.0.1:8080/health"];
    let check = json!({ "Test": test, "Interval": INTERVAL_NS });
    made(docker, version, &format!("{version}-checked-2s"), Some(check)).await
}

/// Like [`web`], for an engine that is removed together with its images.
///
/// # Errors
/// The same as for [`web`].
pub async fn web_for_once(docker: &Docker, version: &str) -> anyhow::Result<String> {
    let program = std::fs::read(binary::web()?)?;
    let name = format!("{REPOSITORY}:{version}");
    load_web(docker, &program, &name, version, None).await?;
    Ok(name)
}

async fn made(
    docker: &Docker,
    version: &str,
    tag: &str,
    check: Option<Value>,
) -> anyhow::Result<String> {
    let path = binary::web()?;
    let program = std::fs::read(path)?;
    let hash = sha256(&program)[..12].to_owned();
    let name = format!("{REPOSITORY}:{hash}-{tag}");
    if docker.inspect_image(&name, None::<InspectImageOptions>).await.is_err() {
        load_web(docker, &program, &name, version, check).await?;
        forget_earlier(docker, path, &hash).await?;
    }
    Ok(name)
}

/// Loads an image from its configuration and its layers, in the archive format of `docker save`.
pub(crate) async fn load(
    docker: &Docker,
    name: &str,
    config: &str,
    layers: &[Vec<u8>],
) -> anyhow::Result<()> {
    let names: Vec<String> = (0..layers.len()).map(|index| format!("{index}.tar")).collect();
    let manifest =
        json!([{ "Config": "config.json", "RepoTags": [name], "Layers": names }]).to_string();
    let mut files = vec![
        ("config.json", 0o644, config.as_bytes()),
        ("manifest.json", 0o644, manifest.as_bytes()),
    ];
    files.extend(names.iter().zip(layers).map(|(name, layer)| (&**name, 0o644, &**layer)));
    let body = bollard::body_full(tar(&files).into());
    let mut responses = docker.import_image(ImportImageOptions::default(), body, None);
    while let Some(response) = responses.next().await {
        if let Some(error) = response?.error_detail.and_then(|error| error.message) {
            bail!("the engine rejects {name}: {error}");
        }
    }
    Ok(())
}

/// Removes every image created from this target directory. The next test that needs one recreates
/// it within a second. Other trees' images stay.
///
/// # Errors
/// The engine stops responding.
pub async fn forget() -> anyhow::Result<()> {
    let Some(docker) = docker().await else { return Ok(()) };
    let note = note_beside(binary::web()?);
    if let Ok(hash) = std::fs::read_to_string(&note) {
        remove_made_of(&docker, &hash).await?;
        std::fs::remove_file(note)?;
    }
    Ok(())
}

async fn forget_earlier(docker: &Docker, path: &Path, hash: &str) -> anyhow::Result<()> {
    let note = note_beside(path);
    let earlier = std::fs::read_to_string(&note).unwrap_or_default();
    if earlier != hash && !earlier.is_empty() {
        remove_made_of(docker, &earlier).await?;
    }
    std::fs::write(note, hash)?;
    Ok(())
}

/// The file with the digest of the content for which images exist.
fn note_beside(program: &Path) -> PathBuf {
    program.with_file_name("images-of")
}

async fn remove_made_of(docker: &Docker, hash: &str) -> anyhow::Result<()> {
    untag(docker, &format!("{REPOSITORY}:{hash}-")).await
}

/// Removes every tag that starts with `prefix`. An image disappears with its last tag.
///
/// # Errors
/// The engine does not list its images.
pub async fn untag(docker: &Docker, prefix: &str) -> anyhow::Result<()> {
    // The containerd store fails to list its images while another test deletes one.
    let list = async || Ok(docker.list_images(None::<ListImagesOptions>).await?);
    for image in crate::wait::until("the engine lists its images", RESPONSE_TIME_MAX, list).await? {
        for tag in image.repo_tags.iter().filter(|tag| tag.starts_with(prefix)) {
            // An image that is still in use stays until the next time.
            let _ = docker.remove_image(tag, None::<RemoveImageOptions>, None).await;
        }
    }
    Ok(())
}

async fn load_web(
    docker: &Docker,
    program: &[u8],
    name: &str,
    version: &str,
    check: Option<Value>,
) -> anyhow::Result<()> {
    let (layer, config) = web_parts(program, version, check.as_ref());
    load(docker, name, &config, &[layer]).await
}

/// The layer and the configuration of an image of the workload.
pub(crate) fn web_parts(program: &[u8], version: &str, check: Option<&Value>) -> (Vec<u8>, String) {
    let layer = tar(&[("web", 0o755, program)]);
    let container = json!({
        "Entrypoint": ["/web"],
        "Env": ["PATH=/", format!("VERSION={version}")],
        "ExposedPorts": { "8080/tcp": {} },
        "Labels": { "org.opencontainers.image.version": version },
        "Healthcheck": check,
    });
    let config = config(&container, &[format!("sha256:{}", sha256(&layer))]);
    (layer, config)
}

/// The OCI configuration of an image for this machine, from the defaults of its containers and its
/// layers' digests.
pub(crate) fn config(container: &Value, layers: &[String]) -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let rootfs = json!({ "type": "layers", "diff_ids": layers });
    json!({ "architecture": architecture, "os": "linux", "config": container, "rootfs": rootfs })
        .to_string()
}

/// Builds a `ustar` archive of plain files. It has no owners or timestamps, so it's reproducible.
fn tar(files: &[(&str, u32, &[u8])]) -> Vec<u8> {
    const BLOCK: usize = 512;
    let mut archive = Vec::new();
    for (name, mode, content) in files {
        let mut header = [0_u8; BLOCK];
        let mut put = |at: usize, text: &str| {
            header[at..at + text.len()].copy_from_slice(text.as_bytes());
        };
        put(0, name);
        put(100, &format!("{mode:07o}"));
        put(108, "0000000");
        put(116, "0000000");
        put(124, &format!("{:011o}", content.len()));
        put(136, "00000000000");
        // While the checksum is computed, its own field contains spaces.
        put(148, "        ");
        put(156, "0");
        put(257, "ustar");
        put(263, "00");
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        archive.extend_from_slice(&header);
        archive.extend_from_slice(content);
        archive.resize(archive.len().next_multiple_of(BLOCK), 0);
    }
    archive.resize(archive.len() + 2 * BLOCK, 0);
    archive
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
