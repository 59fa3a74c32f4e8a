//! The slots that must be filled for a service.

use super::Planner;
use crate::id::Slot;
use crate::objects::service::Service;
use crate::scheduler;

/// The slots that must be filled for a service.
pub(super) enum WantedSlots {
    /// The slots from 1 to this number, on any nodes that fit.
    Numbered(u32),
    /// These slots, in order. A global service has one per node, with the node's number.
    Listed(Vec<Slot>),
}

impl WantedSlots {
    pub(super) fn count(&self) -> u32 {
        match self {
            Self::Numbered(count) => *count,
            Self::Listed(slots) => u32::try_from(slots.len()).unwrap_or(u32::MAX),
        }
    }

    /// The position of `slot` in [`WantedSlots::slots`]. Absent if the slot is not wanted.
    pub(super) fn index(&self, slot: Slot) -> Option<usize> {
        match self {
            Self::Numbered(count) if slot.0 <= *count => slot.0.checked_sub(1).map(|i| i as usize),
            Self::Numbered(_) => None,
            Self::Listed(slots) => slots.binary_search(&slot).ok(),
        }
    }

    /// All wanted slots, in order.
    pub(super) fn slots(&self) -> Vec<Slot> {
        match self {
            Self::Numbered(count) => (1..=*count).map(Slot).collect(),
            Self::Listed(slots) => slots.clone(),
        }
    }
}

impl Planner<'_> {
    pub(super) fn wanted(&self, service: &Service) -> WantedSlots {
        match service.spec.mode.replicas() {
            Some(replicas) => WantedSlots::Numbered(replicas),
            None => {
                let nodes = scheduler::eligible_nodes(self.state, &service.spec).into_iter();
                WantedSlots::Listed(
                    nodes.filter_map(|node| u32::try_from(node.0).ok().map(Slot)).collect(),
                )
            }
        }
    }
}
