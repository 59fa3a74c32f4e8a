//! The `container` source: a task's CPU and memory usage, as reported by its runtime.

use super::{MeteredTask, Values};
use std::time::Duration;
use tokio::time::Instant;
use warren_core::analysis::checks::Series;
use warren_core::spec::ContainerMetric;
use warren_drivers::runtime::ContainerRuntime;

/// A task's resource usage.
#[derive(Default)]
pub(super) struct ContainerUse {
    last: Option<CpuReading>,
}

/// A task's cumulative CPU time at some instant.
struct CpuReading {
    at: Instant,
    cpu: Duration,
}

impl ContainerUse {
    /// Reads the task's usage. CPU usage is only available from the second reading on.
    pub(super) async fn read(
        &mut self,
        task: &MeteredTask,
        runtime: &dyn ContainerRuntime,
    ) -> Values {
        let stats = runtime.stats(&task.container).await.map_err(|error| error.to_string())?;
        let now = Instant::now();

        let limit = stats.memory_limit.unwrap_or(task.memory);
        let memory_share = stats.memory.0 as f64 / limit.0 as f64;
        let mut values = vec![
            (series(ContainerMetric::Memory, ""), memory_share),
            (series(ContainerMetric::OomKills, "ended"), task.oom_kills.into()),
        ];
        if let Some(kills) = stats.oom_kills {
            // This count resets with each run, so it's a separate series.
            values.push((series(ContainerMetric::OomKills, "current"), kills as f64));
        }

        let previous = self.last.replace(CpuReading { at: now, cpu: stats.cpu });
        if let Some(CpuReading { at, cpu }) = previous {
            let cores = stats.cpu.saturating_sub(cpu).as_secs_f64() / (now - at).as_secs_f64();
            let cpu_share = cores * 1000.0 / f64::from(task.cpu.0);
            values.push((series(ContainerMetric::Cpu, ""), cpu_share));
        }
        Ok(values)
    }
}

/// A metric's series, with a `runs` label unless it covers all of the task's runs.
fn series(metric: ContainerMetric, runs: &str) -> Series {
    let label = (!runs.is_empty()).then(|| ("runs".to_owned(), runs.to_owned()));
    Series { name: metric.to_string(), labels: label.into_iter().collect() }
}
