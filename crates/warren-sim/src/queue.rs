//! Events that will happen later.

use std::collections::BTreeMap;

/// The pending events, by time. Simultaneous events happen in the order in which they were added.
#[derive(Clone, Debug)]
pub(crate) struct Queue<Event> {
    events: BTreeMap<(u64, u64), Event>,
    added: u64,
}

impl<Event> Default for Queue<Event> {
    fn default() -> Self {
        Self { events: BTreeMap::new(), added: 0 }
    }
}

impl<Event> Queue<Event> {
    /// Adds an event that happens at `at`. Returns its number, which no other event of this queue
    /// has.
    pub(crate) fn add(&mut self, at: u64, event: Event) -> u64 {
        self.added += 1;
        self.events.insert((at, self.added), event);
        self.added
    }

    /// The next event, and when it happens.
    pub(crate) fn first(&self) -> Option<(u64, &Event)> {
        self.events.first_key_value().map(|((at, _), event)| (*at, event))
    }

    /// Removes the next event, and returns it with its number.
    pub(crate) fn pop(&mut self) -> Option<(u64, Event)> {
        self.events.pop_first().map(|((_, number), event)| (number, event))
    }
}
