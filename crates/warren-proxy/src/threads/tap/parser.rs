//! Finds the HTTP/1 messages in one direction of a connection (RFC 9112).
//!
//! Unlike httparse, it needs no copy of a head that arrives in pieces. It may also be lenient: the
//! bytes are forwarded whatever it makes of them, so a disagreement with the task costs a count and
//! can't smuggle a request.

use hyper::StatusCode;
use std::io::BufRead as _;

/// How much of a line is read. The rest of a long URL or cookie doesn't matter.
const LINE_MAX: usize = 512;

/// The bytes aren't HTTP/1, or no longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NotHttp;

/// Receives the parts of each message, in this order.
pub(super) trait Visitor {
    /// The first [`LINE_MAX`] bytes of the request line or status line.
    fn start_line(&mut self, line: &[u8]) -> Result<(), NotHttp>;

    /// The first [`LINE_MAX`] bytes of a header line.
    fn header(&mut self, _line: &[u8]) {}

    /// The end of the head. Returns how the body is delimited, given what the headers have
    /// `declared`.
    fn head(&mut self, declared: Option<Framing>) -> Result<Framing, NotHttp>;

    /// The end of the message.
    fn end(&mut self);
}

/// How a body is delimited (RFC 9112, section 6.3).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
    UntilClose,
}

/// What the next bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    StartLine,
    Header(Option<Framing>),
    /// This many bytes of a body, at least 1.
    Body(u64),
    ChunkSize,
    /// This many bytes of a chunk and the CRLF after it, at least 1.
    Chunk(u64),
    Trailer,
    UntilClose,
}

/// An incremental parser. It takes linear time and constant memory, however its input is split.
#[derive(Default)]
pub(super) struct Parser {
    state: State,
    /// The beginning of a line whose end hasn't arrived.
    partial: Vec<u8>,
}

impl Parser {
    /// Parses the next bytes. After an error, it must not be called again.
    pub(super) fn feed(
        &mut self,
        mut bytes: &[u8],
        visitor: &mut impl Visitor,
    ) -> Result<(), NotHttp> {
        while !bytes.is_empty() {
            match self.state {
                State::UntilClose => break,
                State::Body(left) => self.state = body(skip(&mut bytes, left), visitor),
                State::Chunk(left) => {
                    let left = skip(&mut bytes, left);
                    self.state = if left == 0 { State::ChunkSize } else { State::Chunk(left) };
                }
                State::StartLine | State::Header(_) | State::ChunkSize | State::Trailer => {
                    self.read_line(&mut bytes, visitor)?;
                }
            }
        }
        Ok(())
    }

    fn read_line(&mut self, bytes: &mut &[u8], visitor: &mut impl Visitor) -> Result<(), NotHttp> {
        let input = *bytes;

        // A binary protocol may never send a line feed.
        let is_first_byte = self.state == State::StartLine && self.partial.is_empty();
        if is_first_byte && !matches!(input, [b'A'..=b'Z' | b'\r' | b'\n', ..]) {
            return Err(NotHttp);
        }

        let length = bytes.skip_until(b'\n').map_err(|_| NotHttp)?;
        let is_complete = input[..length].ends_with(b"\n");
        let mut line = &input[..length.min(LINE_MAX - self.partial.len())];
        if !is_complete || !self.partial.is_empty() {
            self.partial.extend_from_slice(line);
            line = &self.partial;
        }

        if is_complete {
            self.state = after_line(self.state, line.trim_ascii_end(), visitor)?;
            self.partial.clear();
        }
        Ok(())
    }
}

fn after_line(state: State, line: &[u8], visitor: &mut impl Visitor) -> Result<State, NotHttp> {
    if matches!(state, State::Header(_)) {
        visitor.header(line);
    }

    Ok(match state {
        State::StartLine if !line.is_empty() => {
            visitor.start_line(line)?;
            State::Header(None)
        }
        State::Header(declared) if line.is_empty() => match visitor.head(declared)? {
            Framing::Length(length) => body(length, visitor),
            Framing::Chunked => State::ChunkSize,
            Framing::UntilClose => State::UntilClose,
        },
        // Chunked encoding overrides a later `Content-Length`.
        State::Header(Some(Framing::Chunked)) => state,
        State::Header(declared) => State::Header(framing(line)?.or(declared)),
        State::ChunkSize => {
            let size = line.split(|byte| *byte == b';').next().unwrap_or_default();
            match number(size, 16)? {
                0 => State::Trailer,
                // Also skip the CRLF after the data.
                size => State::Chunk(size.saturating_add(2)),
            }
        }
        State::Trailer if line.is_empty() => body(0, visitor),
        State::StartLine
        | State::Trailer
        | State::Body(_)
        | State::Chunk(_)
        | State::UntilClose => state,
    })
}

/// The state with `left` bytes of a body to come. Without any, the message ends.
fn body(left: u64, visitor: &mut impl Visitor) -> State {
    if left > 0 {
        return State::Body(left);
    }
    visitor.end();
    State::StartLine
}

/// Skips up to `count` bytes, and returns how many are still missing.
fn skip(bytes: &mut &[u8], count: u64) -> u64 {
    let skipped = usize::try_from(count).unwrap_or(usize::MAX).min(bytes.len());
    *bytes = &bytes[skipped..];
    count - skipped as u64
}

/// What a header line says about the body, if anything.
fn framing(line: &[u8]) -> Result<Option<Framing>, NotHttp> {
    if let Some(length) = header_value(line, b"content-length:") {
        return Ok(Some(Framing::Length(number(length, 10)?)));
    }
    match header_value(line, b"transfer-encoding:") {
        Some(coding) if coding.eq_ignore_ascii_case(b"chunked") => Ok(Some(Framing::Chunked)),
        Some(_) => Err(NotHttp),
        None => Ok(None),
    }
}

/// The value in a header line, if it has this `name`, which includes the colon.
pub(super) fn header_value<'l>(line: &'l [u8], name: &[u8]) -> Option<&'l [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then_some(value.trim_ascii())
}

fn number(digits: &[u8], radix: u32) -> Result<u64, NotHttp> {
    let digits = str::from_utf8(digits.trim_ascii()).map_err(|_| NotHttp)?;
    u64::from_str_radix(digits, radix).map_err(|_| NotHttp)
}

/// The method and the target of a request line, with the space between them.
pub(super) fn request_line(line: &[u8]) -> Result<&str, NotHttp> {
    let request = match line.strip_suffix(b" HTTP/1.1").or_else(|| line.strip_suffix(b" HTTP/1.0"))
    {
        Some(request) => request,
        None if line.len() == LINE_MAX => line,
        None => return Err(NotHttp),
    };

    // Any other form of target is for a forward proxy, and `CONNECT` starts a tunnel.
    let request = str::from_utf8(request).map_err(|_| NotHttp)?;
    let has_path = request.split_once(' ').is_some_and(|(_, target)| target.starts_with('/'));
    if has_path { Ok(request) } else { Err(NotHttp) }
}

/// The status in a status line.
pub(super) fn status_line(line: &[u8]) -> Result<StatusCode, NotHttp> {
    let rest = line.strip_prefix(b"HTTP/1.1 ").or_else(|| line.strip_prefix(b"HTTP/1.0 "));
    StatusCode::from_bytes(rest.and_then(|rest| rest.get(..3)).ok_or(NotHttp)?).map_err(|_| NotHttp)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Visitor for Vec<String> {
        fn start_line(&mut self, line: &[u8]) -> Result<(), NotHttp> {
            let status = status_line(line).map(|status| status.as_str().to_owned());
            self.push(status.or_else(|_| request_line(line).map(str::to_owned))?);
            Ok(())
        }

        fn head(&mut self, declared: Option<Framing>) -> Result<Framing, NotHttp> {
            Ok(declared.unwrap_or(Framing::Length(0)))
        }

        fn end(&mut self) {
            self.push("end".to_owned());
        }
    }

    /// What the parser finds if `input` arrives `size` bytes at a time.
    fn events(input: &[u8], size: usize) -> Vec<String> {
        let mut parser = Parser::default();
        let mut events = Vec::new();
        for piece in input.chunks(size) {
            if parser.feed(piece, &mut events).is_err() {
                events.push("not HTTP".to_owned());
                break;
            }
            assert!(parser.partial.len() <= LINE_MAX);
        }
        events
    }

    #[test]
    fn bodies_are_skipped_whatever_they_contain() {
        let fake = "GET /x HTTP/1.1\r\n\r\n";
        let cookie = "a".repeat(4 * LINE_MAX);
        let input = format!(
            "POST /a HTTP/1.1\r\nCookie: {cookie}\r\nContent-Length: 19\r\n\r\n{fake}\r\n\
             PUT /b?c HTTP/1.1\r\ntransfer-encoding: Chunked\r\n\r\n13;x=y\r\n{fake}\r\n0\r\nA: b\r\n\r\n"
        );
        for size in 1..=input.len() {
            assert_eq!(events(input.as_bytes(), size), ["POST /a", "end", "PUT /b?c", "end"]);
        }
    }

    #[test]
    fn other_protocols_are_left_alone() {
        for input in [
            "\x16\x03\x01",
            "\0\0\0\x08",
            "GET /key\r\n",
            "SSH-2.0-x\r\n",
            "220 mail\r\n",
            "PRI * HTTP/2.0\r\n",
        ] {
            assert_eq!(events(input.as_bytes(), 100), ["not HTTP"], "{input:?}");
        }
    }

    #[test]
    fn fuzz_http_stream() {
        warren_fuzz::check("http_stream", |input| {
            let whole = events(input, usize::MAX);
            for size in [1, 7, LINE_MAX] {
                assert_eq!(events(input, size), whole);
            }
            whole.len() > 1
        });
    }
}
