//! The load that clients generate, and the faults that affect the responses.

use crate::fault::Answering;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_core::analysis::judge::Recorder;
use warren_core::analysis::request_counts::{HttpEndpoint, RepeatFilter};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::traffic::route::Turns;

/// The default number of requests per second to each service with published ports.
const PER_SECOND: f64 = 100.0;
/// The paths that clients request, and the percentage of requests to each.
pub(crate) const PAGES: [(&str, u64); 4] =
    [("/", 55), ("/products/42", 30), ("/search", 12), ("/checkout", 3)];

/// A path, and the endpoint that proxies count it under.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(in crate::world) path: Arc<str>,
    pub(in crate::world) endpoint: Option<HttpEndpoint>,
}

impl Page {
    pub(crate) fn new(path: &str) -> Self {
        let mut name = String::new();
        HttpEndpoint::write(&mut name, "GET", path.split('?').next().unwrap_or_default());
        Self { path: path.into(), endpoint: HttpEndpoint::parse(&name) }
    }
}

/// The requests to published ports, and how tasks respond to them.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    /// The number of requests per second to each service.
    pub(crate) per_second: f64,
    pub(in crate::world) pages: [Page; PAGES.len()],
    pub(crate) client: Option<PersistentClient>,
    /// Whether the proxies' reports are lost.
    pub(crate) are_lost: bool,
    pub(in crate::world) turns: BTreeMap<NodeId, Turns>,
    pub(in crate::world) repeats: BTreeMap<NodeId, Arc<RepeatFilter>>,
    /// The paths that have had a successful response.
    pub(in crate::world) worked: BTreeMap<Arc<str>, PageHistory>,
    /// How each revision responds, for one path or all. There's at most one fault of each kind for
    /// each.
    pub(in crate::world) faults: Vec<ResponseFault>,
    /// When each task that's warming up had its first request, in milliseconds.
    pub(in crate::world) first_requests: BTreeMap<TaskId, u64>,
    /// The percentage of requests that fail, for individual tasks.
    pub(crate) outliers: BTreeMap<TaskId, u32>,
    /// Whether proxies keep a request history for each service.
    pub(crate) are_remembered: bool,
    pub(in crate::world) recorders: BTreeMap<(NodeId, ServiceName), Recorder>,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            per_second: PER_SECOND,
            pages: PAGES.map(|(path, _)| Page::new(path)),
            client: None,
            are_lost: false,
            turns: BTreeMap::new(),
            repeats: BTreeMap::new(),
            worked: BTreeMap::new(),
            faults: Vec::new(),
            first_requests: BTreeMap::new(),
            outliers: BTreeMap::new(),
            are_remembered: false,
            recorders: BTreeMap::new(),
        }
    }
}

/// One more client, which keeps requesting the same page.
#[derive(Clone, Debug)]
pub(crate) struct PersistentClient {
    pub(crate) page: Page,
    pub(crate) per_second: f64,
}

/// How the tasks of a revision respond to requests.
#[derive(Clone, Debug)]
pub(crate) struct ResponseFault {
    pub(in crate::world) revision: RevisionNumber,
    /// The affected path, or `None` for all.
    pub(in crate::world) path: Option<String>,
    pub(in crate::world) how: Answering,
}

/// When a page last worked, and when it first failed after that, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageHistory {
    pub(in crate::world) worked_at: u64,
    pub(in crate::world) failed_at: Option<u64>,
}
