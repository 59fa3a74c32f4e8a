//! Reads and writes Warren's firewall rules by running `iptables`. They must be in the same tables
//! as Docker's, and only the binary itself knows which of its two backends (legacy or nft) this
//! machine uses.

use super::super::desired::Owner;
use super::super::error::NetworkError;
use super::super::state::Rules;
use super::rules::{self, RAW, TABLES, Table};
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// How many seconds `iptables` waits for the xtables lock, which other processes may hold.
const LOCK_S_MAX: &str = "5";

/// The timeout for the command. It allows for the lock wait and for a loaded machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// Reads the state of Warren's rules, and the interface that they block. Without `iptables`, there
/// are no rules.
pub(super) async fn read(owner: &Owner) -> Result<(Rules, Option<String>), NetworkError> {
    let mut states = Vec::with_capacity(TABLES.len());
    let mut blocked_interface = None;
    for table in TABLES {
        match list_rules(table).await {
            Ok(None) => {}
            Ok(Some(text)) => {
                let interface = rules::blocked(&text, table, owner);
                states.push(rules::state(&text, table, owner, interface));
                blocked_interface = blocked_interface.or_else(|| interface.map(str::to_owned));
            }
            Err(NetworkError::Unsupported { .. }) => return Ok((Rules::Absent, None)),
            Err(error) => return Err(error),
        }
    }

    let all_tables_are = |state| states.iter().all(|table_state| *table_state == state);
    let rules = if all_tables_are(Rules::Right) {
        Rules::Right
    } else if all_tables_are(Rules::Absent) {
        Rules::Absent
    } else {
        Rules::Wrong
    };
    Ok((rules, blocked_interface))
}

/// Writes Warren's rules to all tables, each table atomically. If `blocked` names an interface,
/// they block it.
pub(super) async fn write(owner: &Owner, blocked: Option<&str>) -> Result<(), NetworkError> {
    let mut input = String::new();
    for table in TABLES {
        if let Some(text) = list_rules(table).await? {
            input += &rules::write_script(&text, table, owner, blocked);
        }
    }
    restore(&input).await
}

/// Deletes Warren's rules from all tables.
pub(super) async fn remove(owner: &Owner) -> Result<(), NetworkError> {
    let mut input = String::new();
    for table in TABLES {
        if let Some(text) = list_rules(table).await? {
            input += &rules::remove_script(&text, table, owner);
        }
    }
    restore(&input).await
}

/// The rules of a table. `None` for a kernel without the `raw` table, where Docker has no rules in
/// it either.
async fn list_rules(table: &Table) -> Result<Option<String>, NetworkError> {
    match run("iptables", &["-w", LOCK_S_MAX, "-t", table.name, "-S"], "").await {
        Err(NetworkError::Refused { why, .. })
            if table.name == RAW && why.contains("does not exist") =>
        {
            Ok(None)
        }
        listed => listed.map(Some),
    }
}

async fn restore(input: &str) -> Result<(), NetworkError> {
    run("iptables-restore", &["-w", LOCK_S_MAX, "--noflush"], input).await.map(drop)
}

/// Runs `iptables`, `nft` or `modprobe` with `input` and returns its output.
pub(super) async fn run(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> Result<String, NetworkError> {
    let what = format!("{program} {}", arguments.join(" "));
    let work = run_with_input(program, arguments, input);
    let output = match timeout(COMMAND_TIMEOUT, work).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Err(not_installed(program));
        }
        Ok(Err(error)) => return Err(NetworkError::Refused { what, why: error.to_string() }),
        Err(_) => return Err(NetworkError::Timeout { what, after: COMMAND_TIMEOUT }),
    };

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(NetworkError::Refused { what, why })
}

fn not_installed(program: &str) -> NetworkError {
    let package = match program {
        "nft" => "nftables",
        "modprobe" => "kmod",
        _ => "iptables",
    };
    let remedy = format!("install it (apt install {package})");
    NetworkError::Unsupported { what: package.into(), remedy }
}

async fn run_with_input(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> io::Result<std::process::Output> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the command exits early, its own error says why.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    child.wait_with_output().await
}
