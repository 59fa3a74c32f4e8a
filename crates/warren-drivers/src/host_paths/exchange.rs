//! Puts staged copies at their paths: all of them or none, even across crashes.
//!
//! Each step is one atomic `RENAME_EXCHANGE`, and repeating one would undo it. So a write-ahead
//! journal records the inode that each step moves, and how many steps are done. Nothing is ever
//! overwritten or deleted.

use super::mount_table::MountTable;
use super::processes;
use super::resolve::{Host, Intent, create_directories, find, open_directory};
use super::staging::{Staging, set_kept};
use rustix::fs::{AtFlags, Mode, RenameFlags, fsync, renameat_with, statat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use warren_core::objects::directory::{Exchange, ExchangeOrder, Exchanged, FILE_ENTRY};

/// The mode of missing parents, which is the one that Docker gives them.
const PARENT_MODE: Mode = Mode::from_raw_mode(0o755);

/// A leader may repeat an order that's still being carried out.
static EXCLUSIVE: Mutex<()> = Mutex::new(());

/// The progress of one order. It stays on the disk, so that a late repetition gets the same result.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Journal {
    steps: Vec<Step>,
    /// How many steps are done. The one that's next, in either direction, may be too.
    done_count: usize,
    items: Vec<Item>,
    /// Why the steps are being undone, if they are.
    failure: Option<String>,
    pub(super) result: Option<Exchanged>,
}

#[derive(Serialize, Deserialize)]
struct Item {
    /// The directory of its [`Staging`].
    staging: PathBuf,
    /// The new data in there, and afterwards the old.
    data: PathBuf,
    /// The inode of the new data. Anything else in its place may be a user's only copy.
    inode: u64,
}

/// Moves an inode, and whatever is at its destination to where it was.
#[derive(Clone, Serialize, Deserialize)]
struct Step {
    from: PathBuf,
    to: PathBuf,
    inode: u64,
}

/// What has become of a step's inode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Renamed {
    /// It's at its destination.
    Arrived,
    /// It's in neither place, and another is where it was.
    Replaced,
    /// It's in neither place, and nothing is where it was.
    Missing,
}

impl Host {
    /// Fails for what would keep a path from being exchanged, even once its tasks have stopped.
    pub(crate) fn check_exchange(&self, exchange: &Exchange) -> io::Result<()> {
        let destination = self.resolve(&exchange.path, Intent::Replace)?;

        let mounts = MountTable::own()?.0;
        if let Some(mount) = mounts.iter().find(|mount| mount.point.starts_with(&destination)) {
            return Err(io::Error::other(format!(
                "a filesystem is mounted at {}, so it can't be replaced. `warren volume restore {} --as NEW` gets \
                 the files of a copy",
                mount.point.display(),
                exchange.volume
            )));
        }

        let nested = self.nested_paths(exchange, &destination);
        let nested: Vec<_> = nested.iter().map(|relative| destination.join(relative)).collect();
        if exchange.must_be_vacant && !is_vacant(&destination, &nested)? {
            return Err(io::Error::other(
                "it isn't empty, and may be something else's data: move it away first",
            ));
        }
        Ok(())
    }

    /// The relative paths below `destination` that are other volumes, by their spelling or through
    /// a symlink.
    fn nested_paths(&self, exchange: &Exchange, destination: &Path) -> BTreeSet<PathBuf> {
        let mut nested: BTreeSet<_> = exchange.nested.iter().map(PathBuf::from).collect();
        for neighbor in &exchange.neighbors {
            if let Ok(resolved) = self.resolve(neighbor, Intent::Read)
                && let Ok(relative) = resolved.strip_prefix(destination)
                && resolved != destination
            {
                nested.insert(relative.to_owned());
            }
        }
        nested
    }

    /// Carries out an order, or goes on with it. Its journal is in the directory `journals`.
    ///
    /// # Errors
    /// The disk has failed. The order may be half done, and has to be repeated.
    pub(crate) fn exchange(&self, order: &ExchangeOrder, journals: &Path) -> io::Result<Exchanged> {
        let _guard = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
        let file = journals.join(order.id.to_string());

        let mut journal = match std::fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.begin(order),
            stored => serde_json::from_slice(&stored?)?,
        };
        loop {
            journal.store(&file)?;
            if let Some(result) = journal.result {
                return Ok(result);
            }
            journal.advance()?;
        }
    }

    pub(super) fn begin(&self, order: &ExchangeOrder) -> Journal {
        let mut journal = Journal::default();
        match self.plan_all(order, &mut journal.items) {
            Ok(steps) => journal.steps = steps,
            Err(why) => journal.failure = Some(why),
        }
        journal
    }

    /// The steps of all paths. Each path comes before those below it, which it has to carry along.
    fn plan_all(&self, order: &ExchangeOrder, items: &mut Vec<Item>) -> Result<Vec<Step>, String> {
        let mut by_destination: BTreeMap<PathBuf, Vec<Step>> = BTreeMap::new();
        for exchange in &order.items {
            let blame = |error: io::Error| format!("{}: {error}", exchange.path);
            let staging =
                Staging::of(self, &exchange.volume, &exchange.path, order.id, Intent::Replace)
                    .map_err(blame)?;

            let destination = staging.destination.clone();
            let steps = self.plan(exchange, staging, items).map_err(blame)?;
            if by_destination.insert(destination.clone(), steps).is_some() {
                let why = format!("another path is {} too: name only one", destination.display());
                return Err(blame(io::Error::other(why)));
            }
        }
        Ok(by_destination.into_values().flatten().collect())
    }

    /// Checks one path, adds it to `items`, and returns its steps.
    fn plan(
        &self,
        exchange: &Exchange,
        staging: Staging,
        items: &mut Vec<Item>,
    ) -> io::Result<Vec<Step>> {
        staging.check_ready()?;
        self.check_exchange(exchange)?;
        processes::check_unused(&staging.destination)?;

        let data = staged_entry(&staging.data())?;
        let inode = data.symlink_metadata()?.ino();
        items.push(Item { staging: staging.directory.clone(), data: data.clone(), inode });
        set_kept(&staging.directory, true)?;

        let mut nested = self.nested_paths(exchange, &staging.destination);
        for relative in &exchange.formerly_nested {
            if data.is_dir() && find(&data.join(relative))?.is_none() {
                nested.insert(relative.into());
            }
        }

        // These are joined to the destination, so they must not point out of it.
        let mut components = nested.iter().flat_map(|relative| relative.components());
        if !components.all(|component| matches!(component, Component::Normal(_))) {
            return Err(io::Error::other("a nested path isn't inside it"));
        }

        // What's nested would leave with the old directory, so it moves into the new one first.
        let is_outermost =
            |own: &&PathBuf| !nested.iter().any(|other| other != *own && own.starts_with(other));
        let mut steps = Vec::new();
        for relative in nested.iter().filter(is_outermost) {
            let from = staging.destination.join(relative);
            if let Some(found) = find(&from)? {
                steps.push(Step { from, to: data.join(relative), inode: found.ino() });
            }
        }

        steps.push(Step { from: data, to: staging.destination, inode });
        Ok(steps)
    }
}

impl Journal {
    /// Takes one step forward or back, or else works out the result. Repeating this after a crash
    /// is harmless.
    pub(super) fn advance(&mut self) -> io::Result<()> {
        if let Some(why) = &self.failure {
            if let Some(last) = self.done_count.checked_sub(1) {
                let Step { from, to, inode } = self.steps[last].clone();
                let back = Step { from: to, to: from, inode };

                // If somebody has replaced the inode meanwhile, theirs stays, and so does the
                // staged one.
                if back.rename()? == Renamed::Arrived {
                    back.sync()?;
                }
                self.done_count = last;
                return Ok(());
            }

            for item in &self.items {
                item.release();
            }
            self.result = Some(Exchanged::Refused(why.clone()));
        } else if let Some(step) = self.steps.get(self.done_count) {
            // Only this journal changes a staging directory. So the step was taken just before a
            // crash, and somebody has replaced its destination since.
            let is_staged = self.items.iter().any(|item| item.data == step.from);
            let why = match step.rename() {
                Ok(Renamed::Arrived) => None,
                Ok(Renamed::Replaced) if is_staged => None,
                Ok(_) => Some(format!("something has changed {}", step.from.display())),
                Err(error) => Some(error.to_string()),
            };
            if let Some(why) = why {
                self.failure = Some(format!("{} can't be replaced: {why}", step.to.display()));
                return Ok(());
            }
            step.sync()?;
            self.done_count += 1;
        } else {
            let displaced = self.items.iter().map(Item::displaced).collect::<io::Result<_>>()?;
            self.result = Some(Exchanged::Done(displaced));
        }
        Ok(())
    }

    pub(super) fn store(&self, file: &Path) -> io::Result<()> {
        let directory = file.parent().unwrap_or(file);
        std::fs::create_dir_all(directory)?;

        let temporary = file.with_extension("new");
        let mut new = File::create(&temporary)?;
        new.write_all(&serde_json::to_vec(self)?)?;
        new.sync_all()?;
        std::fs::rename(temporary, file)?;
        File::open(directory)?.sync_all()
    }
}

impl Item {
    /// Allows the staging directory to be deleted, if it still has the new data. A failure only
    /// costs space.
    fn release(&self) {
        if self.data.symlink_metadata().is_ok_and(|found| found.ino() == self.inode) {
            let _ = set_kept(&self.staging, false);
        }
    }

    /// Where the old data is, if there was any. Without that, its staging directory may be deleted.
    fn displaced(&self) -> io::Result<Option<String>> {
        if is_vacant(&self.data, &[])? {
            set_kept(&self.staging, false)?;
            return Ok(None);
        }
        Ok(Some(self.data.display().to_string()))
    }
}

impl Step {
    /// Does nothing if the inode has arrived already. After an error, it hasn't moved.
    fn rename(&self) -> io::Result<Renamed> {
        let (from_parent, from_name) = split(&self.from)?;
        let (to_parent, to_name) = split(&self.to)?;
        create_directories(to_parent, PARENT_MODE)?;
        let to_parent = open_directory(to_parent)?;

        let present = match statat(&to_parent, to_name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if stat.st_ino == self.inode => return Ok(Renamed::Arrived),
            Err(Errno::NOENT) => None,
            stat => Some(stat?),
        };
        if find(&self.from)?.is_none() {
            return Ok(Renamed::Missing);
        }

        let from_parent = open_directory(from_parent)?;
        if statat(&from_parent, from_name, AtFlags::SYMLINK_NOFOLLOW)?.st_ino != self.inode {
            return Ok(Renamed::Replaced);
        }

        let flags = if present.is_some() { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE };
        renameat_with(&from_parent, from_name, &to_parent, to_name, flags)?;
        Ok(Renamed::Arrived)
    }

    fn sync(&self) -> io::Result<()> {
        for path in [&self.from, &self.to] {
            fsync(open_directory(split(path)?.0)?)?;
        }
        Ok(())
    }
}

fn split(path: &Path) -> io::Result<(&Path, &Path)> {
    let name = path.file_name().map(Path::new);
    path.parent().zip(name).ok_or_else(|| Errno::INVAL.into())
}

/// What takes the place of a path: the staged directory itself, or the single file in it.
fn staged_entry(data: &Path) -> io::Result<PathBuf> {
    let file = data.join(FILE_ENTRY);
    let is_single_file =
        find(&file)?.is_some_and(|found| found.is_file()) && data.read_dir()?.nth(1).is_none();
    Ok(if is_single_file { file } else { data.to_owned() })
}

/// Whether `path` is missing or an empty directory, apart from the paths in `ignored` and the way
/// to them.
fn is_vacant(path: &Path, ignored: &[PathBuf]) -> io::Result<bool> {
    let Some(found) = find(path)? else { return Ok(true) };
    if !found.is_dir() {
        return Ok(false);
    }

    for entry in path.read_dir()? {
        let entry = entry?.path();
        let is_on_the_way = ignored.iter().any(|other| other.starts_with(&entry));
        if !is_on_the_way || !(ignored.contains(&entry) || is_vacant(&entry, ignored)?) {
            return Ok(false);
        }
    }
    Ok(true)
}
