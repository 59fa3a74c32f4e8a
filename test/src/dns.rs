//! A single DNS query, as a resolver library would send it.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The query timeout, over all retransmissions.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);

/// The transport of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// One packet for the query and one for the response.
    Udp,
    /// Each message is length-prefixed.
    Tcp,
}

/// Sends one query and returns the whole response, whatever its response code.
///
/// # Errors
/// No answer to this query arrives in time.
pub async fn ask(
    server: SocketAddr,
    name: &str,
    kind: RecordType,
    over: Over,
) -> anyhow::Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(Name::from_str(name)?, kind));
    let packet = question.to_vec()?;
    let exchange = async {
        match over {
            Over::Udp => by_udp(server, &packet).await,
            Over::Tcp => by_tcp(server, &packet).await,
        }
    };
    let answer = tokio::time::timeout(RESPONSE_TIME_MAX, exchange)
        .await
        .with_context(|| format!("{server} does not respond for {name} over {over:?}"))??;
    let answer = Message::from_vec(&answer)?;
    ensure!(answer.metadata.id == question.metadata.id, "the answer is to another question");
    Ok(answer)
}

/// The addresses of a name, in the order of the answer.
///
/// # Errors
/// The same as for [`ask`].
pub async fn addresses(server: SocketAddr, name: &str) -> anyhow::Result<Vec<IpAddr>> {
    let answer = ask(server, name, RecordType::A, Over::Udp).await?;
    let addresses = answer.answers.iter().filter_map(|record| match record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        _ => None,
    });
    Ok(addresses.collect())
}

async fn by_udp(server: SocketAddr, packet: &[u8]) -> anyhow::Result<Vec<u8>> {
    let any: SocketAddr =
        if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = tokio::net::UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    let mut answer = vec![0; usize::from(u16::MAX)];
    // UDP may lose either packet, so retransmit like any resolver.
    let length = loop {
        socket.send(packet).await?;
        let received = socket.recv(&mut answer);
        if let Ok(length) = tokio::time::timeout(Duration::from_secs(1), received).await {
            break length?;
        }
    };
    answer.truncate(length);
    Ok(answer)
}

async fn by_tcp(server: SocketAddr, packet: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = tokio::net::TcpStream::connect(server).await?;
    stream.write_u16(u16::try_from(packet.len())?).await?;
    stream.write_all(packet).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
