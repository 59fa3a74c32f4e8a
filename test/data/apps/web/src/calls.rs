//! As much of HTTP/2 (RFC 9113) and gRPC as a call without an end needs. Whatever a client calls,
//! it gets a message ten times a second, until it cancels the call or the server is told to stop.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use crate::serve::Server;
use crate::streams::{PAUSE, has_hung_up};

/// What follows the line `PRI * HTTP/2.0` and an empty one at the beginning of a connection.
const PREFACE: &[u8] = b"SM\r\n\r\n";
/// The status of an answer, compressed.
const STATUS_200: u8 = 0x88;
/// The bytes of a frame before its payload.
const HEAD_BYTES: usize = 9;
/// The largest frame that a client may send.
const FRAME_BYTES_MAX: usize = 16 * 1024;
/// A message: not compressed, four bytes long. With so few bytes, no client runs out of window
/// while it reads.
const MESSAGE: &[u8] = b"\0\0\0\0\x04tick";

/// The kinds of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// The flags of frames. An answer to settings or a ping has the first one.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// Serves calls until the client hangs up. `buffer` holds what it has sent after the first line.
pub(crate) fn serve(server: &Server, stream: &mut TcpStream, buffer: &mut Vec<u8>) -> Result<()> {
    stream.set_read_timeout(Some(PAUSE))?;
    stream.write_all(&frame(SETTINGS, 0, 0, &[]))?;
    while buffer.len() < PREFACE.len() {
        if has_hung_up(stream, buffer)? {
            return Ok(());
        }
    }
    buffer.drain(..PREFACE.len());
    let head = [
        vec![STATUS_200],
        header("content-type", "application/grpc"),
        header("x-version", &server.options.version),
        header("x-task", &server.options.task),
    ];
    let head = head.concat();
    let (mut calls, mut next) = (BTreeSet::new(), Instant::now());
    while !server.is_stopping() && !has_hung_up(stream, buffer)? {
        while let Some(Frame { kind, flags, call, payload }) = Frame::take(buffer)? {
            match kind {
                // The second one of a call only says that the client has sent all messages.
                HEADERS if calls.insert(call) => {
                    stream.write_all(&frame(HEADERS, END_HEADERS, call, &head))?;
                }
                RESET => {
                    calls.remove(&call);
                }
                SETTINGS if flags & ACK == 0 => stream.write_all(&frame(SETTINGS, ACK, 0, &[]))?,
                PING if flags & ACK == 0 => stream.write_all(&frame(PING, ACK, 0, &payload))?,
                _ => {}
            }
        }
        if next <= Instant::now() {
            next = Instant::now() + PAUSE;
            let messages = calls.iter().flat_map(|call| frame(DATA, 0, *call, MESSAGE));
            stream.write_all(&messages.collect::<Vec<u8>>())?;
        }
    }
    let end = header("grpc-status", "0");
    let ends = calls.iter().flat_map(|call| frame(HEADERS, END_STREAM | END_HEADERS, *call, &end));
    stream.write_all(&ends.collect::<Vec<u8>>())
}

/// A frame of a client.
struct Frame {
    kind: u8,
    flags: u8,
    call: u32,
    payload: Vec<u8>,
}

impl Frame {
    /// Takes the next frame out of `buffer`. `None` if it is not complete.
    fn take(buffer: &mut Vec<u8>) -> Result<Option<Self>> {
        let Some((&[a, b, c, kind, flags, d, e, f, g], rest)) = buffer.split_first_chunk() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap_or(usize::MAX);
        if length > FRAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::InvalidData, "the frame is longer than 16 KiB"));
        }
        let Some(payload) = rest.get(..length).map(<[u8]>::to_vec) else { return Ok(None) };
        buffer.drain(..HEAD_BYTES + length);
        Ok(Some(Self { kind, flags, call: u32::from_be_bytes([d, e, f, g]), payload }))
    }
}

fn frame(kind: u8, flags: u8, call: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&length[1..], &[kind, flags], &call.to_be_bytes(), payload].concat()
}

/// A header without any compression (RFC 7541, section 6.2.2). Its name and its value have at most
/// 126 bytes.
fn header(name: &str, value: &str) -> Vec<u8> {
    let mut header = vec![0];
    for text in [name, value] {
        header.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
        header.extend_from_slice(text.as_bytes());
    }
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_read_once_it_is_complete() {
        let mut buffer = frame(PING, ACK, 7, b"12345678");
        let last = buffer.pop().unwrap();
        assert!(Frame::take(&mut buffer).unwrap().is_none());
        buffer.extend([last, b'x']);
        let Frame { kind, flags, call, payload } = Frame::take(&mut buffer).unwrap().unwrap();
        assert_eq!((kind, flags, call, payload.as_slice()), (PING, ACK, 7, &b"12345678"[..]));
        assert_eq!(buffer, b"x");
        assert!(Frame::take(&mut vec![1, 0, 0, 0, 0, 0, 0, 0, 0]).is_err(), "64 KiB");
    }

    #[test]
    fn a_header_is_plain_text_with_lengths() {
        assert_eq!(header("grpc-status", "0"), b"\0\x0bgrpc-status\x010");
    }
}
