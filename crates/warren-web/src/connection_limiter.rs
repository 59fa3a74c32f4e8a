//! Caps what unauthenticated clients can hold open, such as connections, by evicting the oldest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio_util::sync::CancellationToken;

/// A fixed number of permits, each for one connection or pending login of an unauthenticated
/// client.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the latest permit.
    newest: u64,
    /// The token to cancel on eviction, by sequence number.
    holders: BTreeMap<u64, CancellationToken>,
}

/// A permit, released on drop.
#[derive(Debug)]
#[must_use = "the permit is released when it's dropped"]
pub(crate) struct Permit {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
}

impl ConnectionLimiter {
    /// Creates a limiter with `max` permits.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, state: Mutex::default() })
    }

    /// Acquires a permit, evicting the oldest holder if none is free. `evicted` is cancelled when
    /// this permit is evicted in turn.
    pub(crate) fn acquire(self: &Arc<Self>, evicted: &CancellationToken) -> Permit {
        let mut state = self.state();
        if state.holders.len() >= self.max
            && let Some((_, oldest)) = state.holders.pop_first()
        {
            oldest.cancel();
        }
        state.newest += 1;
        let number = state.newest;
        state.holders.insert(number, evicted.clone());
        Permit { limiter: Arc::clone(self), number }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.state().holders.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_permit_is_evicted_and_dropping_one_frees_it() {
        let limiter = ConnectionLimiter::new(2);
        let holders = [(); 4].map(|()| CancellationToken::new());
        let gone = || holders.each_ref().map(CancellationToken::is_cancelled);
        let _first = limiter.acquire(&holders[0]);
        let second = limiter.acquire(&holders[1]);
        drop(second);
        let _third = limiter.acquire(&holders[2]);
        assert_eq!(gone(), [false; 4]);
        let _fourth = limiter.acquire(&holders[3]);
        assert_eq!(gone(), [true, false, false, false]);
    }
}
