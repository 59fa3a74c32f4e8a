//! Metrics that nodes read from their tasks.

use super::site::with_node;
use std::time::Duration;
use warren_core::command::Command;
use warren_core::objects::service::Actor;
use warren_core::rollout::Back;
use warren_core::spec::{Step, Strategy};
use warren_core::units::Weight;

#[tokio::test(start_paused = true)]
async fn a_node_reads_its_tasks_as_long_as_a_rollout_measures_them() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    let up = site.until("it is accepted", |state| state.service(web).unwrap().past.len() == 1);
    node.during("it is accepted", up).await;
    site.update(web, "web:v2", |update| {
        update.strategy = Strategy::Canary;
        let half = Weight::from_per_mille(500).unwrap();
        update.steps = vec![Step::weight(half, Duration::from_secs(3_600))];
        update.analysis.metrics.fail_if("memory > 90%".parse().unwrap()).unwrap();
    })
    .await;
    node.until("it has to read them", |agent| agent.measured == ["web"]).await;

    let mut agent = node.cut();
    agent.measured.clear();
    let mut node = agent.attach(&site).await;
    node.until("a new session is asked as well", |agent| agent.measured == ["web"]).await;

    let (by, reason) = (Actor::named("ann"), String::new());
    let back = Back::Immediate;
    let rollback =
        Command::RollbackService { service: web, rollout: None, to: None, back, by, reason };
    site.apply(rollback).await.unwrap();
    node.until("nobody needs them", |agent| agent.measured.is_empty()).await;
    site.stop().await;
}
