//! The PROXY protocol, with which a load balancer passes on its client's address ahead of the
//! client's first byte:
//! <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The signature that starts a v2 header.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Maximum length of a v1 header, including the CRLF.
const LINE_MAX: usize = 107;
/// Maximum length of a v2 header after its first 16 bytes: two addresses, plus the TLVs that cloud
/// providers add.
const REST_MAX: usize = 4096;

/// The v2 command for a load balancer's own connections, such as health checks.
const COMMAND_LOCAL: u8 = 0x20;
/// The v2 command for a connection on behalf of a client.
const COMMAND_PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// Reads a connection's header without consuming anything beyond it. Returns the client's address,
/// or `None` if the load balancer is connecting on its own behalf.
///
/// # Errors
/// The connection closes, or doesn't start with a header.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut prefix = [0; SIGNATURE.len()];
    stream.read_exact(&mut prefix).await?;
    if prefix != SIGNATURE {
        return read_line(stream, prefix.to_vec()).await;
    }

    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    let [command, family, length @ ..] = head;
    let length = usize::from(u16::from_be_bytes(length));
    if length > REST_MAX {
        return Err(malformed());
    }

    let mut rest = vec![0; length];
    stream.read_exact(&mut rest).await?;
    parse_addresses(command, family, &rest).map_err(|_| malformed())
}

/// Reads the rest of a v1 header, which is a line of text.
async fn read_line(stream: &mut TcpStream, mut line: Vec<u8>) -> io::Result<Option<SocketAddr>> {
    let mut next = [0; LINE_MAX];
    while !line.ends_with(b"\n") {
        let ahead = stream.peek(&mut next[..LINE_MAX.saturating_sub(line.len())]).await?;
        if ahead == 0 || !line.starts_with(b"PROXY ") {
            return Err(malformed());
        }
        let end = next[..ahead].iter().position(|byte| *byte == b'\n');
        let length = end.map_or(ahead, |end| end + 1);
        stream.read_exact(&mut next[..length]).await?;
        line.extend_from_slice(&next[..length]);
    }
    parse_line(&line).map_err(|_| malformed())
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "no header of the PROXY protocol")
}

/// The bytes aren't a valid header.
#[derive(PartialEq, Eq, Debug)]
struct Malformed;

/// The client address in a header, which is optional.
type ParsedClient = Result<Option<SocketAddr>, Malformed>;

fn parse_line(line: &[u8]) -> ParsedClient {
    let line = std::str::from_utf8(line).map_err(|_| Malformed)?;
    let line = line.strip_suffix("\r\n").ok_or(Malformed)?;

    let fields: Vec<&str> = line.split(' ').collect();
    match fields[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", family @ ("TCP4" | "TCP6"), client, _, port, _] => {
            let client: IpAddr = client.parse().map_err(|_| Malformed)?;
            let port: u16 = port.parse().map_err(|_| Malformed)?;
            if client.is_ipv4() != (family == "TCP4") {
                return Err(Malformed);
            }
            Ok(Some(SocketAddr::new(client, port)))
        }
        _ => Err(Malformed),
    }
}

fn parse_addresses(command: u8, family: u8, rest: &[u8]) -> ParsedClient {
    // The source port follows the source and destination addresses.
    let port = |at: usize| Some(u16::from_be_bytes(*rest.get(at..)?.first_chunk()?));
    match (command, family) {
        (COMMAND_LOCAL, _) => Ok(None),
        (COMMAND_PROXY, TCP_OVER_IPV4) => {
            let client = Ipv4Addr::from(*rest.first_chunk::<4>().ok_or(Malformed)?);
            Ok(Some(SocketAddr::new(client.into(), port(8).ok_or(Malformed)?)))
        }
        (COMMAND_PROXY, TCP_OVER_IPV6) => {
            let client = Ipv6Addr::from(*rest.first_chunk::<16>().ok_or(Malformed)?);
            Ok(Some(SocketAddr::new(client.into(), port(32).ok_or(Malformed)?)))
        }
        (COMMAND_PROXY, _) => Ok(None),
        _ => Err(Malformed),
    }
}

/// Encodes a v2 header, which tells a task the client's address and the address that the client
/// connected to.
pub(super) fn header(client: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let mut header = SIGNATURE.to_vec();

    let from = client.ip().to_canonical();
    let to = destination.ip().to_canonical();
    if let (IpAddr::V4(from), IpAddr::V4(to)) = (from, to) {
        header.extend_from_slice(&[COMMAND_PROXY, TCP_OVER_IPV4, 0, 12]);
        header.extend_from_slice(&from.octets());
        header.extend_from_slice(&to.octets());
    } else {
        header.extend_from_slice(&[COMMAND_PROXY, TCP_OVER_IPV6, 0, 36]);
        for address in [from, to] {
            let address = match address {
                IpAddr::V4(v4) => v4.to_ipv6_mapped(),
                IpAddr::V6(v6) => v6,
            };
            header.extend_from_slice(&address.octets());
        }
    }

    header.extend_from_slice(&client.port().to_be_bytes());
    header.extend_from_slice(&destination.port().to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    fn address() -> impl Strategy<Value = SocketAddr> {
        any::<(IpAddr, u16)>().prop_map(|(ip, port)| SocketAddr::new(ip.to_canonical(), port))
    }

    proptest! {
        #[test]
        fn header_round_trips(client in address(), destination in address()) {
            let header = header(client, destination);
            let (prefix, rest) = header.split_at(16);
            prop_assert_eq!(&prefix[..12], SIGNATURE);
            prop_assert_eq!(usize::from(prefix[15]), rest.len());
            let parsed = parse_addresses(prefix[12], prefix[13], rest).unwrap().unwrap();
            prop_assert_eq!((parsed.ip().to_canonical(), parsed.port()), (client.ip(), client.port()));
        }

        #[test]
        fn random_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            let _ = parse_line(&bytes);
            for family in [0x11, 0x21, 0x31] {
                let _ = parse_addresses(0x21, family, &bytes);
            }
        }
    }

    #[test]
    fn parses_v1_headers() {
        let client = |text: &str| Ok(Some(text.parse().unwrap()));
        for (line, parsed) in [
            ("PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n", client("192.0.2.1:56324")),
            ("PROXY TCP6 2001:db8::1 2001:db8::2 1 2\r\n", client("[2001:db8::1]:1")),
            ("PROXY UNKNOWN\r\n", Ok(None)),
            ("PROXY UNKNOWN whatever follows\r\n", Ok(None)),
            ("PROXY TCP4 2001:db8::1 2001:db8::2 1 2\r\n", Err(Malformed)),
            ("PROXY TCP4 192.0.2.1 198.51.100.1 99999 443\r\n", Err(Malformed)),
            ("PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\n", Err(Malformed)),
            ("GET / HTTP/1.1\r\n", Err(Malformed)),
        ] {
            assert_eq!(parse_line(line.as_bytes()), parsed, "{line}");
        }
    }

    /// Sends `input` over a real connection. Returns what `read` made of it, and the bytes that it
    /// left for the task.
    async fn receive(listener: &TcpListener, input: &[u8]) -> (ParsedClient, Vec<u8>) {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        // A reset leaves no socket in TIME_WAIT, or a fuzzer would run out of ports.
        server.set_zero_linger().unwrap();
        client.write_all(input).await.unwrap();
        client.shutdown().await.unwrap();
        let (parsed, mut rest) = (read(&mut server).await.map_err(|_| Malformed), Vec::new());
        server.read_to_end(&mut rest).await.unwrap();
        (parsed, rest)
    }

    #[test]
    fn fuzz_proxy_header() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        warren_fuzz::check("proxy_header", |input| {
            let (Ok(client), rest) = runtime.block_on(receive(&listener, input)) else {
                return false;
            };
            // Whatever follows the header belongs to the client, so it must arrive untouched.
            let length = if input.starts_with(&SIGNATURE) {
                16 + usize::from(u16::from_be_bytes([input[14], input[15]]))
            } else {
                assert!(input.starts_with(b"PROXY "));
                input.iter().position(|byte| *byte == b'\n').unwrap() + 1
            };
            assert_eq!(rest, input[length..]);
            let Some(client) = client else { return false };
            let sent = header(client, client);
            let again = parse_addresses(sent[12], sent[13], &sent[16..]).unwrap().unwrap();
            assert_eq!((again.ip(), again.port()), (client.ip().to_canonical(), client.port()));
            true
        });
    }
}
