//! Faults around a release: they don't count against it, and it can't hide behind them.

use crate::history::{by, secs};
use crate::releases::{deploy, finish, last, member};
use serde_json::{Value, json};
use std::sync::Arc;
use warren_core::command::{Command, RolloutAction};
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::node_problem::NodeProblemKind;
use warren_core::objects::app::{Condition, Member, Outcome};
use warren_core::objects::service::Service;
use warren_core::rollout::{self, Back, Pause, Rollout};
use warren_sim::{Behaviour, Cluster};

const V2: RevisionNumber = RevisionNumber(2);
const STRATEGIES: [&str; 4] = ["rolling", "recreate", "canary", "blue-green"];
const CRASHES: Behaviour = Behaviour::Crash { after: std::time::Duration::from_secs(1) };

/// A web server and its database.
struct Shop {
    cluster: Cluster,
}

fn members(strategy: &str, tag: u32) -> Vec<Member> {
    let web: Value = json!({
        "name": "web",
        "image": "shop",
        "publish": [{ "port": "8000", "to": "80" }],
        "update": { "strategy": strategy },
    });
    let db =
        json!({ "name": "db", "image": "pg", "mounts": [{ "volume": "db", "target": "/data" }] });
    vec![member(web, tag, &[("db", Condition::Ready)]), member(db, 1, &[])]
}

impl Shop {
    /// Releases a second version of `web`, up to the moment when its first task is ready.
    fn in_release(strategy: &str, nodes: u32, seed: u64) -> Self {
        let mut cluster = Cluster::new(nodes, seed);
        cluster.set_requests(10.0);
        cluster.remember_requests();
        cluster.request(deploy(members(strategy, 1))).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.advance(secs(60));

        cluster.request(deploy(members(strategy, 2))).unwrap();
        let mut shop = Self { cluster };
        while shop.rollout().to != V2 || shop.rollout().smoke_summary.is_none() {
            assert!(shop.cluster.elapsed() < secs(600), "{}", shop.story());
            shop.cluster.advance(secs(1));
        }
        shop
    }

    fn service(&self, name: &str) -> &Service {
        self.cluster.state().service_named(&name.parse().unwrap()).unwrap()
    }

    fn rollout(&self) -> Arc<Rollout> {
        Arc::clone(self.service("web").latest_rollout().unwrap())
    }

    fn db_task(&self) -> TaskId {
        let mut tasks = self.cluster.state().tasks_of(self.service("db").id);
        tasks.find(|task| task.is_wanted()).unwrap().id
    }

    fn db_node(&self) -> String {
        let state = self.cluster.state();
        state.host(state.task(self.db_task()).unwrap().node)
    }

    fn fault(&mut self, fault: &str) {
        self.cluster.disturb(&fault.parse().unwrap()).unwrap();
    }

    fn make_db_unready(&mut self, seconds: u64) {
        let task = self.db_task();
        self.cluster.sicken(task, Behaviour::NeverReady);
        self.cluster.advance(secs(seconds));
        self.cluster.sicken(task, Behaviour::Healthy);
    }

    #[track_caller]
    fn is_accepted_for_good(&mut self) {
        self.cluster.advance(secs(3_600));
        assert_eq!(self.cluster.broken(), None);

        let rollout = self.rollout();
        let outcome = rollout.end.as_ref().map(|end| end.outcome);
        assert_eq!(outcome, Some(rollout::Outcome::Completed), "{}", self.story());
        assert_eq!((rollout.to, &rollout.alert), (V2, &None), "{}", self.story());
        assert_eq!(last(&self.cluster).outcome(), Some(Outcome::Succeeded), "{}", self.story());
    }

    #[track_caller]
    fn is_paused_because(&self, reason: &str) {
        let rollout = self.rollout();
        let paused = rollout.pauses.get(&Pause::Disturbed);
        assert!(paused.is_some_and(|paused| paused.reason.contains(reason)), "{}", self.story());
    }

    fn story(&self) -> String {
        let rollout = self.rollout();
        let mut story = rollout.strategy.to_string();
        for entry in &rollout.timeline {
            let text = entry.what.text(rollout.from, rollout.to);
            story += &format!("\n{:?} {text}", entry.at.since(rollout.started));
        }
        story
    }
}

/// The web server loses its database, and keeps exiting until that's back.
#[test]
fn crashes_after_a_restart_of_the_databases_node_are_excused() {
    for (seed, strategy) in (0..).zip(STRATEGIES) {
        for fault in ["docker-outage", "node-loss"] {
            for (nodes, seconds) in [(1, 5), (3, 5), (3, 200)] {
                let mut shop = Shop::in_release(strategy, nodes, seed);
                shop.fault(&format!("{fault}:{}@0s+{seconds}s", shop.db_node()));
                shop.cluster.set_behaviour(V2, CRASHES);
                shop.cluster.advance(secs(seconds + 10));
                shop.cluster.set_behaviour(V2, Behaviour::Healthy);
                shop.is_accepted_for_good();
            }
        }
    }
}

#[test]
fn network_fault_that_only_hurts_the_new_tasks_is_excused() {
    for (seed, strategy) in (0..).zip(STRATEGIES) {
        let mut shop = Shop::in_release(strategy, 3, seed);
        shop.cluster.report_node_problems(&[NodeProblemKind::NoMasquerading]);
        shop.fault("errors:v2=100%");
        shop.cluster.advance(secs(60));

        shop.fault("errors:v2=0%");
        shop.cluster.report_node_problems(&[]);
        shop.is_accepted_for_good();
    }
}

#[test]
fn crash_that_is_reported_before_its_cause_is_excused() {
    for (seed, strategy) in (0..).zip(STRATEGIES) {
        let mut shop = Shop::in_release(strategy, 3, seed);
        shop.cluster.set_behaviour(V2, CRASHES);
        shop.cluster.advance(secs(8));
        shop.make_db_unready(20);
        shop.cluster.set_behaviour(V2, Behaviour::Healthy);
        shop.is_accepted_for_good();
    }
}

#[test]
fn excuse_survives_the_leader() {
    let mut shop = Shop::in_release("canary", 3, 1);
    shop.fault("leader-change@10s");
    shop.fault("leader-change@150s");
    shop.cluster.set_behaviour(V2, CRASHES);
    shop.make_db_unready(90);
    shop.cluster.set_behaviour(V2, Behaviour::Healthy);
    shop.is_accepted_for_good();
}

#[test]
fn database_may_take_minutes_to_recover_from_a_power_loss() {
    for (seed, strategy) in (0..).zip(STRATEGIES) {
        let mut shop = Shop::in_release(strategy, 1, seed);
        shop.fault("node-loss@0s+5s");
        shop.fault("quorum-loss@0s+5s");
        shop.cluster.advance(secs(1));
        shop.cluster.set_behaviour(V2, CRASHES);
        shop.make_db_unready(180);
        shop.cluster.set_behaviour(V2, Behaviour::Healthy);
        shop.is_accepted_for_good();
    }
}

#[test]
fn bad_release_is_rolled_back_once_the_disturbance_is_over() {
    for (seed, strategy) in (0..).zip(STRATEGIES) {
        for crashes in [true, false] {
            let mut shop = Shop::in_release(strategy, 1, seed);
            shop.fault("docker-outage@0s+5s");
            if crashes {
                shop.cluster.set_behaviour(V2, CRASHES);
            } else {
                shop.fault("errors:v2=50%");
            }

            shop.cluster.advance(secs(300));
            assert_eq!(finish(&mut shop.cluster), Outcome::RolledBack, "{}", shop.story());
        }
    }
}

#[test]
fn release_that_keeps_its_database_down_is_left_to_a_user() {
    let mut shop = Shop::in_release("canary", 3, 1);
    shop.make_db_unready(700);
    shop.is_paused_because("still hasn't recovered from an outage of db");

    let steer = RolloutAction::Resume { reason: String::new() };
    let service = shop.service("web").id;
    shop.cluster
        .request(Command::SteerRollout { service, rollout: None, steer, by: by() })
        .unwrap();
    shop.is_accepted_for_good();
}

#[test]
fn release_that_takes_its_database_down_again_and_again_is_rolled_back() {
    // After 5s, the app hasn't recovered yet, so all outages are one disturbance.
    for (strategy, gap) in [("canary", 5), ("canary", 30), ("rolling", 5), ("rolling", 30)] {
        let mut shop = Shop::in_release(strategy, 3, 1);
        if strategy == "rolling" {
            assert_eq!(finish(&mut shop.cluster), Outcome::Succeeded);
        }
        for _ in 0..4 {
            shop.make_db_unready(10);
            shop.cluster.advance(secs(gap));
        }

        shop.cluster.advance(secs(30));
        assert_eq!(finish(&mut shop.cluster), Outcome::RolledBack, "{}", shop.story());
        assert!(shop.story().contains("db has gone down 4 times"), "{}", shop.story());
    }
}

#[test]
fn release_that_is_disturbed_again_and_again_is_left_to_a_user() {
    let mut shop = Shop::in_release("canary", 1, 1);
    for _ in 0..4 {
        shop.fault("docker-outage@0s+5s");
        shop.cluster.advance(secs(45));
    }
    shop.is_paused_because("disturbed 4 times");
}

#[test]
fn such_a_release_on_probation_raises_an_alert() {
    let mut shop = Shop::in_release("rolling", 1, 1);
    assert_eq!(finish(&mut shop.cluster), Outcome::Succeeded);
    for _ in 0..4 {
        shop.fault("docker-outage@0s+5s");
        shop.cluster.advance(secs(45));
    }

    shop.cluster.advance(secs(600));
    let alert = shop.rollout().alert.clone().unwrap_or_default();
    assert!(alert.contains("disturbed 4 times"), "{}", shop.story());
}

#[test]
fn outage_of_the_database_does_not_excuse_errors_of_the_canary_alone() {
    let mut shop = Shop::in_release("canary", 3, 1);
    shop.fault("errors:v2=100%");
    shop.make_db_unready(120);
    assert!(shop.rollout().abort.is_some(), "{}", shop.story());
}

#[test]
fn outage_of_docker_on_an_unrelated_node_excuses_nothing() {
    let mut shop = Shop::in_release("canary", 5, 1);
    let state = shop.cluster.state();
    let web = shop.service("web").id;
    let is_unrelated =
        |node| state.tasks_on(node).all(|task| task.service == web && task.revision != V2);
    let node = state.nodes().map(|node| node.id).find(|node| is_unrelated(*node)).unwrap();

    shop.fault(&format!("docker-outage:{}", state.host(node)));
    shop.cluster.set_behaviour(V2, CRASHES);
    shop.cluster.advance(secs(30));
    assert!(shop.rollout().abort.is_some(), "{}", shop.story());
}

#[test]
fn disturbance_does_not_delay_a_rollback() {
    let mut shop = Shop::in_release("canary", 3, 1);
    shop.cluster.advance(secs(30));
    shop.cluster.sicken(shop.db_task(), Behaviour::NeverReady);
    shop.cluster.advance(secs(5));
    assert!(shop.rollout().disturbance.is_some(), "{}", shop.story());

    let service = shop.service("web").id;
    let rollback = Command::RollbackService {
        service,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: by(),
        reason: String::new(),
    };
    shop.cluster.request(rollback).unwrap();
    shop.cluster.advance(secs(2));
    assert_eq!(shop.cluster.serving(service), [RevisionNumber(1)].into());
}
