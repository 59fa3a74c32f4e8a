//! The faults of managers, disks, connections and nodes.

use super::agent::{Agent, Directions};
use super::entry::Origin;
use super::{Cluster, ClusterEvent};
use crate::fault::{Disturbance, Fault};
use std::time::Duration;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::time::millis;

/// How long a leader stays down after it was replaced.
const LEADER_CHANGE: Duration = Duration::from_millis(500);

/// The number of planned commands that can be replayed.
const REPLAYED: usize = 40;

/// The trigger of a delayed fault: the next command of this kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultTrigger {
    /// Tasks are drained.
    Drain,
    /// Tasks are stopped.
    Stop,
    /// Tasks are placed.
    Place,
    /// A rollout changes.
    Move,
}

impl FaultTrigger {
    fn matches(self, command: &Command) -> bool {
        match self {
            Self::Drain => matches!(command, Command::DrainTasks { .. }),
            Self::Stop => matches!(command, Command::StopTasks { .. }),
            Self::Place => matches!(command, Command::PlaceTasks { .. }),
            Self::Move => matches!(command, Command::MoveRollout { .. }),
        }
    }
}

/// A fault that starts at once. A number selects the manager or the node, modulo how many exist.
/// Without a number, the fault affects the leader.
#[derive(Clone, Debug)]
pub enum ClusterFault {
    /// A manager crashes and restarts. With `torn`, its disk loses everything that was not yet
    /// synced.
    Crash {
        /// The manager.
        manager: Option<usize>,
        /// Whether all unsynced log entries are lost.
        torn: bool,
        /// When the manager restarts.
        back: Duration,
    },
    /// All managers crash at once and restart one after the other.
    CrashAll {
        /// When the first manager restarts.
        back: Duration,
    },
    /// A node loses power, with its manager and its tasks.
    PowerLoss {
        /// The manager.
        manager: Option<usize>,
        /// When both restart.
        back: Duration,
    },
    /// A manager is partitioned from the other managers. Agents still reach it.
    Isolate {
        /// The manager.
        manager: Option<usize>,
        /// How long the fault lasts.
        length: Duration,
    },
    /// A delayed fault, which starts within a few milliseconds of a specific command.
    On {
        /// The command that triggers the fault.
        trigger: FaultTrigger,
        /// The fault.
        fault: Box<ClusterFault>,
    },
    /// The leader transfers leadership.
    TransferLeadership,
    /// A manager's disk stalls.
    StallDisk {
        /// The manager.
        manager: Option<usize>,
        /// How long the fault lasts.
        length: Duration,
    },
    /// This number of proposers never learn the result of their entry.
    LoseAnswers(u32),
    /// The wall clock of all managers jumps.
    ClockJump(Duration),
    /// Messages between a node and the leader are lost until the session ends.
    LoseMessages {
        /// The node.
        node: usize,
        /// Whether messages from the agent are lost.
        up: bool,
        /// Whether messages from the leader are lost.
        down: bool,
    },
    /// Traffic views reach a node late. All other messages arrive normally.
    DelayTraffic {
        /// The node.
        node: usize,
        /// How long the fault lasts.
        length: Duration,
    },
    /// A node cannot reach one manager.
    Disconnect {
        /// The node.
        node: usize,
        /// The manager that the node cannot reach.
        manager: Option<usize>,
        /// How long the fault lasts.
        length: Duration,
    },
    /// A node is partitioned from all others, or loses power.
    NodeLoss {
        /// The node.
        node: usize,
        /// Whether the node loses power, which stops its containers.
        power: bool,
        /// How long the fault lasts. Absent if it never ends.
        length: Option<Duration>,
    },
    /// A node's container runtime stops its containers, and is unavailable.
    RuntimeOutage {
        /// The node.
        node: usize,
        /// How long the fault lasts. Absent if it never ends.
        length: Option<Duration>,
    },
    /// A node restarts with empty disks, as after a restore on a new machine.
    DiskLoss {
        /// The node.
        node: usize,
        /// When the node restarts.
        back: Duration,
    },
}

/// A fault that waits for its trigger.
#[derive(Clone, Debug)]
pub(super) struct DelayedFault {
    trigger: FaultTrigger,
    fault: ClusterFault,
}

impl Cluster {
    fn manager(&self, nth: Option<usize>) -> usize {
        nth.map_or_else(|| self.leader().unwrap_or(0), |nth| nth % self.managers.len())
    }

    fn agent(&mut self, nth: usize) -> Option<(NodeId, &mut Agent)> {
        let nth = nth % self.agents.len().max(1);
        self.agents.iter_mut().nth(nth).map(|(node, agent)| (*node, agent))
    }

    /// Injects a fault, now or at the time that it names.
    ///
    /// # Errors
    /// There is no such node.
    pub fn disturb(&mut self, fault: &Fault) -> Result<(), String> {
        let (at, fault) = match fault {
            Fault::Behave { revision, how, percent } => {
                self.world.behave(*revision, *how, *percent);
                return Ok(());
            }
            Fault::Answer { revision, path, how } => {
                self.world.answer(*revision, path.clone(), *how);
                return Ok(());
            }
            Fault::Metric { revision, name, value } => {
                self.world.metrics.insert((*revision, name.clone()), *value);
                return Ok(());
            }
            Fault::HookFails { url } => {
                self.world.hooks_that_fail.push(url.clone());
                return Ok(());
            }

            // The faults above apply at once; these are scheduled.
            Fault::NodeLoss(disturbance) => (disturbance.at, self.node_loss(disturbance, true)?),
            Fault::Partition(disturbance) => (disturbance.at, self.node_loss(disturbance, false)?),
            Fault::RuntimeOutage(disturbance) => {
                let node = self.position_of(disturbance)?;
                (disturbance.at, ClusterFault::RuntimeOutage { node, length: disturbance.length })
            }
            Fault::LeaderChange { at } => {
                (*at, ClusterFault::Crash { manager: None, torn: false, back: LEADER_CHANGE })
            }
            Fault::QuorumLoss { at, length } => (*at, ClusterFault::CrashAll { back: *length }),
            Fault::ClockJump { at, length } => (*at, ClusterFault::ClockJump(*length)),
        };
        self.schedule(at, ClusterEvent::Inject(fault));
        Ok(())
    }

    fn node_loss(&self, disturbance: &Disturbance, power: bool) -> Result<ClusterFault, String> {
        let node = self.position_of(disturbance)?;
        Ok(ClusterFault::NodeLoss { node, power, length: disturbance.length })
    }

    /// The position of the affected node among all nodes.
    fn position_of(&self, disturbance: &Disturbance) -> Result<usize, String> {
        let names: Vec<_> = self.world.nodes.values().map(|node| node.name.as_str()).collect();
        let node = match &disturbance.node {
            Some(name) => names.iter().position(|known| known == name),
            None => names.len().checked_sub(1),
        };
        node.ok_or_else(|| format!("there is no such node: write one of {}", names.join(", ")))
    }

    /// Injects a fault now.
    pub fn inject(&mut self, fault: &ClusterFault) {
        match fault {
            ClusterFault::Crash { manager, torn, back } => {
                self.crash_for(self.manager(*manager), *torn, *back);
            }
            ClusterFault::CrashAll { back } => {
                for manager in 0..self.managers.len() {
                    let stagger = u32::try_from(manager).unwrap_or(0) * Duration::from_millis(300);
                    let torn = true;
                    self.crash_for(manager, torn, *back + stagger);
                }
            }
            ClusterFault::PowerLoss { manager, back } => {
                let manager = self.manager(*manager);
                let torn = true;
                self.crash_for(manager, torn, *back);
                let loses_power = true;
                self.lose_node(manager, loses_power, Some(*back));
            }
            ClusterFault::Isolate { manager, length } => {
                self.isolate(self.manager(*manager), *length);
            }
            ClusterFault::On { trigger, fault } => {
                self.triggers
                    .push(DelayedFault { trigger: *trigger, fault: fault.as_ref().clone() });
            }
            ClusterFault::TransferLeadership => self.transfer_leadership(),
            ClusterFault::StallDisk { manager, length } => {
                let manager = self.manager(*manager);
                let until = self.world.now + millis(*length);
                let member = &mut self.managers[manager];
                member.stalled_until = member.stalled_until.max(until);
            }
            ClusterFault::LoseAnswers(count) => self.lost_answers = *count,
            ClusterFault::ClockJump(length) => self.world.wall_ahead += millis(*length),

            ClusterFault::NodeLoss { node, power, length } => {
                self.lose_node(*node, *power, *length);
            }
            ClusterFault::RuntimeOutage { node, length } => self.stop_runtime(*node, *length),
            ClusterFault::DiskLoss { node, back } => {
                let loses_power = true;
                self.lose_node(*node, loses_power, Some(*back));
                if let Some((node, _)) = self.agent(*node) {
                    self.world.lose_disks(node);
                }
            }

            ClusterFault::LoseMessages { node, up, down } => {
                if let Some((node, agent)) = self.agent(*node) {
                    agent.loses = Directions { up: *up, down: *down };
                    self.schedule(Duration::from_millis(500), ClusterEvent::Reach(node));
                }
            }
            ClusterFault::DelayTraffic { node, length } => {
                let until = self.world.now + millis(*length);
                if let Some((_, agent)) = self.agent(*node) {
                    // A view may already be queued for the end of an earlier, longer delay.
                    agent.lags_until = agent.lags_until.max(until);
                }
            }
            ClusterFault::Disconnect { node, manager, length } => {
                let manager = self.manager(*manager);
                if let Some((node, agent)) = self.agent(*node) {
                    agent.cut_from = Some(manager);
                    self.schedule(*length, ClusterEvent::Reach(node));
                }
            }
        }
    }

    fn isolate(&mut self, manager: usize, length: Duration) {
        let member = &mut self.managers[manager];
        member.partition = manager + 1;
        // This cancels a crashed manager's pending restart, which would end the partition.
        if !member.up {
            member.incarnation += 1;
        }

        let incarnation = member.incarnation;
        self.schedule(length, ClusterEvent::Restore { manager, incarnation });
        self.check_majorities();
    }

    fn lose_node(&mut self, nth: usize, loses_power: bool, length: Option<Duration>) {
        let Some((node, _)) = self.agent(nth) else { return };
        self.cut_off_node(node, loses_power);
        if let Some(length) = length {
            self.schedule(length, ClusterEvent::Return(node));
        }
    }

    fn stop_runtime(&mut self, nth: usize, length: Option<Duration>) {
        let Some((node, _)) = self.agent(nth) else { return };
        self.world.stop_runtime(node);
        if let Some(length) = length {
            self.schedule(length, ClusterEvent::StartRuntime(node));
        }
    }

    fn crash_for(&mut self, manager: usize, torn: bool, back: Duration) {
        if self.managers[manager].up {
            self.crash(manager, torn);
        }
        let incarnation = self.managers[manager].incarnation;
        self.schedule(back, ClusterEvent::Restore { manager, incarnation });
        self.check_majorities();
    }

    /// Schedules leaders that have lost quorum to notice it.
    fn check_majorities(&mut self) {
        for manager in 0..self.managers.len() {
            if self.managers[manager].lead.is_some() && !self.has_quorum(manager) {
                self.schedule_step_down(manager);
            }
        }
    }

    /// Starts the delayed faults that wait for one of these commands.
    pub(super) fn trigger(&mut self, commands: &[Command]) {
        let is_due = |delayed: &DelayedFault| {
            commands.iter().any(|command| delayed.trigger.matches(command))
        };
        let (due, waiting): (Vec<_>, Vec<_>) = self.triggers.drain(..).partition(is_due);
        self.triggers = waiting;

        for DelayedFault { fault, .. } in due {
            let wait = self.rng.span(0, 40);
            self.schedule(wait, ClusterEvent::Inject(fault));
        }
    }

    /// Restores the connections of a node to all managers.
    pub(super) fn restore_connections(&mut self, node: NodeId) {
        if let Some(agent) = self.agents.get_mut(&node) {
            agent.cut_from = None;
            agent.loses = Directions::default();
        }
    }

    /// Replays one of the last planned commands. The guard in it must make this harmless.
    pub fn replay(&mut self, nth: usize) {
        let plans =
            self.committed.iter().rev().filter(|entry| matches!(entry.origin, Origin::Plan { .. }));
        // Whether a node is up follows from the reports of the moment, not from a guard.
        let guarded = |command: &&Command| {
            !matches!(command, Command::SetNodeUp { .. } | Command::Checkpoint)
        };
        let planned = plans.flat_map(|entry| &entry.commands).filter(guarded).take(REPLAYED);
        let planned: Vec<_> = planned.cloned().collect();

        let command = planned.get(nth % planned.len().max(1)).cloned();
        if let (Some(leader), Some(command)) = (self.leader(), command) {
            let _at = self.propose(leader, Origin::Replay, vec![command]);
        }
    }

    /// Takes a snapshot on every manager, and lets everything continue from there. `copy` writes
    /// and reads a snapshot.
    pub fn snapshot(&mut self, copy: impl Fn(&State) -> State) {
        self.world.state = copy(&self.world.state);
        for manager in self.managers.iter_mut().filter(|manager| manager.up) {
            manager.snapshot(&copy);
        }
    }

    /// Ends all faults: every manager and node runs and is reachable, every disk works, and all
    /// hooks respond. Pending messages still arrive at their own time.
    pub fn heal(&mut self) {
        self.lost_answers = 0;
        self.triggers.clear();
        self.world.hooks_that_fail.clear();
        for manager in 0..self.managers.len() {
            let member = &mut self.managers[manager];
            member.stalled_until = 0;
            let incarnation = member.incarnation;
            self.schedule(Duration::ZERO, ClusterEvent::Restore { manager, incarnation });
        }
        self.heal_nodes();
    }

    /// Restores the power, the connections and the runtime of every node.
    pub fn heal_nodes(&mut self) {
        let nodes: Vec<_> = self.agents.keys().copied().collect();
        for node in nodes {
            self.schedule(Duration::ZERO, ClusterEvent::Reach(node));
            self.schedule(Duration::ZERO, ClusterEvent::Return(node));
            self.schedule(Duration::ZERO, ClusterEvent::StartRuntime(node));
        }
    }
}
