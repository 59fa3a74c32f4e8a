//! The second things that can happen during a rollout.

use super::moments::{CPUS_PER_TASK, TASKS_PER_CLUSTER, web};
use crate::history::secs;
use std::fmt;
use std::sync::Arc;
use warren_core::id::RevisionNumber;
use warren_core::objects::task::Task;
use warren_sim::{Behaviour, Scenario};

/// What an operator can type, in the language of scenarios.
const COMMANDS: [&str; 21] = [
    "fault leader-change",
    "scale web 0",
    "scale web 1",
    "scale web 4",
    "freeze on holidays",
    "pause web",
    "resume web",
    "promote web",
    "promote web --to 70",
    "promote web --full",
    "retry web",
    "approve web",
    "update web --advance preview",
    "rollback web",
    "rollback web --gradual",
    "rollback web --to v2",
    "restart web",
    "update web --image web:1",
    "update web --image web:3",
    "update web --image web:3 --on-update queue",
    "update web --env LOG=debug --on-update queue",
];

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// This shows what happens without a second event.
    Nothing,
    /// One task of a version has trouble, which ends if it's replaced.
    OneTask(RevisionNumber, Trouble),
    /// All tasks of a version have trouble, and so will their replacements.
    AllTasks(RevisionNumber, Trouble),
    /// Something happens to a node with a task of this version.
    Node(RevisionNumber, NodeEvent, Room),
    /// A node with a task of this version stops all of its containers, and is back soon.
    Restart(RevisionNumber, Restart),
    Command(&'static str),
}

#[derive(Clone, Copy)]
pub(super) enum Restart {
    Docker,
    Machine,
}

#[derive(Clone, Copy)]
pub(super) enum Trouble {
    Crash,
    Unready,
    UnreadyBriefly,
    FailRequests,
}

#[derive(Clone, Copy)]
pub(super) enum NodeEvent {
    Lost,
    Drained,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Spare,
    /// Another service has taken all of the room that was free.
    Full,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    Happened,
    Refused,
    /// There's nothing for the event to affect.
    Impossible,
}

impl Event {
    pub(super) fn all() -> Vec<Self> {
        use Trouble::{Crash, FailRequests, Unready, UnreadyBriefly};

        let mut events = vec![Self::Nothing];
        for version in [RevisionNumber(1), RevisionNumber(2)] {
            for trouble in [Crash, Unready, UnreadyBriefly, FailRequests] {
                events.push(Self::OneTask(version, trouble));
                events.push(Self::AllTasks(version, trouble));
            }
            for what in [NodeEvent::Lost, NodeEvent::Drained] {
                events.push(Self::Node(version, what, Room::Spare));
                events.push(Self::Node(version, what, Room::Full));
            }
            events.push(Self::Restart(version, Restart::Docker));
            events.push(Self::Restart(version, Restart::Machine));
        }
        events.extend(COMMANDS.map(Self::Command));
        events
    }

    pub(super) fn happen(self, scenario: &mut Scenario) -> Reaction {
        match self {
            Self::Nothing => Reaction::Happened,
            Self::OneTask(version, trouble) => trouble.hit_one(scenario, version),
            Self::AllTasks(version, trouble) => trouble.hit_all(scenario, version),
            Self::Node(version, what, room) => what.hit(scenario, version, room),
            Self::Restart(version, what) => what.hit(scenario, version),
            Self::Command(command) => type_command(scenario, command),
        }
    }
}

fn type_command(scenario: &mut Scenario, command: &str) -> Reaction {
    match scenario.perform(command) {
        Ok(_) => Reaction::Happened,
        Err(_) => Reaction::Refused,
    }
}

/// The first task of a version that runs and isn't about to stop.
fn first_task(scenario: &mut Scenario, version: RevisionNumber) -> Option<Arc<Task>> {
    let id = web(scenario).id;
    let mut tasks = scenario.cluster().state().tasks_of(id);
    tasks.find(|task| task.revision == version && task.is_routable()).cloned()
}

impl Trouble {
    fn hit_one(self, scenario: &mut Scenario, version: RevisionNumber) -> Reaction {
        let Some(task) = first_task(scenario, version) else { return Reaction::Impossible };

        let cluster = scenario.cluster();
        match self {
            Self::Crash => cluster.sicken(task.id, Behaviour::Crash { after: secs(1) }),
            Self::Unready => cluster.sicken(task.id, Behaviour::NeverReady),
            Self::UnreadyBriefly => {
                cluster.sicken(task.id, Behaviour::NeverReady);
                cluster.advance(secs(4));
                cluster.sicken(task.id, cluster.behaviour(version));
            }
            Self::FailRequests => cluster.fail_requests(task.id, 100),
        }
        Reaction::Happened
    }

    fn hit_all(self, scenario: &mut Scenario, version: RevisionNumber) -> Reaction {
        match self {
            Self::Crash => type_command(scenario, &format!("turn crash:{version}")),
            Self::Unready => type_command(scenario, &format!("turn never-ready:{version}")),
            Self::UnreadyBriefly => {
                let cluster = scenario.cluster();
                let before = cluster.behaviour(version);
                cluster.set_behaviour(version, Behaviour::NeverReady);
                cluster.advance(secs(4));
                cluster.set_behaviour(version, before);
                Reaction::Happened
            }
            Self::FailRequests => type_command(scenario, &format!("fault errors:{version}=100%")),
        }
    }
}

impl NodeEvent {
    fn hit(self, scenario: &mut Scenario, version: RevisionNumber, room: Room) -> Reaction {
        let Some(task) = first_task(scenario, version) else { return Reaction::Impossible };
        let state = scenario.cluster().state();
        let node = state.host(task.node);

        if room == Room::Full {
            let free = TASKS_PER_CLUSTER
                .saturating_sub(state.tasks().filter(|task| task.is_live()).count());
            let create = format!("create filler --replicas {free} --reserve-cpus {CPUS_PER_TASK}");
            // As the second event of a pair, this may find the filler there already.
            let _refused = scenario.perform(&create);
        }

        match self {
            Self::Lost => type_command(scenario, &format!("kill {node}")),
            Self::Drained => type_command(scenario, &format!("drain {node}")),
        }
    }
}

impl Restart {
    fn hit(self, scenario: &mut Scenario, version: RevisionNumber) -> Reaction {
        let Some(task) = first_task(scenario, version) else { return Reaction::Impossible };
        let node = scenario.cluster().state().host(task.node);
        let fault = match self {
            Self::Docker => "docker-outage",
            Self::Machine => "node-loss",
        };
        // That's too short for the node to count as down, so its tasks start again in place.
        type_command(scenario, &format!("fault {fault}:{node}@0s+5s"))
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing else happens"),
            Self::OneTask(version, trouble) => write!(f, "one task of {version} {trouble}"),
            Self::AllTasks(version, trouble) => write!(f, "every task of {version} {trouble}"),
            Self::Node(version, what, room) => {
                let what = match what {
                    NodeEvent::Lost => "lost",
                    NodeEvent::Drained => "drained",
                };
                let room = match room {
                    Room::Spare => "the others have room",
                    Room::Full => "the others are full",
                };
                write!(f, "a node with {version} is {what}, and {room}")
            }
            Self::Restart(version, Restart::Docker) => {
                write!(f, "Docker restarts on a node with {version}")
            }
            Self::Restart(version, Restart::Machine) => write!(f, "a node with {version} reboots"),
            Self::Command(command) => write!(f, "> {command}"),
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crash => "keeps crashing",
            Self::Unready => "loses readiness",
            Self::UnreadyBriefly => "is unready for a moment",
            Self::FailRequests => "fails every request",
        })
    }
}
