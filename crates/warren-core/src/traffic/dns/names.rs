//! The DNS names of one service.

use super::message::{Answer, Data, QueryType, parse_label, records};
use super::pool::{Pool, Target};
use crate::id::{RevisionNumber, TaskId};
use crate::spec::{AddressMode, Port, Protocol};
use crate::traffic::{Endpoint, ServiceTraffic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the names of one service resolve to.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) traffic: Arc<ServiceTraffic>,
    /// The tasks of this service that get no traffic, although the view says that they are ready.
    pub(super) unready: BTreeSet<TaskId>,
    all: Pool,
    virtual_address: Option<Pool>,
    /// Sorted by revision.
    revisions: Vec<(RevisionNumber, Pool)>,
    empty: Pool,
}

impl Names {
    pub(super) fn new(traffic: &Arc<ServiceTraffic>, unready: BTreeSet<TaskId>) -> Self {
        let is_ready = |endpoint: &&Endpoint| endpoint.ready && !unready.contains(&endpoint.task);

        // A known revision without ready tasks gets an empty pool, so that its name is NODATA
        // rather than NXDOMAIN.
        let mut by_revision: BTreeMap<RevisionNumber, Vec<Target>> = BTreeMap::new();
        let known_revisions = traffic
            .weights
            .iter()
            .map(|(revision, _)| *revision)
            .chain(traffic.stable)
            .chain(traffic.incoming)
            .chain(traffic.outgoing);
        for revision in known_revisions {
            by_revision.entry(revision).or_default();
        }
        for endpoint in &traffic.endpoints {
            by_revision.entry(endpoint.revision).or_default();
        }
        for endpoint in traffic.endpoints.iter().filter(is_ready) {
            let target = Target { task: endpoint.task, address: endpoint.address };
            by_revision.entry(endpoint.revision).or_default().push(target);
        }

        let all = if traffic.weights.is_empty() {
            Pool::even(by_revision.values().flatten().copied().collect())
        } else {
            let with_targets = |(revision, weight)| (weight, by_revision[&revision].as_slice());
            let weights = traffic.usable_weights(|endpoint| is_ready(&endpoint));
            Pool::weighted(weights.iter().copied().map(with_targets))
        };
        let revisions = by_revision
            .into_iter()
            .map(|(number, targets)| (number, Pool::even(targets)))
            .collect();

        let virtual_address = if traffic.address_mode == AddressMode::Tasks {
            None
        } else {
            traffic.virtual_address.map(|address| Pool::even(vec![Target::of_service(address)]))
        };
        Self {
            traffic: traffic.clone(),
            unready,
            all,
            virtual_address,
            revisions,
            empty: Pool::default(),
        }
    }

    /// What the service's name resolves to without the zone.
    pub(super) fn short(&self) -> &Pool {
        self.virtual_address.as_ref().unwrap_or(&self.all)
    }

    pub(super) fn pool(&self, qualifier: Option<&[u8]>) -> Option<&Pool> {
        let pool_of = |revision: RevisionNumber| {
            let found = self.revisions.binary_search_by_key(&revision, |(number, _)| *number);
            found.ok().map(|at| &self.revisions[at].1)
        };
        match qualifier {
            None if self.traffic.address_mode == AddressMode::Virtual => Some(self.short()),
            None => Some(&self.all),
            Some(b"stable") => self.traffic.stable.map_or(Some(&self.empty), pool_of),
            Some(b"blue") => {
                self.traffic.outgoing.or(self.traffic.stable).map_or(Some(&self.empty), pool_of)
            }
            Some(b"canary" | b"preview" | b"green") => {
                self.traffic.incoming.map_or(Some(&self.empty), pool_of)
            }
            Some(label) => pool_of(parse_label(label)?),
        }
    }

    pub(super) fn task(&self, task: TaskId, kind: QueryType) -> Answer {
        let found = self.traffic.endpoints.iter().find(|endpoint| endpoint.task == task);
        match found {
            None => Answer::NoSuchName,
            Some(endpoint)
                if kind == QueryType::A && endpoint.ready && !self.unready.contains(&task) =>
            {
                records(self.traffic.ttl, vec![Data::A(endpoint.address)])
            }
            Some(_) => Answer::NoData,
        }
    }

    pub(super) fn port(&self, port: &[u8], protocol: &[u8]) -> Option<u16> {
        let port = port.strip_prefix(b"_")?;
        let is_match = |candidate: &&Port| {
            label_of(candidate.protocol) == protocol
                && candidate.name.as_ref().is_some_and(|name| name.as_str().as_bytes() == port)
        };
        self.traffic.ports.iter().find(is_match).map(|port| port.container)
    }

    /// Whether `_PROTOCOL` has names below it. That makes it an empty non-terminal.
    pub(super) fn has_protocol(&self, before: &[&[u8]]) -> bool {
        self.traffic.ports.iter().any(|port| before == [label_of(port.protocol)])
    }

    pub(super) fn text(&self, epoch: u64) -> Data {
        let traffic = &self.traffic;
        let mut facts =
            vec![format!("epoch={epoch}"), format!("split-epoch={}", traffic.split_epoch)];
        facts.extend(traffic.stable.map(|revision| format!("stable={revision}")));
        facts.extend(traffic.incoming.map(|revision| format!("incoming={revision}")));

        for (revision, pool) in &self.revisions {
            let weight = traffic.weights.iter().find(|(weighted, _)| weighted == revision);
            let weight = match weight {
                Some((_, weight)) => weight.per_mille().to_string(),
                None if traffic.weights.is_empty() => "even".to_owned(),
                None => "0".to_owned(),
            };
            facts.push(format!("{revision} weight={weight} ready={}", pool.ready()));
        }
        Data::Txt(facts)
    }
}

pub(super) fn unready_of(traffic: &ServiceTraffic, unready: &BTreeSet<TaskId>) -> BTreeSet<TaskId> {
    if unready.is_empty() {
        return BTreeSet::new();
    }
    let tasks = traffic.endpoints.iter().map(|endpoint| endpoint.task);
    tasks.filter(|task| unready.contains(task)).collect()
}

fn label_of(protocol: Protocol) -> &'static [u8] {
    match protocol {
        Protocol::Tcp => b"_tcp",
        Protocol::Udp => b"_udp",
    }
}
