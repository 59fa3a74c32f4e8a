//! Shared test support: the probe binary, random names, and reporting skipped tests.

pub(crate) mod registry;
pub(crate) mod tar;

use futures::FutureExt;
use futures::future::BoxFuture;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use warren_core::id::NodeId;
use warren_drivers::runtime::Scope;
use warren_drivers::runtime::contract::{Checked, Fixture};

/// A contract check.
pub(crate) type Check = for<'a> fn(&'a dyn Fixture) -> BoxFuture<'a, Checked>;

/// The probe binary, compiled once per version of its source.
pub(crate) fn probe() -> &'static Path {
    static PROBE: OnceLock<PathBuf> = OnceLock::new();
    PROBE.get_or_init(compile)
}

fn compile() -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/apps/probe.rs");
    let digest = Sha256::digest(std::fs::read(&source).unwrap());
    let name: String = digest[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    std::fs::create_dir_all(dir).unwrap();
    let program = dir.join(format!("probe-{name}"));
    // Every test runs in its own process, so one compiles while the others wait.
    let lock = std::fs::File::create(dir.join("probe.lock")).unwrap();
    let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| error).unwrap();
    if !program.exists() {
        let new = dir.join(format!("new-{name}"));
        let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        let done = Command::new(rustc)
            .args(["--edition", "2024", "-O", "-C", "target-feature=+crt-static"])
            .args(["-C", "panic=abort", "-C", "strip=symbols", "-o"])
            .args([new.as_os_str(), source.as_os_str()])
            .output()
            .unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        std::fs::rename(new, &program).unwrap();
    }
    program
}

/// Random bytes, from the kernel.
pub(crate) fn random() -> u64 {
    let mut bytes = [0; 8];
    let mut file = std::fs::File::open("/dev/urandom").unwrap();
    std::io::Read::read_exact(&mut file, &mut bytes).unwrap();
    u64::from_le_bytes(bytes)
}

/// Reserves a /24 in 127.64.0.0/11 until this process exits. A task's user ID comes from its
/// address, so two tests with the same subnet would kill each other's tasks.
pub(crate) fn reserve_loopback_subnet() -> Ipv4Addr {
    let directory = std::env::temp_dir().join(format!("warren-reservations-{}", geteuid()));
    std::fs::create_dir_all(&directory).unwrap();
    loop {
        let [b, c, ..] = random().to_le_bytes();
        let subnet = Ipv4Addr::new(127, 64 | (b & 31), c, 0);
        let lock = std::fs::File::create(directory.join(subnet.to_string())).unwrap();
        if lock.try_lock().is_ok() {
            std::mem::forget(lock);
            return subnet;
        }
    }
}

/// A scope that no other test has.
pub(crate) fn scope() -> Scope {
    Scope { cluster: format!("{:016x}", random()), node: NodeId(1 + random() % 1_000_000) }
}

/// Reports that a test was skipped and why, on stderr and in the file that `test/helpers/report`
/// prints at the end.
pub(crate) fn skip(test: &str, why: &str) {
    let line = format!("skipped {test}: {why}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("WARREN_SKIPS") {
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    }
}

/// Runs the test and cleans up even if it panics, then resumes the panic.
pub(crate) async fn and_then_clean<T>(
    test: impl Future<Output = T>,
    clean: impl Future<Output = ()>,
) -> T {
    let outcome = AssertUnwindSafe(test).catch_unwind().await;
    clean.await;
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Waits for a condition.
pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begin = Instant::now();
    while !holds().await {
        assert!(begin.elapsed() < Duration::from_secs(60), "{what} did not come");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
