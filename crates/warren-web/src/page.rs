//! The `Page` trait and the view it produces.

use crate::failure::Failure;
use crate::visit::Visit;
use maud::Html;

/// A page that updates live while it's open.
pub(crate) trait Page: Send + Sync + 'static {
    /// Whether the page changes constantly and is therefore reloaded every second. Such a page must
    /// cache what it has read.
    const CHANGES_ALWAYS: bool = false;

    /// Reads everything that the page shows.
    ///
    /// # Errors
    /// The cluster rejects the request or is unavailable.
    fn load(&self, visit: &Visit) -> impl Future<Output = Result<View, Failure>> + Send;

    /// The changes that trigger an immediate reload. The page is polled every few seconds
    /// regardless.
    fn signals(&self) -> Vec<Signal>;
}

/// A change in the cluster that the API reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// Any event of the cluster.
    Events,
    /// A change of the rollout of this service, or of its tasks.
    Rollout(String),
    /// Never fires, but keeps the nodes counting this service's requests while the page is open.
    Counting(String),
}

/// The content of a page at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The heading. It is also the title of the browser's tab.
    pub(crate) title: String,
    /// Content that stays fixed while the page is open, such as a search form.
    pub(crate) fixed: Html,
    /// The parts, from top to bottom. While the page is open, the browser gets those that have
    /// changed.
    pub(crate) parts: Vec<Part>,
}

/// A part of a page.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// Its ID in the page. The stylesheet uses it too.
    pub(crate) id: &'static str,
    /// Its content. If it is empty, the part is not visible.
    pub(crate) body: Html,
}

impl Part {
    /// Creates a part.
    pub(crate) fn new(id: &'static str, body: Html) -> Self {
        Self { id, body }
    }
}
