//! An HTTP/1 upstream connection.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A plain TCP or TLS connection to a task.
pub(super) type TaskTransport =
    tokio_util::either::Either<TcpStream, Box<tokio_rustls::client::TlsStream<TcpStream>>>;

/// An upstream connection that ignores write errors caused by the task closing it. Some tasks
/// respond before reading the whole request, for example because it's too large, and then close.
/// hyper would give up on the failed write and lose the response. So the rest of the request is
/// discarded here, while reads return the response and then EOF. After that, writes fail as usual.
pub(super) struct TaskStream {
    stream: TaskTransport,
    /// Whether a read has hit EOF.
    has_ended: bool,
}

impl TaskStream {
    pub(super) fn new(stream: TaskTransport) -> Self {
        Self { stream, has_ended: false }
    }

    /// Pretends that `length` bytes were written if the task has closed the connection.
    fn ignore_closed(&self, written: io::Result<usize>, length: usize) -> io::Result<usize> {
        let is_closed = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
        };
        match written {
            Err(error) if is_closed(&error) && !self.has_ended => Ok(length),
            written => written,
        }
    }
}

impl AsyncRead for TaskStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.has_ended = read.is_ready() && buffer.filled().len() == before;

        // Many servers close without TLS's `close_notify`. hyper still notices a truncated body of
        // known length.
        match read {
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            read => read,
        }
    }
}

impl AsyncWrite for TaskStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, data);
        written.map(|written| self.ignore_closed(written, data.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, data);
        let length: usize = data.iter().map(|part| part.len()).sum();
        written.map(|written| self.ignore_closed(written, length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
