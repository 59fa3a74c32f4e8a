//! Tests that need root and a filesystem of their own, since any other `sync` would hide the trap
//! of shared mappings.

use super::Job;
use crate::Error;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A small ext4 filesystem whose timestamps are whole seconds.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        shell(
            directory.path(),
            "mkfs.ext4 -q -b 4096 -I 128 image 64M; mkdir mount; mount -o loop image mount",
        );
        Self(directory)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("mount")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

fn shell(directory: &Path, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Waits until the files that exist are old enough to be skipped.
fn settle(job: &Job) {
    shell(&job.source, "sleep 3.1");
}

#[test]
fn write_to_a_dirty_mapping_is_copied() {
    const WRITER: &str = "
import mmap, os
file = os.open('map', os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 4096)
pages = mmap.mmap(file, 4096)
while byte := os.read(0, 1):
    pages[0:1] = byte
    os.write(1, byte)
";
    let disk = Disk::new();
    let mut job = Job::new(&disk.path());
    let mut writer = Command::new("python3")
        .args(["-c", WRITER])
        .current_dir(&job.source)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = writer.stdin.take().unwrap();
    let mut output = writer.stdout.take().unwrap();
    let mut write = move |byte| {
        input.write_all(&[byte]).unwrap();
        output.read_exact(&mut [0]).unwrap();
    };
    write(0);
    settle(&job);

    // The last of these writes follows the read, and precedes the receiver's sync.
    let mut count = 0;
    job.sink.interfere = Box::new(move || {
        count += 1;
        write(count);
    });
    job.pass();

    job.finish_and_compare();
    writer.wait().unwrap();
}

#[test]
fn changes_that_fool_rsync_are_copied() {
    let disk = Disk::new();
    let mut job = Job::new(&disk.path());
    shell(
        &job.source,
        "mkdir one two; echo 1 >one/file; echo 2 >two/file; echo old >reset; echo old >linked; ln linked split",
    );
    settle(&job);
    job.pass();
    job.pass();
    assert_eq!(job.sink.read_bytes, 0, "unchanged files are skipped");

    shell(&job.source, "echo old >same-second");
    job.pass();
    shell(
        &job.source,
        "echo new >same-second
         touch -r reset time; echo new >reset; touch -r time reset
         mv one three; mv two one; mv three two
         rm split; echo new >split; touch -r linked split",
    );
    job.finish_and_compare();
}

#[test]
fn privileged_attributes_are_kept() {
    // The binary forms of CAP_NET_BIND_SERVICE, and of an ACL for user 70.
    const SET_XATTRS: &str = r#"python3 -c "
import os, struct
os.setxattr('server', 'security.capability', struct.pack('<5I', 0x2000001, 1 << 10, 0, 0, 0))
entries = [(1, 7, -1), (2, 5, 70), (4, 0, -1), (16, 5, -1), (32, 0, -1)]
acl = struct.pack('<I', 2) + b''.join(struct.pack('<HHi', *entry) for entry in entries)
os.setxattr('shared', 'system.posix_acl_access', acl)
os.setxattr('shared', 'system.posix_acl_default', acl)
os.setxattr('link', 'trusted.note', b'x', follow_symlinks=False)
os.setxattr('.', 'user.note', b'x')
""#;
    let disk = Disk::new();
    let mut job = Job::new(&disk.path());
    shell(
        &job.source,
        "mkdir shared; echo x >server; echo x >plain; ln -s plain link; mkfifo pipe; mknod zero c 1 5
         chown -h 999:998 . server link pipe; chmod 6755 server; chmod 1700 .",
    );
    shell(&job.source, SET_XATTRS);
    job.pass();
    assert!(!job.target.join("zero").exists());

    // A moved file doesn't inherit the default ACL, so its copy mustn't either.
    shell(&job.source, "mv plain shared/; rm zero");
    job.finish_and_compare();
}

#[test]
fn copy_stops_before_the_disk_is_full() {
    let disk = Disk::new();
    let mut job = Job::new(&disk.path());
    shell(&job.source, "head -c 35M /dev/zero >large");

    assert!(matches!(job.sender.live_pass(&mut job.sink), Err(Error::DiskFull { .. })));
    shell(&job.source, "head -c 4M /dev/zero >more");
}

#[test]
fn mount_inside_the_tree_is_refused() {
    let disk = Disk::new();
    let mut job = Job::new(&disk.path());
    shell(&job.source, "mkdir inner; mount -t tmpfs none inner");

    let error = job.sender.live_pass(&mut job.sink).unwrap_err();
    assert_eq!(error.to_string(), r#"can't read "./inner": another filesystem is mounted there"#);
}
