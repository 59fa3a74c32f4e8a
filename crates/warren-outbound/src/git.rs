//! Reads files from a Git branch with the `git` program (ADR-038).
//!
//! A repository is untrusted. It's fetched into a temporary bare repository by an unprivileged
//! process with limits on its time, disk and memory. It's never checked out or listed recursively:
//! 88 kB can hold a billion files.

use crate::hook::body_excerpt;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::unistd::{User, geteuid};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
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
/// Limits the fetched pack to 256 MiB and each process to 4 GiB of address space. `timeout` kills
/// the whole process group, even if the manager has died by then. Git doesn't keep the node's CPU
/// and OOM priority, because others decide how much work a repository is.
const LIMITS_SCRIPT: &str = r#"echo 1000 >/proc/self/oom_score_adj
ulimit -f 524288 && ulimit -v 4194304 && exec nice -n 10 timeout --signal=KILL "$@""#;
/// The maximum output of one command, and so the maximum size of a file.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// The environment variables that Git inherits from the manager.
const INHERITED_ENV: [&str; 8] = [
    "PATH",
    "https_proxy",
    "HTTPS_PROXY",
    "no_proxy",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
];
/// Shuts out the machine's own Git configuration, prompts, pathspec magic, and all transports but
/// HTTPS and SSH.
const FIXED_ENV: [(&str, &str); 6] = [
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_CONFIG_GLOBAL", "/dev/null"),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_ALLOW_PROTOCOL", "https:ssh"),
    ("GIT_LITERAL_PATHSPECS", "1"),
    ("GIT_DIR", "repository"),
];
/// The Git configuration that's the same for every source.
const FIXED_CONFIG: [(&str, &str); 5] = [
    ("http.followRedirects", "false"),
    ("fetch.fsckObjects", "true"),
    // Keeps the fetched objects in one pack, so that the file size limit covers all of them.
    ("fetch.unpackLimit", "1"),
    ("gc.auto", "0"),
    ("maintenance.auto", "false"),
];
/// The local ref of the fetched commit.
const HEAD: &str = "refs/warren/head";
/// The file types in the top bits of an [`Entry::mode`].
const TYPE_FILE: u32 = 0o10;
const TYPE_DIRECTORY: u32 = 0o04;
/// The exit code for a command that doesn't exist.
const EXIT_NOT_FOUND: i32 = 127;

/// A file or a directory in a commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its path from the root.
    pub path: String,
    /// Its mode: `0o040_000` for a directory, `0o100_644` or `0o100_755` for a file, others for
    /// links and submodules.
    pub mode: u32,
    id: String,
}

impl Entry {
    /// Whether it's a directory.
    #[must_use]
    pub const fn is_directory(&self) -> bool {
        self.mode == 0o040_000
    }

    /// Parses a record of `git ls-tree`: `MODE TYPE ID`, a tab, and the path.
    fn parse(record: &str) -> Option<Self> {
        let (metadata, path) = record.split_once('\t')?;
        let mode = metadata.split(' ').next()?;
        let id = metadata.rsplit(' ').next()?;
        Some(Self {
            path: path.to_owned(),
            mode: u32::from_str_radix(mode, 8).ok()?,
            id: id.to_owned(),
        })
    }
}

/// The unprivileged user that runs Git when the manager is root.
#[derive(Clone, Copy)]
struct GitUser {
    uid: u32,
    gid: u32,
}

impl GitUser {
    const NOBODY: Self = Self { uid: 65_534, gid: 65_534 };

    /// ssh refuses to run as a user who isn't in the user database, so this can't be an arbitrary
    /// ID.
    fn lookup() -> Self {
        match User::from_name("warren-git") {
            Ok(Some(user)) => Self { uid: user.uid.as_raw(), gid: user.gid.as_raw() },
            Ok(None) | Err(_) => Self::NOBODY,
        }
    }
}

/// A remote branch, and a private directory for what has been fetched from it.
pub struct Repository {
    directory: TempDir,
    user: Option<GitUser>,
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
        let user = geteuid().is_root().then(GitUser::lookup);

        // The file holds CA certificates for HTTPS, or known hosts for SSH.
        let trust_file = directory.path().join("trust");
        std::fs::write(&trust_file, &settings.trust)?;
        let mut files = vec![trust_file.clone()];

        let key_file = directory.path().join("key");
        let mut config = Vec::from(FIXED_CONFIG.map(|(name, value)| (name, value.to_owned())));
        config.push(("core.sshCommand", ssh_command(settings, &trust_file, &key_file)));
        if settings.is_https() {
            if !credential.is_empty() {
                let header = format!("Authorization: Basic {}", STANDARD.encode(credential));
                config.push(("http.extraHeader", header));
            }
            if !settings.trust.is_empty() {
                config.push(("http.sslCAInfo", trust_file.display().to_string()));
            }
        } else if !credential.is_empty() {
            std::fs::write(&key_file, credential)?;
            std::fs::set_permissions(&key_file, PermissionsExt::from_mode(0o600))?;
            files.push(key_file);
        }

        if let Some(GitUser { uid, gid }) = user {
            for file in &files {
                chown(file, Some(uid), Some(gid))?;
            }
            // The directory comes last, so that root never touches a file that the user could have
            // replaced.
            chown(directory.path(), Some(uid), Some(gid))?;
        }

        Ok(Self {
            directory,
            user,
            url: settings.url.clone(),
            branch: format!("refs/heads/{}", settings.branch),
            config,
            deadline: Mutex::new(Instant::now() + TIMEOUT),
        })
    }

    /// Allows another minute, from now.
    pub fn reset_deadline(&self) {
        *self.deadline.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + TIMEOUT;
    }

    /// Creates a deploy key for a repository that was opened without one. Returns its private and
    /// its public half.
    ///
    /// # Errors
    /// `ssh-keygen` fails.
    pub async fn create_key(&self, comment: &str) -> io::Result<(Vec<u8>, String)> {
        self.run(&["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", comment, "-f", "key"])
            .await?;
        let private_key = self.run(&["cat", "key"]).await?;
        let public_key = self.run_to_string(&["cat", "key.pub"]).await?;
        Ok((private_key, public_key))
    }

    /// The keys of the SSH host, as pinned or as seen by [`Self::head`], and their fingerprints.
    ///
    /// # Errors
    /// There are none.
    pub async fn host_keys(&self) -> io::Result<(String, String)> {
        let keys = self.run_to_string(&["cat", "trust"]).await?;
        let fingerprints = self.run_to_string(&["ssh-keygen", "-l", "-f", "trust"]).await?;
        Ok((keys, fingerprints))
    }

    /// Asks for the branch's commit, without fetching it.
    ///
    /// # Errors
    /// The repository can't be reached, or has no such branch.
    pub async fn head(&self) -> io::Result<String> {
        let listing =
            self.run_to_string(&["git", "ls-remote", "--", &self.url, &self.branch]).await?;

        // Each line is a commit ID, a tab, and a ref.
        let commit =
            listing.lines().find_map(|line| line.strip_suffix(&self.branch)?.strip_suffix('\t'));
        match commit {
            Some(commit) => Ok(commit.to_owned()),
            None => Err(io::Error::other(format!("the repository has no {}", self.branch))),
        }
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

        self.run_to_string(&["git", "rev-parse", HEAD]).await
    }

    /// The entry at `path` in the fetched commit, or the entries in it if `path` ends with a slash.
    ///
    /// # Errors
    /// There are too many.
    pub async fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let pathspec = if path == "/" { "." } else { path };
        let listing = self.run_to_string(&["git", "ls-tree", "-z", HEAD, "--", pathspec]).await?;
        Ok(listing.split('\0').filter_map(Entry::parse).collect())
    }

    /// The content of a regular file.
    ///
    /// # Errors
    /// It's something else, or too large.
    pub async fn read(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        match entry.mode >> 12 {
            TYPE_FILE => self.run(&["git", "cat-file", "blob", &entry.id]).await,
            TYPE_DIRECTORY => Err(io::ErrorKind::IsADirectory.into()),
            _ => Err(io::Error::other(
                "it's a symbolic link or a submodule, which Warren doesn't follow",
            )),
        }
    }

    async fn run_to_string(&self, argv: &[&str]) -> io::Result<String> {
        let stdout = self.run(argv).await?;
        Ok(String::from_utf8_lossy(&stdout).trim_end_matches('\n').to_owned())
    }

    /// Runs a command in the sandbox, and returns its standard output.
    async fn run(&self, argv: &[&str]) -> io::Result<Vec<u8>> {
        let deadline = *self.deadline.lock().unwrap_or_else(PoisonError::into_inner);
        let remaining_secs = deadline.saturating_duration_since(Instant::now()).as_secs();
        if remaining_secs == 0 {
            return Err(timed_out());
        }

        // Round up, so that the deadline has passed by the time the command is killed.
        let mut child = self.sandboxed_command(argv, remaining_secs + 1).spawn()?;
        let (stdout, stderr) =
            tokio::join!(read_limited(child.stdout.take()), read_limited(child.stderr.take()));
        let status = child.wait().await?;

        if stdout.len() > OUTPUT_BYTES_MAX {
            return Err(io::Error::other("it's larger than 4 MiB"));
        }
        if status.success() {
            return Ok(stdout);
        }
        if Instant::now() >= deadline {
            return Err(timed_out());
        }
        let stderr = String::from_utf8_lossy(&stderr);
        Err(explain_failure(argv[0], status.code(), &stderr))
    }

    /// Wraps `argv` in the resource limits, with a clean environment and without privileges.
    fn sandboxed_command(&self, argv: &[&str], timeout_secs: u64) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", LIMITS_SCRIPT, "sh", &timeout_secs.to_string()]).args(argv);
        command.current_dir(&self.directory);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

        command.env_clear();
        for name in INHERITED_ENV {
            if let Some(value) = std::env::var_os(name) {
                command.env(name, value);
            }
        }
        command.envs(FIXED_ENV);

        // The configuration may hold credentials, so it travels in the environment, never in
        // arguments.
        command.env("GIT_CONFIG_COUNT", self.config.len().to_string());
        for (i, (name, value)) in self.config.iter().enumerate() {
            command.env(format!("GIT_CONFIG_KEY_{i}"), name);
            command.env(format!("GIT_CONFIG_VALUE_{i}"), value);
            if *name == "http.sslCAInfo" {
                // Drop the inherited variable, which would override the source's own CA.
                command.env_remove("GIT_SSL_CAINFO");
            }
        }

        if let Some(GitUser { uid, gid }) = self.user {
            command.uid(uid).gid(gid);
        }
        command
    }
}

/// An `ssh` command line that uses only the known hosts in `trust` and the private key in `key`.
fn ssh_command(settings: &SourceSettings, trust: &Path, key: &Path) -> String {
    // Trust on first use: without a pinned host key, the first contact records it.
    let checking = if settings.trust.is_empty() { "accept-new" } else { "yes" };
    format!(
        "ssh -F none -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking={checking} -o UpdateHostKeys=no \
         -o GlobalKnownHostsFile=/dev/null -o UserKnownHostsFile={trust:?} -o ConnectTimeout=20 -i {key:?}"
    )
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the host's SSH key has changed: if that's expected, run `warren source add` again with --host-keys"
)]
struct HostKeyChanged;

/// Whether a call of a [`Repository`] has failed because the SSH host doesn't have the pinned key.
#[must_use]
pub fn has_host_key_changed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<HostKeyChanged>())
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the repository took longer than 1m")
}

/// Advice for the common failures, and an excerpt of `stderr` for the rest.
fn explain_failure(binary: &str, exit_code: Option<i32>, stderr: &str) -> io::Error {
    if exit_code == Some(EXIT_NOT_FOUND) {
        io::Error::other(format!(
            "{binary} isn't installed on the leader: install it on every manager"
        ))
    } else if stderr.contains("Host key verification failed") {
        io::Error::other(HostKeyChanged)
    } else if stderr.contains("could not read Username") {
        io::Error::other("the server refused the login: check --username and the password")
    } else {
        io::Error::other(body_excerpt(stderr.as_bytes()))
    }
}

/// Reads one byte more than the limit, and closes the pipe, which ends the writer.
async fn read_limited(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await;
    }
    bytes
}
