//! Finds the processes that use a port, and kills tasks that grabbed one of Warren's ports while
//! Warren was down.

use crate::runtime::process::proc;
use crate::runtime::process::user::UserIds;
use crate::runtime::sockets::{Listener, parse};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use warren_core::spec::Protocol;

/// The `/proc/net` socket tables for a protocol.
const fn tables(protocol: Protocol) -> [&'static str; 2] {
    match protocol {
        Protocol::Tcp => ["/proc/net/tcp", "/proc/net/tcp6"],
        Protocol::Udp => ["/proc/net/udp", "/proc/net/udp6"],
    }
}

/// All listening sockets of a protocol.
fn listeners(protocol: Protocol) -> impl Iterator<Item = Listener> {
    tables(protocol).into_iter().flat_map(|table| {
        // A machine without IPv6 lacks one of these files.
        parse(&std::fs::read_to_string(table).unwrap_or_default())
    })
}

/// Kills all processes of the tasks that listen on `port`. `supervisor` is the command that calls
/// [`supervise_main`](super::supervise_main). Returns whether there were such tasks.
///
/// # Errors
/// A user's processes can't be listed, or don't exit.
pub fn kill_listeners(port: u16, supervisor: &[OsString]) -> io::Result<bool> {
    let all = listeners(Protocol::Tcp).chain(listeners(Protocol::Udp));
    let users = all.filter(|socket| socket.address.port() == port).map(|socket| socket.uid);
    let users: BTreeSet<u32> = users.filter(|uid| UserIds::is_of_task(*uid)).collect();

    let [program, arguments @ ..] = supervisor else {
        return Err(io::Error::other("no supervisor command is set"));
    };
    for uid in &users {
        let mut helper = Command::new(program);
        helper.args(arguments);
        proc::kill_user(*uid, helper)?;
    }
    Ok(!users.is_empty())
}

/// The process whose socket conflicts with listening at `address`, as in `nginx (process 812)`.
/// `None` if it isn't visible, which is normal without root. This scans the open files of all
/// processes, so it's slow.
#[must_use]
pub fn listener_at(address: SocketAddr, protocol: Protocol) -> Option<String> {
    let mut sockets = listeners(protocol);
    let socket = sockets.find(|socket| conflicts(socket.address, address))?;
    let pid = owner(socket.inode)?;
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(format!("{} (process {pid})", name.trim()))
}

/// Kills processes whose stdin is a listening Unix socket in `dir` whose file is gone, because
/// someone moved or deleted the directory. Returns whether there were any.
///
/// # Errors
/// A process doesn't exit.
pub fn kill_orphaned_listeners(dir: &Path) -> io::Result<bool> {
    let table = std::fs::read_to_string("/proc/net/unix")?;
    let mut killed_any = false;
    for (path, inode) in table.lines().filter_map(parse_unix) {
        if !path.starts_with(dir) || path.exists() {
            continue;
        }
        // A task may create sockets with such names, and pass them to any process, but not as its
        // standard input.
        let found = process_with(inode, |process| vec![process.join("fd/0")]);
        if let Some(process) = found.and_then(|pid| proc::Process::of(pid).ok()) {
            process.end()?;
            killed_any = true;
        }
    }
    Ok(killed_any)
}

/// Parses a socket's path and inode from a line of `/proc/net/unix`, if it has a path.
fn parse_unix(line: &str) -> Option<(&Path, u64)> {
    let (numbers, path) = line.split_at(line.find('/')?);
    Some((Path::new(path), numbers.split_whitespace().next_back()?.parse().ok()?))
}

/// A process that holds the socket with this inode.
fn owner(inode: u64) -> Option<u32> {
    process_with(inode, |process| {
        let files = std::fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        files.map(|file| file.path()).collect()
    })
}

/// A process that holds the socket with this inode among the descriptors that `files` selects.
fn process_with(inode: u64, files: impl Fn(&Path) -> Vec<PathBuf>) -> Option<u32> {
    let wanted = format!("socket:[{inode}]");
    let holds_socket = |process: &Path| {
        let files = files(process).into_iter();
        let mut links = files.filter_map(|file| std::fs::read_link(file).ok());
        links.any(|link| link.as_os_str() == wanted.as_str())
    };
    let mut entries = std::fs::read_dir("/proc").ok()?.flatten();
    entries.find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        holds_socket(&entry.path()).then_some(pid)
    })
}

/// Whether a socket bound to `taken` conflicts with listening at `address`. One on `[::]` is
/// usually dual-stack.
fn conflicts(taken: SocketAddr, address: SocketAddr) -> bool {
    let is_wildcard = taken.ip().is_unspecified() && (taken.is_ipv6() || address.is_ipv4());
    taken.port() == address.port()
        && (is_wildcard || taken.ip().to_canonical() == address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn the_process_that_uses_a_port_is_named() {
        // On 127.0.0.1, another test could take the port as soon as it's closed.
        let listener = TcpListener::bind("127.0.0.77:0").unwrap();
        let address = listener.local_addr().unwrap();
        let found = listener_at(address, Protocol::Tcp).unwrap();
        assert!(found.ends_with(&format!("(process {})", std::process::id())), "{found}");
        drop(listener);
        assert_eq!(listener_at(address, Protocol::Tcp), None);
    }

    #[test]
    fn listener_on_a_deleted_socket_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let mut child = Command::new("sleep").arg("1000").stdin(OwnedFd::from(listener)).spawn();
        let child = child.as_mut().unwrap();
        assert!(!kill_orphaned_listeners(dir.path()).unwrap(), "its file is there");
        std::fs::remove_file(&path).unwrap();
        assert!(kill_orphaned_listeners(dir.path()).unwrap());
        assert_eq!(child.wait().unwrap().signal(), Some(9));
        assert!(!kill_orphaned_listeners(dir.path()).unwrap());
    }

    #[test]
    fn socket_conflicts_with_the_addresses_it_covers() {
        for (taken, address, expected) in [
            ("0.0.0.0:80", "192.0.2.1:80", true),
            ("0.0.0.0:80", "192.0.2.1:81", false),
            ("0.0.0.0:80", "[2001:db8::1]:80", false),
            ("[::]:80", "192.0.2.1:80", true),
            ("192.0.2.2:80", "192.0.2.1:80", false),
            ("[::ffff:192.0.2.1]:80", "192.0.2.1:80", true),
        ] {
            let (taken, wanted) = (taken.parse().unwrap(), address.parse().unwrap());
            assert_eq!(conflicts(taken, wanted), expected, "{taken} and {address}");
        }
    }
}
