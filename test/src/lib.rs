//! Shared code of the tests: the source tree as text, the reference pages, and real clusters.
//!
//! Nothing here is part of the product. A test that can't run on this machine calls [`skip`], which
//! fails the run unless `test/data/skips` lists it.

pub mod acme;
pub mod api;
pub mod bench_store;
pub mod binary;
pub mod browser;
pub mod cluster;
pub mod dns;
pub mod fleet;
pub mod gate;
pub mod git;
pub mod history;
pub mod http;
pub mod image;
pub mod images;
pub mod leaders;
pub mod load;
pub mod monitoring;
pub mod names;
pub mod pool;
pub mod program;
pub mod prometheus;
pub mod reference;
pub mod rollout;
pub mod sink;
pub mod store;
pub mod sweep;
pub mod systemd;
pub mod testbed;
pub mod thief;
pub mod tls;
pub mod torture;
pub mod tree;
pub mod wait;
pub mod watch;

use std::io::Write as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Reports that a test did not run here, or a part of it, and why. The message goes to standard
/// error and to the file named by `WARREN_SKIPS`, which `test/helpers/report` checks against
/// `test/data/skips`. The caller must not run that part.
///
/// # Panics
/// The file can't be written, which would make the skip a silent one.
pub fn skip(test: &str, why: &str) {
    let line = format!("skipped {test}: {why}\n");
    say(line.trim_end());
    if let Some(path) = std::env::var_os("WARREN_SKIPS") {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the skip is recorded");
    }
}

/// Raises the open file limit to `count` for this process and its children.
///
/// # Errors
/// The system allows fewer. The message is a reason to [`skip`] a test.
pub fn allow_files(count: u64) -> Result<(), String> {
    let (now, most) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| error.to_string())?;
    if most < count {
        return Err(format!("a process may have only {most} open files"));
    }
    let allowed = setrlimit(Resource::RLIMIT_NOFILE, now.max(count), most);
    allowed.map_err(|error| error.to_string())
}

/// Locks state shared by a test's threads, ignoring poisoning: it stays consistent even if a thread
/// panicked while holding the lock.
pub fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Prints a line to standard error, which the test runner shows with the test.
pub fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
