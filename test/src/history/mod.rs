//! Histories of concurrent calls, and a linearizability checker. The responses must look as if a
//! single copy of the data had executed the calls one at a time, each taking effect between its
//! invocation and its response.
//!
//! [`search`] looks for such an order, here with the model in [`register`], a compare-and-swap
//! register. [`set`] checks a grow-only set, which is simpler. [`story`] records histories from
//! real managers and checks them. [`watchers`] compares the events that watchers received with the
//! committed changes.
//!
//! A history of several objects is linearizable if the history of each object is. Each object is
//! therefore checked on its own.

pub mod register;
pub mod search;
pub mod set;
pub mod story;
#[cfg(test)]
mod tests;
pub mod watchers;

/// A client's call, timed by a clock that all clients share.
#[derive(Clone, Debug)]
pub struct Call<Q, A> {
    /// The client that made it.
    pub client: usize,
    /// The request.
    pub asked: Q,
    /// The invocation time.
    pub begun: u64,
    /// The time and content of the response. `None` if the outcome is indeterminate: the call may
    /// have taken effect, may do so at any later time, or never.
    pub answered: Option<(u64, A)>,
}

impl<Q, A> Call<Q, A> {
    /// When it had definitely completed.
    fn ended(&self) -> u64 {
        self.answered.as_ref().map_or(u64::MAX, |(at, _)| *at)
    }
}
