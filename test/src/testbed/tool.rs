//! The system tools that the testbed uses.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

use super::NotHere;

/// Whether a program is installed.
pub(crate) fn find(program: &str) -> Result<(), NotHere> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    found.then_some(()).ok_or_else(|| NotHere(format!("`{program}` is not installed")))
}

/// Runs a command to completion in this thread's namespace, and returns its output.
///
/// # Errors
/// The program fails. The message contains its output.
pub fn run(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| program.to_owned())?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    bail!("{program} {}: {}", arguments.join(" "), said.trim())
}
