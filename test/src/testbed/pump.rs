//! Measures the speed of a network path: the throughput of a TCP connection, and the round-trip
//! time of one byte.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::Namespace;

/// The size of a single read or write. It is large enough to make the cost of the system calls
/// small.
const CHUNK: usize = 128 * 1024;
/// The timeout of any operation. On one machine, nothing takes that long.
const TIME_MAX: Duration = Duration::from_secs(10);

/// The results of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    /// The throughput in one direction, in bytes per second.
    pub bytes_per_second: f64,
    /// The median round-trip time of one byte.
    pub round_trip: Duration,
}

/// The first byte of a connection whose data is echoed.
const ECHO: u8 = b'e';
/// The first byte of a connection whose data is discarded.
const TAKE: u8 = b't';

/// A server that discards or echoes data, depending on each connection's first byte.
pub struct Sink {
    /// The address of the server.
    pub address: SocketAddr,
    thread: Option<JoinHandle<anyhow::Result<Vec<SocketAddr>>>>,
}

impl Sink {
    /// Starts a server in a namespace. It accepts this number of connections, one after the other.
    ///
    /// # Errors
    /// The address cannot be used.
    pub fn open(at: &Namespace, address: SocketAddrV4, connections: usize) -> anyhow::Result<Self> {
        let listener = {
            let _inside = at.enter()?;
            TcpListener::bind(address).with_context(|| address.to_string())?
        };
        let address = listener.local_addr()?;
        let thread = std::thread::spawn(move || serve(&listener, connections));
        Ok(Self { address, thread: Some(thread) })
    }

    /// Waits until the last connection has ended. Returns the apparent source address of each
    /// connection.
    ///
    /// # Errors
    /// A connection broke.
    pub fn seen(mut self) -> anyhow::Result<Vec<SocketAddr>> {
        let thread = self.thread.take().context("asked once")?;
        thread.join().map_err(|_| anyhow::anyhow!("the sink panicked"))?
    }
}

fn serve(listener: &TcpListener, connections: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let mut seen = Vec::new();
    let mut chunk = vec![0; CHUNK];
    for _ in 0..connections {
        let (mut stream, from) = listener.accept()?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIME_MAX))?;
        seen.push(from);
        let mut kind = [0];
        stream.read_exact(&mut kind)?;
        loop {
            let length = match stream.read(&mut chunk) {
                // A signal interrupted the read because one of the test's children exited. Reads
                // with a timeout aren't restarted automatically.
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read?,
            };
            if length == 0 {
                break;
            }
            if kind == [ECHO] {
                stream.write_all(&chunk[..length])?;
            }
        }
        // The last byte confirms that everything has arrived. A client that has disconnected does
        // not need it.
        let _ = stream.write_all(&[0]);
    }
    Ok(seen)
}

/// Checks that one byte travels from a namespace to a [`Sink`] and back within `patience`. This
/// uses one of its connections.
///
/// # Errors
/// The byte does not return in time.
pub fn echo(from: &Namespace, to: SocketAddr, patience: Duration) -> anyhow::Result<()> {
    let mut stream = connect(from, to, patience)?;
    stream.set_read_timeout(Some(patience))?;
    stream.write_all(&[ECHO, 1])?;
    Ok(stream.read_exact(&mut [0])?)
}

/// Sends text from a namespace to a [`Sink`] and reads the echo. This uses one of its connections.
///
/// # Errors
/// The text does not return.
pub fn say(
    from: &Namespace,
    to: SocketAddr,
    words: &str,
    patience: Duration,
) -> anyhow::Result<()> {
    let mut stream = connect(from, to, patience)?;
    stream.write_all(&[&[ECHO], words.as_bytes()].concat())?;
    let mut back = vec![0; words.len()];
    stream.read_exact(&mut back)?;
    anyhow::ensure!(back == words.as_bytes(), "other words came back");
    Ok(())
}

/// Connects from a namespace.
///
/// # Errors
/// Nothing responds within `patience`.
pub fn connect(from: &Namespace, to: SocketAddr, patience: Duration) -> anyhow::Result<TcpStream> {
    let stream = {
        let _inside = from.enter()?;
        TcpStream::connect_timeout(&to, patience)?
    };
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIME_MAX))?;
    stream.set_write_timeout(Some(TIME_MAX))?;
    Ok(stream)
}

/// Measures the path to a [`Sink`]. This uses two of its connections.
///
/// # Errors
/// A connection broke.
pub fn measure(from: &Namespace, to: SocketAddr, bytes: usize) -> anyhow::Result<Figures> {
    const TRIPS: usize = 500;
    let mut stream = connect(from, to, TIME_MAX)?;
    stream.write_all(&[ECHO])?;
    let mut byte = [0];
    let mut trips = Vec::with_capacity(TRIPS);
    for _ in 0..TRIPS {
        let start = Instant::now();
        stream.write_all(&[1])?;
        stream.read_exact(&mut byte)?;
        trips.push(start.elapsed());
    }
    drop(stream);
    trips.sort_unstable();

    let mut stream = connect(from, to, TIME_MAX)?;
    stream.write_all(&[TAKE])?;
    let chunk = vec![7; CHUNK];
    let start = Instant::now();
    for _ in 0..bytes.div_ceil(CHUNK) {
        stream.write_all(&chunk)?;
    }
    stream.shutdown(std::net::Shutdown::Write)?;
    stream.read_exact(&mut byte)?;
    #[expect(clippy::cast_precision_loss, reason = "a figure to be read by people")]
    let moved = (bytes.div_ceil(CHUNK) * CHUNK) as f64;
    Ok(Figures {
        bytes_per_second: moved / start.elapsed().as_secs_f64(),
        round_trip: trips[TRIPS / 2],
    })
}
