//! `warren service cp`
//!
//! Like `kubectl cp`, this runs commands in the task. Docker's archive API would need no tools
//! there, but the engine unpacks as the node's root, in a file system that a deployer controls
//! (CVE-2018-15664).

use super::exec::{INPUT_BYTES_MAX, INPUT_QUEUE};
use crate::client::{Client, ClientArgs, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output;
use anyhow::Context as _;
use clap::Args;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_core::safe_text;
use warren_wire::v1;
use warren_wire::v1::exec_request::Message as Sent;
use warren_wire::v1::exec_response::Message as Received;

/// How much of a command's error output is shown.
const ERROR_BYTES_MAX: usize = 2048;
/// A shell's exit code for a missing command.
const NOT_FOUND: i32 = 127;

/// Prints `d` and an archive, or `x` or `f` and a file, depending on whether it's executable. `$1`
/// is the path.
const DOWNLOAD: &str = r#"
if [ -d "$1" ]; then printf d; cd "$1" && exec tar -cf - .; exit 1; fi
if [ -x "$1" ]; then printf x; else printf f; fi
exec cat "$1""#;

/// Stores its input. `$1` is the destination, `$2` the source's name, and `$3` the letter for its
/// type.
const UPLOAD: &str = r#"
set -e
to=$1
if [ -d "$to" ]; then to=$to/$2; fi
if [ "$3" = d ]; then [ -d "$to" ] || mkdir "$to"; cd "$to"; exec tar -xof -; fi
cat >"$to"
if [ "$3" = x ]; then chmod +x "$to"; fi"#;

/// Copy a file or a directory to or from a running task
///
/// Paths work as with `cp -r`. The image needs `sh` and `cat`, and `tar` for directories. With
/// several tasks, the copy goes to one of them. Whatever isn't in a volume is gone when the task is
/// replaced.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service cp db:/tmp/dump.sql .", "warren service cp ./uploads web.2:/srv"))]
pub struct Cp {
    /// Local path, or SERVICE:PATH
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    source: String,
    /// SERVICE:PATH, or local path
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    destination: String,
    /// User who reads the files, or owns the new ones [default: the task's]
    #[arg(long, short, value_name = "NAME|UID[:GID]")]
    user: Option<String>,
}

/// A path in a task.
struct Remote<'a> {
    task: &'a str,
    /// Absolute, so that no command takes it for an option.
    path: String,
}

impl<'a> Remote<'a> {
    /// As in Docker, a local path with a colon is written with a slash before it.
    fn parse(argument: &'a str) -> Option<Self> {
        let (task, path) = argument.split_once(':')?;
        let path = format!("/{}", path.trim_start_matches('/'));
        (!task.contains('/')).then_some(Self { task, path })
    }
}

impl Run for Cp {
    async fn run(self, client: &ClientArgs) -> Result {
        let bytes = match (Remote::parse(&self.source), Remote::parse(&self.destination)) {
            (Some(from), None) => self.download(&client.connect().await?, &from).await?,
            (None, Some(to)) => self.upload(&client.connect().await?, &to).await?,
            _ => {
                return Err(Error::usage("exactly one of the two paths must be in a service")
                    .hint("write it as SERVICE:PATH, as in db:/tmp/dump.sql"));
            }
        };
        output::say(format_args!("copied {}B to {}", output::size(bytes), self.destination));
        Ok(())
    }
}

impl Cp {
    /// Returns the number of bytes. The destination only changes once all of them have arrived.
    async fn download(&self, client: &Client, from: &Remote<'_>) -> Result<u64> {
        let mut to = PathBuf::from(&self.destination);
        let directory =
            if to.is_dir() { to.clone() } else { std::path::absolute(&to)?.with_file_name("") };
        if to.is_dir() {
            to.push(last_part(&from.path));
        }
        // Refuse a symlink, because an earlier copy from the same task could have planted it.
        if to.is_symlink() {
            return Err(Error::usage(format!("{} is a symbolic link", to.display()))
                .hint("choose another destination"));
        }
        let unwritable = || format!("can't write {}", to.display());

        // Spool to a file that only its owner can read, since the content may be a key or a dump.
        let spool = tempfile::NamedTempFile::new_in(directory);
        let mut download = Download { kind: None, spool: spool.with_context(unwritable)? };
        run_script(client, self.script(from, DOWNLOAD, &[]), None, &mut download).await?;

        let Download { kind, mut spool } = download;
        let metadata = spool.as_file().metadata()?;
        let is_directory = kind == Some(b'd');
        if is_directory {
            spool.rewind()?;
            unpack(spool.as_file(), &to).with_context(unwritable)?;
            return Ok(metadata.len());
        }

        // An existing file keeps its mode. A new one stays private, and is executable if the source
        // is.
        let owner_execute = if kind == Some(b'x') { 0o100 } else { 0 };
        let new_file_mode = metadata.permissions().mode() | owner_execute;
        let mode = to.metadata().map_or(new_file_mode, |old| old.permissions().mode());
        spool.as_file().set_permissions(Permissions::from_mode(mode))?;

        // Write into a special file such as /dev/null, because renaming would replace it.
        if to.symlink_metadata().is_ok_and(|old| !old.is_file()) {
            spool.rewind()?;
            io::copy(&mut spool, &mut File::create(&to).with_context(unwritable)?)?;
        } else {
            spool.persist(&to).with_context(unwritable)?;
        }
        Ok(metadata.len())
    }

    /// Returns the number of bytes.
    async fn upload(&self, client: &Client, to: &Remote<'_>) -> Result<u64> {
        let unreadable = || format!("can't read {}", self.source);
        let mut input = File::open(&self.source).with_context(unreadable)?;

        let metadata = input.metadata()?;
        let mut kind = if metadata.permissions().mode() & 0o100 == 0 { "f" } else { "x" };
        if metadata.is_dir() {
            kind = "d";
            input = pack(Path::new(&self.source)).with_context(unreadable)?;
        }

        let bytes = input.metadata()?.len();
        let start = self.script(to, UPLOAD, &[last_part(&self.source), kind]);
        run_script(client, start, Some(input), &mut io::sink()).await?;
        Ok(bytes)
    }

    fn script(&self, remote: &Remote<'_>, script: &str, more: &[&str]) -> v1::ExecStart {
        let args = ["sh", "-c", script, "cp", &remote.path];
        v1::ExecStart {
            task_id: remote.task.to_owned(),
            command: args.iter().chain(more).map(ToString::to_string).collect(),
            user: self.user.clone().unwrap_or_default(),
            ..Default::default()
        }
    }
}

/// Receives the output of [`DOWNLOAD`].
struct Download {
    /// Its first byte.
    kind: Option<u8>,
    spool: tempfile::NamedTempFile,
}

impl Write for Download {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.kind.is_none() && !bytes.is_empty() {
            self.kind = Some(bytes[0]);
            return Ok(1);
        }
        self.spool.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.spool.flush()
    }
}

/// The name that a copy gets inside a directory. For `DIRECTORY/.`, that's the directory itself.
fn last_part(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit('/').next() {
        None | Some("" | "..") => ".",
        Some(name) => name,
    }
}

/// The archive has no entry for the directory itself, which would change the mode of an existing
/// destination.
fn pack(directory: &Path) -> io::Result<File> {
    let mut archive = tar::Builder::new(tempfile::tempfile()?);
    archive.follow_symlinks(false);
    // BusyBox can't read sparse entries.
    archive.sparse(false);
    archive.append_dir_all("", directory.canonicalize()?)?;

    let mut file = archive.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// The archive is untrusted. The library keeps all entries inside `to`, and drops setuid bits.
fn unpack(archive: &File, to: &Path) -> io::Result<()> {
    tar::Archive::new(archive).unpack(to)
}

/// Runs a command in a task, and fails with its error output unless it succeeds.
async fn run_script(
    client: &Client,
    start: v1::ExecStart,
    input: Option<File>,
    output: &mut dyn Write,
) -> Result {
    let task = start.task_id.clone();
    let (requests, queue) = mpsc::channel(INPUT_QUEUE);
    send(&requests, Sent::Start(v1::ExecStart { interactive: input.is_some(), ..start })).await;
    let mut responses =
        client.tasks().exec(ReceiverStream::new(queue)).await.map_err(service_error)?.into_inner();

    let mut sending = std::pin::pin!(send_file(&requests, input));
    let mut is_sent = false;
    let mut stderr = Vec::new();
    let code = loop {
        let response = tokio::select! {
            response = responses.message() => response?,
            sent = &mut sending, if !is_sent => {
                sent?;
                is_sent = true;
                continue;
            }
        };
        match response.context("the connection closed before the copy was complete")?.message {
            Some(Received::Stdout(bytes)) => output.write_all(&bytes)?,
            Some(Received::Stderr(bytes)) => {
                stderr.extend(bytes);
                stderr.truncate(ERROR_BYTES_MAX);
            }
            Some(Received::ExitCode(code)) => break code,
            None => {}
        }
    };

    let stderr = String::from_utf8_lossy(&stderr);
    match code {
        0 => Ok(()),
        NOT_FOUND => {
            Err(Error::new(Exit::Failed, format!("the image of {task} lacks sh, cat or tar"))
                .hint("use `docker cp` on the task's node"))
        }
        _ => Err(Error::new(
            Exit::Failed,
            format!("the copy failed in {task}: {}", safe_text::line(stderr.trim())),
        )),
    }
}

async fn send_file(requests: &mpsc::Sender<v1::ExecRequest>, file: Option<File>) -> io::Result<()> {
    let Some(mut file) = file else { return Ok(()) };
    let mut buffer = vec![0; INPUT_BYTES_MAX];
    while let count @ 1.. = file.read(&mut buffer)? {
        if !send(requests, Sent::Stdin(buffer[..count].to_vec())).await {
            return Ok(());
        }
    }
    send(requests, Sent::StdinEnd(v1::ExecEnd {})).await;
    Ok(())
}

/// Returns whether the server still takes input. If it doesn't, its response says why.
async fn send(requests: &mpsc::Sender<v1::ExecRequest>, message: Sent) -> bool {
    requests.send(v1::ExecRequest { message: Some(message) }).await.is_ok()
}
