//! Answers that take long. `/events` sends an event ten times a second, and `/socket` is a
//! WebSocket that returns every message. They last until the client hangs up or the server is told
//! to stop. `/v1/chat/completions` sends tokens.

use std::io::{ErrorKind, Read as _, Result, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::http::{self, Request};
use crate::serve::Server;
use crate::{tokens, websocket};

/// The time between two events. Other streams look as often whether the server stops.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// What a client can ask for.
#[derive(Clone, Copy)]
pub(crate) enum Stream {
    Events,
    Socket,
    Tokens,
}

impl Stream {
    /// The stream that a request asks for. `None` for all other requests.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        match (request.method.as_str(), request.path.as_str()) {
            ("GET", "/events") => Some(Self::Events),
            ("GET", "/socket") => Some(Self::Socket),
            ("POST", "/v1/chat/completions") => Some(Self::Tokens),
            _ => None,
        }
    }

    /// Serves the stream to its end. `buffer` holds what the client has sent after its request.
    pub(crate) fn serve(
        self,
        server: &Server,
        request: &Request,
        stream: &mut TcpStream,
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        let kind = match self {
            Self::Events | Self::Tokens => {
                "200 OK\r\nContent-Type: text/event-stream\r\nConnection: close".to_owned()
            }
            Self::Socket => {
                let key = http::header(&request.head, "sec-websocket-key").unwrap_or_default();
                let accept = websocket::accept(key);
                let upgrade = "Connection: Upgrade\r\nUpgrade: websocket";
                format!("101 Switching Protocols\r\n{upgrade}\r\nSec-WebSocket-Accept: {accept}")
            }
        };
        let (version, task) = (&server.options.version, &server.options.task);
        let head = format!("HTTP/1.1 {kind}\r\nX-Version: {version}\r\nX-Task: {task}\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        let mut number = 0_u64;
        match self {
            Self::Events => repeat(server, stream, buffer, |stream, _| {
                number += 1;
                stream.write_all(format!("data: {number}\n\n").as_bytes())
            }),
            Self::Socket => repeat(server, stream, buffer, |stream, buffer| {
                while let Some(reply) = websocket::reply(buffer)? {
                    stream.write_all(&reply)?;
                }
                Ok(())
            }),
            Self::Tokens => tokens::respond(server, &request.body, stream),
        }
    }
}

/// Calls `send` ten times a second, until the client hangs up or the server is told to stop.
fn repeat(
    server: &Server,
    stream: &mut TcpStream,
    buffer: &mut Vec<u8>,
    mut send: impl FnMut(&mut TcpStream, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    stream.set_read_timeout(Some(PAUSE))?;
    while !server.is_stopping() {
        send(stream, buffer)?;
        if has_hung_up(stream, buffer)? {
            break;
        }
    }
    Ok(())
}

/// Waits for the client, but not longer than the pause. What it sends is added to `buffer`.
pub(crate) fn has_hung_up(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> Result<bool> {
    let mut chunk = [0; 1024];
    match stream.read(&mut chunk) {
        Ok(count) => {
            buffer.extend_from_slice(&chunk[..count]);
            Ok(count == 0)
        }
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
