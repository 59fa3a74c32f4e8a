//! As much of the WebSocket protocol (RFC 6455) as an echo needs: the handshake, and messages of
//! one short frame.

use std::io::{Error, ErrorKind, Result};

/// What the server adds to the key of a client before it hashes both.
const SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The longest message. The length of a longer one would have another form.
const MESSAGE_BYTES_MAX: usize = 125;
/// The kind of a frame that asks whether the other side is there.
const PING: u8 = 0x89;
/// The answer to it.
const PONG: u8 = 0x8a;

/// The proof that the server has understood a handshake with this key.
pub(crate) fn accept(key: &str) -> String {
    base64(&sha1(format!("{key}{SUFFIX}").as_bytes()))
}

/// Takes the next frame out of `buffer`, and returns the same message as a server sends it. `None`
/// if the frame is not complete.
pub(crate) fn reply(buffer: &mut Vec<u8>) -> Result<Option<Vec<u8>>> {
    // The rest begins with four bytes that mask the message.
    let [kind, length, rest @ ..] = &buffer[..] else { return Ok(None) };
    let (kind, length) = (*kind, *length & 0x7f);
    let end = 4 + usize::from(length);
    if usize::from(length) > MESSAGE_BYTES_MAX {
        return Err(Error::new(ErrorKind::InvalidData, "the message is longer than 125 bytes"));
    }
    let Some((mask, message)) = rest.get(..end).and_then(|frame| frame.split_at_checked(4)) else {
        return Ok(None);
    };
    let message = message.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask);
    let kind = if kind == PING { PONG } else { kind };
    let reply = [kind, length].into_iter().chain(message).collect();
    buffer.drain(..2 + end);
    Ok(Some(reply))
}

/// RFC 3174. The handshake needs it, and nothing depends on its strength.
fn sha1(message: &[u8]) -> [u8; 20] {
    let mut state = [0x6745_2301_u32, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];
    let mut padded = message.to_vec();
    padded.push(0x80);
    padded.resize((padded.len() + 8).next_multiple_of(64) - 8, 0);
    padded.extend_from_slice(&(message.len() as u64 * 8).to_be_bytes());
    for block in padded.as_chunks::<64>().0 {
        let mut words = [0_u32; 80];
        for (word, bytes) in words.iter_mut().zip(block.as_chunks().0) {
            *word = u32::from_be_bytes(*bytes);
        }
        for at in 16..80 {
            let mixed = words[at - 3] ^ words[at - 8] ^ words[at - 14] ^ words[at - 16];
            words[at] = mixed.rotate_left(1);
        }
        let [mut a, mut b, mut c, mut d, mut e] = state;
        for (at, word) in words.iter().enumerate() {
            let (mixed, constant) = match at {
                0..20 => ((b & c) | (!b & d), 0x5a82_7999),
                20..40 => (b ^ c ^ d, 0x6ed9_eba1),
                40..60 => ((b & c) | (b & d) | (c & d), 0x8f1b_bcdc),
                _ => (b ^ c ^ d, 0xca62_c1d6_u32),
            };
            let parts = [mixed, e, constant, *word];
            let next = parts.into_iter().fold(a.rotate_left(5), u32::wrapping_add);
            (a, b, c, d, e) = (next, a, b.rotate_left(30), c, d);
        }
        for (sum, part) in state.iter_mut().zip([a, b, c, d, e]) {
            *sum = sum.wrapping_add(part);
        }
    }
    let mut hash = [0; 20];
    for (bytes, word) in hash.as_chunks_mut().0.iter_mut().zip(state) {
        *bytes = word.to_be_bytes();
    }
    hash
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let byte = |at: usize| usize::from(three.get(at).copied().unwrap_or_default());
        let bits = (byte(0) << 16) | (byte(1) << 8) | byte(2);
        for digit in 0..4 {
            let value = (bits >> (18 - 6 * digit)) & 63;
            text.push(if digit > three.len() { '=' } else { char::from(DIGITS[value]) });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handshake_is_that_of_the_rfc() {
        assert_eq!(accept("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn a_message_is_returned_once_it_is_complete() {
        // The masked "Hello" of the RFC, in two parts, and the beginning of a ping.
        let mut buffer = b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d".to_vec();
        assert_eq!(reply(&mut buffer).unwrap(), None);
        buffer.extend_from_slice(b"\x51\x58\x89\x80\0\0");
        assert_eq!(reply(&mut buffer).unwrap().as_deref(), Some(&b"\x81\x05Hello"[..]));
        assert_eq!(reply(&mut buffer).unwrap(), None);
        buffer.extend_from_slice(b"\0\0");
        assert_eq!(reply(&mut buffer).unwrap().as_deref(), Some(&b"\x8a\0"[..]));
        assert!(buffer.is_empty());
        assert!(reply(&mut vec![0x82, 0xfe, 1, 0]).is_err(), "256 bytes");
    }
}
