//! The tail of a long list, cached while a page is open so that reloads only fetch what's new.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// Maximum entries shown. Older ones can be searched from the CLI.
pub(super) const SHOWN_MAX: usize = 200;

/// The newest entries, oldest first.
#[derive(Clone, Debug)]
pub(super) struct Newest<T> {
    /// The position after which the next entries begin. Absent before the first reading.
    pub(super) position: Option<u64>,
    entries: VecDeque<T>,
}

impl<T> Default for Newest<T> {
    fn default() -> Self {
        Self { position: None, entries: VecDeque::new() }
    }
}

impl<T> Newest<T> {
    /// Begins after this position.
    pub(super) fn after(position: u64) -> Self {
        Self { position: Some(position), ..Self::default() }
    }

    /// Adds an entry, and forgets the oldest if there are too many.
    pub(super) fn add(&mut self, entry: T) {
        if self.entries.len() == SHOWN_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(entry);
    }

    /// Whether adding an entry would evict one.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() == SHOWN_MAX
    }

    /// Whether there are no entries.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries, newest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().rev()
    }
}

/// What a page has read so far. If a load fails, the next one starts from scratch.
#[derive(Debug)]
pub(super) struct Cache<T>(Mutex<Newest<T>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Cache<T> {
    /// Takes the entries out, to add new ones.
    pub(super) fn take(&self) -> Newest<T> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Keeps the entries for the next time.
    pub(super) fn store(&self, newest: Newest<T>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = newest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_entries_stay() {
        let mut newest = Newest::default();
        for number in 0..=SHOWN_MAX {
            assert_eq!(newest.is_full(), number == SHOWN_MAX);
            newest.add(number);
        }
        let shown: Vec<usize> = newest.iter().copied().collect();
        assert_eq!((shown.len(), shown[0], shown[SHOWN_MAX - 1]), (SHOWN_MAX, SHOWN_MAX, 1));
    }
}
