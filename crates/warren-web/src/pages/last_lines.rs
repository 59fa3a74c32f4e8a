//! The last log lines of tasks, which for a dead one usually say why it died.

use crate::api::Api;
use crate::pages::log_text::{plain, shortened};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The number of lines of each task.
const LINES: u32 = 10;
/// Per-node timeout, so that an unresponsive node doesn't hold up the page.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long lines are cached, so that the page rarely waits for an unresponsive node.
const CACHE_TTL: Duration = Duration::from_secs(30);

/// The last lines of a task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct LastLines {
    /// The lines, oldest first.
    pub(super) lines: Vec<String>,
    /// Why lines are missing. Empty if none are.
    pub(super) problem: String,
}

/// The last lines of tasks, by the ID of the task.
pub(super) type LinesByTask = BTreeMap<String, LastLines>;

/// One run of a task, between two restarts by its node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    task_id: String,
    restarts: u32,
}

fn run(task: &v1::Task) -> Run {
    Run { task_id: task.id.clone(), restarts: task.restarts() }
}

struct CacheEntry {
    read_at: Instant,
    lines: LastLines,
}

/// Reads and caches last lines.
#[derive(Default)]
pub(super) struct Reader(Mutex<BTreeMap<Run, CacheEntry>>);

impl Reader {
    /// Returns the last lines of these tasks.
    pub(super) async fn read(&self, api: &Api, tasks: &[&v1::Task]) -> LinesByTask {
        let mut cache = self.0.lock().await;
        cache.retain(|known, entry| {
            entry.read_at.elapsed() < CACHE_TTL && tasks.iter().any(|task| run(task) == *known)
        });

        let is_missing = |task: &&v1::Task| !cache.contains_key(&run(task));
        let missing: Vec<&v1::Task> = tasks.iter().copied().filter(is_missing).collect();
        let read = join_all(missing.iter().map(|task| last_lines(api, task))).await;
        for (task, lines) in missing.into_iter().zip(read) {
            cache.insert(run(task), CacheEntry { read_at: Instant::now(), lines });
        }

        cache.iter().map(|(run, entry)| (run.task_id.clone(), entry.lines.clone())).collect()
    }
}

async fn last_lines(api: &Api, task: &v1::Task) -> LastLines {
    let mut lines = Vec::new();
    let read = timeout(TIMEOUT, add_lines(api, task, &mut lines)).await;
    let problem = match read {
        Ok(Ok(problem)) => problem,
        Ok(Err(status)) => ApiError::from(status).to_string(),
        Err(_) => format!("{} did not send them within {}s", task.node, TIMEOUT.as_secs()),
    };
    LastLines { lines, problem }
}

/// Adds the last lines of a task. Returns why some are missing.
async fn add_lines(api: &Api, task: &v1::Task, lines: &mut Vec<String>) -> Result<String, Status> {
    let task_id = task.id.clone();
    let tail = Some(LINES);
    let request = v1::LogsRequest { task_id, tail, ..Default::default() };
    let mut response = api.tasks().logs(request).await?.into_inner();

    // A node could send more than it was asked for.
    while lines.len() < LINES as usize {
        let Some(line) = response.message().await? else { break };
        if !line.problem.is_empty() {
            return Ok(line.problem);
        }
        lines.push(shortened(plain(&line.line)));
    }
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::tests::visit;

    #[tokio::test(start_paused = true)]
    async fn lines_are_cached_until_they_expire() {
        let (reader, visit) = (Reader::default(), visit("rollouts/web", &["view"]));
        let task = |restarts| v1::Task { id: "t7".into(), restarts, ..Default::default() };
        let (first, second) = (task(Some(1)), task(Some(2)));
        let known = LastLines { lines: vec!["disk full".to_owned()], ..LastLines::default() };
        let kept = CacheEntry { read_at: Instant::now(), lines: known.clone() };
        reader.0.lock().await.insert(run(&first), kept);
        // The API is unreachable in this test.
        assert_eq!(reader.read(visit.api(), &[&first]).await["t7"], known);
        let newer = reader.read(visit.api(), &[&second]).await;
        assert!(newer["t7"].lines.is_empty() && !newer["t7"].problem.is_empty(), "{newer:?}");
        tokio::time::advance(CACHE_TTL).await;
        assert!(reader.read(visit.api(), &[]).await.is_empty());
    }
}
