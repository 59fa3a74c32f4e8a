//! Collects metrics from this node's tasks and sends them to the leader, for as long as it needs
//! them for rollouts. Each metric source has its own module.

mod container;
mod gpu;
pub(crate) mod scrape;

use self::container::ContainerUse;
use self::gpu::Gpus;
use crate::worker::Worker;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};
use warren_core::analysis::checks::{SERIES_MAX, Series, SourceProblems, TaskMetrics, TaskQuery};
use warren_core::assignment::{Assignments, Want};
use warren_core::id::TaskId;
use warren_core::objects::node::NodeFacts;
use warren_core::spec::READ_EVERY;
use warren_core::spec::{Port, ServiceName};
use warren_core::units::{Bytes, MilliCpu};
use warren_drivers::gpu::GpuReader;
use warren_drivers::runtime::{ContainerKey, ContainerRuntime};
use warren_wire::convert::task_metrics::{QUERIES_MAX, parse_query, render};
use warren_wire::internal;
use warren_wire::internal::AgentMessage;
use warren_wire::internal::agent_message::Message;

/// What a source has read from one task, or why it could not.
type Values = Result<Vec<(Series, f64)>, String>;

/// What the leader needs, and the tasks that are being read for it.
#[derive(Default)]
pub(crate) struct TaskMeter {
    queries: BTreeMap<ServiceName, Arc<TaskQuery>>,
    /// The collection loops, one per run of a task.
    active: BTreeMap<(TaskId, u64), Collector>,
    loops: JoinSet<()>,
    /// The node's GPU utilization, read once for all tasks. `None` while no task needs it.
    gpus: Option<Gpus>,
    /// The node's only GPU reader. It's kept for the life of the agent, because it waits for
    /// processes that are stuck in the driver.
    gpu_reader: Arc<Mutex<GpuReader>>,
}

/// A running collection loop.
struct Collector {
    query: Arc<TaskQuery>,
    handle: AbortHandle,
}

/// A running task whose metrics the leader needs.
struct MeteredTask {
    task: TaskId,
    container: ContainerKey,
    address: Ipv4Addr,
    ports: Vec<Port>,
    /// The CPU that it may use: its limit, or else the node's total.
    cpu: MilliCpu,
    /// The node's total memory.
    memory: Bytes,
    /// How many of its earlier runs were OOM-killed.
    oom_kills: u32,
    query: Arc<TaskQuery>,
}

impl TaskMeter {
    /// Replaces the leader's queries.
    pub(crate) fn set_queries(&mut self, queries: &[internal::TaskQuery]) {
        let queries = queries.iter().take(QUERIES_MAX).filter_map(|query| parse_query(query).ok());
        let queries = queries.map(|query| (query.service.clone(), Arc::new(query)));
        self.queries = queries.collect();
        if !self.queries.values().any(|query| query.gpu) {
            self.gpus = None;
        }
    }

    /// Drops the leader's queries, because the session has ended.
    pub(crate) fn clear(&mut self) {
        *self = Self { gpu_reader: Arc::clone(&self.gpu_reader), ..Self::default() };
    }

    /// Starts and stops loops so that exactly the running tasks whose metrics the leader needs are
    /// read.
    pub(crate) fn set_tasks(
        &mut self,
        assignments: &Assignments,
        worker: &Worker,
        facts: &NodeFacts,
        runtime: &Arc<dyn ContainerRuntime>,
        outbound: &mpsc::Sender<AgentMessage>,
    ) {
        if self.queries.is_empty() && self.active.is_empty() {
            return;
        }
        // Reap the loops that have exited.
        while self.loops.try_join_next().is_some() {}

        let metered_tasks = self.metered_tasks(assignments, worker, facts);
        self.active.retain(|run, Collector { query, handle }| {
            let is_wanted = metered_tasks.get(run).is_some_and(|task| task.query == *query);
            if !is_wanted {
                handle.abort();
            }
            is_wanted
        });

        for (run, task) in metered_tasks {
            if self.active.contains_key(&run) {
                continue;
            }
            let query = Arc::clone(&task.query);
            let gpus = if query.gpu { Some(self.subscribe_to_gpus()) } else { None };
            let handle = self.loops.spawn(task.watch(Arc::clone(runtime), outbound.clone(), gpus));
            self.active.insert(run, Collector { query, handle });
        }
    }

    /// Starts reading the GPUs, unless another task already needs them.
    fn subscribe_to_gpus(&mut self) -> Gpus {
        let start = || gpu::read_all(&mut self.loops, Arc::clone(&self.gpu_reader));
        self.gpus.get_or_insert_with(start).clone()
    }

    /// The running tasks whose metrics the leader needs, by task and run.
    fn metered_tasks(
        &self,
        assignments: &Assignments,
        worker: &Worker,
        facts: &NodeFacts,
    ) -> BTreeMap<(TaskId, u64), MeteredTask> {
        let wanted = assignments.iter().filter(|(_, assignment)| assignment.want == Want::Run);
        let metered_tasks = wanted.filter_map(|(task, assignment)| {
            let query = self.queries.get(&assignment.name)?;
            let current = worker.containers().get(task)?;
            let entry = MeteredTask {
                task: *task,
                container: current.container.clone(),
                address: assignment.address,
                ports: assignment.template.ports.clone(),
                cpu: assignment.template.resources.cpus.unwrap_or(facts.cpu),
                memory: facts.memory,
                oom_kills: worker.oom_kills(*task),
                query: Arc::clone(query),
            };
            Some(((*task, current.run?), entry))
        });
        metered_tasks.collect()
    }
}

impl MeteredTask {
    /// Reads the task's metrics periodically, until aborted.
    async fn watch(
        self,
        runtime: Arc<dyn ContainerRuntime>,
        outbound: mpsc::Sender<AgentMessage>,
        mut gpus: Option<Gpus>,
    ) {
        let mut container = ContainerUse::default();
        let mut ticks = interval(READ_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;

            let mut values = Vec::new();
            let mut problems = SourceProblems::default();
            if self.query.container {
                let reading = container.read(&self, &*runtime).await;
                add(&mut values, &mut problems.container, reading);
            }
            if let Some(gpus) = &mut gpus {
                let reading = gpu::read(&self, &*runtime, gpus).await;
                add(&mut values, &mut problems.gpu, reading);
            }
            let mut metrics = TaskMetrics { task: self.task, values, problems };
            scrape::read(&self.query.scrapes, self.address, &self.ports, &mut metrics).await;

            let message = Some(Message::TaskMetrics(render(&metrics)));
            // Drop them if the queue is full: they only matter while fresh.
            if outbound.try_send(AgentMessage { message }).is_err() {
                tracing::debug!(task = %self.task, "dropped metrics");
            }
        }
    }
}

/// Adds what a source has read to `values`, or says in `problem` why it is missing.
fn add(values: &mut Vec<(Series, f64)>, problem: &mut String, read: Values) {
    match read {
        Ok(read) if values.len() + read.len() > SERIES_MAX => {
            *problem =
                format!("more than {SERIES_MAX} series of one task: use metrics with fewer labels");
        }
        Ok(read) => values.extend(read),
        Err(why) => *problem = why,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_reader_outlives_queries_and_sessions() {
        let mut meter = TaskMeter::default();
        let reader = Arc::clone(&meter.gpu_reader);
        meter.set_queries(&[]);
        meter.clear();
        assert!(Arc::ptr_eq(&reader, &meter.gpu_reader));
    }
}
