//! The moments at which an event can happen: each phase of a rollout, on its way forward and back.

use crate::history::secs;
use std::sync::Arc;
use warren_core::objects::service::Service;
use warren_core::rollout::Phase;
use warren_sim::Scenario;

/// What each task reserves. A node has room for three, so the cluster holds both versions even
/// without one node.
pub(super) const CPUS_PER_TASK: u32 = 20;
pub(super) const TASKS_PER_CLUSTER: usize = 9;

/// A strategy, with settings that lead it through all of its phases.
#[derive(Clone, Copy)]
pub(super) enum Setup {
    Rolling,
    /// Proxies count the requests, so the first new task has a trial.
    RollingWithRequests,
    Recreate,
    BlueGreen,
    Canary,
}

/// A cluster in which `web` is on its way from v1 to v2, or back.
pub(super) struct Moment {
    pub(super) name: String,
    pub(super) scenario: Scenario,
}

pub(super) fn web(scenario: &mut Scenario) -> Arc<Service> {
    Arc::clone(scenario.cluster().state().services().next().unwrap())
}

impl Setup {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Rolling => "rolling",
            Self::RollingWithRequests => "rolling-with-requests",
            Self::Recreate => "recreate",
            Self::BlueGreen => "blue-green",
            Self::Canary => "canary",
        }
    }

    const fn flags(self) -> &'static str {
        match self {
            Self::Rolling => "--monitor 20s",
            Self::RollingWithRequests => "--publish 8080:80/http",
            Self::Recreate => "--publish 8080:80/http --strategy recreate",
            Self::BlueGreen => {
                "--publish 8080:80/http --strategy blue-green --canary-steps 0:10s:anyone --monitor 40s --standby 3m"
            }
            Self::Canary => {
                "--publish 8080:80/http --strategy canary --canary-steps 10:20s:anyone,60:20s,100:40s"
            }
        }
    }

    pub(super) fn moments(self, replicas: u32) -> Vec<Moment> {
        let mut start = Scenario::new(1);
        let create = format!(
            "create web --replicas {replicas} --reserve-cpus {CPUS_PER_TASK} --healthy-deadline 90s \
             --progress-deadline 3m --probation 3m {}",
            self.flags()
        );
        run(&mut start, &[&create, "wait web completed", "requests 10"]);

        let mut moments = forward(start.clone());
        let mut completed = moments.last().unwrap().scenario.clone();
        run(&mut completed, &["wait web completed", "rollback web"]);

        // The other moments branch off when the new version has most of the traffic that it will
        // get before the end.
        let mut serving = start;
        run(&mut serving, &["update web --image web:2 --failure-action pause"]);
        advance_to_traffic(&mut serving, self);

        let branches: [(&str, &[&str]); 5] = [
            ("paused", &["pause web"]),
            ("failed", &["turn crash:v2", "wait web paused"]),
            ("rolling-back", &["rollback web"]),
            ("gradually-back", &["rollback web --gradual"]),
            (
                "stalled",
                &["turn never-ready:v1", "advance 3s", "rollback web", "wait web rollback-stalled"],
            ),
        ];
        for (name, commands) in branches {
            let mut scenario = serving.clone();
            if commands.iter().all(|command| scenario.perform(command).is_ok()) {
                moments.push(Moment { name: name.to_owned(), scenario });
            }
        }
        moments.push(Moment { name: "late-rollback".to_owned(), scenario: completed });
        moments
    }
}

fn run(scenario: &mut Scenario, commands: &[&str]) {
    for command in commands {
        scenario.perform(command).unwrap();
    }
}

/// Follows a healthy update to its end, and keeps the first moment of each phase that lasts at all.
fn forward(mut scenario: Scenario) -> Vec<Moment> {
    run(&mut scenario, &["freeze on overnight", "update web --image web:2 --approve 1"]);

    let mut moments: Vec<Moment> = Vec::new();
    while let Some(rollout) = web(&mut scenario).rollout.clone() {
        let has_step = rollout.is_beside() && rollout.phase > Phase::Preparing;
        let name = if has_step && !rollout.phase.is_accepted() {
            format!("{}@{}", rollout.phase, rollout.weight)
        } else {
            rollout.phase.to_string()
        };
        if moments.iter().all(|moment| moment.name != name) {
            moments.push(Moment { name, scenario: scenario.clone() });
        }

        let is_at_gate = matches!(rollout.phase, Phase::Preparing | Phase::Gating);
        if scenario.cluster().state().freeze().is_some() {
            run(&mut scenario, &["freeze off"]);
        } else if is_at_gate && rollout.approval_wanted().is_some() {
            run(&mut scenario, &["approve web"]);
        } else {
            scenario.cluster().advance_to_change(secs(1));
        }
        assert_eq!(scenario.cluster().broken(), None);
    }
    moments
}

fn advance_to_traffic(scenario: &mut Scenario, setup: Setup) {
    match setup {
        Setup::Rolling | Setup::RollingWithRequests | Setup::Recreate => {
            run(scenario, &["wait web traffic"]);
        }
        Setup::BlueGreen => {
            run(scenario, &["wait web gating", "approve web", "wait web monitoring"])
        }
        Setup::Canary => {
            run(
                scenario,
                &["wait web gating", "approve web", "wait web step 2", "wait web holding"],
            );
        }
    }
}
