//! A separate wall clock for a node, which a test can change. The kernel has only one wall clock
//! for all namespaces. `libfaketime`, if installed, therefore replaces the C library's functions in
//! the node's process.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::NotHere;

/// The library's path on Debian, relative to this architecture's library directory.
const LIBRARY: &str = "faketime/libfaketime.so.1";

/// A wall clock for one node.
#[derive(Clone, Debug)]
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Creates a clock that shows the same time as this machine. Its file is in `dir`.
    ///
    /// # Errors
    /// [`NotHere`] if the library is not installed.
    pub fn make(dir: &Path) -> anyhow::Result<Self> {
        let machine = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        let places = [machine.as_str(), "/usr/lib", "/usr/lib64"];
        let found = places.iter().map(|place| Path::new(place).join(LIBRARY));
        let library = found.into_iter().find(|path| path.is_file());
        let library = library.ok_or_else(|| {
            NotHere(
                "libfaketime is not installed, so no node can have a wall clock of its own".into(),
            )
        })?;
        let clock = Self { library, file: dir.join("clock") };
        clock.show(0)?;
        Ok(clock)
    }

    /// Sets the clock ahead of this machine's by this number of seconds. A negative number sets it
    /// back.
    ///
    /// # Errors
    /// The clock's file cannot be written.
    pub fn show(&self, seconds_ahead: i64) -> anyhow::Result<()> {
        let beside = self.file.with_extension("new");
        std::fs::write(&beside, format!("{seconds_ahead:+}\n"))?;
        std::fs::rename(beside, &self.file)?;
        Ok(())
    }

    /// The environment variables that make a process use this clock.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        vec![
            ("LD_PRELOAD", self.library.clone().into()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.clone().into()),
            ("FAKETIME_NO_CACHE", "1".into()),
            // Timeouts use the monotonic clock, which a change of the wall clock does not affect.
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("DONT_FAKE_MONOTONIC", "1".into()),
        ]
    }
}
