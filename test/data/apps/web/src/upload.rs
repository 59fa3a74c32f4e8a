//! `/upload`: takes a body of any length, and answers how many bytes it had.

use std::io::{Error, ErrorKind, Read, Result};

use crate::http::{self, Request, Response};

/// How much is read at once.
const CHUNK: usize = 64 * 1024;

/// Reads the body. `buffer` holds what came with the head.
pub(crate) fn take(
    request: &Request,
    stream: &mut impl Read,
    buffer: &mut Vec<u8>,
) -> Result<Response> {
    let length = http::header(&request.head, "content-length").map(str::parse);
    let Some(Ok(length)) = length else {
        return Ok(Response::text(411, "send a Content-Length\n"));
    };
    let (mut taken, mut chunk) = (std::mem::take(buffer).len() as u64, vec![0; CHUNK]);
    while taken < length {
        match stream.read(&mut chunk)? {
            0 => return Err(Error::from(ErrorKind::UnexpectedEof)),
            count => taken += count as u64,
        }
    }
    Ok(Response::text(200, format!("{taken}\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_is_counted() {
        let mut rest = "POST /upload HTTP/1.1\r\ncontent-length: 6\r\n\r\nabcdef".as_bytes();
        let mut buffer = Vec::new();
        let request = http::read_request(&mut rest, &mut buffer).unwrap().unwrap().unwrap();
        assert!(request.is_upload());
        let response = take(&request, &mut rest, &mut buffer).unwrap();
        assert_eq!((response.status, response.body.as_slice()), (200, &b"6\n"[..]));
    }
}
