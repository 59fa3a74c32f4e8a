//! The simulation of a rollout. [`Simulation::play`] runs it in a model of the cluster until it
//! ends, and returns what an operator would see.

mod begin;
mod risk;

pub use risk::Risk;

use super::cluster::Cluster;
use super::fault::Fault;
use risk::RiskMeter;
use std::time::Duration;
use warren_core::command::{Command, RolloutAction};
use warren_core::id::{LogIndex, RevisionNumber, RolloutId, ServiceId};
use warren_core::objects::event::EventKind;
use warren_core::objects::service::{Actor, Service};
use warren_core::objects::task::Desired;
use warren_core::report::WaitReason;
use warren_core::rollout::{Outcome, Phase, Rollout};
use warren_core::spec::{
    Analysis, AnalysisTemplate, MetricName, MetricSource, ServiceSpec, Strategy,
};
use warren_core::units::Weight;

/// The maximum number of scenes kept. A user can read this many, and a rollout of 100 steps has
/// half as many.
const SCENES_MAX: usize = 1_000;
/// The maximum number of nodes in a model. This is enough to simulate the loss of a third, and
/// takes only seconds.
pub const NODES_MAX: u32 = 100;
/// The maximum number of tasks in a model. The invariants are checked for all of them after every
/// log entry.
pub const TASKS_MAX: u32 = 500;
/// The maximum number of log entries in a model. A rollout of [`TASKS_MAX`] tasks needs less than a
/// tenth of them.
const ENTRIES_MAX: u64 = 200_000;
/// How long a rollout that waits for a user must be idle before the simulation ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The maximum interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The input of a simulated rollout.
#[derive(Clone, Debug)]
pub struct Simulation {
    /// The specification that currently runs.
    pub stable: ServiceSpec,
    /// The requested specification. If its template is the same, the simulation uses a different
    /// version of it.
    pub next: ServiceSpec,
    /// The analysis templates that the specifications use.
    pub templates: Vec<AnalysisTemplate>,
    /// The number of the stable revision, and the highest existing number.
    pub numbers: (RevisionNumber, RevisionNumber),
    /// The number of nodes, 1 to [`NODES_MAX`].
    pub nodes: u32,
    /// The seed of the random latencies.
    pub seed: u64,
    /// The faults, each with its text as the user wrote it. Times count from the update.
    pub faults: Vec<(String, Fault)>,
    /// Whether every approval is given at once. Otherwise, none is given.
    pub approve: bool,
    /// The limit on simulated time.
    pub longest: Duration,
}

/// The result of a simulated rollout.
#[derive(Clone, PartialEq, Debug)]
pub struct Trace {
    /// The stable revision.
    pub from: RevisionNumber,
    /// The new revision.
    pub to: RevisionNumber,
    /// The strategy.
    pub strategy: Strategy,
    /// The wanted number of tasks.
    pub replicas: u32,
    /// The metrics that the rollout reads from its tasks.
    pub metrics: Vec<MetricName>,
    /// The events, oldest first.
    pub scenes: Vec<Scene>,
    /// The number of scenes that were dropped because there were too many.
    pub more: u32,
    /// How the simulation ended.
    pub finish: Finish,
    /// How long the rollout took.
    pub lasted: Duration,
    /// The effect on clients.
    pub risk: Risk,
}

/// One moment of a rollout.
#[derive(Clone, PartialEq, Debug)]
pub struct Scene {
    /// The time since the update.
    pub after: Duration,
    /// The phase of the rollout. Absent after its end.
    pub phase: Option<Phase>,
    /// The step, from 1. It is 0 for a strategy without steps.
    pub step: u32,
    /// The number of steps.
    pub steps: u32,
    /// The new revision's traffic weight.
    pub share: Weight,
    /// Tasks of the stable revision.
    pub old: Tasks,
    /// Tasks of the new one.
    pub new: Tasks,
    /// What happened. Empty if only the number of tasks changed.
    pub what: String,
    /// What the rollout waits for from this moment on.
    pub waits: Vec<String>,
}

/// The task counts of one revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tasks {
    /// The tasks that get traffic.
    pub ready: u32,
    /// All tasks, except those that are stopping.
    pub live: u32,
}

/// How a simulation ended.
#[derive(Clone, PartialEq, Debug)]
pub enum Finish {
    /// The rollout ended.
    Ended {
        /// The outcome.
        outcome: Outcome,
        /// The reason, if the rollout did not complete.
        reason: String,
    },
    /// The rollout waits for a user.
    Waits(Vec<String>),
    /// The rollout did not end within the simulated time.
    TimeUp(Vec<String>),
    /// The rollout did not end within the maximum number of log entries.
    TooMuch,
    /// An invariant of Warren was violated. This is a bug.
    Broken(String),
}

impl Simulation {
    /// Simulates the rollout.
    ///
    /// # Errors
    /// The service does not start in the model, or the update is refused. The text gives the
    /// reason.
    pub fn play(&self) -> Result<Trace, String> {
        let (mut cluster, service) = self.begin()?;
        let (initial_faults, timed_faults): (Vec<_>, Vec<_>) =
            self.faults.iter().map(|(_, fault)| fault).partition(|fault| fault.at().is_zero());
        for fault in initial_faults {
            cluster.disturb(fault)?;
        }

        let recorded_up_to = cluster.state().applied();
        let rollout = self.update(&mut cluster, service)?;
        let started = cluster.elapsed();
        // Schedule these only now, because their times count from the update.
        for fault in timed_faults {
            cluster.disturb(fault)?;
        }

        let replicas =
            cluster.report_now().services.get(&service).map_or(0, |report| report.desired);
        let mut play = Play {
            simulation: self,
            service,
            rollout: rollout.id,
            started,
            recorded_up_to,
            faults_recorded: 0,
            last_ready: None,
            last_scene: started,
            risk: RiskMeter::default(),
            trace: Trace {
                from: rollout.from.unwrap_or(rollout.to),
                to: rollout.to,
                strategy: rollout.strategy,
                replicas,
                metrics: read_from_tasks(&rollout),
                scenes: Vec::new(),
                more: 0,
                finish: Finish::TooMuch,
                lasted: Duration::ZERO,
                risk: Risk::default(),
            },
            cluster,
        };

        play.run();
        Ok(play.trace)
    }
}

/// The metrics that a rollout reads from its tasks. The others follow from requests.
fn read_from_tasks(rollout: &Rollout) -> Vec<MetricName> {
    if rollout.settings.analysis.mode == Analysis::Off {
        return Vec::new();
    }
    let rules = rollout.rules().into_iter().filter(|rule| rule.check.source != MetricSource::Proxy);
    rules.map(|rule| rule.check.name).collect()
}

/// A simulation in progress.
struct Play<'a> {
    simulation: &'a Simulation,
    cluster: Cluster,
    service: ServiceId,
    rollout: RolloutId,
    started: Duration,
    /// The last log entry whose events are in the scenes.
    recorded_up_to: LogIndex,
    /// The number of faults that are already in the scenes.
    faults_recorded: usize,
    /// The ready tasks of the new revision at the last scene of a phase without steps.
    last_ready: Option<u32>,
    last_scene: Duration,
    risk: RiskMeter,
    trace: Trace,
}

impl Play<'_> {
    fn run(&mut self) {
        let steps_at_start = self.cluster.steps();
        let finish = loop {
            self.record_scenes();
            self.approve_gates();
            if let Some(finish) = self.finished() {
                break finish;
            }
            if self.cluster.steps() - steps_at_start > ENTRIES_MAX {
                break Finish::TooMuch;
            }

            let sampled_at = self.cluster.elapsed();
            let sample = self.risk.sample(&self.cluster, self.trace.to);
            self.cluster.advance_to_change(POLL_INTERVAL);
            self.risk.add(sample, self.cluster.elapsed() - sampled_at);
        };

        // The idle time at the end does not count as part of the rollout.
        self.trace.lasted = match finish {
            Finish::Waits(_) => self.last_scene - self.started,
            Finish::Ended { .. } | Finish::TimeUp(_) | Finish::TooMuch | Finish::Broken(_) => {
                self.after()
            }
        };
        self.trace.finish = finish;
        self.trace.risk = self.risk.risk();
    }

    fn after(&self) -> Duration {
        self.cluster.elapsed() - self.started
    }

    /// Gives the approvals that the rollout needs.
    fn approve_gates(&mut self) {
        let Some(rollout) = self.current_rollout() else { return };
        let is_at_gate = matches!(rollout.phase, Phase::Preparing | Phase::Gating);
        if !self.simulation.approve || !is_at_gate {
            return;
        }
        let Some((_, rule)) = rollout.approval_wanted() else { return };

        let roles = rule.roles.clone();
        let by = Actor::named(format!("approver-{}", rollout.approvals.len() + 1));
        let comment = String::new();
        let steer = RolloutAction::Approve { roles, comment, step: None };
        let _result = self.cluster.request(Command::SteerRollout {
            service: self.service,
            rollout: None,
            steer,
            by,
        });
    }

    fn service(&self) -> Option<&Service> {
        self.cluster.state().service(self.service).map(AsRef::as_ref)
    }

    fn current_rollout(&self) -> Option<&Rollout> {
        let rollout = self.service().and_then(|service| service.rollout.as_deref());
        rollout.filter(|rollout| rollout.id == self.rollout)
    }

    fn finished(&self) -> Option<Finish> {
        if let Some(broken) = self.cluster.broken() {
            return Some(Finish::Broken(broken.to_string()));
        }
        if self.current_rollout().is_none() {
            let past = self.service()?.past.iter().find(|past| past.id == self.rollout)?;
            let end = past.end.as_ref()?;
            return Some(Finish::Ended { outcome: end.outcome, reason: end.reason.clone() });
        }
        if self.after() >= self.simulation.longest {
            return Some(Finish::TimeUp(self.waits()));
        }

        let is_idle = self.cluster.elapsed() - self.last_scene >= IDLE_TIMEOUT;
        let no_faults_left =
            self.simulation.faults.iter().all(|(_, fault)| fault.at() <= self.after());
        (is_idle && no_faults_left && self.needs_operator()).then(|| Finish::Waits(self.waits()))
    }

    fn needs_operator(&self) -> bool {
        self.current_rollout().is_some_and(|rollout| {
            let is_at_gate = matches!(rollout.phase, Phase::Preparing | Phase::Gating);
            let needs_approval = is_at_gate && rollout.approval_wanted().is_some();
            !rollout.pauses.is_empty() || rollout.phase == Phase::RollbackStalled || needs_approval
        })
    }

    fn waits(&self) -> Vec<String> {
        let report = self.cluster.report_now();
        let waits = report.services.get(&self.service).map(|report| &report.waits);
        let of_rollout = |reason: &WaitReason| {
            if let WaitReason::Rollout(wait) = reason { Some(wait.to_string()) } else { None }
        };
        waits.into_iter().flatten().filter_map(|wait| of_rollout(&wait.reason)).collect()
    }

    /// Adds scenes for the events since the last call.
    fn record_scenes(&mut self) {
        let mut events = self.new_events();
        let scene = self.scene();
        let has_progressed = matches!(scene.phase, Some(Phase::Updating | Phase::RollingBack))
            && self.last_ready.is_some_and(|ready| ready != scene.new.ready);
        if events.is_empty() && has_progressed {
            events.push(String::new());
        }
        if events.is_empty() {
            return;
        }

        self.last_ready = Some(scene.new.ready);
        self.last_scene = self.cluster.elapsed();
        // If several events happen at the same moment, only the last scene lists the waits.
        let waits = self.waits();
        let last = events.len() - 1;
        for (index, what) in events.into_iter().enumerate() {
            let waits = if index == last { waits.clone() } else { Vec::new() };
            self.push_scene(Scene { what, waits, ..scene.clone() });
        }
    }

    /// Describes the faults and events since the last call.
    fn new_events(&mut self) -> Vec<String> {
        let after = self.after();
        let mut events = Vec::new();
        let faults = &self.simulation.faults;
        let mut started_faults: Vec<_> =
            faults.iter().filter(|(_, fault)| fault.at() <= after).collect();
        started_faults.sort_by_key(|(_, fault)| fault.at());
        events.extend(
            started_faults
                .iter()
                .skip(self.faults_recorded)
                .map(|(text, _)| format!("fault: {text}")),
        );
        self.faults_recorded = started_faults.len();

        for event in self.cluster.state().events().filter(|event| event.index > self.recorded_up_to)
        {
            if let EventKind::Rollout { id, from, to, what, by, .. } = &event.kind {
                if *id == self.rollout {
                    let by = if by.name.starts_with("approver") { " (as assumed)" } else { "" };
                    events.push(format!("{}{by}", what.text(*from, *to)));
                }
            } else if let EventKind::Node { .. } = &event.kind {
                events.push(event.kind.to_string());
            }
        }
        self.recorded_up_to = self.cluster.state().applied();
        events
    }

    fn push_scene(&mut self, scene: Scene) {
        if self.trace.scenes.len() < SCENES_MAX {
            self.trace.scenes.push(scene);
        } else {
            self.trace.more += 1;
        }
    }

    fn scene(&self) -> Scene {
        let rollout = self.current_rollout();
        let old = self.tasks(self.trace.from);
        let new = self.tasks(self.trace.to);
        let split = self.service().and_then(|service| service.split.weight_of(self.trace.to));
        let by_ready_tasks = || match old.ready + new.ready {
            0 => Weight::ZERO,
            all => Weight::carried_by(new.ready, all),
        };

        let steps = rollout.map_or(0, |rollout| rollout.steps.len());
        Scene {
            after: self.after(),
            phase: rollout.map(|rollout| rollout.phase),
            step: match rollout {
                Some(rollout) if steps > 0 => rollout.step + 1,
                _ => 0,
            },
            steps: u32::try_from(steps).unwrap_or(u32::MAX),
            share: split.unwrap_or_else(by_ready_tasks),
            old,
            new,
            what: String::new(),
            waits: Vec::new(),
        }
    }

    fn tasks(&self, revision: RevisionNumber) -> Tasks {
        let mut count = Tasks::default();
        for task in self.cluster.state().tasks_of(self.service) {
            if task.revision == revision && task.is_live() {
                count.live += u32::from(task.desired == Desired::Run);
                let ready = task.is_routable() && self.cluster.observed().is_ready(task.id);
                count.ready += u32::from(ready);
            }
        }
        count
    }
}

#[cfg(test)]
mod tests;
