//! The gauges that only the leader knows.

use crate::leader::term::Published;
use crate::metrics::{
    self, warren_hooks_waiting, warren_nodes, warren_nodes_held, warren_services, warren_tasks,
    warren_tasks_missing, warren_tasks_ready,
};
use crate::wall_clock::wall_now;
use strum::IntoEnumIterator as _;
use warren_core::objects::backup::Repository;
use warren_core::objects::service::Service;
use warren_core::objects::task::TaskPhase;
use warren_core::spec::Mode;
use warren_core::{BackupStatus, State};

/// Sets the cluster-wide gauges in the current recorder. Only the leader knows them, and a
/// long-lived recorder would keep exporting a former leader's values.
pub(crate) fn set_gauges(published: &Published) {
    let Published { state, report, observed, suspects, held, .. } = published;
    for phase in TaskPhase::iter() {
        let count = state.tasks().filter(|task| task.phase == phase).count();
        warren_tasks(phase.to_string()).set(count as f64);
    }
    warren_tasks_ready().set(report.services.values().map(|service| service.ready).sum::<u32>());

    if state.backup_target().is_some() {
        set_backup_gauges(state);
    }

    warren_services().set(state.services().len() as f64);
    for service in state.services() {
        set_service_gauges(published, service);
    }

    for (id, node) in observed.nodes.iter().filter(|(_, node)| node.connected) {
        let name = state.host(*id);
        if let Some(cpu) = node.usage.cpu {
            metrics::warren_node_cpu_cores(name.clone()).set(cpu.cores());
        }
        if let Some(memory) = node.usage.memory {
            metrics::warren_node_memory_bytes(name).set(memory.0 as f64);
        }
    }

    let up_count = state.nodes().filter(|node| node.up).count();
    let suspect_count = suspects.len();
    warren_nodes("up").set(up_count.saturating_sub(suspect_count) as f64);
    warren_nodes("suspect").set(suspect_count as f64);
    warren_nodes("down").set((state.nodes().len() - up_count) as f64);
    warren_nodes_held().set(f64::from(held.is_some()));
    warren_hooks_waiting().set(state.hook_calls().len() as f64);
}

fn set_service_gauges(published: &Published, service: &Service) {
    let name = || service.spec.name.to_string();
    let report = published.report.services.get(&service.id);
    let missing =
        report.map_or(0, |report| report.desired.saturating_sub(report.ready + report.completed));
    warren_tasks_missing(name()).set(missing);

    if service.spec.autoscale.is_some() {
        let is_limited = report.is_some_and(|report| report.is_limited);
        metrics::warren_autoscale_limited(name()).set(f64::from(is_limited));
    }

    if service.spec.mode == Mode::Job {
        metrics::warren_job_failing(name()).set(f64::from(service.failing_run().is_some()));
        if let Some(end) = service.runs.last_success().and_then(|run| run.end.as_ref()) {
            let seconds = end.wall.0 / 1000;
            metrics::warren_job_last_success_timestamp_seconds(name()).set(seconds as f64);
        }
    }

    let usage = published.observed.total_usage(published.state.all_tasks_of(service.id));
    if let Some(cpu) = usage.cpu {
        metrics::warren_service_cpu_cores(name()).set(cpu.cores());
    }
    if let Some(memory) = usage.memory {
        metrics::warren_service_memory_bytes(name()).set(memory.0 as f64);
    }
}

fn set_backup_gauges(state: &State) {
    let set = |repository: Repository, status: BackupStatus| {
        metrics::warren_backup_failing(repository.to_string())
            .set(f64::from(status.problem.is_some()));
        if let Some(last) = status.last {
            let seconds = last.0 / 1000;
            metrics::warren_backup_last_success_timestamp_seconds(repository.to_string())
                .set(seconds as f64);
        }
    };

    let now = wall_now();
    set(Repository::Cluster, state.state_backup_status(now));
    for volume in state.volumes() {
        set(Repository::Volume(volume.name.clone()), state.backup_status(volume, now));
    }
}
