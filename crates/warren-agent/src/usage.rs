//! Measures the CPU and memory that running tasks use.

use crate::runtime::TaskContainer;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use warren_core::id::TaskId;
use warren_core::observed::Usage;
use warren_core::spec::{READ_EVERY, ServiceName};
use warren_core::units::MilliCpu;
use warren_drivers::runtime::ContainerRuntime;

/// The interval of a task's first two samples. CPU usage is the difference between two.
const TICK: Duration = Duration::from_secs(2);
/// The maximum number of concurrent samples. Docker takes up to a second for one.
const CONCURRENT_MAX: usize = 32;

/// The containers to measure, and their runtime.
#[derive(Clone)]
pub(crate) struct Subjects {
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) containers: Arc<BTreeMap<TaskId, TaskContainer>>,
}

/// The latest sample of each running task.
pub type Samples = Arc<BTreeMap<TaskId, Sample>>;

/// One measurement of a task.
#[derive(Clone, Debug)]
pub struct Sample {
    /// What it uses.
    pub usage: Usage,
    /// Its name, as in `web.3`.
    pub name: String,
    pub(crate) service: ServiceName,
    run: Option<u64>,
    at: Instant,
    cpu_time: Duration,
}

/// Publishes samples until it's dropped. `subjects` is `None` while the runtime is unresponsive.
pub(crate) async fn measure(
    subjects: watch::Receiver<Option<Subjects>>,
    out: watch::Sender<Samples>,
) {
    loop {
        sleep(TICK).await;
        let subjects = subjects.borrow().clone();
        let last = Arc::clone(&out.borrow());

        let mut samples = Vec::new();
        if let Some(Subjects { runtime, containers }) = &subjects {
            for (task, current) in containers.iter().filter(|(_, current)| current.run.is_some()) {
                let last = last.get(task).filter(|last| last.run == current.run);
                samples.push(sample(&**runtime, *task, current, last));
            }
        }

        let samples: Vec<_> =
            stream::iter(samples).buffer_unordered(CONCURRENT_MAX).collect().await;
        out.send_replace(Arc::new(samples.into_iter().flatten().collect()));
    }
}

async fn sample(
    runtime: &dyn ContainerRuntime,
    task: TaskId,
    current: &TaskContainer,
    last: Option<&Sample>,
) -> Option<(TaskId, Sample)> {
    let is_fresh = |last: &Sample| last.usage.cpu.is_some() && last.at.elapsed() < READ_EVERY;
    if let Some(last) = last
        && is_fresh(last)
    {
        return Some((task, last.clone()));
    }

    let Ok(Ok(stats)) = timeout(READ_EVERY, runtime.stats(&current.container)).await else {
        return None;
    };
    let at = Instant::now();
    let cpu = last.and_then(|last| {
        let used_us = stats.cpu.checked_sub(last.cpu_time)?.as_micros();
        let elapsed_ms = (at - last.at).as_millis();
        let millicores = used_us.checked_div(elapsed_ms)?;
        u32::try_from(millicores).ok().map(MilliCpu)
    });

    let usage = Usage { cpu, memory: Some(stats.memory) };
    let sample = Sample {
        usage,
        name: current.title.clone(),
        service: current.service.clone(),
        run: current.run,
        at,
        cpu_time: stats.cpu,
    };
    Some((task, sample))
}
