//! Everything that belongs to one testbed, and how to remove it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use nix::mount::{MntFlags, umount2};

use super::{namespace, processes, tool};

/// The id of the testbed for manual tests.
pub const HAND: &str = "hand";

/// The prefix of all names of a testbed.
const PREFIX: &str = "warren-bed-";

/// How long killed processes may take to exit. That's milliseconds, but longer for an engine with
/// many containers.
const GONE_TIME_MAX: Duration = Duration::from_secs(20);

/// A testbed's ID and directory.
pub(super) struct Ground {
    id: String,
    standing: bool,
}

impl Ground {
    /// Creates a testbed that belongs to this process.
    pub(super) fn claim() -> anyhow::Result<Self> {
        let mut bytes = [0_u8; 3];
        std::io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut bytes)?;
        let id: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        Self::make(id, &processes::life_of(std::process::id()))
    }

    /// Creates the testbed for manual tests, which belongs to no process.
    pub(super) fn claim_by_hand() -> anyhow::Result<Self> {
        ensure!(!directory(HAND).exists(), "it is there already: `make testbed-down` removes it");
        Self::make(HAND.into(), HAND)
    }

    fn make(id: String, owner: &str) -> anyhow::Result<Self> {
        let dir = directory(&id);
        // Create the directory under a name that the sweep ignores. It has no owner yet, so a test
        // starting now would otherwise remove it.
        let beside = std::env::temp_dir().join(format!("new-{PREFIX}{id}"));
        fs::create_dir_all(&beside)?;
        fs::write(beside.join("owner"), owner)?;
        fs::rename(&beside, &dir)?;
        Ok(Self { id, standing: false })
    }

    pub(super) fn name_of(&self, part: &str) -> String {
        name(&self.id, part)
    }

    pub(super) fn directory(&self) -> PathBuf {
        directory(&self.id)
    }

    pub(super) fn leave_standing(&mut self) {
        self.standing = true;
    }
}

impl Drop for Ground {
    fn drop(&mut self) {
        if !self.standing
            && let Err(error) = clear(&self.id)
        {
            crate::say(&format!("the testbed {} is not quite gone: {error:#}", self.id));
        }
    }
}

pub(super) fn name(id: &str, part: &str) -> String {
    format!("{PREFIX}{id}-{part}")
}

pub(super) fn directory(id: &str) -> PathBuf {
    std::env::temp_dir().join(format!("{PREFIX}{id}"))
}

/// Removes the testbeds of all killed tests.
///
/// # Errors
/// Something cannot be removed.
pub fn sweep() -> anyhow::Result<()> {
    // Only one test sweeps at a time. Otherwise, tests that start together would fail on files that
    // another one has just removed.
    let lock = fs::File::create(std::env::temp_dir().join(format!("{PREFIX}lock")))?;
    lock.lock()?;
    for entry in fs::read_dir(std::env::temp_dir())?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(id) = name.strip_prefix(PREFIX) else { continue };
        let Ok(owner) = fs::read_to_string(entry.path().join("owner")) else { continue };
        if owner != HAND && !processes::lives(&owner) {
            clear(id)?;
        }
    }
    Ok(())
}

/// Kills every process of a testbed, and removes its mounts, namespaces, cgroups and files.
///
/// # Errors
/// Something cannot be removed.
pub(super) fn clear(id: &str) -> anyhow::Result<()> {
    let dir = directory(id);
    let namespaces = namespace::named(&name(id, ""));
    let sockets: Vec<PathBuf> =
        namespaces.iter().flat_map(|name| processes::shim_sockets(name)).collect();
    let start = Instant::now();
    while processes::kill_all(&dir, &namespaces) > 0 {
        if start.elapsed() > GONE_TIME_MAX {
            bail!("processes of {} do not end", dir.display());
        }
        std::thread::yield_now();
    }
    unmount_below(&dir);
    for name in &namespaces {
        tool::run("ip", &["netns", "del", name], "")?;
    }
    processes::remove_groups(&dir);
    for socket in sockets {
        // A shim that exited normally has already removed its socket.
        let _ = fs::remove_file(socket);
    }
    match fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| dir.display().to_string())
        }
        _ => Ok(()),
    }
}

/// Removes the mounts of engines and tests, the newest first.
fn unmount_below(dir: &Path) {
    let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounted = table.lines().filter_map(|line| line.split(' ').nth(1));
    let below: Vec<&str> = mounted.filter(|path| Path::new(path).starts_with(dir)).collect();
    for path in below.iter().rev() {
        // The mount may already be gone.
        let _ = umount2(*path, MntFlags::MNT_DETACH);
    }
}
