//! This node's running data planes and what they've acknowledged. After an upgrade there are two,
//! until the old one has drained its connections. The node only acknowledges to the leader what all
//! of them have.

use std::collections::{BTreeMap, BTreeSet};
use warren_agent::Acked;
use warren_core::id::TaskId;

/// The connected data planes, keyed by an increasing number.
#[derive(Default, Debug)]
pub(super) struct Instances {
    all: BTreeMap<u32, Instance>,
    acked: Acked,
    /// Absent if the kernel doesn't forward virtual addresses on this node.
    kernel: Option<KernelAck>,
}

/// What the kernel's rules for virtual addresses have acknowledged.
#[derive(Default, Debug)]
pub(super) struct KernelAck {
    /// The traffic epoch of the rules.
    pub(super) epoch: u64,
    /// The tasks that have left the traffic view but still have connections through the kernel.
    pub(super) busy: BTreeSet<TaskId>,
    /// Whether the rules also see packets between the containers of this node.
    pub(super) isolates: bool,
}

#[derive(Default, Debug)]
struct Instance {
    /// The traffic epoch that it uses. 0 before the first one.
    epoch: u64,
    /// The tasks that no client uses any longer, as far as it knows.
    drained: BTreeSet<TaskId>,
    /// The digest of the certificates that it uses. Empty before the first ones.
    certificates: Vec<u8>,
    /// Whether it may be given sockets. To replace another data plane, it must have caught up with
    /// everything that the node has acknowledged.
    serves: bool,
}

impl Instances {
    /// Adds a data plane that uses `epoch`. `serves` is whether it already has clients. Returns its
    /// number.
    pub(super) fn add(&mut self, epoch: u64, serves: bool) -> u32 {
        let number = self.all.keys().next_back().map_or(0, |last| last + 1);
        self.all.insert(number, Instance { epoch, serves, ..Instance::default() });
        self.update();
        number
    }

    /// Removes a data plane whose process has exited.
    pub(super) fn remove(&mut self, number: u32) {
        self.all.remove(&number);
        self.update();
    }

    /// Notes that a data plane uses `epoch`, and that no client uses the tasks in `drained` any
    /// longer.
    pub(super) fn report(&mut self, number: u32, epoch: u64, drained: BTreeSet<TaskId>) {
        if let Some(instance) = self.all.get_mut(&number) {
            instance.epoch = instance.epoch.max(epoch);
            instance.drained = drained;
            self.update();
        }
    }

    /// Notes that a data plane uses the certificates with this digest.
    pub(super) fn set_certificates(&mut self, number: u32, digest: Vec<u8>) {
        if let Some(instance) = self.all.get_mut(&number) {
            instance.certificates = digest;
            self.update();
        }
    }

    /// Withdraws all acknowledgements because no data plane will start, which makes the node
    /// unready.
    pub(super) fn withdraw(&mut self) {
        self.acked = Acked::default();
        self.update();
    }

    fn update(&mut self) {
        // After a crash, an old view is better than none.
        let is_replacement = self.all.values().any(|instance| instance.serves);
        for instance in self.all.values_mut() {
            let is_current = !is_replacement || instance.epoch >= self.acked.epoch;
            instance.serves |= instance.epoch > 0 && is_current;
        }

        let serving = || self.all.values().filter(|instance| instance.serves);
        let Some(slowest) = serving().min_by_key(|instance| instance.epoch) else { return };
        let is_drained =
            |task: &&TaskId| serving().all(|instance| instance.drained.contains(*task));
        let drained = slowest.drained.iter().filter(is_drained).copied().collect();
        // The newest one accepts all new connections.
        let newest = serving().next_back().unwrap_or(slowest);
        let certificates = newest.certificates.clone();
        self.acked = Acked { epoch: slowest.epoch, drained, certificates, isolates: false };
    }

    /// Notes what the kernel has acknowledged.
    pub(super) fn set_kernel(&mut self, ack: Option<KernelAck>) {
        self.kernel = ack;
    }

    /// What all data planes and the kernel have acknowledged. While there is no data plane, its
    /// part doesn't change.
    pub(super) fn acked(&self) -> Acked {
        let mut acked = self.acked.clone();
        if let Some(KernelAck { epoch, busy, isolates }) = &self.kernel {
            let is_behind = *epoch < acked.epoch;
            acked.drained.retain(|task| !is_behind && !busy.contains(task));
            acked.epoch = acked.epoch.min(*epoch);
            acked.isolates = *isolates;
        }
        acked
    }

    /// Whether a data plane may have sockets.
    pub(super) fn serves(&self, number: u32) -> bool {
        self.all.get(&number).is_some_and(|instance| instance.serves)
    }

    /// Whether a newer data plane serves, so that this one can retire.
    pub(super) fn is_replaced(&self, number: u32) -> bool {
        self.all.range(number + 1..).any(|(_, newer)| newer.serves)
    }

    /// Whether a newer data plane has traffic data, which makes this one redundant whatever it
    /// reports.
    pub(super) fn is_dispensable(&self, number: u32) -> bool {
        self.all.range(number + 1..).any(|(_, newer)| newer.epoch > 0)
    }

    /// Whether this is the newest data plane.
    pub(super) fn is_newest(&self, number: u32) -> bool {
        self.all.keys().next_back() == Some(&number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(ids: &[u64]) -> BTreeSet<TaskId> {
        ids.iter().copied().map(TaskId).collect()
    }

    fn acked(epoch: u64, drained: &[u64]) -> Acked {
        let drained = drained.iter().copied().map(TaskId).collect();
        Acked { epoch, drained, ..Acked::default() }
    }

    #[test]
    fn upgrade_never_retracts_an_acknowledgement() {
        let mut instances = Instances::default();
        let old = instances.add(0, false);
        assert!(!instances.serves(old), "it has no traffic data yet");
        instances.report(old, 7, tasks(&[1, 2]));
        assert!(instances.serves(old) && !instances.is_replaced(old));
        assert_eq!(instances.acked(), acked(7, &[1, 2]));

        let new = instances.add(0, false);
        assert!(!instances.is_dispensable(old));
        instances.report(new, 6, tasks(&[]));
        assert!(instances.is_dispensable(old));
        assert!(
            !instances.serves(new) && !instances.is_replaced(old),
            "it knows less than epoch 7"
        );
        assert_eq!(instances.acked().epoch, 7);
        instances.report(new, 8, tasks(&[2, 3]));
        assert!(instances.serves(new) && instances.is_replaced(old) && !instances.is_replaced(new));
        assert_eq!(instances.acked(), acked(7, &[2]));

        instances.remove(old);
        assert_eq!(instances.acked(), acked(8, &[2, 3]));
        instances.remove(new);
        assert_eq!(instances.acked().epoch, 8, "nobody uses anything older");
        let after_a_crash = instances.add(0, false);
        instances.report(after_a_crash, 7, tasks(&[]));
        assert!(instances.serves(after_a_crash), "no manager may be there to send more");
        assert_eq!(instances.acked().epoch, 7);
        instances.remove(after_a_crash);
        instances.withdraw();
        assert_eq!(instances.acked().epoch, 0, "no other one starts");
    }

    #[test]
    fn new_certificates_are_in_use_once_the_data_plane_with_the_ports_has_them() {
        let mut instances = Instances::default();
        let old = instances.add(7, true);
        instances.set_certificates(old, vec![1]);
        assert_eq!(instances.acked().certificates, [1]);
        let new = instances.add(0, false);
        instances.set_certificates(new, vec![2]);
        assert_eq!(instances.acked().certificates, [1], "it has no ports yet");
        instances.report(new, 7, BTreeSet::new());
        assert_eq!(instances.acked().certificates, [2], "the old one closes its ports");
    }

    #[test]
    fn a_node_that_was_restarted_waits_for_every_data_plane_with_clients() {
        let mut instances = Instances::default();
        for epoch in [9, 5, 0] {
            instances.add(epoch, true);
        }
        assert_eq!(instances.acked().epoch, 0);
        instances.remove(2);
        assert_eq!(instances.acked().epoch, 5);
    }

    #[test]
    fn the_kernel_holds_back_the_epoch_and_tasks_with_open_connections() {
        let mut instances = Instances::default();
        let number = instances.add(0, false);
        instances.report(number, 5, [TaskId(1), TaskId(2)].into());
        let mut with = |epoch, busy: &[u64]| {
            let busy = busy.iter().copied().map(TaskId).collect();
            instances.set_kernel(Some(KernelAck { isolates: false, epoch, busy }));
            let Acked { epoch, drained, .. } = instances.acked();
            (epoch, drained)
        };
        assert_eq!(with(4, &[]), (4, vec![]));
        assert_eq!(with(6, &[1]), (5, vec![TaskId(2)]));
    }
}
