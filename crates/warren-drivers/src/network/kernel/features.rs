//! Whether a machine has the kernel modules and tools that Warren's network needs.

use super::super::error::NetworkError;
use super::firewall::run;
use std::path::Path;

/// Whether a kernel module is loaded, built in or installed. `None` if the machine doesn't tell.
#[must_use]
pub fn has_module(name: &str) -> Option<bool> {
    // A built-in module without parameters has no directory.
    let has_sysctls = name == "br_netfilter" && Path::new("/proc/sys/net/bridge").exists();
    if has_sysctls || Path::new("/sys/module").join(name).exists() {
        return Some(true);
    }

    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let directory = Path::new("/lib/modules").join(release.trim());
    for list in ["modules.dep", "modules.builtin"] {
        if std::fs::read_to_string(directory.join(list)).ok()?.contains(&format!("/{name}.ko")) {
            return Some(true);
        }
    }
    Some(false)
}

/// Tries `iptables`, and has the kernel check the kinds of nftables chains that Warren uses,
/// without keeping them.
///
/// # Errors
/// A tool is missing, or the kernel refuses.
pub async fn check_firewall_tools() -> Result<(), NetworkError> {
    const CHAINS: &str = "
        table ip warren-check { chain a { type nat hook prerouting priority 0; fib saddr type local; }; }
        table bridge warren-check { chain a { type filter hook prerouting priority 0; }; }
    ";
    run("iptables", &["-w", "5", "-S", "INPUT"], "").await?;
    run("nft", &["--check", "-f", "-"], CHAINS).await.map(drop)
}

/// Whether the machine certainly has no rule that gives outgoing packets its own address. Docker
/// only writes its rules when it starts, so they stay lost after `nft flush ruleset`.
pub async fn lacks_masquerading() -> bool {
    let Ok(rules) = run("iptables", &["-w", "1", "-t", "nat", "-S"], "").await else {
        return false;
    };
    if rules.contains("-j MASQUERADE") || rules.contains("-j SNAT") {
        return false;
    }

    // Whoever turns off Docker's rules has written their own.
    let own = run("nft", &["--terse", "list ruleset"], "").await;
    own.is_ok_and(|rules| !rules.contains("masquerade"))
}
