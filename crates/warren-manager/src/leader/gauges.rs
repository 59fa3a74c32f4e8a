//! The gauges that only the leader knows.

use crate::leader::term::Published;
use crate::metrics::{
    self, warren_hooks_waiting, warren_nodes, warren_nodes_held, warren_services, warren_tasks,
    warren_tasks_missing, warren_tasks_ready,
};
use strum::IntoEnumIterator as _;
use warren_core::objects::task::TaskPhase;
use warren_core::report::ServiceReport;
use warren_core::spec::Mode;

/// Sets the cluster-wide gauges in the current recorder. Only the leader knows them, and a long-lived recorder would
/// keep exporting a former leader's values.
pub(crate) fn set_gauges(published: &Published) {
    let Published { state, report, observed, suspects, held, .. } = published;
    for phase in TaskPhase::iter() {
        let count = state.tasks().filter(|task| task.phase == phase).count();
        warren_tasks(phase.to_string()).set(count as f64);
    }
    warren_tasks_ready().set(report.services.values().map(|service| service.ready).sum::<u32>());
    for service in state.services() {
        let report = report.services.get(&service.id);
        let there = |report: &ServiceReport| report.ready + report.completed;
        let missing = report.map_or(0, |report| report.desired.saturating_sub(there(report)));
        warren_tasks_missing(service.spec.name.to_string()).set(missing);
        let (name, usage) =
            (service.spec.name.to_string(), observed.total_usage(state.all_tasks_of(service.id)));
        if service.spec.autoscale.is_some() {
            let is_limited = report.is_some_and(|report| report.is_limited);
            metrics::warren_autoscale_limited(name.clone()).set(f64::from(is_limited));
        }
        if service.spec.mode == Mode::Job {
            metrics::warren_job_failing(name.clone())
                .set(f64::from(service.runs.failing().is_some()));
            if let Some(end) = service.runs.last_success().and_then(|run| run.end.as_ref()) {
                metrics::warren_job_last_success_timestamp_seconds(name.clone())
                    .set((end.wall.0 / 1000) as f64);
            }
        }
        usage.cpu.inspect(|cpu| metrics::warren_service_cpu_cores(name.clone()).set(cpu.cores()));
        usage.memory.inspect(|used| metrics::warren_service_memory_bytes(name).set(used.0 as f64));
    }
    for (id, node) in observed.nodes.iter().filter(|(_, node)| node.connected) {
        let (name, usage) = (state.host(*id), node.usage);
        usage.cpu.inspect(|cpu| metrics::warren_node_cpu_cores(name.clone()).set(cpu.cores()));
        usage.memory.inspect(|used| metrics::warren_node_memory_bytes(name).set(used.0 as f64));
    }
    warren_services().set(state.services().len() as f64);
    let (up, suspects) = (state.nodes().filter(|node| node.up).count(), suspects.len());
    warren_nodes("up").set(up.saturating_sub(suspects) as f64);
    warren_nodes("suspect").set(suspects as f64);
    warren_nodes("down").set((state.nodes().len() - up) as f64);
    warren_nodes_held().set(f64::from(held.is_some()));
    warren_hooks_waiting().set(state.hook_calls().len() as f64);
}
