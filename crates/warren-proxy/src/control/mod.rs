//! The control channel between the node process and its data plane: messages and file descriptors
//! over a `SOCK_SEQPACKET` Unix socket. The messages are defined in
//! `proto/warren/internal/v1/data_plane.proto`.
//!
//! A message spans one or more packets, and each packet's first byte says whether more follow. File
//! descriptors are attached to the first packet.

mod socket_name;

pub use socket_name::SocketName;

use prost::Message;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags,
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use rustix::process::Pid;
use std::fs::Permissions;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;

/// Maximum number of sockets per message. This is the kernel's limit.
pub const SOCKETS_MAX: usize = 253;
/// Maximum message size, enough for the metrics of a few thousand services.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum payload per packet, chosen to fit in the default send buffer.
const PACKET_BYTES_MAX: usize = 64 << 10;
/// The listen backlog. Only the node process connects.
const BACKLOG: i32 = 8;
/// Delay before retrying a connect when the backlog is full.
const CONNECT_BACKOFF: Duration = Duration::from_millis(20);
/// Backoff after a failed accept, which means the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The first byte of the last packet of a message.
const LAST: u8 = 0;
/// The first byte of all other packets.
const MORE: u8 = 1;

/// One connection between the node process and its data plane.
#[derive(Debug)]
pub struct Channel {
    /// Tokio has no SEQPACKET socket type, so this is only used for readiness.
    socket: UnixStream,
    incoming: Mutex<Incoming>,
    /// Whether a send was canceled partway through a message. Nothing can be sent after that.
    torn: Mutex<bool>,
}

/// A partially received message.
#[derive(Debug)]
struct Incoming {
    packet: Vec<u8>,
    message: Vec<u8>,
    sockets: Vec<OwnedFd>,
}

impl Channel {
    /// Connects to the data plane that listens at `path`.
    ///
    /// # Errors
    /// Nothing is listening there (`ConnectionRefused`, or `NotFound` if the file is missing), or
    /// the path is too long.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub async fn connect(path: &Path) -> io::Result<Self> {
        let socket = new_socket()?;
        let address = SocketAddrUnix::new(path)?;
        while let Err(error) = rustix::net::connect(&socket, &address) {
            if error != rustix::io::Errno::AGAIN {
                return Err(error.into());
            }
            tokio::time::sleep(CONNECT_BACKOFF).await;
        }
        Self::from_fd(socket)
    }

    /// Wraps a connected SEQPACKET socket.
    ///
    /// # Errors
    /// The socket can't be registered with tokio.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        let socket = std::os::unix::net::UnixStream::from(fd);
        socket.set_nonblocking(true)?;
        Ok(Self::new(UnixStream::from_std(socket)?))
    }

    /// The listening process's PID, from `SO_PEERCRED`. This works even if that process hangs.
    #[must_use]
    pub fn peer(&self) -> Option<Pid> {
        self.socket.peer_cred().ok()?.pid().and_then(Pid::from_raw)
    }

    fn new(socket: UnixStream) -> Self {
        let packet = vec![0; 1 + PACKET_BYTES_MAX];
        let incoming = Incoming { packet, message: Vec::new(), sockets: Vec::new() };
        Self { socket, incoming: Mutex::new(incoming), torn: Mutex::new(false) }
    }

    /// Sends a message with duplicates of `sockets`. Not cancel safe: canceling leaves the
    /// connection unusable.
    ///
    /// # Errors
    /// The connection is broken, or the message is too large.
    pub async fn send<M: Message>(
        &self,
        message: &M,
        sockets: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let message = message.encode_to_vec();
        if message.len() > MESSAGE_BYTES_MAX || sockets.len() > SOCKETS_MAX {
            let sizes = format!("{} bytes and {} sockets", message.len(), sockets.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, sizes + " are too many"));
        }

        // The flag stays set if this future is dropped, or fails, before the last packet.
        let mut torn = self.torn.lock().await;
        if *torn {
            let problem = "an earlier message was sent only in part";
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, problem));
        }
        *torn = true;

        let mut rest = message.as_slice();
        let mut sockets = sockets;
        loop {
            let (part, more) = rest.split_at(rest.len().min(PACKET_BYTES_MAX));
            let marker = if more.is_empty() { LAST } else { MORE };
            let send = || send_packet(&self.socket, marker, part, sockets);
            self.socket.async_io(Interest::WRITABLE, send).await?;
            if more.is_empty() {
                break;
            }
            rest = more;
            sockets = &[];
        }

        *torn = false;
        Ok(())
    }

    /// Receives a message and its attached sockets, or `None` if the peer has closed the
    /// connection. Cancel safe.
    ///
    /// # Errors
    /// The connection is broken, or the peer sent something invalid. The connection is then
    /// unusable.
    pub async fn receive<M: Message + Default>(&self) -> io::Result<Option<(M, Vec<OwnedFd>)>> {
        let mut incoming = self.incoming.lock().await;
        loop {
            let packet = &mut incoming.packet;
            let receive = || receive_packet(&self.socket, packet);
            let (length, sockets) = self.socket.async_io(Interest::READABLE, receive).await?;
            if length == 0 {
                let is_at_boundary = incoming.message.is_empty() && sockets.is_empty();
                return if is_at_boundary { Ok(None) } else { Err(invalid("half a message")) };
            }

            if incoming.add(length, sockets)? {
                let message = std::mem::take(&mut incoming.message);
                let message = M::decode(message.as_slice()).map_err(|e| invalid(&e.to_string()))?;
                return Ok(Some((message, std::mem::take(&mut incoming.sockets))));
            }
        }
    }
}

impl Incoming {
    /// Adds the packet in the buffer to the message. Returns whether the message is complete.
    fn add(&mut self, length: usize, sockets: Vec<OwnedFd>) -> io::Result<bool> {
        let marker = self.packet[0];
        let part = &self.packet[1..length];
        let is_first = self.message.is_empty();
        match marker {
            LAST => {}
            MORE if !part.is_empty() => {}
            _ => return Err(invalid("a packet that is not part of a message")),
        }
        if !sockets.is_empty() && !is_first {
            return Err(invalid("sockets in the middle of a message"));
        }
        if self.message.len() + part.len() > MESSAGE_BYTES_MAX {
            return Err(invalid("a message that is too long"));
        }

        self.message.extend_from_slice(part);
        self.sockets.extend(sockets);
        Ok(marker == LAST)
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the other side sent {what}"))
}

fn send_packet(
    socket: &UnixStream,
    marker: u8,
    part: &[u8],
    sockets: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(sockets));
    }

    let marker = [marker];
    let packet = [IoSlice::new(&marker), IoSlice::new(part)];
    rustix::net::sendmsg(socket, &packet, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a packet, returning its length (0 at EOF) and any attached sockets.
fn receive_packet(socket: &UnixStream, packet: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let buffers = &mut [IoSliceMut::new(packet)];
    let received = rustix::net::recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;

    let mut sockets = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            sockets.extend(rights);
        }
    }

    if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
        return Err(invalid("a packet that is too long, or too many sockets"));
    }
    Ok((received.bytes, sockets))
}

fn new_socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

/// Creates a data plane's listening socket. Only the file's owner may connect.
///
/// # Errors
/// The file exists, cannot be created, or has a path that is too long.
pub fn listen(path: &Path) -> io::Result<OwnedFd> {
    let socket = new_socket()?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Accepts connections from root and from this process's own user.
#[derive(Debug)]
pub struct Listener(UnixListener);

impl Listener {
    /// Wraps a socket created by [`listen`]. Anything else, such as a terminal, is rejected.
    ///
    /// # Errors
    /// `fd` isn't a listening socket, or can't be registered with tokio.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        if !socket2::SockRef::from(&fd).is_listener()? {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a listening socket"));
        }
        // `SO_PEERCRED` reports the process that last called `listen`, so call it again.
        rustix::net::listen(&fd, BACKLOG)?;
        let listener = std::os::unix::net::UnixListener::from(fd);
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener).map(Self)
    }

    /// Waits for a connection from root or from this process's own user, closing all others.
    pub async fn accept(&self) -> Channel {
        let own_uid = rustix::process::geteuid().as_raw();
        loop {
            let accepted = self.0.accept().await;
            match accepted.and_then(|(socket, _)| Ok((socket.peer_cred()?.uid(), socket))) {
                Ok((peer, socket)) if peer == 0 || peer == own_uid => return Channel::new(socket),
                Ok((user, _)) => {
                    tracing::warn!(user, "refused a control connection of another user")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a control connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
