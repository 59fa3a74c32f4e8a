//! `warren cluster backup`

use crate::client::{ClientArgs, request};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format, OutputArgs};
use crate::passphrase::{PassphraseArgs, Purpose};
use crate::private_file;
use clap::Args;
use serde::Serialize;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use warren_core::State;
use warren_core::codec;
use warren_core::time::millis;
use warren_core::units::counted;
use warren_wire::backup::{self, Contents, FILE_BYTES_MAX, Header};
use warren_wire::pki::{Authority, SealKey, SealKeys};
use warren_wire::v1;
use zeroize::Zeroizing;

/// Back up the cluster to a file
///
/// The cluster keeps running during the backup, which includes every change acknowledged before it
/// started. The file is encrypted with a passphrase and can't be restored without it.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren cluster backup /backups/monday",
    "warren cluster backup --verify /backups/monday"
))]
pub struct Backup {
    /// Backup file; only its owner can read it
    file: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Check an existing backup and show its content
    #[arg(long)]
    verify: bool,
    /// Show the header of an existing backup; this needs no passphrase
    #[arg(long, conflicts_with_all = ["verify", "passphrase_file"])]
    inspect: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The summary of a backup that the command prints.
#[derive(Serialize)]
struct Summary {
    file: String,
    bytes: usize,
    cluster_id: String,
    epoch: u32,
    index: u64,
    node_id: String,
    made_unix_ms: u64,
    version: String,
    /// Absent if the backup was not decrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<Counts>,
}

#[derive(Serialize)]
struct Counts {
    services: usize,
    nodes: usize,
    tasks: usize,
}

impl Run for Backup {
    async fn run(self, client: &ClientArgs) -> Result {
        if self.inspect || self.verify {
            return self.show_existing();
        }
        if self.file.exists() {
            let why = format!("{} already exists", self.file.display());
            return Err(Error::usage(why).hint("choose another name: Warren overwrites no backups"));
        }

        let passphrase = self.passphrase.read(Purpose::Encrypt)?;
        let (header, contents) = fetch(client).await?;
        let state = decode(&self.file, &contents.state)?;

        let sealed = backup::seal(header, &contents, passphrase.as_bytes());
        let sealed = sealed.map_err(|error| Error::new(Exit::Failed, error))?;
        let written = private_file::replace(&self.file, &sealed);
        written.map_err(|error| unusable(&self.file, &error))?;

        // Read the file back, so that a damaged backup is noticed now and not at the restore.
        let read = read_file(&self.file)?;
        let header = header_of(&self.file, &read)?;
        self.show(&header, read.len(), Some(&state))
    }
}

impl Backup {
    /// Carries out `--inspect` and `--verify`.
    fn show_existing(&self) -> Result {
        let file = read_file(&self.file)?;
        let state = if self.verify {
            Some(open_file(&self.file, &file, || self.passphrase.read(Purpose::Decrypt))?.state)
        } else {
            None
        };
        let header = header_of(&self.file, &file)?;
        self.show(&header, file.len(), state.as_ref())
    }

    fn show(&self, header: &Header, bytes: usize, state: Option<&State>) -> Result {
        let summary = Summary {
            file: self.file.display().to_string(),
            bytes,
            cluster_id: header.cluster.clone(),
            epoch: header.epoch,
            index: header.index,
            node_id: header.node.clone(),
            made_unix_ms: header.made_unix_ms,
            version: header.version.clone(),
            holds: state.map(|state| Counts {
                services: state.services().len(),
                nodes: state.nodes().len(),
                tasks: state.tasks().filter(|task| task.is_live()).count(),
            }),
        };

        output::print(self.output.output, &summary, text)?;
        if self.output.output == Format::Table && !self.inspect {
            output::say("store the passphrase in another place: you need it to restore the backup");
        }
        Ok(())
    }
}

fn text(summary: &Summary) -> String {
    let holds = summary.holds.as_ref().map(|holds| {
        let services = counted(holds.services, "service");
        let nodes = counted(holds.nodes, "node");
        format!("{services}, {nodes}, {}", counted(holds.tasks, "task"))
    });
    output::pairs(&[
        ("backup", format!("{}, {} bytes, undamaged", summary.file, summary.bytes)),
        ("cluster", summary.cluster_id.clone()),
        ("epoch", summary.epoch.to_string()),
        ("state", format!("up to entry {}, from {}", summary.index, summary.node_id)),
        ("created", output::moment(summary.made_unix_ms)),
        ("by version", summary.version.clone()),
        ("contains", holds.unwrap_or_default()),
        ("lacks", "the data in volumes and bind mounts, and pushed images".to_owned()),
    ])
}

async fn fetch(client: &ClientArgs) -> Result<(Header, Contents)> {
    let client = client.connect().await?;
    let mut parts = client.clusters().backup(request(v1::BackupRequest {})).await?.into_inner();
    let invalid = |what: String| {
        Error::new(Exit::Failed, format!("the manager sent an invalid backup: {what}"))
            .hint("nothing was written; try again")
    };

    let first = parts.message().await?;
    let head = first.and_then(|part| part.head);
    let head = head.ok_or_else(|| invalid("its header is missing".into()))?;
    let state_bytes = usize::try_from(head.state_bytes).unwrap_or(usize::MAX);
    if state_bytes > FILE_BYTES_MAX {
        return Err(invalid(format!("{state_bytes} bytes exceed the limit of {FILE_BYTES_MAX}")));
    }

    let mut state = Zeroizing::new(Vec::with_capacity(state_bytes));
    while let Some(part) = parts.message().await? {
        state.extend_from_slice(&part.state);
        if state.len() > state_bytes {
            break;
        }
    }
    if state.len() != state_bytes {
        return Err(invalid(format!("{} of {state_bytes} bytes arrived", state.len())));
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    backup::assemble(head, state, millis(now)).map_err(|error| invalid(error.to_string()))
}

/// A decrypted backup.
#[cfg_attr(not(node), expect(dead_code, reason = "only a node restores"))]
pub struct Opened {
    pub header: Header,
    pub seal_key: SealKey,
    pub node_key: Zeroizing<String>,
    pub state: State,
}

/// Decrypts the backup in `path`. It only asks for the passphrase if the file is intact.
///
/// # Errors
/// The file is not a backup or is damaged, or the passphrase is wrong.
#[cfg(node)]
pub fn open(path: &Path, passphrase: impl FnOnce() -> Result<Zeroizing<String>>) -> Result<Opened> {
    open_file(path, &read_file(path)?, passphrase)
}

fn open_file(
    path: &Path,
    file: &[u8],
    passphrase: impl FnOnce() -> Result<Zeroizing<String>>,
) -> Result<Opened> {
    let read = backup::Backup::read(file).map_err(|error| unusable(path, &error))?;
    let opened = read.open(passphrase()?.as_bytes());
    let contents = opened.map_err(|error| unusable(path, &error))?;
    let state = decode(path, &contents.state)?;

    let Contents { seal_key, node_key, .. } = contents;
    if let Some(trust) = state.trust() {
        let opened = Authority::unseal(trust, &SealKeys::new(seal_key.clone()));
        opened.map_err(|error| unusable(path, &format!("its seal key: {error}")))?;
    }
    Ok(Opened { header: read.header, seal_key, node_key, state })
}

fn header_of(path: &Path, file: &[u8]) -> Result<Header> {
    let read = backup::Backup::read(file);
    read.map(|read| read.header).map_err(|error| unusable(path, &error))
}

fn decode(path: &Path, bytes: &[u8]) -> Result<State> {
    codec::decode(bytes).map_err(|why| unusable(path, &format!("its state: {why}")))
}

fn unusable(path: &Path, why: &dyn std::fmt::Display) -> Error {
    Error::new(Exit::Failed, format!("{}: {why}", path.display()))
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let failed = |error: std::io::Error| unusable(path, &error);
    let file = File::open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    // Read one byte more than allowed, to notice a file that is too large.
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok(bytes)
}
