//! A `docker-registry` for the engines of a testbed.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Image, digest};
use crate::cluster::{Node, Said};
use crate::program::Program;
use crate::testbed::{HUB, Machine, tool};
use crate::{http, image, wait};

pub(super) const USER: &str = "deploy";
pub(super) const PASSWORD: &str = "correct-horse";
/// The output of `htpasswd -nbB -C 4` for those two. The registry runs bcrypt on every request,
/// hence the lowest cost.
const HTPASSWD: &str = "deploy:$2y$04$1Pl8tJwDJGLRThHLQKq4dOTJv1NuU0epg9f0SiND5y3szuLxSqPv6";
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(HUB), 5000);
const START_TIMEOUT: Duration = Duration::from_secs(60);
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A running registry. Dropping it stops the server and deletes its images.
pub struct Registry {
    _server: Program,
    directory: TempDir,
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Public,
    Password,
}

impl Registry {
    /// Starts a registry in the hub of a testbed, which the calling thread must have entered.
    ///
    /// # Errors
    /// [`NotHere`](crate::testbed::NotHere) if `docker-registry` isn't installed, or another error
    /// if it doesn't start.
    pub async fn start() -> anyhow::Result<Self> {
        Self::start_with(Access::Password).await
    }

    /// Like [`Self::start`], for a registry that anybody may use.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub async fn start_public() -> anyhow::Result<Self> {
        Self::start_with(Access::Public).await
    }

    async fn start_with(access: Access) -> anyhow::Result<Self> {
        ["docker-registry", "curl"].into_iter().try_for_each(tool::find)?;
        let directory = tempfile::tempdir()?;
        let path = |name: &str| directory.path().join(name);
        let mut config = json!({
            "version": "0.1",
            "http": { "addr": ADDRESS },
            "storage": { "filesystem": { "rootdirectory": path("data") } },
        });
        let mut expected = 200;
        if access == Access::Password {
            config["auth"] = json!({ "htpasswd": { "realm": "test", "path": path("htpasswd") } });
            expected = 401;
        }

        std::fs::write(path("htpasswd"), HTPASSWD)?;
        std::fs::write(path("config.yml"), config.to_string())?;
        let mut serve = Command::new("docker-registry");
        let server = Program::start(serve.arg("serve").arg(path("config.yml")), &path("log"))?;
        wait::until("the registry responds", START_TIMEOUT, async || {
            let (status, body) = http::get(ADDRESS, "/v2/").await?;
            ensure!(status == expected, "{status}: {body}");
            Ok(())
        })
        .await?;
        Ok(Self { _server: server, directory })
    }

    /// Pushes an image with the OCI distribution API, and returns the reference that pulls it. The
    /// layers stay uncompressed, which saves most of the CPU time of a push and of each pull.
    ///
    /// # Errors
    /// The registry rejects the image.
    pub fn push(&self, image: &Image) -> anyhow::Result<String> {
        let (repository, tag) = image.name.split_once(':').context("a tag")?;
        let api = format!("http://{ADDRESS}/v2/{repository}");
        let config = self.directory.path().join(image::sha256(image.config.as_bytes()));
        std::fs::write(&config, &image.config)?;
        let config = push_blob(&api, &config, "application/vnd.oci.image.config.v1+json")?;
        let layers = image.layers.iter();
        let layers =
            layers.map(|file| push_blob(&api, file, "application/vnd.oci.image.layer.v1.tar"));
        let layers = layers.collect::<anyhow::Result<Vec<_>>>()?;
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let (url, kind) = (format!("{api}/manifests/{tag}"), format!("Content-Type: {MANIFEST}"));
        curl(&["-XPUT", "--header", &kind, "--data-binary", &manifest.to_string(), &url])?;
        Ok(Self::reference(image))
    }

    /// Points the tag `to` of a repository at the manifest with the tag `from`.
    ///
    /// # Errors
    /// There is no such manifest.
    pub fn tag(&self, repository: &str, from: &str, to: &str) -> anyhow::Result<()> {
        let url = |tag| format!("http://{ADDRESS}/v2/{repository}/manifests/{tag}");
        let manifest = curl(&["--header", &format!("Accept: {MANIFEST}, {INDEX}"), &url(from)])?;
        let kind = if manifest.contains(r#""manifests""#) { INDEX } else { MANIFEST };
        let kind = format!("Content-Type: {kind}");
        curl(&["-XPUT", "--header", &kind, "--data-binary", &manifest, &url(to)]).map(drop)
    }

    /// Points the tag `to` at an index that lists the manifest `from` for each of these Linux
    /// architectures.
    ///
    /// # Errors
    /// There is no such manifest.
    pub fn index(
        &self,
        repository: &str,
        from: &str,
        to: &str,
        architectures: &[&str],
    ) -> anyhow::Result<()> {
        let url = |tag| format!("http://{ADDRESS}/v2/{repository}/manifests/{tag}");
        let manifest = curl(&["--header", &format!("Accept: {MANIFEST}"), &url(from)])?;

        let mut entries = Vec::new();
        for architecture in architectures {
            entries.push(json!({
                "mediaType": MANIFEST,
                "digest": format!("sha256:{}", image::sha256(manifest.as_bytes())),
                "size": manifest.len(),
                "platform": { "os": "linux", "architecture": architecture },
            }));
        }

        let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
        let kind = format!("Content-Type: {INDEX}");
        curl(&["-XPUT", "--header", &kind, "--data-binary", &index.to_string(), &url(to)]).map(drop)
    }

    /// The digest that a tag points to, without `sha256:`.
    ///
    /// # Errors
    /// There is no such tag.
    pub fn digest_of(&self, repository: &str, tag: &str) -> anyhow::Result<String> {
        let url = format!("http://{ADDRESS}/v2/{repository}/manifests/{tag}");
        Ok(image::sha256(curl(&["--header", &format!("Accept: {MANIFEST}"), &url])?.as_bytes()))
    }

    /// The name that pulls an image once it has been pushed.
    #[must_use]
    pub fn reference(image: &Image) -> String {
        format!("{ADDRESS}/{}", image.name)
    }

    /// Runs `warren registry login`, by default with the right password.
    ///
    /// # Errors
    /// The command can't be started.
    pub async fn store_login(node: &Node, password: Option<&str>) -> anyhow::Result<Said> {
        let login =
            ["registry", "login", &ADDRESS.to_string(), "--username", USER, "--password-stdin"];
        node.command_with_input(&login, password.unwrap_or(PASSWORD)).await
    }

    /// Runs `docker login` as the user of a node, on its machine.
    ///
    /// # Errors
    /// The machine has no engine, or the login fails.
    pub fn log_in(&self, machine: &Machine, node: &Node) -> anyhow::Result<()> {
        let socket = machine.engine.as_ref().context("the machine has no engine")?.socket();
        let host = format!("--host=unix://{}", socket.display());
        let config = format!("--config={}", node.docker_config().display());
        let login = ["login", "--username", USER, "--password-stdin", &ADDRESS.to_string()];
        tool::run("docker", &[&[&*host, &config], &login[..]].concat(), PASSWORD).map(drop)
    }
}

/// Uploads a file that's named after its digest, unless the repository has it. Returns its
/// descriptor.
fn push_blob(api: &str, file: &Path, media_type: &str) -> anyhow::Result<Value> {
    let digest = digest(file);
    if curl(&["--head", &format!("{api}/blobs/{digest}")]).is_err() {
        let uploads = format!("{api}/blobs/uploads/");
        let location = curl(&["-XPOST", "--write-out", "%header{location}", &uploads])?;
        curl(&["--upload-file", &file.to_string_lossy(), &format!("{location}&digest={digest}")])?;
    }
    Ok(json!({ "mediaType": media_type, "digest": digest, "size": file.metadata()?.len() }))
}

fn curl(arguments: &[&str]) -> anyhow::Result<String> {
    let user = format!("{USER}:{PASSWORD}");
    let options = ["--silent", "--show-error", "--fail", "--noproxy", "*", "--user", &user];
    tool::run("curl", &[&options, arguments].concat(), "")
}
