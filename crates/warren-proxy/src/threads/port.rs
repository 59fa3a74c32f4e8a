//! Per-thread state for a published address or a route.

use super::report::Usage;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use warren_core::spec::{IngressRoute, Protocol};
use warren_core::traffic::route::{Route, Routes, Turns};

/// Per-thread state for a published address or a route.
pub(super) struct Port {
    /// The address that clients connect to.
    pub(super) address: SocketAddr,
    /// The transport protocol.
    pub(super) transport: Protocol,
    /// The route, or `None` for a published address.
    ingress: Option<Arc<IngressRoute>>,
    turns: RefCell<Turns>,
    retries: Cell<RetryBudget>,
    /// The route's request metrics, or `None` for a published address.
    pub(super) usage: Option<Rc<RefCell<Usage>>>,
}

impl Port {
    /// Creates the port. Each thread of each node needs its own `seed`.
    pub(super) fn new(address: SocketAddr, transport: Protocol, seed: u64) -> Self {
        let turns = RefCell::new(Turns::new(seed));
        let retries = Cell::new(RetryBudget::default());
        Self { address, transport, ingress: None, turns, retries, usage: None }
    }

    /// Creates the state of a route for clients that connect to `address`.
    pub(super) fn of_route(address: SocketAddr, ingress: Arc<IngressRoute>, seed: u64) -> Self {
        let port = Self::new(address, Protocol::Tcp, seed);
        Self { ingress: Some(ingress), usage: Some(Rc::default()), ..port }
    }

    /// The current route, or `None` if no service claims it anymore.
    pub(super) fn route<'r>(&self, routes: &'r Routes) -> Option<&'r Arc<Route>> {
        match &self.ingress {
            Some(ingress) => routes.find_host(ingress.host.as_str(), &ingress.path),
            None => routes.find(self.address, self.transport),
        }
    }

    /// The turn of the next request.
    pub(super) fn turn(&self, route: &Route) -> u64 {
        self.turns.borrow_mut().current(route.series())
    }

    /// Records that a request has been assigned a task. `is_by_turn` says whether the traffic split
    /// made the choice.
    pub(super) fn take_turn(&self, is_by_turn: bool) {
        if is_by_turn {
            self.turns.borrow_mut().advance();
        }
        self.retries.set(self.retries.get().earn());
    }

    /// Takes one retry from the budget, if there's one left.
    pub(super) fn may_retry(&self) -> bool {
        let Some(left) = self.retries.get().spend() else { return false };
        self.retries.set(left);
        true
    }
}

/// Limits retries to a fifth of all requests, so that they don't amplify the load on a service
/// that's already too slow.
#[derive(Clone, Copy, Debug)]
struct RetryBudget(u32);

/// How many requests earn one retry.
const RETRY_COST: u32 = 5;
/// How many retries can be saved up: enough for a task that stops with a few requests in flight.
const RETRIES_MAX: u32 = 10;

impl Default for RetryBudget {
    fn default() -> Self {
        Self(RETRY_COST * RETRIES_MAX)
    }
}

impl RetryBudget {
    fn earn(self) -> Self {
        Self((self.0 + 1).min(RETRY_COST * RETRIES_MAX))
    }

    fn spend(self) -> Option<Self> {
        self.0.checked_sub(RETRY_COST).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn retries_are_capped_at_a_fifth_of_requests(
            fails in prop::collection::vec(any::<bool>(), 0..2000),
        ) {
            let port = Port::new(([127, 0, 0, 1], 80).into(), Protocol::Tcp, 0);
            let mut retries = 0;
            for fails in &fails {
                port.take_turn(true);
                retries += u32::from(*fails && port.may_retry());
            }
            prop_assert!(retries <= u32::try_from(fails.len()).unwrap() / 5 + RETRIES_MAX);
        }
    }

    #[test]
    fn exhausted_budget_allows_one_retry_per_five_requests() {
        let port = Port::new(([127, 0, 0, 1], 80).into(), Protocol::Tcp, 0);
        while port.may_retry() {}
        let allowed = (0..10).map(|_| {
            port.take_turn(true);
            port.may_retry()
        });
        assert_eq!(allowed.collect::<Vec<_>>(), [false, false, false, false, true].repeat(2));
    }
}
