//! Pseudoterminals for exec.

use crate::runtime::TtySize;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;

/// Opens a new pty. Returns its master side and the path of its slave side.
pub(super) fn open(size: TtySize) -> io::Result<(OwnedFd, OsString)> {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    resize(&master, size)?;
    let path = ptsname(&master, Vec::new())?.into_bytes();
    Ok((master, OsString::from_vec(path)))
}

pub(super) fn resize(master: impl AsFd, size: TtySize) -> io::Result<()> {
    let TtySize { rows, columns } = size;
    let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(master, size)?)
}
