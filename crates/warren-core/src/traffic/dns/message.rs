//! DNS questions and answers, independent of their wire format.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// A DNS question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Question<'a> {
    /// The labels of the name, leftmost first, in lower case, without the root's empty label.
    pub labels: Vec<&'a [u8]>,
    /// The requested record type.
    pub kind: QueryType,
    /// How many endpoints the answer may contain.
    pub room: AnswerLimit,
}

/// How many endpoints an answer may contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerLimit {
    /// As over UDP: [`ANSWER_SIZE_MAX`](super::ANSWER_SIZE_MAX) addresses, or the SRV records that
    /// fit into a message of this many bytes.
    Packet(u16),
    /// All of them, as over TCP.
    Stream,
}

impl<'a> Question<'a> {
    /// A question over UDP about a name in its text form, in lower case, with or without the final
    /// dot.
    #[must_use]
    pub fn new(name: &'a str, kind: QueryType) -> Self {
        let name = name.strip_suffix('.').unwrap_or(name);
        let labels = name.split('.').filter(|label| !label.is_empty()).map(str::as_bytes);
        Self { labels: labels.collect(), kind, room: AnswerLimit::Packet(512) }
    }
}

/// The record type that a question asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueryType {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// The tasks behind a named port.
    Srv,
    /// The name of an address.
    Ptr,
    /// The state of a service's traffic, for people and scripts.
    Txt,
    /// The zone's SOA record.
    Soa,
    /// All records. Warren refuses this, because it's used for amplification attacks.
    Any,
    /// Any other type. The zone has no such records.
    Other,
}

/// The answer to a question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The name is outside of the zone, so an upstream server has to answer.
    Foreign,
    /// The zone has no such name (NXDOMAIN).
    NoSuchName,
    /// The name exists, but has no records of this type now (NODATA).
    NoData,
    /// Warren refuses to answer.
    Refused,
    /// The requested records.
    Records {
        /// Their TTL.
        ttl: Duration,
        /// The records of the name, in the order of the answer.
        data: Vec<Data>,
        /// Addresses of names that `data` mentions.
        extra: Vec<(String, Ipv4Addr)>,
        /// Whether there are more records than fit, which the client can get over TCP.
        is_truncated: bool,
    },
}

/// The content of one record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Data {
    /// An IPv4 address.
    A(Ipv4Addr),
    /// An IPv6 address.
    Aaaa(Ipv6Addr),
    /// A port of a task. All have the same priority.
    Srv {
        /// The task's share of the traffic relative to the others, at least 1.
        weight: u16,
        /// The port, 1 to 65535.
        port: u16,
        /// The name of the task, absolute, without the final dot.
        target: String,
    },
    /// A name, absolute, without the final dot.
    Ptr(String),
    /// Short strings, each below 256 bytes.
    Txt(Vec<String>),
    /// The zone's start of authority. Its serial number is the traffic epoch.
    Soa,
}

pub(super) fn records(ttl: Duration, data: Vec<Data>) -> Answer {
    Answer::Records { ttl, data, extra: Vec::new(), is_truncated: false }
}

pub(super) fn parse_label<T: std::str::FromStr>(label: &[u8]) -> Option<T> {
    std::str::from_utf8(label).ok()?.parse().ok()
}
