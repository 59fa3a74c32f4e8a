//! DNS server metrics.

use crate::reply::{Answered, Reply};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use hickory_server::net::xfer::Protocol;
use metrics::{Counter, Histogram};
use std::time::Duration;

warren_core::metrics! {
    /// DNS queries that were answered, by qtype, rcode (as in the protocol, or NODATA) and path
    /// (fast: most queries for addresses in the zone, udp, tcp: all others).
    counter warren_dns_queries_total(qtype, rcode, path);
    /// DNS packets that got no complete answer, by reason (busy: too many queries at once, limited:
    /// too many from one network outside of the cluster, outdated: the traffic view had expired,
    /// unsendable: the answer was not sent).
    counter warren_dns_dropped_total(reason);
    /// Queries for names outside of the zone, by result (found, absent, refused, failed, timeout,
    /// busy).
    counter warren_dns_forwarded_total(result);
    /// Seconds until a query for a name outside of the zone was answered, from the cache or by an
    /// upstream server.
    histogram warren_dns_forward_seconds();
    /// Seconds from reading a batch of DNS packets to sending the last answer. No query of the
    /// batch waited longer.
    histogram warren_dns_batch_seconds();
    /// The epoch of the traffic view that DNS answers come from.
    gauge warren_dns_epoch();
    /// 1 while DNS answers with the stable versions because the node has not heard from a leader,
    /// otherwise 0.
    gauge warren_dns_cut_off();
    /// Services in the traffic view.
    gauge warren_dns_services();
}

/// Why a packet got no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dropped {
    Busy,
    Limited,
    Outdated,
    Unsendable,
}

/// One socket's local counts, so that the shared counters are updated once per batch instead of
/// once per query.
pub(crate) struct Tally {
    found: Count,
    empty: Count,
    empty_v6: Count,
    busy: Count,
    limited: Count,
    outdated: Count,
    unsendable: Count,
    seconds: Histogram,
}

struct Count {
    unflushed: u64,
    total: Counter,
}

impl Tally {
    pub(crate) fn new() -> Self {
        let fast = |qtype: &'static str, rcode: &'static str| {
            Count::new(warren_dns_queries_total(qtype, rcode, "fast"))
        };
        let dropped = |reason: &'static str| Count::new(warren_dns_dropped_total(reason));
        Self {
            found: fast("A", "NOERROR"),
            empty: fast("A", "NODATA"),
            empty_v6: fast("AAAA", "NODATA"),
            busy: dropped("busy"),
            limited: dropped("limited"),
            outdated: dropped("outdated"),
            unsendable: dropped("unsendable"),
            seconds: warren_dns_batch_seconds(),
        }
    }

    pub(crate) fn record_answer(&mut self, answered: Answered) {
        let count = match (answered.is_aaaa, answered.found) {
            (true, _) => &mut self.empty_v6,
            (false, true) => &mut self.found,
            (false, false) => &mut self.empty,
        };
        count.unflushed += 1;
    }

    pub(crate) fn record_drops(&mut self, reason: Dropped, count: usize) {
        let counter = match reason {
            Dropped::Busy => &mut self.busy,
            Dropped::Limited => &mut self.limited,
            Dropped::Outdated => &mut self.outdated,
            Dropped::Unsendable => &mut self.unsendable,
        };
        counter.unflushed += count as u64;
    }

    /// Flushes the counts to the shared counters and records the batch's duration.
    pub(crate) fn flush(&mut self, took: Duration) {
        self.seconds.record(took);
        let queries = [&mut self.found, &mut self.empty, &mut self.empty_v6];
        let dropped = [&mut self.busy, &mut self.limited, &mut self.outdated, &mut self.unsendable];
        for count in queries.into_iter().chain(dropped) {
            if count.unflushed > 0 {
                count.total.increment(count.unflushed);
                count.unflushed = 0;
            }
        }
    }
}

impl Count {
    fn new(total: Counter) -> Self {
        Self { unflushed: 0, total }
    }
}

/// Counts a response. `kind` is `None` if the question couldn't be read.
pub(crate) fn record_answer(protocol: Protocol, kind: Option<RecordType>, reply: &Reply) {
    let qtype = match kind {
        Some(RecordType::A) => "A",
        Some(RecordType::AAAA) => "AAAA",
        Some(RecordType::SRV) => "SRV",
        Some(RecordType::PTR) => "PTR",
        Some(RecordType::TXT) => "TXT",
        Some(RecordType::SOA) => "SOA",
        Some(RecordType::ANY) => "ANY",
        Some(_) => "other",
        None => "unread",
    };
    let rcode = match reply.code {
        ResponseCode::NoError if reply.answers.is_empty() => "NODATA",
        code => name(code),
    };
    let path = if protocol == Protocol::Udp { "udp" } else { "tcp" };

    warren_dns_queries_total(qtype, rcode, path).increment(1);
}

fn name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::BADVERS => "BADVERS",
        _ => "other",
    }
}

pub(crate) fn record_forward(result: &'static str, took: Duration) {
    warren_dns_forwarded_total(result).increment(1);
    warren_dns_forward_seconds().record(took);
}

pub(crate) fn record_view(epoch: u64, services: usize, cut_off: bool) {
    warren_dns_cut_off().set(f64::from(cut_off));
    warren_dns_epoch().set(epoch as f64);
    warren_dns_services().set(services as f64);
}
