//! The `gpu` source: the utilization of the GPUs that a task uses.

use super::{MeteredTask, Values};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use warren_core::analysis::checks::Series;
use warren_core::spec::GpuMetric;
use warren_core::spec::READ_EVERY;
use warren_drivers::gpu::{GpuReader, GpuUse};
use warren_drivers::runtime::ContainerRuntime;

/// The utilization of all of this node's GPUs, or why it can't be read. `None` before the first
/// reading.
pub(super) type Gpus = watch::Receiver<Option<Result<Vec<GpuUse>, String>>>;

/// Reads the GPUs periodically, until there are no receivers left.
pub(super) fn read_all(loops: &mut JoinSet<()>, reader: Arc<Mutex<GpuReader>>) -> Gpus {
    let (newest, gpus) = watch::channel(None);
    loops.spawn(async move {
        let mut ticks = interval(READ_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // An earlier loop may still be reading.
            let read = reader.lock().await.read().await;
            if newest.send(Some(read)).is_err() {
                return;
            }
        }
    });
    gpus
}

/// Reads the values of one task's GPUs. There are none if it doesn't use any.
pub(super) async fn read(
    task: &MeteredTask,
    runtime: &dyn ContainerRuntime,
    gpus: &mut Gpus,
) -> Values {
    let newest = gpus.wait_for(Option::is_some).await.map_err(|error| error.to_string())?.clone();
    let gpus = newest.transpose()?.unwrap_or_default();
    let processes = runtime.processes(&task.container).await.map_err(|error| error.to_string())?;
    Ok(values(&gpus, &processes))
}

fn values(gpus: &[GpuUse], processes: &[u32]) -> Vec<(Series, f64)> {
    let own = gpus.iter().filter(|gpu| gpu.pids.iter().any(|pid| processes.contains(pid)));
    let own: Vec<&GpuUse> = own.collect();
    let busiest = own.iter().filter_map(|gpu| gpu.use_share).reduce(f64::max);
    let fullest = own.iter().filter_map(|gpu| gpu.memory_share).reduce(f64::max);

    let values = [(GpuMetric::Use, busiest), (GpuMetric::Memory, fullest)].into_iter();
    let values = values.filter_map(|(metric, value)| {
        Some((Series { name: metric.to_string(), ..Series::default() }, value?))
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_the_values_of_the_gpus_that_it_uses() {
        let gpu = |pid, use_share, memory_share| GpuUse {
            uuid: format!("GPU-{pid}"),
            use_share: Some(use_share),
            memory_share,
            pids: vec![pid],
        };
        let gpus = [gpu(1, 0.2, Some(0.9)), gpu(2, 0.7, None), gpu(3, 1.0, Some(1.0))];
        let found = values(&gpus, &[7, 1, 2]);
        let found: Vec<_> = found.iter().map(|(series, value)| (&*series.name, *value)).collect();
        assert_eq!(found, [("gpu_use", 0.7), ("gpu_memory", 0.9)]);
        assert_eq!(values(&gpus, &[7]), []);
    }
}
