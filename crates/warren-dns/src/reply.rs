//! The answer types of the resolver and of the fast path.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Record;

/// The resolver's answer, before encoding.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) code: ResponseCode,
    /// Whether this server is authoritative for the name.
    pub(crate) authoritative: bool,
    /// Whether the client has to ask over TCP to get all records.
    pub(crate) is_truncated: bool,
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    pub(crate) additionals: Vec<Record>,
}

impl Reply {
    pub(crate) fn code(code: ResponseCode) -> Self {
        Self {
            code,
            authoritative: false,
            is_truncated: false,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
        }
    }
}

/// An answer that the fast path has written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Answered {
    /// Its length.
    pub(crate) length: usize,
    /// Whether the client asked for IPv6 addresses.
    pub(crate) is_aaaa: bool,
    /// Whether it has records.
    pub(crate) found: bool,
    /// Whether it contains task addresses rather than a virtual address.
    pub(crate) names_tasks: bool,
    /// The position of the service in the view.
    pub(crate) service: usize,
}
