//! Walks the source, and sends how it differs from what the receiver has.

use crate::attributes::{Attributes, UnixTime};
use crate::blocks::{BlockHash, BlockReader};
use crate::confined;
use crate::error::Error;
use crate::protocol::{Batcher, DEPTH_MAX, Op, Sink};
use rustix::fs::{self, AtFlags, Dir, FileType, OFlags, Stat};
use rustix::io::Errno;
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How old a ctime must be before the next write is sure to change it. Some filesystems only count
/// whole seconds.
const SETTLE_SECONDS: i64 = 2;
/// The `f_type` of ext4, the only filesystem whose ctimes are tested. Elsewhere, every pass reads
/// every file.
const EXT4_MAGIC: fs::FsWord = 0xEF53;
/// The limit for the memory that describes the trees: enough for a million files, or for 100 GiB.
const INDEX_BYTES_MAX: usize = 256 << 20;
/// The memory that an entry takes besides its name and its hashes, with the slack of its B-tree.
const ENTRY_BYTES: usize = 200;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Sends some trees, in any number of live passes and a last one. It's unusable after an error.
pub struct Sender {
    trees: Vec<Tree>,
}

/// One of the trees that a [`Sender`] reads.
#[derive(Clone, Debug)]
pub struct Source {
    /// A directory or a regular file. No part of the path may be a symlink.
    pub path: PathBuf,
    /// The relative paths in it that are left out.
    pub skipped: Vec<PathBuf>,
    /// If it's a file, its copy is a directory with one entry of this name.
    pub file_entry: &'static str,
}

struct Tree {
    /// For a single file, this is its parent. Editors replace a file rather than write to it.
    root: OwnedFd,
    file: Option<SingleFile>,
    /// These start with `./`, as the paths of a walk do.
    skipped: BTreeSet<PathBuf>,
    sent: SentEntries,
    /// The space that its files took in the latest pass.
    size: u64,
    /// A file whose ctime is before this Unix time will get another one from any write. Absent if
    /// that isn't certain.
    settled_before: Option<i64>,
}

struct SingleFile {
    name: ByteBuf,
    /// Its name in the copy.
    entry: ByteBuf,
}

/// What the receiver has in a directory.
type SentEntries = BTreeMap<ByteBuf, Sent>;

enum Sent {
    Directory(SentEntries),
    File(SentFile),
    /// A symlink, a FIFO or a further name of an inode, all of which each pass replaces. So no two
    /// [`Sent::File`]s ever share an inode at the receiver, and it's safe to patch them in place.
    Other,
}

#[derive(Default)]
struct SentFile {
    /// The file is unchanged for as long as it has this stamp.
    stamp: Option<Stamp>,
    /// Sorted by offset.
    hashes: Vec<BlockHash>,
}

/// It has the ctime rather than the mtime, which programs can set.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: i64,
    ctime: UnixTime,
}

impl Stamp {
    fn of(stat: &Stat) -> Self {
        let ctime = UnixTime::new(stat.st_ctime, stat.st_ctime_nsec);
        Self { inode: stat.st_ino, size: stat.st_size, ctime }
    }
}

impl Sender {
    /// Opens the trees of `sources`.
    ///
    /// # Errors
    /// One is missing or unreadable, or its path has a symlink.
    pub fn open(sources: &[Source]) -> Result<Self, Error> {
        let mut trees = Vec::new();
        for source in sources {
            let unreadable = |cause| Error::Unreadable { path: source.path.clone(), cause };
            trees.push(Tree::open(source).map_err(unreadable)?);
        }
        Ok(Self { trees })
    }

    /// Makes a pass while the trees may be changing. Returns how long the walk took, which predicts
    /// the last pass.
    ///
    /// # Errors
    /// A tree can't be read or exceeds a limit, or the sink fails.
    pub fn live_pass(&mut self, sink: &mut dyn Sink) -> Result<Duration, Error> {
        for tree in &mut self.trees {
            if fs::fstatfs(&tree.root)?.f_type == EXT4_MAGIC {
                // A write to a dirty page of a shared mapping changes no timestamp. Writeback
                // protects the page again, so every later write faults, and sets a ctime that's
                // after the time read here.
                let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
                fs::syncfs(&tree.root)?;
                tree.settled_before = Some(now.tv_sec - SETTLE_SECONDS);
            }
        }

        let started = Instant::now();
        self.walk(sink)?;
        Ok(started.elapsed())
    }

    /// Has the receiver write a live pass to its disk, so that the last pass leaves it little to
    /// do.
    ///
    /// # Errors
    /// The sink fails.
    pub fn end_pass(&self, sink: &mut dyn Sink) -> Result<(), Error> {
        send_alone(sink, &Op::EndPass)
    }

    /// Makes the last pass, during which nothing may write to the trees. It doesn't wait for the
    /// disk.
    ///
    /// # Errors
    /// As for [`Self::live_pass`].
    pub fn last_pass(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        self.walk(sink)
    }

    /// Declares the copy complete, once the caller has verified that the trees were still during
    /// the last pass.
    ///
    /// # Errors
    /// The sink fails.
    pub fn commit(&self, sink: &mut dyn Sink) -> Result<(), Error> {
        send_alone(sink, &Op::Commit)
    }

    /// The space that the files of each tree took in the latest pass, in bytes.
    #[must_use]
    pub fn sizes(&self) -> Vec<u64> {
        self.trees.iter().map(|tree| tree.size).collect()
    }

    fn walk(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        let mut index_bytes = 0;
        for (index, tree) in self.trees.iter_mut().enumerate() {
            let mut walk = Walk {
                out: Batcher::new(sink),
                settled_before: tree.settled_before,
                skipped: &tree.skipped,
                path: PathBuf::from("."),
                first_links: BTreeMap::new(),
                index_bytes,
                size: 0,
            };

            walk.out.push(&Op::EnterTree { index })?;
            let before = std::mem::take(&mut tree.sent);
            let sent = match &tree.file {
                Some(file) => walk.send_single_file(&tree.root, file, before),
                None => walk.send_directory(&tree.root, before),
            };
            tree.sent = match sent {
                Err(Error::Io(cause)) => return Err(Error::Unreadable { path: walk.path, cause }),
                sent => sent?,
            };
            walk.out.flush()?;
            index_bytes = walk.index_bytes;
            tree.size = walk.size;
        }
        Ok(())
    }
}

impl Tree {
    fn open(source: &Source) -> io::Result<Self> {
        let (root, file) = match confined::open_resolved(&source.path) {
            Err(Errno::NOTDIR) => {
                let name = ByteBuf::from(source.path.file_name().unwrap_or_default().as_bytes());
                let file = SingleFile { name, entry: ByteBuf::from(source.file_entry) };
                (confined::open_resolved(source.path.parent().ok_or(Errno::NOTDIR)?)?, Some(file))
            }
            directory => (directory?, None),
        };

        let skipped = source.skipped.iter().map(|path| Path::new(".").join(path)).collect();
        Ok(Self { root, file, skipped, sent: SentEntries::new(), size: 0, settled_before: None })
    }
}

fn send_alone(sink: &mut dyn Sink, op: &Op) -> Result<(), Error> {
    let mut out = Batcher::new(sink);
    out.push(op)?;
    out.flush()
}

/// One pass over one tree.
struct Walk<'s> {
    out: Batcher<'s>,
    settled_before: Option<i64>,
    skipped: &'s BTreeSet<PathBuf>,
    /// The current entry. After an error, it's the one that has failed.
    path: PathBuf,
    /// The first path of each inode with several, by device and inode number.
    first_links: BTreeMap<(u64, u64), ByteBuf>,
    index_bytes: usize,
    size: u64,
}

impl Walk<'_> {
    /// Sends the entries of the directory that the receiver has just entered, and leaves it.
    fn send_directory(
        &mut self,
        directory: &OwnedFd,
        mut before: SentEntries,
    ) -> Result<SentEntries, Error> {
        if self.path.components().count() > DEPTH_MAX {
            return Err(Error::TooLarge("directories that are nested too deeply"));
        }
        let names = self.list(directory)?;

        // Removals come first, because they free space.
        for (name, _) in before.extract_if(.., |name, _| !names.contains(name)) {
            self.out.push(&Op::Remove { name })?;
        }

        let mut after = SentEntries::new();
        for name in names {
            self.out.sink.progress(0)?;
            self.path.push(OsStr::from_bytes(&name));
            if let Some(sent) = self.send_entry(directory, &name, before.remove(&name))? {
                after.insert(name, sent);
            }
            self.path.pop();
        }

        let attributes = Attributes::read(directory, &fs::fstat(directory)?)?;
        self.out.push(&Op::Leave(attributes))?;
        Ok(after)
    }

    /// Sends a tree that's only one file of `parent`, and leaves it.
    fn send_single_file(
        &mut self,
        parent: &OwnedFd,
        file: &SingleFile,
        mut before: SentEntries,
    ) -> Result<SentEntries, Error> {
        self.path.push(OsStr::from_bytes(&file.name));
        let is_regular = |(_, stat): &(OwnedFd, Stat)| {
            FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
        };
        let Some((handle, stat)) = open_entry(parent, &file.name)?.filter(is_regular) else {
            return Err(io::Error::other("it's neither a directory nor a regular file").into());
        };

        let before = match before.remove(&file.entry) {
            Some(Sent::File(sent)) => sent,
            Some(Sent::Directory(_) | Sent::Other) | None => SentFile::default(),
        };
        self.record_inode(&stat)?;
        let sent = self.send_file(&file.entry, &handle, &stat, before)?;

        self.out.push(&Op::Leave(Attributes::read(parent, &fs::fstat(parent)?)?))?;
        Ok(SentEntries::from([(file.entry.clone(), Sent::File(sent))]))
    }

    fn list(&mut self, directory: &OwnedFd) -> Result<BTreeSet<ByteBuf>, Error> {
        let mut names = BTreeSet::new();
        for entry in Dir::new(confined::reopen(directory)?)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            let is_skipped = !self.skipped.is_empty()
                && self.skipped.contains(&self.path.join(OsStr::from_bytes(name)));
            if name != b"." && name != b".." && !is_skipped {
                self.reserve_memory(ENTRY_BYTES + name.len())?;
                names.insert(ByteBuf::from(name));
            }
        }
        Ok(names)
    }

    /// Returns what the receiver has under `name` afterwards.
    fn send_entry(
        &mut self,
        directory: &OwnedFd,
        name: &ByteBuf,
        before: Option<Sent>,
    ) -> Result<Option<Sent>, Error> {
        // Most files are unchanged, and the pause is shorter if they take a single system call.
        if let Some(Sent::File(file)) = &before
            && let Ok(stat) = fs::statat(directory, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW)
            && file.stamp == Some(Stamp::of(&stat))
            && self.first_link(&stat).is_none()
        {
            self.record_inode(&stat)?;
            self.reserve_memory(size_of_val(file.hashes.as_slice()))?;
            return Ok(before);
        }

        let Some((handle, stat)) = open_entry(directory, name)? else {
            self.discard(name, before)?;
            return Ok(None);
        };
        let file_type = FileType::from_raw_mode(stat.st_mode);

        if file_type == FileType::Directory {
            let entries = if let Some(Sent::Directory(entries)) = before {
                entries
            } else {
                self.discard(name, before)?;
                SentEntries::new()
            };
            self.out.push(&Op::Enter { name: name.clone() })?;
            return Ok(Some(Sent::Directory(self.send_directory(&handle, entries)?)));
        }

        if let Some(original) = self.first_link(&stat) {
            self.discard(name, before)?;
            self.out.push(&Op::HardLink { name: name.clone(), original })?;
            return Ok(Some(Sent::Other));
        }
        self.record_inode(&stat)?;

        if file_type == FileType::RegularFile {
            let file = if let Some(Sent::File(file)) = before {
                file
            } else {
                self.discard(name, before)?;
                SentFile::default()
            };
            return Ok(Some(Sent::File(self.send_file(name, &handle, &stat, file)?)));
        }

        self.discard(name, before)?;
        let name = name.clone();
        let attributes = Attributes::read(&handle, &stat)?;
        if file_type == FileType::Symlink {
            let target = fs::readlinkat(&handle, c"", Vec::new())?.into_bytes().into();
            self.out.push(&Op::Symlink { name, target, attributes })?;
        } else {
            self.out.push(&Op::Fifo { name, attributes })?;
        }
        Ok(Some(Sent::Other))
    }

    /// Sends the blocks that differ from `before`.
    fn send_file(
        &mut self,
        name: &ByteBuf,
        handle: &OwnedFd,
        stat: &Stat,
        before: SentFile,
    ) -> Result<SentFile, Error> {
        let size = stat.st_size.unsigned_abs();
        let mut reader = BlockReader::new(confined::reopen(handle)?.into(), size);
        self.out.push(&Op::Open { name: name.clone(), size })?;

        let mut old_hashes =
            before.hashes.into_iter().take_while(|old| old.offset < size).peekable();
        let mut hashes = Vec::new();
        while let Some(block) = reader.read()? {
            self.out.sink.progress(block.data.len() as u64)?;
            while let Some(old) = old_hashes.next_if(|old| old.offset < block.offset) {
                self.out.push(&Op::PunchHole { offset: old.offset })?;
            }

            let hash = block.hash();
            let old_hash = old_hashes.next_if(|old| old.offset == block.offset);
            if old_hash != Some(hash) {
                self.out.push(&Op::Write { offset: block.offset, data: block.data.into() })?;
            }

            self.reserve_memory(size_of::<BlockHash>())?;
            hashes.push(hash);
        }

        for old in old_hashes {
            self.out.push(&Op::PunchHole { offset: old.offset })?;
        }
        self.out.push(&Op::Close(Attributes::read(handle, stat)?))?;

        // The stamp is from before the reads, so a write during them makes the next pass read the
        // file again.
        let is_settled = self.settled_before.is_some_and(|limit| stat.st_ctime < limit);
        hashes.shrink_to_fit();
        Ok(SentFile { stamp: is_settled.then(|| Stamp::of(stat)), hashes })
    }

    fn discard(&mut self, name: &ByteBuf, before: Option<Sent>) -> Result<(), Error> {
        if before.is_some() {
            self.out.push(&Op::Remove { name: name.clone() })?;
        }
        Ok(())
    }

    fn first_link(&self, stat: &Stat) -> Option<ByteBuf> {
        self.first_links.get(&(stat.st_dev, stat.st_ino)).cloned()
    }

    fn record_inode(&mut self, stat: &Stat) -> Result<(), Error> {
        self.size += stat.st_blocks.unsigned_abs() * STAT_BLOCK_BYTES;
        if stat.st_nlink > 1 {
            let path = ByteBuf::from(self.path.as_os_str().as_bytes());
            self.reserve_memory(ENTRY_BYTES + path.len())?;
            self.first_links.insert((stat.st_dev, stat.st_ino), path);
        }
        Ok(())
    }

    fn reserve_memory(&mut self, bytes: usize) -> Result<(), Error> {
        self.index_bytes += bytes;
        if self.index_bytes > INDEX_BYTES_MAX {
            return Err(Error::TooLarge(
                "more than Warren can copy at once, which is about a million files or 100 GiB. If its files never \
                 change, back it up with `backup: {live: true}`, which has no limit",
            ));
        }
        Ok(())
    }
}

/// Opens an entry with `O_PATH`. `None` if it has vanished, or is a socket or a device, which hold
/// no data.
fn open_entry(directory: &OwnedFd, name: &[u8]) -> io::Result<Option<(OwnedFd, Stat)>> {
    let handle = match confined::open(directory, name, OFlags::PATH) {
        Err(Errno::NOENT) => return Ok(None),
        Err(Errno::XDEV) => return Err(io::Error::other("another filesystem is mounted there")),
        Err(Errno::NOSYS) => return Err(io::Error::other("copying needs Linux 5.6 or newer")),
        handle => handle?,
    };

    let stat = fs::fstat(&handle)?;
    let is_copied = matches!(
        FileType::from_raw_mode(stat.st_mode),
        FileType::Directory | FileType::RegularFile | FileType::Symlink | FileType::Fifo
    );
    Ok(is_copied.then_some((handle, stat)))
}
