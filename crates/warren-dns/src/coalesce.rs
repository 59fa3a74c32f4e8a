//! Coalesces the wake-ups of a UDP thread under load, as a network card coalesces interrupts.
//!
//! A query that wakes the thread can preempt its sender, even while another CPU is idle. That's the
//! quickest way to answer one query, but it cost a third of the throughput. `SCHED_BATCH`, which
//! never preempts, restored the throughput too, but at ten times the latency on a busy machine.

use crate::batch::PACKETS_MAX;
use std::time::{Duration, Instant};

/// A thread is under load once it has read this many queries within [`WINDOW`].
const QUERIES_MIN: usize = 10;
const WINDOW: Duration = Duration::from_millis(1);
/// How long it then lets queries gather, plus the kernel's timer slack of 50µs. A longer pause
/// gained no throughput.
const PAUSE: Duration = Duration::from_micros(30);

/// Counts a thread's recent queries.
pub(crate) struct Coalescer {
    window_start: Instant,
    queries: usize,
}

impl Coalescer {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { window_start: now, queries: 0 }
    }

    /// Counts a batch that arrived at `now`. Returns how long to pause before the next read.
    pub(crate) fn record_batch(&mut self, queries: usize, now: Instant) -> Option<Duration> {
        if now.duration_since(self.window_start) > WINDOW {
            *self = Self::new(now);
        }
        self.queries += queries;

        // After a full batch, more are probably waiting already.
        (self.queries >= QUERIES_MIN && queries < PACKETS_MAX).then_some(PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the pauses during 1,000 batches of this size and interval.
    fn pauses(queries: usize, interval: Duration) -> usize {
        let start = Instant::now();
        let mut coalescer = Coalescer::new(start);
        let arrivals = (0..1_000).map(|batch| start + interval * batch);
        arrivals.filter_map(|now| coalescer.record_batch(queries, now)).count()
    }

    #[test]
    fn only_a_busy_thread_without_a_backlog_pauses() {
        assert_eq!(pauses(1, Duration::from_micros(200)), 0);
        assert!(pauses(1, Duration::from_micros(20)) > 500);
        assert_eq!(pauses(PACKETS_MAX, Duration::from_micros(20)), 0);
    }
}
