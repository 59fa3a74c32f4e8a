//! Reads files from a Git branch with the `git` program (ADR-038).
//!
//! A repository is untrusted. It's fetched into a temporary bare repository by an unprivileged process with limits on
//! its time, disk and memory. It's never checked out or listed recursively: 88 kB can hold a billion files.

use crate::hook::body_excerpt;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::unistd::{User, geteuid};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::Instant;
use warren_core::objects::source::SourceSettings;

/// The time for everything that's done with one repository.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Limits the fetched pack to 256 MiB and each process to 4 GiB of address space. `timeout` kills the whole process
/// group, even if the manager has died by then. Git doesn't keep the node's CPU and OOM priority, because others decide
/// how much work a repository is.
const LIMITS: &str = r#"echo 1000 >/proc/self/oom_score_adj
ulimit -f 524288 && ulimit -v 4194304 && exec nice -n 10 timeout --signal=KILL "$@""#;
/// The maximum output of one command, and so the maximum size of a file.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// The manager's settings that Git gets.
const INHERITED: [&str; 8] = [
    "PATH",
    "https_proxy",
    "HTTPS_PROXY",
    "no_proxy",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
];
const HEAD: &str = "refs/warren/head";

/// A file or a directory in a commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its path from the root.
    pub path: String,
    /// Its mode: `0o040_000` for a directory, `0o100_644` or `0o100_755` for a file, others for links and submodules.
    pub mode: u32,
    id: String,
}

impl Entry {
    /// Whether it's a directory.
    #[must_use]
    pub const fn is_directory(&self) -> bool {
        self.mode == 0o040_000
    }
}

/// A remote branch, and a private directory for what has been fetched from it.
pub struct Repository {
    directory: TempDir,
    user: Option<(u32, u32)>,
    url: String,
    branch: String,
    config: Vec<(&'static str, String)>,
    deadline: Mutex<Instant>,
}

impl Repository {
    /// Prepares the directory. `credential` is a private SSH key, or `USER:PASSWORD` for HTTPS.
    ///
    /// # Errors
    /// The directory can't be created.
    pub fn open(settings: &SourceSettings, credential: &[u8]) -> io::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("warren-git-")
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir()?;
        // ssh refuses to run as a user who isn't in the user database.
        let user = User::from_name("warren-git")
            .ok()
            .flatten()
            .map(|it| (it.uid.as_raw(), it.gid.as_raw()));
        let user = geteuid().is_root().then(|| user.unwrap_or((65_534, 65_534)));
        let (key, trust) = (directory.path().join("key"), directory.path().join("trust"));
        std::fs::write(&trust, &settings.trust)?;
        let mut owned = vec![trust.clone()];
        // Without a pinned key, this is the first contact, which records it.
        let checking = if settings.trust.is_empty() { "accept-new" } else { "yes" };
        let ssh = format!(
            "ssh -F none -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking={checking} -o UpdateHostKeys=no \
             -o GlobalKnownHostsFile=/dev/null -o UserKnownHostsFile={trust:?} -o ConnectTimeout=20 -i {key:?}"
        );
        let fixed = [
            ("http.followRedirects", "false"),
            ("fetch.fsckObjects", "true"),
            ("fetch.unpackLimit", "1"),
            ("gc.auto", "0"),
            ("maintenance.auto", "false"),
        ];
        let mut config = Vec::from(fixed.map(|(name, value)| (name, value.to_owned())));
        config.push(("core.sshCommand", ssh));
        if settings.is_https() {
            let header = format!("Authorization: Basic {}", STANDARD.encode(credential));
            config.extend((!credential.is_empty()).then_some(("http.extraHeader", header)));
            config.extend(
                (!settings.trust.is_empty())
                    .then(|| ("http.sslCAInfo", trust.display().to_string())),
            );
        } else if !credential.is_empty() {
            std::fs::write(&key, credential)?;
            std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600))?;
            owned.push(key);
        }
        // The directory comes last, so that root never touches a file that the user could have replaced.
        owned.push(directory.path().to_owned());
        owned.iter().try_for_each(|path| {
            user.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
        })?;
        let (url, branch) = (settings.url.clone(), format!("refs/heads/{}", settings.branch));
        Ok(Self {
            directory,
            user,
            url,
            branch,
            config,
            deadline: Mutex::new(Instant::now() + TIMEOUT),
        })
    }

    /// Allows another minute, from now.
    pub fn restart_clock(&self) {
        *self.deadline.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + TIMEOUT;
    }

    /// Creates a deploy key for a repository that was opened without one. Returns its private and its public half.
    ///
    /// # Errors
    /// `ssh-keygen` fails.
    pub async fn create_key(&self, comment: &str) -> io::Result<(Vec<u8>, String)> {
        self.run(&["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", comment, "-f", "key"])
            .await?;
        Ok((self.run(&["cat", "key"]).await?, self.text(&["cat", "key.pub"]).await?))
    }

    /// The keys of the SSH host, as pinned or as seen by [`Self::head`], and their fingerprints.
    ///
    /// # Errors
    /// There are none.
    pub async fn host_keys(&self) -> io::Result<(String, String)> {
        Ok((
            self.text(&["cat", "trust"]).await?,
            self.text(&["ssh-keygen", "-l", "-f", "trust"]).await?,
        ))
    }

    /// Asks for the branch's commit, without fetching it.
    ///
    /// # Errors
    /// The repository can't be reached, or has no such branch.
    pub async fn head(&self) -> io::Result<String> {
        let listed = self.text(&["git", "ls-remote", "--", &self.url, &self.branch]).await?;
        let found =
            listed.lines().find_map(|line| line.strip_suffix(&self.branch)?.strip_suffix('\t'));
        found
            .map(str::to_owned)
            .ok_or_else(|| io::Error::other(format!("the repository has no {}", self.branch)))
    }

    /// Fetches the branch's commit without its history, and returns its ID.
    ///
    /// # Errors
    /// The repository can't be reached, or exceeds a limit.
    pub async fn fetch(&self) -> io::Result<String> {
        self.run(&["git", "init", "--quiet", "--bare", "--template="]).await?;
        let refspec = format!("+{}:{HEAD}", self.branch);
        self.run(&[
            "git",
            "fetch",
            "--quiet",
            "--depth=1",
            "--no-tags",
            "--no-recurse-submodules",
            "--",
            &self.url,
            &refspec,
        ])
        .await?;
        self.text(&["git", "rev-parse", HEAD]).await
    }

    /// The entry at `path` in the fetched commit, or the entries in it if `path` ends with a slash.
    ///
    /// # Errors
    /// There are too many.
    pub async fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let listed = self
            .text(&["git", "ls-tree", "-z", HEAD, "--", if path == "/" { "." } else { path }])
            .await?;
        let entry = |line: &str| {
            let (facts, path) = line.split_once('\t')?;
            let (mode, id) = (facts.split(' ').next()?, facts.rsplit(' ').next()?);
            Some(Entry {
                path: path.to_owned(),
                mode: u32::from_str_radix(mode, 8).ok()?,
                id: id.to_owned(),
            })
        };
        Ok(listed.split('\0').filter_map(entry).collect())
    }

    /// The content of a regular file.
    ///
    /// # Errors
    /// It's something else, or too large.
    pub async fn read(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        match entry.mode >> 12 {
            0o10 => self.run(&["git", "cat-file", "blob", &entry.id]).await,
            0o04 => Err(io::ErrorKind::IsADirectory.into()),
            _ => Err(io::Error::other(
                "it's a symbolic link or a submodule, which Warren doesn't follow",
            )),
        }
    }

    async fn text(&self, words: &[&str]) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.run(words).await?).trim_end_matches('\n').to_owned())
    }

    /// Runs a program, and returns its output. Credentials travel in the environment, never in arguments.
    async fn run(&self, words: &[&str]) -> io::Result<Vec<u8>> {
        let deadline = *self.deadline.lock().unwrap_or_else(PoisonError::into_inner);
        let left = deadline.saturating_duration_since(Instant::now()).as_secs();
        let late = || io::Error::new(io::ErrorKind::TimedOut, "the repository took longer than 1m");
        if left == 0 {
            return Err(late());
        }
        let mut command = Command::new("sh");
        command
            .args(["-c", LIMITS, "sh", &(left + 1).to_string()])
            .args(words)
            .current_dir(&self.directory);
        command
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs([
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("GIT_TERMINAL_PROMPT", "0"),
        ]);
        command.envs([
            ("GIT_ALLOW_PROTOCOL", "https:ssh"),
            ("GIT_LITERAL_PATHSPECS", "1"),
            ("GIT_DIR", "repository"),
        ]);
        command.env("GIT_CONFIG_COUNT", self.config.len().to_string());
        for (i, (name, value)) in self.config.iter().enumerate() {
            command
                .env(format!("GIT_CONFIG_KEY_{i}"), name)
                .env(format!("GIT_CONFIG_VALUE_{i}"), value);
            // This variable would override the source's own CA.
            (*name == "http.sslCAInfo").then(|| command.env_remove("GIT_SSL_CAINFO"));
        }
        self.user.map(|(uid, gid)| command.uid(uid).gid(gid));
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (output, errors) =
            tokio::join!(start_of(child.stdout.take()), start_of(child.stderr.take()));
        let (status, errors) = (child.wait().await?, String::from_utf8_lossy(&errors));
        let why = match status.code() {
            _ if output.len() > OUTPUT_BYTES_MAX => "it's larger than 4 MiB".to_owned(),
            Some(0) => return Ok(output),
            _ if Instant::now() >= deadline => return Err(late()),
            Some(127) => format!("{} isn't installed on the leader: install it on every manager", words[0]),
            _ if errors.contains("Host key verification failed") => {
                "the host's SSH key has changed: if that's expected, run `warren source add` again with --host-keys".to_owned()
            }
            _ if errors.contains("could not read Username") => "the server refused the login: check --username and the password".to_owned(),
            _ => body_excerpt(errors.as_bytes()),
        };
        Err(io::Error::other(why))
    }
}

/// Reads one byte more than the limit, and closes the pipe, which ends the writer.
async fn start_of(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await;
    }
    bytes
}
