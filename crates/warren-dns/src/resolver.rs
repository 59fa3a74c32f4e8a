//! The resolver: a hickory-server [`RequestHandler`] that answers every query, whatever its type,
//! name or form.

use crate::options::PAYLOAD_BYTES_MAX;
use crate::reply::Reply;
use crate::shared::Shared;
use crate::{last_answers, metrics, records};
use hickory_proto::op::{Edns, Header, HeaderCounts, LowerQuery, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_server::net::runtime::Time;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponseBuilder;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use warren_core::traffic::dns::{Answer, AnswerLimit, Data, QueryType, Question};

/// Answers authoritatively for the cluster's names, choosing among versions by their traffic
/// weights. It forwards other names, but only for the cluster's own clients.
pub(crate) struct Resolver {
    pub(crate) shared: Arc<Shared>,
}

#[async_trait::async_trait]
impl RequestHandler for Resolver {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        mut response_handle: R,
    ) -> ResponseInfo {
        let reply = self.resolve(request).await;
        let query_type = request.queries.queries().first().map(LowerQuery::query_type);
        metrics::record_answer(request.protocol(), query_type, &reply);

        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.truncation = reply.is_truncated;
        metadata.recursion_available = self.shared.forwarder.load().is_some();

        // Only a query with an OPT record may get one back (RFC 6891, section 7).
        let mut edns = Edns::new();
        let mut builder = MessageResponseBuilder::from_message_request(request);
        if let Some(requested) = &request.edns {
            edns.set_max_payload(PAYLOAD_BYTES_MAX);
            edns.set_dnssec_ok(requested.flags().dnssec_ok);
            builder.edns(&edns);
        }

        let response =
            builder.build(metadata, &reply.answers, &reply.authorities, &[], &reply.additionals);
        match response_handle.send_response(response).await {
            Ok(info) => info,
            Err(error) => {
                tracing::debug!(%error, "cannot write a dns answer");
                metadata.response_code = ResponseCode::ServFail;
                Header { metadata, counts: HeaderCounts::default() }.into()
            }
        }
    }
}

impl Resolver {
    async fn resolve(&self, request: &Request) -> Reply {
        if request.metadata.op_code != OpCode::Query {
            return Reply::code(ResponseCode::NotImp);
        }
        let [query] = request.queries.queries() else {
            return Reply::code(ResponseCode::FormErr);
        };
        if request.version() > 0 {
            return Reply::code(ResponseCode::BADVERS);
        }
        if query.query_class() != DNSClass::IN {
            return Reply::code(ResponseCode::Refused);
        }

        if let Some(reply) = self.resolve_in_cluster(request, query) {
            return reply;
        }

        // Forward only for local clients, because an open resolver could be abused for
        // amplification attacks.
        let client = request.src().ip().to_canonical();
        let may_forward = request.metadata.recursion_desired
            && self.shared.options.is_local(client)
            && !self.shared.no_forward_clients.load().contains(&client);

        // Names could carry data out of an internal network (DNS tunnelling). After any code but
        // NXDOMAIN, musl would stop trying its search domains.
        if may_forward && self.shared.published.load().index.is_internal(client) {
            return Reply::code(ResponseCode::NXDomain);
        }

        match self.shared.forwarder.load_full() {
            Some(forwarder) if may_forward => forwarder.forward(query).await,
            _ => Reply::code(ResponseCode::Refused),
        }
    }

    /// Answers from the published view. `None` if the name isn't one of the cluster's.
    fn resolve_in_cluster(&self, request: &Request, query: &LowerQuery) -> Option<Reply> {
        let published = self.shared.published.load();
        let index = &published.index;
        let question = Question {
            labels: index.unalias_labels(request.src().ip(), query.name().iter().collect()),
            kind: query_type(query.query_type()),
            room: if request.protocol() == Protocol::Udp {
                AnswerLimit::Packet(udp_limit(request))
            } else {
                AnswerLimit::Stream
            },
        };

        let draw = self.shared.next_draw.fetch_add(1, Ordering::Relaxed);
        let answer = index.answer(&question, draw);
        if matches!(answer, Answer::Foreign) {
            return None;
        }

        // Record answers that name tasks: a client may cache them, so those tasks have to drain
        // before they stop.
        if let Answer::Records { data, .. } = &answer
            && let Some(service) = published.service_of(&question.labels)
        {
            let names_tasks = match data.first() {
                Some(Data::A(address)) => !published.virtual_addresses.contains(address),
                Some(Data::Srv { .. }) => true,
                _ => false,
            };
            if names_tasks {
                self.shared.last_answers.note(last_answers::slot(service), index.epoch());
            }
        }

        Some(records::to_reply(index, query.original().name(), answer))
    }
}

/// The size of the largest response to `request` over UDP, in bytes.
pub(crate) fn udp_limit(request: &Request) -> u16 {
    /// What every client accepts.
    const UDP_BYTES_MIN: u16 = 512;
    request.max_payload().clamp(UDP_BYTES_MIN, PAYLOAD_BYTES_MAX)
}

fn query_type(kind: RecordType) -> QueryType {
    match kind {
        RecordType::A => QueryType::A,
        RecordType::AAAA => QueryType::Aaaa,
        RecordType::SRV => QueryType::Srv,
        RecordType::PTR => QueryType::Ptr,
        RecordType::TXT => QueryType::Txt,
        RecordType::SOA => QueryType::Soa,
        RecordType::ANY => QueryType::Any,
        _ => QueryType::Other,
    }
}
