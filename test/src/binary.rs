//! The binaries under test, which are built when a test first needs them.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};

use crate::tree;

/// The path of the `warren` binary. It is the one in `WARREN_BIN`, or one built from this tree in
/// the profile of the test.
///
/// # Errors
/// The build fails. The compiler's messages are on standard error.
pub fn warren() -> anyhow::Result<&'static Path> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    remembered(&BUILT, || {
        if let Some(path) = std::env::var_os("WARREN_BIN") {
            return Ok(path.into());
        }
        let dir = profile_dir()?;
        let mut cargo = cargo();
        // Builds exactly the binaries that `make test` builds before the tests. A different
        // selection would enable different library features, and rebuild half of them.
        cargo.args(["build", "--workspace", "--bin", "warren", "--bin", "sweep"]);
        if dir.ends_with("release") {
            cargo.arg("--release");
        }
        build(&dir, "warren", &mut cargo)?;
        Ok(dir.join("warren"))
    })
}

/// The path of the demo workload: the one in `WARREN_WEB_BIN`, or one built from this tree. It is a
/// static binary, so it runs in an image without any other file.
///
/// # Errors
/// The same as for [`warren`].
pub fn web() -> anyhow::Result<&'static Path> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    remembered(&BUILT, || {
        if let Some(path) = std::env::var_os("WARREN_WEB_BIN") {
            return Ok(path.into());
        }
        let dir = profile_dir()?.with_file_name("release");
        let mut cargo = cargo();
        // The same command as in `make example`, so the binary is only built once.
        cargo.args(["rustc", "--release", "--package", "web-app", "--bin", "web"]);
        cargo.args(["--", "-C", "target-feature=+crt-static"]);
        build(&dir, "web", &mut cargo)?;
        Ok(dir.join("web"))
    })
}

/// Returns a path where any user can run `program`, which the process runtime's tasks need. If the
/// home directory containing this tree isn't accessible to others, copies the binary to the
/// temporary directory.
///
/// # Errors
/// The program cannot be copied.
pub fn for_every_user(program: &Path) -> anyhow::Result<PathBuf> {
    let is_open = |dir: &Path| {
        std::fs::metadata(dir).is_ok_and(|found| found.permissions().mode() & 0o001 != 0)
    };
    if program.ancestors().skip(1).all(is_open) {
        return Ok(program.to_owned());
    }
    let built = std::fs::metadata(program)?.modified()?.duration_since(UNIX_EPOCH)?.as_millis();
    let copy = std::env::temp_dir().join(format!("warren-test-program-{built}"));
    if !copy.exists() {
        let mut new = tempfile::NamedTempFile::new()?;
        std::io::copy(&mut File::open(program)?, &mut new)?;
        new.as_file().set_permissions(Permissions::from_mode(0o755))?;
        new.persist(&copy)?;
    }
    Ok(copy)
}

fn remembered(
    cell: &'static OnceLock<Result<PathBuf, String>>,
    make: impl FnOnce() -> anyhow::Result<PathBuf>,
) -> anyhow::Result<&'static Path> {
    let made = cell.get_or_init(|| make().map_err(|error| format!("{error:#}")));
    made.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}

/// The directory where cargo put the running test: `target/debug` or `target/release`.
pub(crate) fn profile_dir() -> anyhow::Result<PathBuf> {
    let test = std::env::current_exe()?;
    let dir = test.parent().context("a binary has a parent directory")?;

    // Cargo builds a test in `build/PACKAGE/HASH/out` below that, and links a binary into it.
    let dir = if dir.ends_with("out") { dir.ancestors().nth(4) } else { Some(dir) };
    Ok(dir.context("cargo's target directory")?.to_path_buf())
}

fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(tree::root()).arg("--quiet");
    cargo
}

/// Runs cargo under a lock, so that parallel tests wait for one build instead of repeating it.
fn build(dir: &Path, name: &str, cargo: &mut Command) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    let lock = File::create(dir.join(format!("{name}.test-lock")))?;
    lock.lock()?;
    let status = cargo.status().with_context(|| format!("cargo builds {name}"))?;
    ensure!(status.success(), "{name} could not be built: {status}");
    Ok(())
}
