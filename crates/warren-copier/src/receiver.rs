//! Applies a sender's batches. Nothing else writes to the copy meanwhile, but the sender isn't
//! trusted.

use crate::confined::{self, proc_path};
use crate::disk::check_room_at;
use crate::error::Error;
use crate::protocol::{BLOCK_BYTES, DEPTH_MAX, Op, next_op};
use rustix::fs::{self, AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// How many operations are applied between two checks of the free space. Each may take a block and
/// an inode.
const OPS_PER_CHECK: usize = 256;

/// Fills empty directories with what a [`Sender`](crate::Sender) sends. It's unusable after an
/// error.
pub struct Receiver {
    roots: Vec<OwnedFd>,
    /// The current directory and its ancestors, from a root down.
    directories: Vec<OwnedFd>,
    file: Option<File>,
}

/// What a batch has completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received {
    /// Nothing yet.
    Part,
    /// A live pass, which is on the disk.
    Pass,
    /// The copy, which is on the disk. Without this, it doesn't count.
    Complete,
}

impl Receiver {
    /// Opens a directory for each of the sender's trees.
    ///
    /// # Errors
    /// One is missing, or isn't empty.
    pub fn open(paths: &[PathBuf]) -> Result<Self, Error> {
        let mut roots = Vec::new();
        for path in paths {
            if std::fs::read_dir(path).map_err(Error::Unwritable)?.next().is_some() {
                return Err(Error::Unwritable(Errno::NOTEMPTY.into()));
            }
            roots.push(confined::open_root(path)?);
        }
        Ok(Self { roots, directories: Vec::new(), file: None })
    }

    /// Applies the next batch.
    ///
    /// # Errors
    /// The batch is invalid, or the disk is too full or fails.
    pub fn apply(&mut self, mut batch: &[u8]) -> Result<Received, Error> {
        let mut op_count = 0;
        while !batch.is_empty() {
            if op_count % OPS_PER_CHECK == 0 {
                self.check_space()?;
            }
            op_count += 1;

            match self.apply_op(next_op(&mut batch)?) {
                Ok(Received::Part) => {}
                Ok(_) if !batch.is_empty() => return Err(Error::Protocol("data after a pass")),
                Err(Error::Io(cause)) => return Err(Error::Unwritable(cause)),
                result => return result,
            }
        }
        Ok(Received::Part)
    }

    fn apply_op(&mut self, op: Op) -> Result<Received, Error> {
        match op {
            Op::EnterTree { index } => {
                let root = self.roots.get(index).ok_or(Error::Protocol("an unknown tree"))?;
                self.directories = vec![root.try_clone()?];
            }
            Op::Enter { name } => self.enter(&name)?,
            Op::Leave(attributes) => {
                attributes.write(self.directory()?)?;
                self.directories.pop();
            }

            Op::Open { name, size } => {
                // If the sender has put a FIFO here, the open doesn't block, and `set_len` fails.
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NONBLOCK;
                let file = File::from(confined::open(self.parent_of(&name)?, &name, flags)?);
                file.set_len(size)?;
                self.file = Some(file);
            }
            Op::Write { offset, data } => self.file()?.write_all_at(&data, offset)?,
            Op::PunchHole { offset } => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fs::fallocate(self.file()?, flags, offset, BLOCK_BYTES)?;
            }
            Op::Close(attributes) => {
                attributes.write(self.file()?)?;
                self.file = None;
            }

            Op::Symlink { name, target, attributes } => {
                let parent = self.parent_of(&name)?;
                fs::symlinkat(target.as_slice(), parent, name.as_slice())?;
                attributes.write(confined::open(parent, &name, OFlags::PATH)?)?;
            }
            Op::Fifo { name, attributes } => {
                let parent = self.parent_of(&name)?;
                fs::mknodat(parent, name.as_slice(), FileType::Fifo, Mode::RUSR, 0)?;
                attributes.write(confined::open(parent, &name, OFlags::PATH)?)?;
            }
            Op::HardLink { name, original } => self.link(&name, &original)?,
            Op::Remove { name } => self.remove(&name)?,

            Op::EndPass => return self.sync().map(|()| Received::Pass),
            Op::Commit => return self.sync().map(|()| Received::Complete),
        }
        Ok(Received::Part)
    }

    fn enter(&mut self, name: &[u8]) -> Result<(), Error> {
        if self.directories.len() >= DEPTH_MAX {
            return Err(Error::TooLarge("directories that are nested too deeply"));
        }

        let parent = self.parent_of(name)?;
        match fs::mkdirat(parent, name, Mode::RWXU) {
            Err(Errno::EXIST) => {}
            created => created?,
        }
        let directory = confined::open(parent, name, OFlags::PATH | OFlags::DIRECTORY)?;
        self.directories.push(directory);
        Ok(())
    }

    fn link(&self, name: &[u8], original: &[u8]) -> Result<(), Error> {
        let parent = self.parent_of(name)?;
        let original = confined::open(&self.directories[0], original, OFlags::PATH)?;
        // This only follows the link in /proc, even if the original is a symlink.
        Ok(fs::linkat(CWD, proc_path(&original), parent, name, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn remove(&self, name: &[u8]) -> Result<(), Error> {
        let parent = self.parent_of(name)?;
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            // This follows no symlinks, and `enter` has bounded its recursion.
            Err(Errno::ISDIR) => {
                std::fs::remove_dir_all(proc_path(parent).join(OsStr::from_bytes(name)))?
            }
            removed => removed?,
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        if !self.directories.is_empty() || self.file.is_some() {
            return Err(Error::Protocol("an incomplete pass"));
        }
        for root in &self.roots {
            fs::syncfs(root).map_err(|errno| Error::Unwritable(errno.into()))?;
        }
        Ok(())
    }

    fn check_space(&self) -> Result<(), Error> {
        for root in &self.roots {
            check_room_at(root, 0)?;
        }
        Ok(())
    }

    /// The current directory, after checking that `name` is an entry of it rather than a path.
    fn parent_of(&self, name: &[u8]) -> Result<&OwnedFd, Error> {
        if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') {
            return Err(Error::Protocol("a path instead of a file name"));
        }
        self.directory()
    }

    fn directory(&self) -> Result<&OwnedFd, Error> {
        self.directories.last().ok_or(Error::Protocol("an entry outside its tree"))
    }

    fn file(&self) -> Result<&File, Error> {
        self.file.as_ref().ok_or(Error::Protocol("data without a file"))
    }
}
