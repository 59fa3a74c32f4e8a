//! Bounds the requests and connections that wait for a ready task, and paces them once there is
//! one.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::client_network::client_network;
use warren_core::spec::ServiceName;

/// The pause between two waiters that go on. A task that has only just started would otherwise get
/// all of them at once, and many servers have a listen backlog of 128 or less.
const RELEASE_INTERVAL: Duration = Duration::from_millis(5);

/// The waiters of one thread, by service.
#[derive(Default)]
pub(super) struct WaitingRoom {
    queues: RefCell<BTreeMap<ServiceName, Queue>>,
}

#[derive(Default)]
struct Queue {
    length: usize,
    by_client: HashMap<IpAddr, usize>,
    /// When the latest waiter was told to go on.
    last_release: Option<Instant>,
}

/// The place of one waiter. Dropping it frees the place.
pub(super) struct Ticket<'r> {
    room: &'r WaitingRoom,
    service: ServiceName,
    client: IpAddr,
}

impl WaitingRoom {
    /// Takes one of a service's `capacity` places. `None` if there's none left for this client.
    ///
    /// A CDN or a NAT may stand for all visitors, so one address gets most of the places. It never
    /// gets all of them. All services together have one and a half times `capacity`.
    pub(super) fn enter(
        &self,
        service: &ServiceName,
        client: IpAddr,
        capacity: usize,
    ) -> Option<Ticket<'_>> {
        let client = client_network(client);
        let mut queues = self.queues.borrow_mut();
        let total: usize = queues.values().map(|queue| queue.length).sum();
        if total >= capacity + capacity / 2 {
            return None;
        }

        let queue = queues.entry(service.clone()).or_default();
        let own = queue.by_client.get(&client).copied().unwrap_or_default();
        if queue.length >= capacity || own >= capacity - capacity / 4 {
            return None;
        }

        queue.length += 1;
        queue.by_client.insert(client, own + 1);
        Some(Ticket { room: self, service: service.clone(), client })
    }
}

impl Ticket<'_> {
    /// When this waiter may go on, now that there's a task.
    pub(super) fn release_at(&self) -> Instant {
        let now = Instant::now();
        let mut queues = self.room.queues.borrow_mut();
        let Some(queue) = queues.get_mut(&self.service) else { return now };

        let at = queue.last_release.map_or(now, |last| now.max(last + RELEASE_INTERVAL));
        queue.last_release = Some(at);
        at
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut queues = self.room.queues.borrow_mut();
        let Some(queue) = queues.get_mut(&self.service) else { return };

        queue.length -= 1;
        if let Some(own) = queue.by_client.remove(&self.client)
            && own > 1
        {
            queue.by_client.insert(self.client, own - 1);
        }
        if queue.length == 0 {
            queues.remove(&self.service);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_or_service_takes_all_places() {
        let room = WaitingRoom::default();
        let enter = |service: &str, client: u8| {
            room.enter(&service.parse().unwrap(), [10, 0, 0, client].into(), 8)
        };

        let greedy: Vec<_> = (0..20).filter_map(|_| enter("web", 1)).collect();
        let others: Vec<_> = (2..20).filter_map(|client| enter("web", client)).collect();
        assert_eq!((greedy.len(), others.len()), (6, 2));

        let api: Vec<_> = (1..20).filter_map(|client| enter("api", client)).collect();
        assert_eq!(api.len(), 4);

        drop((greedy, others, api));
        assert!(room.queues.borrow().is_empty());
    }
}
