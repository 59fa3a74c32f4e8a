//! The smoke test at every request rate, and under leader changes.

use crate::history::secs;
use crate::releases::{deploy, finish, member};
use serde_json::{Value, json};
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::objects::app::Outcome;
use warren_sim::{Behaviour, Cluster, Fault};

const RATES: [f64; 4] = [0.0, 0.1, 1.0, 20.0];

fn release(tag: u32, env: &Value) -> Command {
    let publish = json!([{ "port": "8000", "to": "80" }]);
    let web = json!({ "name": "web", "image": "shop", "publish": publish, "env": env });
    deploy(vec![member(web, tag, &[])])
}

fn live(rate: f64, seed: u64) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 3, seed);
    cluster.request(release(1, &json!({}))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.set_requests(rate);
    cluster
}

#[test]
fn failing_front_page_is_rejected_within_90s_and_gets_no_traffic() {
    for (seed, rate) in (0..12).zip(RATES.into_iter().cycle()) {
        let mut cluster = live(rate, seed);
        let began = cluster.elapsed();
        // A 400 only fails by comparison, so the baseline has to survive the leader.
        let status = if seed % 3 == 0 { "500" } else { "400" };
        cluster.request(release(2, &json!({ "FRONT_PAGE_STATUS": status }))).unwrap();
        cluster.disturb(&Fault::LeaderChange { at: secs(seed * 5) }).unwrap();

        assert_eq!(finish(&mut cluster), Outcome::RolledBack, "seed {seed}");
        assert!(cluster.elapsed() - began <= secs(90), "seed {seed}");
        let web = cluster.state().services().next().unwrap();
        assert!(!web.latest_rollout().unwrap().has_shifted(), "seed {seed}");
    }
}

#[test]
fn slow_start_is_released() {
    for rate in RATES {
        let mut cluster = live(rate, 1);
        cluster.set_behaviour(RevisionNumber(2), Behaviour::Slow { by: secs(200) });
        cluster.request(release(2, &json!({}))).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded, "{rate}/s");
    }
}

#[test]
fn fix_replaces_a_stalled_rollback() {
    let mut cluster = live(0.0, 1);
    cluster.set_behaviour(RevisionNumber(1), Behaviour::NeverReady);
    cluster.request(release(2, &json!({ "FRONT_PAGE_STATUS": "500" }))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::PartlyRolledBack);

    cluster.request(release(3, &json!({}))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
}
