//! Hostile trees and hostile senders.

use super::{Job, describe, scratch};
use crate::attributes::Attributes;
use crate::protocol::{DEPTH_MAX, Op};
use crate::{Error, Receiver};
use proptest::prelude::*;
use proptest::sample::select;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_bytes::ByteBuf;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Creates `outside/secret`, beside the source and the target.
fn outside(directory: &Path) -> PathBuf {
    let outside = directory.join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "password").unwrap();
    outside
}

fn op() -> impl Strategy<Value = Op> {
    let path = || {
        let paths =
            ["a", "a", "b", "b", "", "..", "secret", "a/secret", "../outside", "../outside/secret"];
        select(paths.to_vec()).prop_map(ByteBuf::from)
    };
    let attributes = Attributes::default;
    prop_oneof![
        (0..2_usize).prop_map(|index| Op::EnterTree { index }),
        path().prop_map(|name| Op::Enter { name }),
        Just(Op::Leave(attributes())),
        path().prop_map(|name| Op::Open { name, size: 1 }),
        select(vec![0, u64::MAX]).prop_map(|offset| Op::Write { offset, data: ByteBuf::from("x") }),
        select(vec![0, u64::MAX]).prop_map(|offset| Op::PunchHole { offset }),
        Just(Op::Close(attributes())),
        (path(), path()).prop_map(move |(name, target)| Op::Symlink {
            name,
            target,
            attributes: attributes()
        }),
        path().prop_map(move |name| Op::Fifo { name, attributes: attributes() }),
        (path(), path()).prop_map(|(name, original)| Op::HardLink { name, original }),
        path().prop_map(|name| Op::Remove { name }),
    ]
}

proptest! {
    #[test]
    fn receiver_stays_in_its_directory(
        ops in proptest::collection::vec((op(), any::<u8>(), any::<u8>()), 0..300),
    ) {
        let directory = scratch();
        let outside = outside(directory.path());
        let before = describe(&outside);
        let mut job = Job::new(directory.path());

        // Unlike a real caller, this goes on after errors, to reach more states.
        for (op, position, noise) in ops {
            let mut batch = rmp_serde::to_vec(&op).unwrap();
            if let Some(byte) = batch.get_mut(usize::from(position)) {
                // A slash could make a path absolute, and a broken receiver would then damage this
                // machine.
                *byte = if noise == b'/' { 0 } else { noise };
            }
            let _ = job.sink.receiver.apply(&batch);
        }

        prop_assert_eq!(describe(&outside), before);
        prop_assert_eq!(outside.join("secret").metadata().unwrap().nlink(), 1);
        prop_assert_eq!(directory.path().read_dir().unwrap().count(), 3);
    }
}

#[test]
fn directory_swapped_for_a_symlink_leaks_nothing() {
    let directory = scratch();
    let mut job = Job::new(directory.path());
    let real = job.source.join("real");
    let link = job.source.join("link");
    fs::create_dir(&real).unwrap();
    fs::write(real.join("secret"), "").unwrap();
    symlink(outside(directory.path()), &link).unwrap();

    let is_done = AtomicBool::new(false);
    let passes = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                renameat_with(CWD, &real, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let passes: Result<Vec<_>, _> =
            (0..2_000).map(|_| job.sender.live_pass(&mut job.sink)).collect();
        is_done.store(true, Ordering::Relaxed);
        passes
    });

    passes.unwrap();
    assert_eq!(job.sink.read_bytes, 0, "only the file outside has content");
    job.finish_and_compare();
}

#[test]
fn depth_is_bounded() {
    let directory = scratch();
    let mut job = Job::new(directory.path());
    let deepest = job.source.join("d/".repeat(DEPTH_MAX - 1));
    fs::create_dir_all(&deepest).unwrap();
    job.pass();

    fs::create_dir(deepest.join("d")).unwrap();
    assert!(matches!(job.sender.live_pass(&mut job.sink), Err(Error::TooLarge(_))));
}

#[test]
fn existing_data_is_never_overwritten() {
    let directory = scratch();
    assert!(Receiver::open(&[outside(directory.path())]).is_err());
}
