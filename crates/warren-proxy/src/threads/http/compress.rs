//! Compresses responses with gzip. Each chunk from the task is flushed at once, so a stream is
//! never delayed.

use super::headers::list;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Body, Bytes, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use std::error::Error;
use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Smaller bodies fit into one packet anyway.
const BYTES_MIN: u64 = 1024;
/// The compression level. Higher ones cost twice the time for a few percent, on a thread that other
/// requests need.
const LEVEL: u32 = 3;

/// Whether the request's `Accept-Encoding` allows gzip.
pub(super) fn is_accepted(request: &HeaderMap) -> bool {
    list(request, &header::ACCEPT_ENCODING).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight =
            weight.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

/// Decides whether to compress a response, and adapts its headers.
pub(super) fn negotiate(headers: &mut HeaderMap, is_accepted: bool) -> bool {
    if !is_compressible(headers) {
        return false;
    }

    if !list(headers, &header::VARY).any(|name| name.eq_ignore_ascii_case("accept-encoding")) {
        headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    if !is_accepted {
        return false;
    }

    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::ACCEPT_RANGES);

    // Weaken the ETag, because a strong one promises identical bytes (RFC 9110, section 8.8.1).
    if let Some(tag) = headers.get(header::ETAG)
        && tag.as_bytes().starts_with(b"\"")
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        headers.insert(header::ETAG, weak);
    }
    true
}

/// Whether a response may be compressed, and is worth it.
fn is_compressible(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());

    let length = text(header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
    if length.is_some_and(|length| length < BYTES_MIN) {
        return false;
    }

    let mut directives = list(headers, &header::CACHE_CONTROL);
    if headers.contains_key(header::CONTENT_ENCODING)
        || headers.contains_key(header::CONTENT_RANGE)
        || directives.any(|directive| directive.eq_ignore_ascii_case("no-transform"))
    {
        return false;
    }

    let content_type = text(header::CONTENT_TYPE).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default();
    is_text(&media_type.trim().to_ascii_lowercase())
}

/// Whether a media type compresses well. Event streams are left alone: they last for hours, and an
/// encoder takes 300 KB. gRPC has its own compression.
fn is_text(kind: &str) -> bool {
    let is_known = ["json", "xml", "javascript", "wasm", "font/ttf", "font/otf"]
        .iter()
        .any(|end| kind.ends_with(end));
    (is_known || kind.starts_with("text/"))
        && kind != "text/event-stream"
        && !kind.starts_with("application/grpc")
}

/// A response body that is compressed on its way.
pub(super) struct Gzip<B> {
    body: B,
    /// `None` once the compressed stream is complete.
    encoder: Option<GzEncoder<Vec<u8>>>,
    trailers: Option<Frame<Bytes>>,
}

impl<B> Gzip<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body,
            encoder: Some(GzEncoder::new(Vec::new(), Compression::new(LEVEL))),
            trailers: None,
        }
    }
}

impl<B: Body<Data = Bytes, Error = Box<dyn Error + Send + Sync>> + Unpin> Body for Gzip<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        let Some(encoder) = &mut this.encoder else {
            return Poll::Ready(this.trailers.take().map(Ok));
        };

        let frame = ready!(Pin::new(&mut this.body).poll_frame(context)).transpose()?;
        match frame.map(Frame::into_data) {
            Some(Ok(data)) => encoder.write_all(&data)?,
            Some(Err(trailers)) => this.trailers = Some(trailers),
            None => {}
        }

        let is_last = this.body.is_end_stream();
        if is_last {
            encoder.try_finish()?
        } else {
            encoder.flush()?
        }

        let data = std::mem::take(encoder.get_mut());
        if is_last {
            this.encoder = None;
        }
        Poll::Ready(Some(Ok(Frame::data(data.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}
