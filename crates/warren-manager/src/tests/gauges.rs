//! The gauges of the cluster, which only its leader has.

use super::site::with_node;
use metrics_exporter_prometheus::PrometheusBuilder;

#[tokio::test(start_paused = true)]
async fn former_leader_exports_no_cluster_gauges() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    let ready = site.published("the task is ready", |now| {
        let is_ready = now.report.services.get(&web).is_some_and(|web| web.ready == 1);
        is_ready && now.state.tasks_of(web).all(|task| task.is_routable())
    });
    node.during("the task is ready", ready).await;
    let handle = site.handle.clone();
    let page = || {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || handle.set_gauges());
        recorder.handle().render()
    };
    let shown = page();
    for gauge in [
        "warren_nodes{standing=\"up\"} 1",
        "warren_services 1",
        "warren_tasks{phase=\"running\"} 1",
        "warren_tasks_ready 1",
        "warren_tasks_missing{service=\"web\"} 0",
    ] {
        assert!(shown.lines().any(|line| line == gauge), "{gauge} is missing: {shown}");
    }
    site.stop().await;
    assert_eq!(page(), "");
}
