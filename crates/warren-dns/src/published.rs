//! The traffic view in the form that the sockets answer from.

use crate::last_answers;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use warren_core::id::TaskId;
use warren_core::traffic::TrafficView;
use warren_core::traffic::dns::Index;

/// A view in the form that sockets answer from.
#[derive(Debug)]
pub(crate) struct Published {
    /// The index that decides the answers.
    pub(crate) index: Index,
    /// The lowercased zone in wire format: length-prefixed labels, then the root.
    pub(crate) zone: Vec<u8>,
    /// Each service's slot in [`last_answers::LastAnswers`], in index order.
    pub(crate) slots: Vec<usize>,
    /// The addresses that stand for a service rather than a task.
    pub(crate) virtual_addresses: BTreeSet<Ipv4Addr>,
}

impl Published {
    pub(crate) fn new(
        view: &TrafficView,
        readiness: &BTreeMap<TaskId, bool>,
        previous: Option<&Self>,
    ) -> Self {
        let down = readiness.iter().filter(|(_, ready)| !**ready).map(|(task, _)| *task);
        let down: BTreeSet<_> = down.collect();
        let index = Index::new(view, &down, previous.map(|published| &published.index));

        let mut zone = Vec::new();
        for label in index.zone().split('.').filter(|label| !label.is_empty()) {
            // A label has at most 63 bytes, which was checked when the zone was created.
            zone.push(u8::try_from(label.len()).unwrap_or(u8::MAX));
            zone.extend_from_slice(label.as_bytes());
        }
        zone.push(0);

        let names = view.services.keys().map(|service| service.as_str().as_bytes());
        let slots = names.map(last_answers::slot).collect();
        let virtual_addresses =
            view.services.values().filter_map(|service| service.virtual_address).collect();
        Self { index, zone, slots, virtual_addresses }
    }

    /// The service that one of the cluster's names belongs to. `labels` are the whole name, with or
    /// without the zone.
    pub(crate) fn service_of<'l>(&self, labels: &[&'l [u8]]) -> Option<&'l [u8]> {
        let zone: Vec<&[u8]> = self.index.zone().split('.').map(str::as_bytes).collect();
        let at = labels.strip_suffix(&zone[..]).unwrap_or(labels).len().checked_sub(1)?;
        labels.get(at).copied()
    }
}
