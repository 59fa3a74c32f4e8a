//! Sends an image from the local engine to the cluster, without the layers that it has already
//! (ADR-035).

use crate::client::{Client, change, failover_request};
use crate::error::{Error, Exit, Result};
use crate::output;
use anyhow::Context as _;
use flate2::Compression;
use futures::stream;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tonic::Code;
use warren_core::objects::image::{Digest, PUSHED};
use warren_wire::pki::sha256;
use warren_wire::v1;

/// The size of an uploaded part.
const PART_BYTES: u64 = 256 * 1024;
/// How often a push starts over. Each attempt only sends what the current leader still lacks.
const ATTEMPTS: u32 = 6;
/// The maximum size of an image's manifest or config, which are read into memory.
const METADATA_BYTES_MAX: u64 = 1 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// The name that an image gets in the cluster.
pub fn pushed_name(image: &str) -> String {
    // A registry's port can't be part of a path.
    let is_host = |host: &str| host.contains(['.', ':']) || host == "localhost";
    let path = match image.split_once('/') {
        Some((host, path)) if is_host(host) => path,
        _ => image,
    };
    format!("{PUSHED}{path}")
}

/// Pushes `image` of the local engine, or the one in `archive`, as `name`.
pub async fn push(client: &Client, image: &str, name: &str, archive: Option<&Path>) -> Result {
    let temp_dir = tempfile::tempdir()?;
    let archive = match archive {
        Some(archive) => archive.to_owned(),
        None => {
            // With the classic store, this is the config's digest. If the cluster has it, there's
            // no need to save.
            let id = docker(&["image", "inspect", "--format={{.Id}}", image]).await?;
            if let Ok(managers) = commit(client, name, id.trim()).await {
                output::say(format_args!("{name}: unchanged, stored on {managers}"));
                return Ok(());
            }

            let archive = temp_dir.path().join("image.tar");
            docker(&["save", &format!("--output={}", archive.display()), image]).await?;
            archive
        }
    };
    let saved_image = SavedImage::read(&archive)
        .map_err(|error| Error::usage(format!("{}: {error:#}", archive.display())))?;

    let mut sent_blobs = Vec::new();
    let mut attempt = 1;
    let managers = loop {
        match saved_image.send(client, name, &mut sent_blobs).await {
            Err(status) if attempt < ATTEMPTS && is_transient(&status) => {
                output::say(format_args!("{name}: {}; trying again", Error::from(status).message));
                tokio::time::sleep(Duration::from_secs(attempt.into())).await;
                attempt += 1;
            }
            result => break result?,
        }
    };

    // Leave the config out of both counts: it is a blob, but not a layer.
    let sent_count = sent_blobs.iter().filter(|blob| blob.digest != saved_image.id).count();
    let layer_count = saved_image.blobs.len() - 1;
    let bytes = output::size(sent_blobs.iter().map(|blob| blob.compressed_bytes).sum());
    output::say(format_args!(
        "{name}: sent {sent_count} of {layer_count} layers ({bytes}B), stored on {managers}"
    ));

    let evicted: u32 = sent_blobs.iter().map(|blob| blob.evicted_images).sum();
    if evicted > 0 {
        let versions = warren_core::units::counted(evicted, "old version");
        output::say(format_args!("{name}: deleted {versions} to make room"));
    }
    Ok(())
}

/// Runs the Docker CLI of this machine, and returns its output.
///
/// # Errors
/// It's missing, or fails.
pub async fn docker(arguments: &[&str]) -> Result<String> {
    let output =
        tokio::process::Command::new("docker").args(arguments).stdin(Stdio::null()).output().await;
    let output = output.map_err(no_docker)?;
    if !output.status.success() {
        return Err(Error::new(Exit::Failed, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
pub fn no_docker(error: io::Error) -> Error {
    Error::new(Exit::Failed, format!("can't run docker: {error}"))
        .hint("building and pushing images needs Docker on this machine")
}

fn is_transient(status: &tonic::Status) -> bool {
    let codes = [Code::Unavailable, Code::Unknown, Code::NotFound, Code::Cancelled, Code::Aborted];
    crate::error::is_disconnect(status) || codes.contains(&status.code())
}

/// Names the image, and says how many managers have it.
async fn commit(client: &Client, name: &str, id: &str) -> Result<String, tonic::Status> {
    let request = change(v1::PushImageRequest { name: name.to_owned(), config: id.to_owned() });
    let request = request.map_err(|error| tonic::Status::internal(error.message))?;
    let managers = client.images().push_image(request).await?.into_inner().managers;
    Ok(warren_core::units::counted(managers, "manager"))
}

/// An archive of `docker save`. All of its formats have `manifest.json`, which names the config and
/// the layers.
struct SavedImage {
    archive: PathBuf,
    id: String,
    platform: String,
    /// The config and the layers, by digest.
    blobs: BTreeMap<String, Extent>,
}

struct SentBlob {
    digest: String,
    compressed_bytes: u64,
    /// How many old versions have made room for it.
    evicted_images: u32,
}

impl SavedImage {
    fn read(archive: &Path) -> anyhow::Result<Self> {
        let index = ArchiveIndex::read(archive)?;
        let manifests = index.find("manifest.json")?.read(archive, METADATA_BYTES_MAX)?;
        let manifests: Value = serde_json::from_slice(&manifests)?;
        anyhow::ensure!(manifests[1].is_null(), "it has several images: save one, with its tag");
        let manifest = &manifests[0];

        // An image's ID is the digest of its config.
        let config_extent = index.find(manifest["Config"].as_str().unwrap_or_default())?;
        let content = config_extent.read(archive, METADATA_BYTES_MAX)?;
        let id = Digest::of(sha256(&content)).to_string();
        let config: Value = serde_json::from_slice(&content)?;

        // The config lists the layers' digests in the same order as the manifest lists their files.
        let mut blobs = BTreeMap::from([(id.clone(), config_extent)]);
        let digests = config["rootfs"]["diff_ids"].as_array().into_iter().flatten();
        for (position, digest) in digests.enumerate() {
            let layer = index.find(manifest["Layers"][position].as_str().unwrap_or_default())?;
            let is_zstd = layer.read(archive, ZSTD_MAGIC.len() as u64)? == ZSTD_MAGIC;
            anyhow::ensure!(
                !is_zstd,
                "a layer is compressed with zstd, which Docker 20.10 can't read: use gzip"
            );
            blobs.insert(digest.as_str().unwrap_or_default().to_owned(), layer);
        }

        let os = config["os"].as_str().unwrap_or_default();
        let architecture = config["architecture"].as_str().unwrap_or_default();
        let platform = format!("{os}/{architecture}");
        Ok(Self { archive: archive.to_owned(), id, platform, blobs })
    }

    /// Uploads what the leader lacks, and adds each blob with its compressed size to `sent`.
    async fn send(
        &self,
        client: &Client,
        name: &str,
        sent: &mut Vec<SentBlob>,
    ) -> Result<String, tonic::Status> {
        let digests = self.blobs.keys().cloned().collect();
        let request = failover_request(v1::FindBlobsRequest { digests });
        let response = client.images().find_blobs(request).await?.into_inner();

        if !response.platforms.contains(&self.platform) {
            let platform = response.platforms.first().map_or("PLATFORM", String::as_str);
            return Err(tonic::Status::failed_precondition(format!(
                "the image is for {}, which no Docker node runs: build it with `docker build --platform {platform}`",
                self.platform
            )));
        }

        for (digest, extent) in &self.blobs {
            if response.missing.contains(digest) {
                sent.push(self.upload(client, name, digest, *extent).await?);
            }
        }
        commit(client, name, &self.id).await
    }

    async fn upload(
        &self,
        client: &Client,
        name: &str,
        digest: &str,
        extent: Extent,
    ) -> Result<SentBlob, tonic::Status> {
        let mut gzip = self.gzip(extent)?;
        let (counter, total) = tokio::sync::watch::channel(0_u64);

        // Only the first part carries the digest and the name.
        let mut header = v1::UploadBlobRequest {
            digest: digest.to_owned(),
            image: name.to_owned(),
            data: Vec::new(),
        };
        let parts = std::iter::from_fn(move || {
            // If the archive can't be read, the upload ends early, and the leader refuses it.
            let mut data = Vec::new();
            let bytes = gzip.by_ref().take(PART_BYTES).read_to_end(&mut data).ok()?;
            if bytes == 0 {
                return None;
            }
            counter.send_modify(|total| *total += bytes as u64);
            Some(v1::UploadBlobRequest { data, ..std::mem::take(&mut header) })
        });
        let response = client.images().upload_blob(stream::iter(parts)).await?;
        let evicted_images = response.into_inner().evicted_images;

        let compressed_bytes = *total.borrow();
        Ok(SentBlob { digest: digest.to_owned(), compressed_bytes, evicted_images })
    }

    /// A blob as gzip. The containerd store saves pulled layers like that already.
    fn gzip(&self, extent: Extent) -> io::Result<Box<dyn Read + Send>> {
        let mut magic = [0; 2];
        let is_gzip =
            extent.open(&self.archive)?.read_exact(&mut magic).is_ok() && magic == GZIP_MAGIC;

        let content = extent.open(&self.archive)?;
        Ok(if is_gzip {
            Box::new(content)
        } else {
            Box::new(flate2::read::GzEncoder::new(content, Compression::fast()))
        })
    }
}

/// The table of contents of a tar archive.
struct ArchiveIndex {
    files: BTreeMap<PathBuf, Extent>,
    /// The target of each link.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl ArchiveIndex {
    fn read(archive: &Path) -> anyhow::Result<Self> {
        let mut files = BTreeMap::new();
        let mut links = BTreeMap::new();
        for entry in tar::Archive::new(File::open(archive)?).entries_with_seek()? {
            let entry = entry.context("it's not an uncompressed archive of `docker save`")?;
            let path: PathBuf =
                entry.path()?.components().filter(|part| part.as_os_str() != ".").collect();

            if let Some(target) = entry.link_name()? {
                // Old engines link a repeated layer to its first copy, as `../ID/layer.tar`.
                let target = target.strip_prefix("..").unwrap_or(&target).to_owned();
                links.entry(path).or_insert(target);
            } else {
                files
                    .insert(path, Extent { offset: entry.raw_file_position(), size: entry.size() });
            }
        }
        Ok(Self { files, links })
    }

    fn find(&self, name: &str) -> anyhow::Result<Extent> {
        let path = Path::new(name);
        let path = self.links.get(path).map_or(path, PathBuf::as_path);
        self.files.get(path).copied().with_context(|| format!("it has no {}", path.display()))
    }
}

/// Where a file's content is in an archive, in bytes.
#[derive(Clone, Copy)]
struct Extent {
    offset: u64,
    size: u64,
}

impl Extent {
    fn open(self, archive: &Path) -> io::Result<io::Take<File>> {
        let mut file = File::open(archive)?;
        file.seek(io::SeekFrom::Start(self.offset))?;
        Ok(file.take(self.size))
    }

    /// Reads up to `limit` bytes from its start.
    fn read(self, archive: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.open(archive)?.take(limit).read_to_end(&mut content)?;
        Ok(content)
    }
}
