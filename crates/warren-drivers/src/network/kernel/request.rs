//! One netlink request over a plain socket. Unlike the library's connections, this never logs a
//! message, and it wipes its buffers, so messages may contain keys.

use netlink_packet_core::{
    NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};
use std::io;
use zeroize::Zeroizing;

/// The size of the receive buffer. The kernel sends at most 32 KiB at once.
const REPLY_BYTES: usize = 64 * 1024;

/// Sends `message` and returns the replies that `keep` accepts. `flags` must ask for a dump or an
/// acknowledgement.
pub(super) async fn request<T: NetlinkSerializable + NetlinkDeserializable>(
    protocol: i32,
    message: T,
    flags: u16,
    keep: impl Fn(&T) -> bool,
) -> io::Result<Vec<T>> {
    let payload = NetlinkPayload::InnerMessage(message);
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), payload);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = Zeroizing::new(vec![0; message.buffer_len()]);
    message.serialize(&mut bytes);

    let socket = TokioSocket::new(protocol)?;
    socket.socket_ref().bind_auto()?;
    let kernel_address = SocketAddr::new(0, 0);
    socket.socket_ref().connect(&kernel_address)?;
    socket.send(&bytes).await?;

    let mut replies = Vec::new();
    loop {
        let mut buffer = Zeroizing::new(vec![0; REPLY_BYTES]);
        let length = socket.recv(&mut buffer).await?;
        let mut packet = Vec::new();
        let is_last = parse_packet(&buffer[..length], &mut packet)?;
        replies.extend(packet.into_iter().filter(&keep));
        if is_last {
            return Ok(replies);
        }
    }
}

/// Reads the messages of one packet. Returns whether they were the last.
pub(super) fn parse_packet<T: NetlinkDeserializable>(
    mut bytes: &[u8],
    replies: &mut Vec<T>,
) -> io::Result<bool> {
    while !bytes.is_empty() {
        let message = NetlinkMessage::<T>::deserialize(bytes);
        let message = message.map_err(|error| io::Error::other(error.to_string()))?;

        // Messages are aligned to four bytes.
        let length = usize::try_from(message.header.length).unwrap_or(usize::MAX);
        let length = length.checked_next_multiple_of(4).unwrap_or(usize::MAX).max(4);
        bytes = bytes.get(length..).unwrap_or_default();

        match message.payload {
            NetlinkPayload::InnerMessage(reply) => replies.push(reply),
            NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
            NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}
