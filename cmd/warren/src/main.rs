//! The warren binary: manager, agent, DNS server and command line in one. This crate is the command
//! line.

#![allow(unreachable_pub, reason = "in a binary, pub says what a module offers to the others")]

mod block_on;
#[cfg(node)]
mod boot;
mod cli;
mod client;
mod commands;
#[cfg(node)]
mod config;
mod config_file;
mod error;
mod field_names;
mod flags;
mod manifest;
mod output;
mod passphrase;
mod private_file;
mod problems;
mod progress;
mod project;
mod push;
mod release;
mod rollout;
mod runs;
mod short_names;
mod ssh;
#[cfg(node)]
mod systemd;
mod task_output;
mod top;

use std::process::ExitCode;

/// Keeps secrets and keys in memory out of core dumps, and hides them from other processes of the
/// same user. This does not affect child processes. If it fails, Warren works as usual.
fn disable_core_dumps() {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_dumpable(false);
    #[cfg(not(target_os = "linux"))]
    let _ = nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_CORE, 0, 0);
}

/// Shows this process as `warren` in `ps` and `top`. A node in the background would be `exe`,
/// because it re-executes itself through `/proc/self/exe`.
#[cfg(node)]
fn name_process() {
    let _ = nix::sys::prctl::set_name(c"warren");
}

fn main() -> ExitCode {
    #[cfg(node)]
    name_process();
    disable_core_dumps();
    warren_wire::pki::install_provider();
    match cli::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                output::say(format_args!("error: {failure}"));
            }
            ExitCode::from(failure.exit)
        }
    }
}

#[cfg(test)]
mod tests;
