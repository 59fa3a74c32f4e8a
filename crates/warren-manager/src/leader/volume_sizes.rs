//! Polls nodes for their volumes' sizes and records them, so that a size is known even while its
//! node is down. Runs on the leader.
//!
//! Sizes are only informational, so they must be cheap. A node measures one volume at a time, and
//! each about once an hour. A size is only written to the log if it changed by more than 10%, or if
//! the recorded one is a day old.
//!
//! The same rounds notice when a symlink in a bind-mounted path has changed.

use crate::relay::Relay;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::service::Actor;
use warren_core::objects::volume::{VolumeChange, VolumeSize};
use warren_core::spec::VolumeName;
use warren_raft::Raft;

/// The initial interval between measurements of a volume. It starts short because new volumes fill
/// quickly, and doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// The maximum interval between measurements of a volume.
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// After this time, a size is recorded even if it has not changed.
const RECORD_AFTER: Duration = Duration::from_hours(24);
/// Maximum nodes measuring concurrently. Each holds a stream to the leader while it does.
const NODES_AT_ONCE: usize = 16;
/// Maximum volumes per node per round, since the other nodes wait for the round to end.
const VOLUMES_AT_ONCE: usize = 4;
/// Maximum sizes per write. Each takes about 100 bytes.
const SIZES_AT_ONCE: usize = 1_000;

/// The loop of the leader that asks for sizes.
pub(crate) struct VolumeSizes {
    pub(crate) raft: Raft,
    pub(crate) relay: Relay,
    /// The pause between two rounds.
    pub(crate) pause: Duration,
}

/// A size reported by a node.
struct Measured {
    name: VolumeName,
    node: NodeId,
    size: VolumeSize,
}

impl VolumeSizes {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut schedule = Schedule::default();
        loop {
            // Nodes need a moment to connect to a new leader.
            sleep(self.pause).await;
            let state = Arc::clone(&self.raft.state().borrow());
            let due = schedule.due(measurable(&state), Instant::now());
            let nodes: Vec<_> = due.keys().copied().collect();
            let requests = due.into_iter().map(|(node, names)| self.measure(&state, node, names));
            let responses = stream::iter(requests).buffer_unordered(NODES_AT_ONCE);
            let measured: Vec<Vec<Measured>> = responses.collect().await;
            let commands = schedule.changes_to_record(&state, measured.into_iter().flatten());
            self.record(commands).await;

            let requests = nodes.into_iter().map(|node| self.find_link_changes(&state, node));
            let responses = stream::iter(requests).buffer_unordered(NODES_AT_ONCE);
            self.record(responses.concat().await).await;
        }
    }

    /// Backups leave out the paths that a symlink makes nested, so they mustn't rely on one that
    /// has gone.
    async fn find_link_changes(&self, state: &State, node: NodeId) -> Vec<Command> {
        let paths = state.mounted_paths(node);
        if paths.is_empty() {
            return Vec::new();
        }

        match self.relay.resolve_paths(node, paths).await {
            Ok(resolved) => state.link_changes(node, resolved),
            Err(error) => {
                tracing::debug!(%node, error = error.message, "paths are not resolved");
                Vec::new()
            }
        }
    }

    async fn measure(&self, state: &State, node: NodeId, names: Vec<VolumeName>) -> Vec<Measured> {
        let mut measured = Vec::new();
        for name in names {
            let Some(volume) = state.volume(&name) else { continue };
            match self.relay.measure_volume(node, &volume.location()).await {
                Ok(Some(size)) => measured.push(Measured { name, node, size }),
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%node, volume = %name, %error, "volume is not measured");
                }
            }
        }
        measured
    }

    async fn record(&self, commands: Vec<Command>) {
        for batch in commands.chunks(SIZES_AT_ONCE) {
            if let Err(error) = self.raft.propose(batch.to_vec()).await {
                tracing::warn!(%error, "sizes of volumes were not recorded");
            }
        }
    }
}

/// The volumes that have data on a node that is up.
fn measurable(state: &State) -> impl Iterator<Item = (&VolumeName, NodeId)> {
    let used = state.volumes().filter(|volume| volume.used.is_some());
    let homes = used.filter_map(|volume| Some((&volume.name, volume.node?)));
    homes.filter(move |(_, node)| state.node(*node).is_some_and(|node| node.up))
}

/// When each volume is measured again. A new leader starts with an empty schedule.
#[derive(Default)]
struct Schedule(BTreeMap<VolumeName, Timer>);

struct Timer {
    next: Instant,
    /// The pause after that.
    pause: Duration,
    /// When the size was last recorded. At first, when the leader first knew of the volume.
    recorded: Instant,
}

impl Schedule {
    /// Chooses the volumes to measure now, by their nodes.
    fn due<'a>(
        &mut self,
        volumes: impl Iterator<Item = (&'a VolumeName, NodeId)>,
        now: Instant,
    ) -> BTreeMap<NodeId, Vec<VolumeName>> {
        let mut due: BTreeMap<NodeId, Vec<VolumeName>> = BTreeMap::new();
        let mut timers = BTreeMap::new();
        for (name, node) in volumes {
            let new_timer = || Timer { next: now, pause: PAUSE_MIN, recorded: now };
            let mut timer = self.0.remove(name).unwrap_or_else(new_timer);
            if timer.next <= now {
                let names = due.entry(node).or_default();
                if names.len() < VOLUMES_AT_ONCE {
                    names.push(name.clone());
                    timer.next = now + timer.pause;
                    timer.pause = (timer.pause * 2).min(PAUSE_MAX);
                }
            }
            timers.insert(name.clone(), timer);
        }

        // Drop the remaining timers, whose volumes or nodes are gone.
        self.0 = timers;
        due
    }

    /// The commands for the sizes that are worth a log entry.
    fn changes_to_record(
        &mut self,
        state: &State,
        measured: impl Iterator<Item = Measured>,
    ) -> Vec<Command> {
        let now = Instant::now();
        let mut commands = Vec::new();
        for Measured { name, node, size } in measured {
            let Some(timer) = self.0.get_mut(&name) else { continue };
            let is_old = now.duration_since(timer.recorded) >= RECORD_AFTER;
            let known = state.volume(&name).and_then(|volume| volume.size.as_ref());
            if is_old || size.has_changed(known) {
                timer.recorded = now;
                let change = VolumeChange::Measured { node, size };
                commands.push(Command::ChangeVolume { name, change, by: Actor::warren() });
            }
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_measured_often_at_first_and_then_once_an_hour() {
        let (mut schedule, begun) = (Schedule::default(), Instant::now());
        let name = VolumeName::parse("data").unwrap();
        let mut turns = Vec::new();
        for minute in 0..300 {
            let now = begun + Duration::from_secs(60 * minute);
            if !schedule.due([(&name, NodeId(1))].into_iter(), now).is_empty() {
                turns.push(minute);
            }
        }
        assert_eq!(turns, [0, 1, 3, 7, 15, 31, 63, 123, 183, 243]);
    }

    #[test]
    fn a_node_with_many_volumes_measures_a_few_in_each_round() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        let name = |number: u64| VolumeName::parse(&format!("v{number}")).unwrap();
        let names: Vec<_> = (0..10).map(name).collect();
        let mut rounds = Vec::new();
        loop {
            let due = schedule.due(names.iter().map(|name| (name, NodeId(1))), now);
            let Some(batch) = due.into_values().next() else { break };
            rounds.push(batch.len());
        }
        assert_eq!(rounds, [4, 4, 2]);
        assert_eq!(schedule.due(std::iter::empty(), now), BTreeMap::new());
        assert!(schedule.0.is_empty(), "nothing is remembered of volumes that are gone");
    }
}
