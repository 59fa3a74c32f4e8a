//! Entry point of the data plane process. It parses untrusted input, so it first drops every
//! privilege it doesn't need.

use crate::error::StartError;
use crate::serve::serve;
use landlock::{
    ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetError, RulesetStatus, Scope,
};
use nix::libc;
use nix::unistd::{self, Gid, Uid};
use rustix::process::{DumpableBehavior, Resource, Rlimit};
use rustix::thread::{CapabilitySet, CapabilitySets};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};
use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::AsFd as _;

/// Tokio worker threads. Proxied requests and most DNS queries run on dedicated threads instead.
const WORKERS: usize = 2;

/// The syscalls other than `clone` that create a process. Seccomp can't inspect the flags of
/// `clone3`, but when it fails with `ENOSYS`, threads are created with `clone` instead.
#[cfg(target_arch = "x86_64")]
const FORKS: &[i64] = &[
    libc::SYS_clone3,
    libc::SYS_fork,
    libc::SYS_vfork,
    X32 | libc::SYS_clone,
    X32 | libc::SYS_clone3,
    X32 | libc::SYS_fork,
    X32 | libc::SYS_vfork,
];
/// The x32 ABI bit. Some kernels expose every syscall a second time with this bit set.
#[cfg(target_arch = "x86_64")]
const X32: i64 = 0x4000_0000;
#[cfg(not(target_arch = "x86_64"))]
const FORKS: &[i64] = &[libc::SYS_clone3];

/// Other ways than `socket` to create one.
#[cfg(target_arch = "x86_64")]
const OTHER_SOCKET_CALLS: &[i64] =
    &[libc::SYS_io_uring_setup, X32 | libc::SYS_io_uring_setup, X32 | libc::SYS_socket];
#[cfg(not(target_arch = "x86_64"))]
const OTHER_SOCKET_CALLS: &[i64] = &[libc::SYS_io_uring_setup];

/// The unprivileged user that a data plane becomes if root starts it.
#[derive(Clone, Copy, Debug)]
pub struct Account {
    /// The user ID.
    pub user: u32,
    /// The group ID.
    pub group: u32,
}

/// Runs the data plane, as the hidden `__data-plane` command. Stdin is the listening socket that
/// node processes connect to. Call this before spawning any threads.
///
/// # Errors
/// The data plane cannot start, or a part of it has failed.
pub fn run(account: Option<Account>) -> Result<(), StartError> {
    // This reads files, so it has to run before the sandbox is in place.
    let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let control = io::stdin().as_fd().try_clone_to_owned().map_err(StartError::Control)?;

    if let Some(account) = account {
        switch_user(account).map_err(|source| StartError::User { user: account.user, source })?;
    }
    let has_filter = forbid_syscalls().is_ok();
    drop_privileges(has_filter).map_err(|error| StartError::Privileges(error.into()))?;
    let has_no_files = forbid_files().is_ok_and(|status| status != RulesetStatus::NotEnforced);
    let is_confined = has_filter && has_no_files;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build()
        .map_err(StartError::Threads)?;
    let served = runtime.block_on(serve(control, cores, is_confined));
    // Threads blocked on DNS queries exit with the process.
    runtime.shutdown_background();
    served
}

/// The node can't do this when it spawns the process, because `exec` would then clear all
/// capabilities.
fn switch_user(account: Account) -> io::Result<()> {
    rustix::thread::set_keep_capabilities(true)?;
    // Some user namespaces forbid this call, which is harmless without any groups.
    if !unistd::getgroups()?.is_empty() {
        unistd::setgroups(&[])?;
    }
    unistd::setgid(Gid::from_raw(account.group))?;
    Ok(unistd::setuid(Uid::from_raw(account.user))?)
}

/// `has_filter` says whether seccomp forbids raw sockets.
fn drop_privileges(has_filter: bool) -> rustix::io::Result<()> {
    // In its own session, the process can neither inject input into the node's terminal nor receive
    // its Ctrl-C. This only fails for a process group leader, which means it was started from a
    // shell.
    let _ = rustix::process::setsid();
    rustix::thread::set_no_new_privs(true)?;

    // `CAP_NET_RAW` lets it connect to a task from the client's address. Without the filter, it
    // could also sniff.
    let none = CapabilitySet::empty();
    let wanted = if has_filter { CapabilitySet::NET_RAW } else { none };
    let kept = rustix::thread::capabilities(None)?.permitted & wanted;
    rustix::thread::set_capabilities(
        None,
        CapabilitySets { effective: kept, permitted: kept, inheritable: none },
    )?;
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // Each connection takes two file descriptors. Failing to raise the limit just means fewer
    // connections.
    let Rlimit { maximum, .. } = rustix::process::getrlimit(Resource::Nofile);
    let _ = rustix::process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    Ok(())
}

/// Uses Landlock to stop this thread and its descendants from opening files or signaling other
/// processes. Older kernels enforce this only partially, or not at all.
fn forbid_files() -> Result<RulesetStatus, RulesetError> {
    let ruleset = Ruleset::default().handle_access(AccessFs::from_all(ABI::V10))?;
    let ruleset = ruleset.scope(Scope::from_all(ABI::V10))?.create()?;
    Ok(ruleset.restrict_self()?.ruleset)
}

/// Uses seccomp to stop this thread and its descendants from forking and from opening raw sockets.
/// Otherwise an attacker could live on in a child process after the node kills this one, or read
/// the traffic of others.
fn forbid_syscalls() -> Result<(), seccompiler::Error> {
    let thread = libc::CLONE_THREAD as u64;
    let thread_flag = SeccompCmpOp::MaskedEq(thread);
    let is_process = SeccompCondition::new(0, SeccompCmpArgLen::Dword, thread_flag, 0)?;

    let mut calls: BTreeMap<_, _> = FORKS.iter().map(|call| (*call, Vec::new())).collect();
    calls.insert(libc::SYS_clone, vec![SeccompRule::new(vec![is_process])?]);
    calls.extend(OTHER_SOCKET_CALLS.iter().map(|call| (*call, Vec::new())));
    calls.insert(libc::SYS_socket, raw_sockets()?);

    let missing = SeccompAction::Errno(libc::ENOSYS as u32);
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let filter = SeccompFilter::new(calls, SeccompAction::Allow, missing, arch)?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?)
}

/// Matches every socket but Unix ones, and streams and datagrams over IP.
fn raw_sockets() -> Result<Vec<SeccompRule>, seccompiler::Error> {
    /// The bits of a socket's type that aren't flags.
    const TYPE_MASK: u64 = 0xf;
    /// The obsolete type with which `AF_INET` opens a packet socket.
    const SOCK_PACKET: u64 = 10;
    let argument =
        |index, test, value| SeccompCondition::new(index, SeccompCmpArgLen::Dword, test, value);

    let mut other_family = Vec::new();
    for family in [libc::AF_UNIX as u64, libc::AF_INET as u64, libc::AF_INET6 as u64] {
        other_family.push(argument(0, SeccompCmpOp::Ne, family)?);
    }

    let mut rules = vec![SeccompRule::new(other_family)?];
    for kind in [libc::SOCK_RAW as u64, SOCK_PACKET] {
        rules.push(SeccompRule::new(vec![argument(1, SeccompCmpOp::MaskedEq(TYPE_MASK), kind)?])?);
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::forbid_syscalls;
    use std::process::Command;
    use std::thread;

    #[test]
    fn a_data_plane_can_start_threads_but_no_processes() {
        let start = || Command::new("true").status();
        assert!(start().is_ok());
        // The filter only applies to the new thread and those it spawns.
        let confined = thread::spawn(move || {
            forbid_syscalls().unwrap();
            thread::spawn(start).join().unwrap()
        });
        assert!(confined.join().unwrap().is_err());
    }

    #[test]
    fn filter_forbids_raw_sockets() {
        use nix::libc;
        use socket2::{Domain, Socket, Type};

        let refusal = |domain, kind| Socket::new(domain, kind, None).err()?.raw_os_error();
        thread::scope(|scope| {
            scope.spawn(|| {
                forbid_syscalls().unwrap();
                assert_eq!(refusal(Domain::IPV4, Type::STREAM), None);
                for (domain, kind) in [
                    (Domain::IPV4, Type::RAW),
                    (Domain::IPV6, Type::RAW),
                    (Domain::IPV4, Type::from(10)),
                    (Domain::PACKET, Type::DGRAM),
                ] {
                    assert_eq!(refusal(domain, kind), Some(libc::ENOSYS));
                }
            });
        });
    }
}
