//! Tests on real filesystems.

mod hostile;
mod needs_host;

use crate::{Error, Received, Receiver, Sender, Sink};
use proptest::prelude::*;
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

/// Applies batches at once.
struct Local {
    receiver: Receiver,
    last: Received,
    sent_bytes: usize,
    read_bytes: u64,
    /// Runs in the middle of a pass.
    interfere: Box<dyn FnMut()>,
}

impl Sink for Local {
    fn send(&mut self, batch: Vec<u8>) -> Result<(), Error> {
        self.sent_bytes += batch.len();
        self.last = self.receiver.apply(&batch)?;
        Ok(())
    }

    fn progress(&mut self, bytes: u64) -> Result<(), Error> {
        self.read_bytes += bytes;
        (self.interfere)();
        Ok(())
    }
}

/// A copy in progress.
struct Job {
    source: PathBuf,
    target: PathBuf,
    sender: Sender,
    sink: Local,
}

impl Job {
    fn new(directory: &Path) -> Self {
        let source = directory.join("source");
        let target = directory.join("target");
        fs::create_dir(&source).unwrap();
        fs::create_dir(&target).unwrap();

        let sink = Local {
            receiver: Receiver::open(std::slice::from_ref(&target)).unwrap(),
            last: Received::Part,
            sent_bytes: 0,
            read_bytes: 0,
            interfere: Box::new(|| {}),
        };
        let tree = crate::Source { path: source.clone(), skipped: Vec::new(), file_entry: "file" };
        Self { sender: Sender::open(&[tree]).unwrap(), source, target, sink }
    }

    fn pass(&mut self) {
        self.sink.sent_bytes = 0;
        self.sink.read_bytes = 0;
        self.sender.live_pass(&mut self.sink).unwrap();
        self.sender.end_pass(&mut self.sink).unwrap();
        assert_eq!(self.sink.last, Received::Pass);
    }

    fn finish_and_compare(mut self) {
        self.sink.interfere = Box::new(|| {});
        self.sender.last_pass(&mut self.sink).unwrap();
        assert_eq!(self.sink.last, Received::Part);
        self.sender.commit(&mut self.sink).unwrap();
        assert_eq!(self.sink.last, Received::Complete);
        assert_eq!(describe(&self.target), describe(&self.source));
    }
}

/// A directory on a tmpfs, because `syncfs` on a disk would wait for the writes of all other tests.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

/// Everything that a copy must keep, read without the copier's code.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut descriptions = BTreeMap::new();
    let mut first_links = BTreeMap::new();
    let mut pending = std::collections::BTreeSet::from([PathBuf::from(".")]);

    while let Some(relative) = pending.pop_first() {
        let path = root.join(&relative);
        let meta = path.symlink_metadata().unwrap();
        if meta.is_dir() {
            pending.extend(
                path.read_dir().unwrap().map(|entry| relative.join(entry.unwrap().file_name())),
            );
        }

        let content = meta
            .is_file()
            .then(|| ring::digest::digest(&ring::digest::SHA256, &fs::read(&path).unwrap()));
        let first_link = first_links.entry(meta.ino()).or_insert_with(|| relative.clone());
        let description = format!(
            "{:o} {}:{} {:?} {content:?} {:?} {first_link:?} {:?}",
            meta.mode(),
            meta.uid(),
            meta.gid(),
            meta.modified().unwrap(),
            path.read_link().ok(),
            xattrs(&path),
        );
        descriptions.insert(relative, description);
    }
    descriptions
}

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut buffer = [0_u8; 1024];
    let length = rustix::fs::llistxattr(path, &mut buffer).unwrap();
    let names = String::from_utf8(buffer[..length].to_vec()).unwrap();

    let mut xattrs = BTreeMap::new();
    for name in names.split_terminator('\0') {
        let length = rustix::fs::lgetxattr(path, name, &mut buffer).unwrap();
        xattrs.insert(name.to_owned(), buffer[..length].to_vec());
    }
    xattrs
}

#[derive(Clone, Debug)]
enum Edit {
    Write { offset: u64, length: usize, byte: u8 },
    Truncate(u64),
    Punch(u64),
    Mkdir,
    Remove,
    Rename(String),
    Link(String),
    Symlink,
    Fifo,
    Chmod(u32),
    SetXattr(u8),
    RemoveXattr,
}

fn edits() -> impl Strategy<Value = Vec<(String, Edit)>> {
    const PATH: &str = "[abc](/[ab])?";
    let edit = prop_oneof![
        6 => (0..70_000_u64, 1..40_000_usize, any::<u8>())
            .prop_map(|(offset, length, byte)| Edit::Write { offset, length, byte }),
        2 => (0..90_000_u64).prop_map(Edit::Truncate),
        2 => (0..50_000_u64).prop_map(Edit::Punch),
        3 => Just(Edit::Mkdir),
        3 => Just(Edit::Remove),
        3 => PATH.prop_map(Edit::Rename),
        4 => PATH.prop_map(Edit::Link),
        1 => Just(Edit::Symlink),
        1 => Just(Edit::Fifo),
        1 => (0..0o7777_u32).prop_map(Edit::Chmod),
        1 => any::<u8>().prop_map(Edit::SetXattr),
        1 => Just(Edit::RemoveXattr),
    ];
    proptest::collection::vec((PATH, edit), 0..20)
}

/// Many edits don't suit their path, and fail.
fn try_edit(root: &Path, (path, edit): (String, Edit)) -> io::Result<()> {
    let path = root.join(path);
    let open = || File::options().read(true).write(true).create(true).truncate(false).open(&path);
    match edit {
        Edit::Write { offset, length, byte } => open()?.write_all_at(&vec![byte; length], offset),
        Edit::Truncate(size) => open()?.set_len(size),
        Edit::Punch(offset) => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(rustix::fs::fallocate(open()?, flags, offset, 40_000)?)
        }
        Edit::Mkdir => fs::create_dir(&path),
        Edit::Remove => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        Edit::Rename(to) => fs::rename(&path, root.join(to)),
        Edit::Link(to) => fs::hard_link(&path, root.join(to)),
        Edit::Symlink => symlink("a", &path),
        Edit::Fifo => Ok(rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0)?),
        Edit::Chmod(mode) => fs::set_permissions(&path, fs::Permissions::from_mode(mode | 0o700)),
        Edit::SetXattr(byte) => {
            Ok(rustix::fs::lsetxattr(&path, "user.tag", &[byte], XattrFlags::empty())?)
        }
        Edit::RemoveXattr => Ok(rustix::fs::lremovexattr(&path, "user.tag")?),
    }
}

proptest! {
    #[test]
    fn copy_equals_the_source_after_any_edits(
        passes in proptest::collection::vec((edits(), edits()), 1..4),
        last_edits in edits(),
    ) {
        let directory = scratch();
        let mut job = Job::new(directory.path());
        for (before, mut during) in passes {
            for edit in before {
                let _ = try_edit(&job.source, edit);
            }
            let source = job.source.clone();
            job.sink.interfere = Box::new(move || {
                if let Some(edit) = during.pop() {
                    let _ = try_edit(&source, edit);
                }
            });
            job.pass();
        }

        for edit in last_edits {
            let _ = try_edit(&job.source, edit);
        }
        job.finish_and_compare();
    }
}

#[test]
fn later_passes_only_send_changed_blocks() {
    let directory = scratch();
    let mut job = Job::new(directory.path());
    let file = File::create(job.source.join("table")).unwrap();
    file.write_all_at(&vec![1; 1 << 20], 0).unwrap();
    job.pass();

    file.write_all_at(b"row", 500_000).unwrap();
    job.pass();
    assert!((16_384..17_000).contains(&job.sink.sent_bytes), "{}", job.sink.sent_bytes);
    job.finish_and_compare();
}

#[test]
fn holes_are_neither_read_nor_filled() {
    let directory = scratch();
    let mut job = Job::new(directory.path());
    File::create(job.source.join("sparse")).unwrap().write_all_at(b"end", 1 << 40).unwrap();
    job.pass();

    let copied = job.target.join("sparse").metadata().unwrap();
    assert_eq!(copied.len(), (1 << 40) + 3);
    assert!(copied.blocks() < 10_000 && job.sink.read_bytes == 3);
}
