//! Passes packets from Warren's sockets to the [`Resolver`].
//!
//! hickory-server's own `Server` would do that too, but it limits neither connections nor queries
//! in flight (ADR-028).

use crate::metrics;
use crate::reply::Reply;
use crate::resolver::{Resolver, udp_limit};
use crate::shared::Shared;
use futures::StreamExt as _;
use hickory_proto::op::{
    Header, HeaderCounts, Message, MessageType, Metadata, OpCode, ResponseCode,
};
use hickory_proto::serialize::binary::BinDecodable as _;
use hickory_server::net::BufDnsStreamHandle;
use hickory_server::net::runtime::TokioTime;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, RequestHandler as _, ResponseHandle};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

/// The most records that a request may carry outside the question section. A real one has up to
/// three: SOA for a zone transfer, EDNS and a signature.
const RECORDS_MAX: usize = 4;

/// Returns the response to a packet, or `None` if it gets none.
pub(crate) async fn respond(
    shared: &Arc<Shared>,
    packet: Vec<u8>,
    client: SocketAddr,
    protocol: Protocol,
) -> Option<Vec<u8>> {
    if !shared.is_valid(Instant::now()) {
        // Drop the query, because the view has expired. The client's retry is answered from a valid
        // one.
        return None;
    }
    let header = Header::from_bytes(&packet).ok()?;
    if header.message_type == MessageType::Response {
        // Answering it could set off an endless loop between two servers.
        return None;
    }
    // Check the counts first, because a small packet can hold many compressed names that are slow
    // to parse.
    let HeaderCounts { queries, answers, authorities, additionals } = header.counts;
    let records = usize::from(answers) + usize::from(authorities) + usize::from(additionals);
    if queries != 1 || records > RECORDS_MAX {
        return reject_malformed(&header, protocol);
    }
    let Ok(request) = Request::from_bytes(packet, client, protocol) else {
        return reject_malformed(&header, protocol);
    };

    // Encoded as for TCP, which means in full. For UDP, hickory would cut the response off in the
    // middle of a record set, and at the size that we advertise rather than the client.
    let (sender, mut responses) = BufDnsStreamHandle::new(client);
    let handle = ResponseHandle::new(client, sender, Protocol::Tcp);
    let resolver = Resolver { shared: shared.clone() };
    resolver.handle_request::<_, TokioTime>(&request, handle).await;
    let (response, _) = responses.next().await?.into_parts();

    if protocol == Protocol::Udp && response.len() > usize::from(udp_limit(&request)) {
        return Message::from_vec(&response).ok()?.truncate().to_vec().ok();
    }
    Some(response)
}

/// Builds a header-only error, for a packet that has no single question to echo.
fn reject_malformed(request: &Metadata, protocol: Protocol) -> Option<Vec<u8>> {
    let code = match request.op_code {
        OpCode::Query => ResponseCode::FormErr,
        _ => ResponseCode::NotImp,
    };
    metrics::record_answer(protocol, None, &Reply::code(code));

    let mut response = Message::error_msg(request.id, request.op_code, code);
    response.metadata.recursion_desired = request.recursion_desired;
    response.to_vec().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use std::collections::BTreeMap;
    use std::num::NonZeroUsize;
    use std::time::Duration;
    use warren_core::traffic::{Scope, ServiceTraffic, TrafficView};

    /// An A query for `example.`, with recursion desired.
    const QUESTION: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x07example\0\0\x01\0\x01";

    #[tokio::test]
    async fn query_with_many_records_is_rejected() {
        /// An A record whose name points to the question's.
        const RECORD: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04\x7f\0\0\x01";
        const ADDITIONAL_COUNT_OFFSET: usize = 11;

        let options = Options {
            upstreams: Vec::new(),
            workers: NonZeroUsize::MIN,
            local: Vec::new(),
            foreign_answers_per_second: 1000,
            fast_path: true,
        };
        let view = TrafficView { zone: "warren".to_owned(), ..TrafficView::default() };
        let shared = Arc::new(Shared::new(options, &view, &BTreeMap::new()));
        let client = SocketAddr::from(([192, 0, 2, 1], 53));

        for (records, code) in [(4, ResponseCode::Refused), (5, ResponseCode::FormErr)] {
            let mut packet = [QUESTION, &RECORD.repeat(records.into())].concat();
            packet[ADDITIONAL_COUNT_OFFSET] = records;
            let response = respond(&shared, packet, client, Protocol::Udp).await.unwrap();
            assert_eq!(Message::from_vec(&response).unwrap().metadata.response_code, code);
        }
    }

    /// An open resolver could be abused for amplification attacks, and DNS tunnelling would open an
    /// internal network.
    #[tokio::test(start_paused = true)]
    async fn external_clients_and_internal_tasks_get_no_recursion() {
        // A running blocking task keeps Tokio from auto-advancing the clock, so the upstream can't
        // time out.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || finished.recv_timeout(Duration::from_secs(120)));

        // An upstream that has no records for any name.
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let upstream = socket.local_addr().unwrap();
        let mut loops = tokio::task::JoinSet::new();
        loops.spawn(async move {
            let mut packet = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut packet).await {
                packet[2] |= 0x80;
                packet[3] = 0;
                socket.send_to(&packet[..length], client).await.unwrap();
            }
        });
        let options = Options {
            upstreams: vec![upstream],
            workers: NonZeroUsize::MIN,
            local: vec!["10.210.0.0/16".parse().unwrap(), "2001:db8::/32".parse().unwrap()],
            foreign_answers_per_second: 1000,
            fast_path: true,
        };

        let mut scope = Scope { addresses: vec![[10, 210, 7, 9].into()], ..Scope::default() };
        scope.network.internal = true;
        let db = ServiceTraffic { scope: Some(Arc::new(scope)), ..ServiceTraffic::default() };
        let mut view = TrafficView { zone: "warren".to_owned(), ..TrafficView::default() };
        view.services.insert("db".parse().unwrap(), Arc::new(db));

        let shared = Arc::new(Shared::new(options, &view, &BTreeMap::new()));
        shared.forward_except_to(&[]);
        for (client, code) in [
            ("10.210.7.1", ResponseCode::NoError),
            ("127.0.0.1", ResponseCode::NoError),
            ("::ffff:10.210.7.1", ResponseCode::NoError),
            ("2001:db8::1", ResponseCode::NoError),
            ("10.210.7.9", ResponseCode::NXDomain),
            ("10.211.0.1", ResponseCode::Refused),
            ("192.0.2.1", ResponseCode::Refused),
            ("2001:db9::1", ResponseCode::Refused),
        ] {
            let client = SocketAddr::new(client.parse().unwrap(), 5353);
            for transport in [Protocol::Udp, Protocol::Tcp] {
                let answer = respond(&shared, QUESTION.to_vec(), client, transport).await;
                assert_eq!(answer.unwrap()[3] & 0x0f, code.low(), "{client}");
            }
        }
    }
}
