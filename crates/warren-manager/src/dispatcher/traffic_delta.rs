//! Encodes a traffic view for many nodes, in messages of bounded size. Nodes on the same older view
//! share one encoded delta.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use warren_core::traffic::TrafficView;
use warren_wire::convert::traffic;

/// How many older views have their delta cached. Nodes that keep up are on one of the last few; for
/// the rest, the delta is encoded individually.
const DELTAS_CACHED: usize = 16;

/// Encoded messages, shared.
type Messages = Arc<Vec<Vec<u8>>>;

/// A traffic view, with its encoded snapshot and deltas.
pub(crate) struct EncodedView {
    view: Arc<TrafficView>,
    digest: OnceLock<[u8; 32]>,
    full: OnceLock<Messages>,
    deltas: Mutex<Vec<(Arc<TrafficView>, Messages)>>,
}

/// The messages that one node must still get.
#[derive(Default)]
pub(crate) struct Parts {
    messages: Messages,
    next: usize,
}

impl EncodedView {
    pub(crate) fn new(view: Arc<TrafficView>) -> Self {
        Self { view, digest: OnceLock::new(), full: OnceLock::new(), deltas: Mutex::default() }
    }

    pub(crate) fn view(&self) -> &Arc<TrafficView> {
        &self.view
    }

    /// The messages that a node needs to get this view. `sent` is the last view that it got in this
    /// session, if any. `known_digest` is the digest of the view that it had when the session
    /// started. If the same messages are being encoded for another node, this call waits, which is
    /// faster than encoding them again.
    pub(crate) fn from(&self, sent: Option<&Arc<TrafficView>>, known_digest: &[u8]) -> Parts {
        let messages = match sent {
            None if self.digest() == known_digest => {
                Arc::new(traffic::encode(traffic::confirm(&self.view, self.digest())))
            }
            None => {
                let write = || {
                    Arc::new(traffic::encode_compressed(traffic::full(&self.view, self.digest())))
                };
                Arc::clone(self.full.get_or_init(write))
            }
            Some(sent) => self.delta_from(sent),
        };
        Parts { messages, next: 0 }
    }

    fn digest(&self) -> [u8; 32] {
        *self.digest.get_or_init(|| self.view.digest())
    }

    fn delta_from(&self, sent: &Arc<TrafficView>) -> Messages {
        let mut deltas = self.deltas.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, messages)) = deltas.iter().find(|(from, _)| Arc::ptr_eq(from, sent)) {
            return Arc::clone(messages);
        }
        let changes = traffic::changes(sent, &self.view, self.digest());
        let messages = Arc::new(changes.map(traffic::encode_compressed).unwrap_or_default());
        if deltas.len() < DELTAS_CACHED {
            deltas.push((Arc::clone(sent), Arc::clone(&messages)));
        }
        messages
    }
}

impl Iterator for Parts {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let message = self.messages.get(self.next).cloned();
        self.next += 1;
        if message.is_none() {
            // An idle node must not keep the messages in memory.
            *self = Self::default();
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use warren_core::id::{NodeId, RevisionNumber, TaskId};
    use warren_core::spec::ServiceName;
    use warren_core::traffic::{Endpoint, ServiceTraffic};

    fn endpoint(task: u64, ready: bool) -> Endpoint {
        let address = Ipv4Addr::from_bits(u32::try_from(task).unwrap());
        Endpoint {
            task: TaskId(task),
            revision: RevisionNumber(1),
            node: NodeId(1),
            address,
            ready,
        }
    }

    fn view(epoch: u64, tasks: impl Iterator<Item = (u64, bool)>) -> Arc<TrafficView> {
        let endpoints = tasks.map(|(task, ready)| endpoint(task, ready)).collect();
        let traffic = ServiceTraffic { endpoints, ..ServiceTraffic::default() };
        let services = [(ServiceName::parse("web").unwrap(), Arc::new(traffic))].into();
        Arc::new(TrafficView { epoch, zone: "warren".to_owned(), services, ..Default::default() })
    }

    /// Applies `parts` to a node's view, checking that the last one is marked as final.
    fn taken(mut view: TrafficView, parts: Parts) -> TrafficView {
        let mut more = false;
        for part in parts {
            let message = traffic::decode(&part).unwrap();
            more = message.more;
            traffic::merge_into(&mut view, message).unwrap();
        }
        assert!(!more, "the last message says that it is the last");
        view
    }

    #[test]
    fn large_view_and_small_delta_round_trip() {
        let old = view(1, (1..=22_000).map(|task| (task, task % 2 == 0)));
        let new = view(2, (2..=22_001).map(|task| (task, task % 2 == 0 || task == 77)));
        let first = EncodedView::new(Arc::clone(&old));
        let held = taken(TrafficView::default(), first.from(None, &[]));
        assert_eq!(&held, &*old);
        assert!(first.from(None, &[]).count() > 5, "in messages of bounded size");
        let second = EncodedView::new(Arc::clone(&new));
        let size: usize = second.from(Some(&old), &[]).map(|part| part.len()).sum();
        assert!(size < 300, "only what differs is sent: {size} bytes");
        assert_eq!(&taken(held, second.from(Some(&old), &[])), &*new);
        assert_eq!(second.from(Some(&new), &[]).count(), 0, "an up-to-date node gets nothing");
    }

    #[test]
    fn evenly_placed_tasks_take_less_than_a_byte_each() {
        let encoded = EncodedView::new(view(1, (1..=10_000).map(|task| (task, true))));
        let size: usize = encoded.from(None, &[]).map(|part| part.len()).sum();
        assert!(size < 10_000, "{size} bytes");
    }

    #[test]
    fn node_with_the_current_view_gets_only_a_confirmation() {
        let view = view(7, (1..=9_000).map(|task| (task, true)));
        let encoded = EncodedView::new(Arc::clone(&view));
        let digest = view.digest();
        let size: usize = encoded.from(None, &digest).map(|part| part.len()).sum();
        assert!(size < 100, "{size} bytes");
        assert_eq!(&taken((*view).clone(), encoded.from(None, &digest)), &*view);
        assert!(encoded.from(None, &[0; 32]).count() > 1, "another view is of no use");
    }

    #[test]
    fn encoded_messages_are_shared_between_nodes() {
        let (old, new) = (view(1, [(1, true)].into_iter()), view(2, [(1, false)].into_iter()));
        let encoded = EncodedView::new(new);
        let (one, other) = (encoded.from(Some(&old), &[]), encoded.from(Some(&old), &[]));
        assert!(Arc::ptr_eq(&one.messages, &other.messages));
        assert!(Arc::ptr_eq(&encoded.from(None, &[]).messages, &encoded.from(None, &[]).messages));
    }
}
