//! Sends an image from the local engine to the cluster, without the layers that it has already (ADR-035).

use crate::client::{Client, change, patient};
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

/// The name that an image gets in the cluster.
pub fn pushed_name(image: &str) -> String {
    // A registry's port can't be part of a path.
    let is_host = |host: &str| host.contains(['.', ':']) || host == "localhost";
    let path = image.split_once('/').filter(|(host, _)| is_host(host)).map_or(image, |it| it.1);
    format!("{PUSHED}{path}")
}

/// Pushes `image` of the local engine, or the one in `archive`, as `name`.
pub async fn push(client: &Client, image: &str, name: &str, archive: Option<&Path>) -> Result {
    let saved = tempfile::tempdir()?;
    let archive = match archive {
        Some(archive) => archive.to_owned(),
        None => {
            // With the classic store, this is the config's digest. If the cluster has it, there's no need to save.
            let id = docker(&["image", "inspect", "--format={{.Id}}", image]).await?;
            if let Ok(managers) = commit(client, name, id.trim()).await {
                output::say(format_args!("{name}: unchanged, stored on {managers}"));
                return Ok(());
            }
            let archive = saved.path().join("image.tar");
            docker(&["save", &format!("--output={}", archive.display()), image]).await?;
            archive
        }
    };
    let saved = Saved::read(&archive)
        .map_err(|error| Error::usage(format!("{}: {error:#}", archive.display())))?;
    let (mut sent, mut attempt) = (Vec::new(), 1);
    let managers = loop {
        match saved.send(client, name, &mut sent).await {
            Err(status) if attempt < ATTEMPTS && is_passing(&status) => {
                output::say(format_args!("{name}: {}; trying again", Error::from(status).message));
                tokio::time::sleep(Duration::from_secs(attempt.into())).await;
                attempt += 1;
            }
            result => break result?,
        }
    };
    let layers = sent.iter().filter(|(digest, _)| *digest != saved.id).count();
    let (all, bytes) =
        (saved.blobs.len() - 1, output::size(sent.iter().map(|(_, bytes)| bytes).sum()));
    output::say(format_args!(
        "{name}: sent {layers} of {all} layers ({bytes}B), stored on {managers}"
    ));
    Ok(())
}

/// Runs `docker`, and returns its output.
async fn docker(arguments: &[&str]) -> Result<String> {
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

fn is_passing(status: &tonic::Status) -> bool {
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

/// An archive of `docker save`. All of its formats have `manifest.json`, which names the config and the layers.
struct Saved {
    archive: PathBuf,
    id: String,
    platform: String,
    /// The offset and the size of each blob in the archive.
    blobs: BTreeMap<String, (u64, u64)>,
}

impl Saved {
    fn read(archive: &Path) -> anyhow::Result<Self> {
        let (mut files, mut links) = (BTreeMap::new(), Vec::new());
        for entry in tar::Archive::new(File::open(archive)?).entries_with_seek()? {
            let entry = entry.context("it's not an uncompressed archive of `docker save`")?;
            let path: PathBuf =
                entry.path()?.components().filter(|it| it.as_os_str() != ".").collect();
            match entry.link_name()? {
                // Old engines link a repeated layer to its first copy, as `../ID/layer.tar`.
                Some(target) => {
                    links.push((path, target.strip_prefix("..").unwrap_or(&target).to_owned()))
                }
                None => drop(files.insert(path, (entry.raw_file_position(), entry.size()))),
            }
        }
        let find = |name: &Value| {
            let name = Path::new(name.as_str().unwrap_or_default());
            let name =
                links.iter().find(|(link, _)| link == name).map_or(name, |(_, target)| target);
            files.get(name).copied().with_context(|| format!("it has no {}", name.display()))
        };
        let read = |(offset, size): (u64, u64)| -> anyhow::Result<Vec<u8>> {
            let mut content = Vec::new();
            open(archive, offset, size.min(1 << 20))?.read_to_end(&mut content)?;
            Ok(content)
        };
        let manifest: Value = serde_json::from_slice(&read(find(&"manifest.json".into())?)?)?;
        anyhow::ensure!(manifest[1].is_null(), "it has several images: save one, with its tag");
        let place = find(&manifest[0]["Config"])?;
        let content = read(place)?;
        let (id, config) =
            (Digest::of(sha256(&content)).to_string(), serde_json::from_slice::<Value>(&content)?);
        let mut blobs = BTreeMap::from([(id.clone(), place)]);
        for (at, digest) in
            config["rootfs"]["diff_ids"].as_array().into_iter().flatten().enumerate()
        {
            let (offset, size) = find(&manifest[0]["Layers"][at])?;
            let is_zstd = read((offset, size.min(4)))? == [0x28, 0xb5, 0x2f, 0xfd];
            anyhow::ensure!(
                !is_zstd,
                "a layer is compressed with zstd, which Docker 20.10 can't read: use gzip"
            );
            blobs.insert(digest.as_str().unwrap_or_default().to_owned(), (offset, size));
        }
        let platform =
            ["os", "architecture"].map(|key| config[key].as_str().unwrap_or_default()).join("/");
        Ok(Self { archive: archive.to_owned(), id, platform, blobs })
    }

    /// Uploads what the leader lacks, and adds each blob with its compressed size to `sent`.
    async fn send(
        &self,
        client: &Client,
        name: &str,
        sent: &mut Vec<(String, u64)>,
    ) -> Result<String, tonic::Status> {
        let digests = self.blobs.keys().cloned().collect();
        let found = client
            .images()
            .find_blobs(patient(v1::FindBlobsRequest { digests }))
            .await?
            .into_inner();
        if !found.platforms.contains(&self.platform) {
            let wanted = found.platforms.first().map_or("PLATFORM", String::as_str);
            return Err(tonic::Status::failed_precondition(format!(
                "the image is for {}, which no Docker node runs: build it with `docker build --platform {wanted}`",
                self.platform
            )));
        }
        for (digest, place) in
            self.blobs.iter().filter(|(digest, _)| found.missing.contains(digest))
        {
            let (mut gzip, (count, counted)) = (self.gzip(*place)?, tokio::sync::watch::channel(0));
            let mut first = digest.clone();
            // If the archive can't be read, the upload ends early, and the leader refuses it.
            let parts = std::iter::from_fn(move || {
                let mut data = Vec::new();
                let bytes = gzip
                    .by_ref()
                    .take(PART_BYTES)
                    .read_to_end(&mut data)
                    .ok()
                    .filter(|it| *it > 0)?;
                count.send_modify(|count| *count += bytes as u64);
                Some(v1::UploadBlobRequest { digest: std::mem::take(&mut first), data })
            });
            client.images().upload_blob(stream::iter(parts)).await?;
            sent.push((digest.clone(), *counted.borrow()));
        }
        commit(client, name, &self.id).await
    }

    /// A blob as gzip. The containerd store saves pulled layers like that already.
    fn gzip(&self, (offset, size): (u64, u64)) -> io::Result<Box<dyn Read + Send>> {
        let mut magic = [0; 2];
        let is_gzip = open(&self.archive, offset, size)?.read_exact(&mut magic).is_ok()
            && magic == [0x1f, 0x8b];
        let content = open(&self.archive, offset, size)?;
        Ok(if is_gzip {
            Box::new(content)
        } else {
            Box::new(flate2::read::GzEncoder::new(content, Compression::fast()))
        })
    }
}

fn open(archive: &Path, offset: u64, size: u64) -> io::Result<io::Take<File>> {
    let mut file = File::open(archive)?;
    file.seek(io::SeekFrom::Start(offset))?;
    Ok(file.take(size))
}
