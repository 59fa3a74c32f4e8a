//! Batched UDP I/O with `recvmmsg` and `sendmmsg`.

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::RawFd;

/// Maximum packets per batch: large enough to amortize the system calls, and small enough that the
/// first packet doesn't wait long for the last (64 · 2 µs).
pub(crate) const PACKETS_MAX: usize = 64;
/// Maximum UDP query size, the largest that any client can send without fragmentation. A question
/// with the longest possible name needs a quarter of it.
pub(crate) const QUERY_BYTES_MAX: usize = 1232;
/// Maximum size of a fast-path answer.
pub(crate) const RESPONSE_BYTES_MAX: usize = 512;

/// The buffers for one batch.
pub(crate) struct Batch {
    receiving: MultiHeaders<SockaddrStorage>,
    sending: MultiHeaders<SockaddrStorage>,
    /// One byte longer than the longest query, so that longer ones are detected.
    queries: Vec<[u8; QUERY_BYTES_MAX + 1]>,
    received: Vec<Datagram>,
    answers: Vec<[u8; RESPONSE_BYTES_MAX]>,
    /// The length of each answer. `receivers` has its destination.
    lengths: Vec<usize>,
    receivers: Vec<Option<SockaddrStorage>>,
}

/// Describes one of the packets in [`Batch::queries`].
struct Datagram {
    length: usize,
    sender: Option<SockaddrStorage>,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Self {
            receiving: MultiHeaders::preallocate(PACKETS_MAX, None),
            sending: MultiHeaders::preallocate(PACKETS_MAX, None),
            queries: vec![[0; QUERY_BYTES_MAX + 1]; PACKETS_MAX],
            received: Vec::with_capacity(PACKETS_MAX),
            answers: vec![[0; RESPONSE_BYTES_MAX]; PACKETS_MAX],
            lengths: Vec::with_capacity(PACKETS_MAX),
            receivers: Vec::with_capacity(PACKETS_MAX),
        }
    }

    /// Blocks until a packet arrives, then reads up to [`PACKETS_MAX`] packets. Returns how many.
    ///
    /// # Errors
    /// The socket returned an error.
    pub(crate) fn receive(&mut self, socket: RawFd) -> io::Result<usize> {
        self.received.clear();
        let mut slices: Vec<_> =
            self.queries.iter_mut().map(|query| [IoSliceMut::new(query)]).collect();
        let flags = MsgFlags::MSG_WAITFORONE;
        let messages = recvmmsg(socket, &mut self.receiving, slices.iter_mut(), flags, None)?;

        for message in messages {
            self.received.push(Datagram { length: message.bytes, sender: message.address });
        }
        Ok(self.received.len())
    }

    /// Calls `answer` with each packet and its sender, and then sends the answers. `answer` returns
    /// the length of the answer that it wrote, or `None` if there is none or not yet. Returns how
    /// many answers could not be sent.
    pub(crate) fn answer(
        &mut self,
        socket: RawFd,
        mut answer: impl FnMut(&[u8], SocketAddr, &mut [u8; RESPONSE_BYTES_MAX]) -> Option<usize>,
    ) -> usize {
        self.lengths.clear();
        self.receivers.clear();

        for (query, Datagram { length, sender }) in self.queries.iter().zip(&self.received) {
            let Some(client) = sender.as_ref().and_then(socket_address) else { continue };
            if *length > QUERY_BYTES_MAX {
                continue;
            }
            let out = &mut self.answers[self.lengths.len()];
            if let Some(length) = answer(&query[..*length], client, out) {
                self.lengths.push(length);
                self.receivers.push(*sender);
            }
        }

        self.send(socket)
    }

    fn send(&mut self, socket: RawFd) -> usize {
        let mut lost = 0;
        let mut next = 0;
        while next < self.lengths.len() {
            let answers = self.answers.iter().zip(&self.lengths).skip(next);
            let slices: Vec<_> =
                answers.map(|(answer, length)| [IoSlice::new(&answer[..*length])]).collect();
            let receivers = &self.receivers[next..];

            let flags = MsgFlags::MSG_DONTWAIT;
            match sendmmsg(socket, &mut self.sending, &slices, receivers, [], flags) {
                Ok(sent) => next += sent.count(),
                // The first answer cannot be sent (no route, a full buffer), but the next ones may
                // succeed.
                Err(_) => {
                    lost += 1;
                    next += 1;
                }
            }
        }
        lost
    }
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::V4((*v4).into()));
    let address =
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::V6((*v6).into())))?;
    // An answer to port 0 is undeliverable.
    (address.port() != 0).then_some(address)
}
