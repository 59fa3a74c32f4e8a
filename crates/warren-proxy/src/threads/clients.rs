//! Shares a thread's connections and requests fairly between client addresses.
//!
//! There's no limit per address, because a load balancer or a NAT may stand for thousands of users.
//! Instead, when the thread is full, whoever holds the most loses a connection (longest queue drop,
//! as in fq_codel). So a client that hoards requests only ever hurts itself.

use super::idle_timer::IdleTimer;
use super::report::Overload;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use warren_core::client_network::client_network;

/// How long the search for the heaviest connection is cached. It visits all of them, which a flood
/// of refused requests must not be able to trigger at will.
const SEARCH_CACHED: Duration = Duration::from_millis(20);

/// The client connections of one thread.
#[derive(Default)]
pub(super) struct Clients {
    sources: RefCell<HashMap<IpAddr, Weak<Source>>>,
    slots: RefCell<HashMap<u64, Weak<ConnectionSlot>>>,
    next_id: Cell<u64>,
    /// In-flight requests, not counting the first on each connection.
    surplus: Cell<usize>,
    heaviest: RefCell<Option<CachedSearch>>,
    shed: Cell<Shed>,
}

/// The result of the last search for the heaviest connection.
struct CachedSearch {
    at: Instant,
    slot: Weak<ConnectionSlot>,
}

/// The connections that were closed to make room for others.
#[derive(Clone, Copy, Default)]
pub(super) struct Shed {
    pub(super) count: u64,
    pub(super) last: Option<Overload>,
}

/// What one client address holds: its connections plus its requests.
struct Source {
    address: IpAddr,
    held: Cell<usize>,
}

/// A connection's slot on its thread.
pub(super) struct ConnectionSlot {
    id: u64,
    clients: Rc<Clients>,
    source: Rc<Source>,
    requests: Cell<usize>,
    /// Responses waiting for the client to read them.
    unread: Cell<usize>,
    /// When the client last consumed part of a response.
    progress: IdleTimer,
    is_evicted: Cell<bool>,
    evicted: CancellationToken,
}

impl Clients {
    /// Registers a connection.
    pub(super) fn register(self: &Rc<Self>, address: IpAddr) -> Rc<ConnectionSlot> {
        let source = self.source(address).unwrap_or_else(|| {
            let new = Rc::new(Source { address: client_network(address), held: Cell::new(0) });
            self.sources.borrow_mut().insert(new.address, Rc::downgrade(&new));
            new
        });
        source.held.set(source.held.get() + 1);

        let id = self.next_id.get();
        self.next_id.set(id + 1);
        let slot = Rc::new(ConnectionSlot {
            id,
            clients: Rc::clone(self),
            source,
            requests: Cell::new(0),
            unread: Cell::new(0),
            progress: IdleTimer::new(),
            is_evicted: Cell::new(false),
            evicted: CancellationToken::new(),
        });
        self.slots.borrow_mut().insert(slot.id, Rc::downgrade(&slot));
        slot
    }

    /// The number of open connections.
    pub(super) fn connections(&self) -> usize {
        self.slots.borrow().len()
    }

    /// How many connections have been shed, and the address of the last one.
    pub(super) fn shed(&self) -> Shed {
        self.shed.get()
    }

    /// Closes a connection of the address that holds the most, if that is over twice as much as
    /// `address` holds. Returns whether it did.
    ///
    /// Behind a load balancer, everyone has the same address. So a connection with `own_requests`
    /// also displaces one from its own address that has over twice as many and has made no progress
    /// for `stalled`.
    pub(super) fn make_room(
        &self,
        address: IpAddr,
        own_requests: usize,
        stalled: Duration,
    ) -> bool {
        let Some(heaviest) = self.heaviest(stalled) else { return false };
        let own = self.source(address).map_or(0, |source| source.held.get());
        let is_hoarding = if heaviest.source.address == client_network(address) {
            heaviest.requests.get() > 2 * (own_requests + 1)
                && heaviest.progress.last().elapsed() >= stalled
        } else {
            heaviest.is_stalled(stalled) || heaviest.source.held.get() > 2 * (own + 1)
        };

        if is_hoarding {
            heaviest.evict();
            self.heaviest.take();
            let count = self.shed.get().count + 1;
            let last = Overload { at: Instant::now().into_std(), client: heaviest.source.address };
            self.shed.set(Shed { count, last: Some(last) });
        }
        is_hoarding
    }

    /// Closes the connections whose client hasn't read a waiting response for `limit`. The socket
    /// can't tell: an HTTP/2 client with a zero window never fills it.
    pub(super) fn close_unread(&self, limit: Duration) {
        let is_stuck = |slot: &Rc<ConnectionSlot>| {
            slot.unread.get() > 0 && slot.progress.last().elapsed() > limit
        };
        let stuck: Vec<_> =
            self.slots.borrow().values().filter_map(Weak::upgrade).filter(is_stuck).collect();
        for slot in &stuck {
            slot.evict();
        }
    }

    fn source(&self, address: IpAddr) -> Option<Rc<Source>> {
        self.sources.borrow().get(&client_network(address))?.upgrade()
    }

    /// The connection with the most requests among those of the address that holds the most.
    /// Stalled ones come first, or an attacker with many addresses would outrank nobody.
    fn heaviest(&self, stalled: Duration) -> Option<Rc<ConnectionSlot>> {
        if let Some(cached) = &*self.heaviest.borrow()
            && cached.at.elapsed() < SEARCH_CACHED
            && let Some(slot) = cached.slot.upgrade()
        {
            return Some(slot);
        }

        let load = |slot: &Rc<ConnectionSlot>| {
            (slot.is_stalled(stalled), slot.source.held.get(), slot.requests.get())
        };
        let found = self.slots.borrow().values().filter_map(Weak::upgrade).max_by_key(load)?;
        self.heaviest
            .replace(Some(CachedSearch { at: Instant::now(), slot: Rc::downgrade(&found) }));
        Some(found)
    }
}

impl ConnectionSlot {
    /// Runs a connection until it ends or is evicted. It's boxed, because this future would hold
    /// three copies of it.
    pub(super) async fn occupy(self: Rc<Self>, connection: Pin<Box<impl Future<Output = ()>>>) {
        self.evicted.run_until_cancelled(connection).await;
    }

    /// Whether the client has left several responses unread for `limit`.
    fn is_stalled(&self, limit: Duration) -> bool {
        self.unread.get() > 1 && self.progress.last().elapsed() >= limit
    }

    /// Whether one more request fits under the thread's `limit`. A connection may always have one,
    /// and as many others as the thread has left, so a few connections never take all of them.
    pub(super) fn has_room(&self, limit: usize) -> bool {
        self.requests.get() == 0 || self.requests.get() + self.clients.surplus.get() < limit
    }

    /// Counts a request that has started.
    pub(super) fn begin_request(&self) {
        self.set_requests(self.requests.get() + 1);
    }

    /// Counts a request that has ended.
    pub(super) fn end_request(&self) {
        self.set_requests(self.requests.get().saturating_sub(1));
    }

    /// The client's address, or its network.
    pub(super) fn address(&self) -> IpAddr {
        self.source.address
    }

    /// The number of in-flight requests.
    pub(super) fn requests(&self) -> usize {
        self.requests.get()
    }

    /// Records that a response is now waiting for the client, or no longer is. `was_unread` is its
    /// previous state.
    pub(super) fn set_unread(&self, was_unread: bool, is_unread: bool) {
        if was_unread || self.unread.get() == 0 {
            self.progress.reset();
        }
        self.unread.set(self.unread.get() + usize::from(is_unread) - usize::from(was_unread));
    }

    fn set_requests(&self, requests: usize) {
        if self.is_evicted.get() {
            return;
        }

        let before = self.requests.replace(requests);
        let held = &self.source.held;
        let surplus = &self.clients.surplus;
        held.set(held.get() + requests - before);
        surplus.set(surplus.get() + requests.saturating_sub(1) - before.saturating_sub(1));
    }

    /// Frees the slot right away. The connection's futures only end when the runtime gets to them.
    fn evict(&self) {
        if self.clients.slots.borrow_mut().remove(&self.id).is_none() {
            return;
        }

        self.set_requests(0);
        self.is_evicted.set(true);
        self.evicted.cancel();

        self.source.held.set(self.source.held.get() - 1);
        if self.source.held.get() == 0 {
            self.clients.sources.borrow_mut().remove(&self.source.address);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.evict();
    }
}
