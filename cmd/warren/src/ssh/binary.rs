//! Gets a Warren binary onto a server. A download goes through this machine, so the server needs no
//! internet access.

use super::Server;
use crate::error::{Error, Exit, Result};
use crate::output;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use tokio::process::Command;
use warren_wire::pki::{hex, sha256};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Where the binary waits until `warren install` copies it. Only root can write there, and unlike
/// `/tmp`, it's never mounted `noexec`.
pub const UPLOAD: &str = "/usr/local/bin/.warren-upload";
/// The variable with the URL of a release's files. Releases are built with it, and a mirror can
/// overrule that.
const RELEASE_URL: &str = "WARREN_RELEASE_URL";

/// The binary for each kind of server. Each is only read or downloaded once.
pub struct Binaries {
    /// The file that the user has named for all servers.
    given: Option<PathBuf>,
    by_architecture: BTreeMap<String, Binary>,
}

impl Binaries {
    /// Without a `given` file, servers get this release.
    pub const fn new(given: Option<PathBuf>) -> Self {
        Self { given, by_architecture: BTreeMap::new() }
    }

    /// The binary for a server.
    ///
    /// # Errors
    /// The connection fails, or the binary can't be read or downloaded.
    pub async fn for_server(&mut self, server: &Server) -> Result<&Binary> {
        let architecture = server.run("uname -m", &[]).await?;
        if !self.by_architecture.contains_key(&architecture) {
            let content = match &self.given {
                Some(path) => read(path)?,
                None if cfg!(node) && architecture == std::env::consts::ARCH => {
                    read(&std::env::current_exe()?)?
                }
                None => download(&architecture).await?,
            };
            let checksum = hex(&sha256(&content));
            self.by_architecture.insert(
                architecture.clone(),
                Binary { content, checksum, gzipped: OnceLock::new() },
            );
        }
        Ok(&self.by_architecture[&architecture])
    }
}

/// A Warren binary for Linux.
pub struct Binary {
    content: Vec<u8>,
    checksum: String,
    gzipped: OnceLock<Vec<u8>>,
}

impl Binary {
    /// Whether the file at `path` on the server is this binary. The path isn't quoted.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn is_at(&self, server: &Server, path: &str) -> Result<bool> {
        Ok(server.try_run(&self.verify_command(path), &[]).await?.is_success)
    }

    /// Copies it to [`UPLOAD`].
    ///
    /// # Errors
    /// That fails, or it can't run a node there.
    pub async fn upload(&self, server: &Server) -> Result {
        // An interrupted attempt may have finished its upload, or may still be at it.
        if !self.is_at(server, UPLOAD).await? {
            output::say(format_args!("copying Warren to {}", server.destination()));
            let part = format!("{UPLOAD}.$$");
            let script = format!(
                "mkdir -p /usr/local/bin && gzip -d >{part} && {} && chmod 755 {part} && mv -f {part} {UPLOAD}",
                self.verify_command(&part)
            );
            server.run(&script, self.gzipped()?).await?;
        }

        if let Err(error) = server.warren(UPLOAD, &["install", "--print-unit"], "").await {
            remove_upload(server).await;
            return Err(error.hint(
                "that binary can't run a node there: it needs a full Linux build for the server's architecture, \
                 from a system whose C library is no newer than the server's. Name one with --binary",
            ));
        }
        Ok(())
    }

    fn verify_command(&self, path: &str) -> String {
        format!("echo {} '' {path} | sha256sum -c - >&2", self.checksum)
    }

    fn gzipped(&self) -> io::Result<&[u8]> {
        if let Some(gzipped) = self.gzipped.get() {
            return Ok(gzipped);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.content)?;
        let gzipped = encoder.finish()?;
        Ok(self.gzipped.get_or_init(|| gzipped))
    }
}

/// Returns the path of a binary on a server that's being added, after uploading one if necessary. A
/// node keeps its own.
///
/// # Errors
/// The upload fails, or the server is a node and has another binary than the `given` one.
pub async fn provide(server: &Server, given: Option<&Path>, settings: &[&str]) -> Result<String> {
    let mut binaries = Binaries::new(given.map(Path::to_owned));

    // One that doesn't run is simply replaced. If the fault is elsewhere, the upload runs into it
    // too.
    if let Some(installed) = server.installed_binary().await?
        && let Ok(report) = server.report(&installed, settings).await
    {
        let is_wanted = match given {
            Some(_) => binaries.for_server(server).await?.is_at(server, &installed).await?,
            None => report.member.is_some() || report.version == VERSION,
        };
        if is_wanted {
            return Ok(installed);
        }
        if report.member.is_some() {
            let host = server.destination();
            let why = format!("{host} is already a node, with another binary; nothing was changed");
            return Err(Error::usage(why)
                .hint("leave --binary out, or install it with `warren cluster upgrade --binary`"));
        }
    }

    binaries.for_server(server).await?.upload(server).await?;
    Ok(UPLOAD.to_owned())
}

/// Deletes the upload, and what interrupted ones have left. If that fails, the next attempt does
/// it.
pub async fn remove_upload(server: &Server) {
    let _ = server.try_run(&format!("rm -f {UPLOAD} {UPLOAD}.*"), &[]).await;
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Error::usage(format!("{}: {error}", path.display())))
}

/// Downloads this release's binary for Linux, and checks it against the release's checksums.
async fn download(architecture: &str) -> Result<Vec<u8>> {
    let built_in = option_env!("WARREN_RELEASE_URL").map(str::to_owned);
    let Some(url) = std::env::var(RELEASE_URL).ok().or(built_in).filter(|url| !url.is_empty())
    else {
        let why = format!(
            "this build belongs to no release, so it can't download Warren for Linux on {architecture}"
        );
        return Err(Error::new(Exit::Failed, why)
            .hint(format!("name a binary with --binary, or set {RELEASE_URL}")));
    };

    let name = format!("warren-{VERSION}-linux-{architecture}.tar.gz");
    output::say(format_args!("downloading {name}"));
    let checksums = fetch(&url, "SHA256SUMS").await?;
    let archive = fetch(&url, &name).await?;

    let expected = format!("{}  {name}", hex(&sha256(&archive)));
    if !String::from_utf8_lossy(&checksums).lines().any(|line| line == expected) {
        let why = format!("{name} doesn't match its checksum in SHA256SUMS; nothing was installed");
        return Err(Error::new(Exit::Failed, why));
    }
    unpack(&archive).map_err(|error| Error::new(Exit::Failed, format!("{name}: {error}")))
}

/// Uses `curl`, like the install script, so that the same proxies and certificates apply.
async fn fetch(url: &str, name: &str) -> Result<Vec<u8>> {
    let url = format!("{}/{name}", url.trim_end_matches('/'));
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail", "--location", "--proto-redir", "=https"]);
    curl.args(["--connect-timeout", "30", "--speed-limit", "1", "--speed-time", "60"]);
    curl.args(["--max-filesize", "500M", "--url", &url]).kill_on_drop(true);

    let failed = |why: String| {
        Error::new(Exit::Failed, format!("cannot download {url}: {}", why.trim()))
            .hint("download the release by hand, and name its binary with --binary")
    };
    let output = curl.output().await.map_err(|error| failed(format!("curl: {error}")))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(output.stdout)
}

fn unpack(archive: &[u8]) -> io::Result<Vec<u8>> {
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let mut entry = entry?;
        if entry.path()? == Path::new("warren") {
            let mut binary = Vec::new();
            entry.read_to_end(&mut binary)?;
            return Ok(binary);
        }
    }
    Err(io::Error::other("it has no binary"))
}
