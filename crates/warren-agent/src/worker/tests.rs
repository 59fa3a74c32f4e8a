//! Tests the worker in isolation, with the clock under the test's control.

use super::jobs::STARTS_MAX;
use super::*;
use crate::agent::{Agent, PROGRESS_QUEUED};
use crate::assignments::AssignmentSet;
use crate::assignments::tests::task;
use crate::cache::Membership;
use crate::prober::PROBE_RESULTS_QUEUED;
use crate::published::Published;
use crate::session::LeaderSession;
use crate::tests::{Sim, options};
use tokio::sync::watch;
use warren_core::ClusterId;
use warren_core::assignment::Assignment;
use warren_core::id::NodeId;

/// A worker with a disconnected session.
struct Bench {
    session: LeaderSession,
    worker: Worker,
    sim: Sim,
    now: Tick,
    _dir: tempfile::TempDir,
    _news: mpsc::Receiver<Progress>,
    _probed: mpsc::Receiver<ProbeResult>,
    _published: Published,
}

impl Bench {
    fn new() -> Self {
        let (dir, sim) = (tempfile::tempdir().unwrap(), Sim::new());
        let membership = Membership {
            node: NodeId(1),
            cluster: ClusterId(7),
            epoch: 1,
            subnet: "10.210.0.0/24".parse().unwrap(),
            zone: "warren".to_owned(),
        };
        let cached = Cached { membership: Some(membership), ..Cached::default() };
        let options = options(dir.path(), dir.path().join("none.sock"));
        let (agent, published) = Agent::new(options, sim.opener()).unwrap();
        let (keep, _) = watch::channel(Arc::new(cached.clone()));
        let link = watch::channel(None).1;
        let history = crate::History::default();
        let session =
            LeaderSession::new(agent.options, 1, &cached, agent.publish, keep, link, history);
        let (news, news_out) = mpsc::channel(PROGRESS_QUEUED);
        let (probed, looked_out) = mpsc::channel(PROBE_RESULTS_QUEUED);
        let task_files = crate::agent::task_files(session.options(), watch::channel(None).1);
        let worker = Worker::new(agent.open, &cached, task_files, news, probed);
        let now = Tick::from_ms(1);
        let (_news, _probed, _published, _dir) = (news_out, looked_out, published, dir);
        Self { session, worker, sim, now, _dir, _news, _probed, _published }
    }

    fn assign(&mut self, revision: u64, tasks: &[Assignment]) {
        let all = tasks.iter().map(|task| (task.task, task.clone())).collect();
        self.session.assigned = AssignmentSet::new(revision, Arc::new(all));
        self.session.orphans = OrphanPolicy::AtMost(None);
    }

    fn turn(&mut self) {
        let state = self.worker.turn(self.session.desired(), self.now);
        self.session.publish_worker_state(state, &self.worker, self.now);
    }

    /// Runs turns, handling the results of child tasks, until `done` holds.
    async fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        self.turn();
        while !done(self) {
            let work = crate::tests::within(what, self.worker.next()).await;
            self.worker.handle_work(work, self.now);
            self.turn();
        }
    }

    fn cleanups(&self) -> Vec<Vec<PinnedImage>> {
        self.sim.world().cleaned.clone()
    }
}

#[tokio::test]
async fn images_are_cleaned_up_a_while_after_tasks_changed_and_not_before() {
    let mut bench = Bench::new();
    let mut web = task(1, Want::Run);
    web.template.pinned = Some(PinnedImage("sha256:v1".to_owned()));
    bench.assign(1, &[web.clone()]);
    let up = |bench: &Bench| bench.session.reporter.statuses().values().any(|status| status.ready);
    bench.until("the task runs", up).await;
    bench.now = bench.now.after(Duration::from_secs(50));
    web.template.pinned = Some(PinnedImage("sha256:v2".to_owned()));
    bench.assign(2, &[web]);
    bench.turn();
    bench.now = bench.now.after(Duration::from_secs(50));
    bench.turn();
    assert_eq!(bench.cleanups().len(), 0, "tasks changed a moment ago");
    bench.now = bench.now.after(Duration::from_secs(20));
    let cleaned = |bench: &Bench| !bench.worker.cleaning && !bench.cleanups().is_empty();
    bench.until("images are cleaned up", cleaned).await;
    let both = ["sha256:v1", "sha256:v2"].map(|image| PinnedImage(image.to_owned()));
    assert_eq!(bench.cleanups(), [both.to_vec()]);
    bench.now = bench.now.after(Duration::from_secs(3600));
    bench.turn();
    assert!(!bench.worker.cleaning, "once is enough while nothing changes");
}

#[tokio::test]
async fn starts_are_bounded_and_all_tasks_eventually_run() {
    let mut bench = Bench::new();
    let tasks: Vec<_> = (1..=40).map(|id| task(id, Want::Run)).collect();
    bench.assign(1, &tasks);
    let most = std::cell::Cell::new(0);
    let all_run = |bench: &Bench| {
        most.set(most.get().max(bench.worker.busy.len()));
        bench.sim.running().len() == 40
    };
    bench.until("all run", all_run).await;
    assert_eq!(most.get(), STARTS_MAX);
}

#[tokio::test]
async fn first_probe_failure_after_an_agent_restart_makes_the_task_unready() {
    let mut bench = Bench::new();
    let (id, mut web) = (TaskId(1), task(1, Want::Run));
    web.template.health = Some(crate::tests::check());
    bench.assign(1, &[web]);
    bench.until("the task runs", |bench| bench.worker.run(id).is_some()).await;
    let run = bench.worker.run(id).unwrap();
    bench.worker.task_states.insert(id, TaskState::adopted(run));
    bench.turn();
    let ready =
        |bench: &Bench| bench.session.reporter.statuses().values().any(|status| status.ready);
    assert!(ready(&bench), "it was ready before");
    let (check, status, detail) = (Check::Health, None, "connection refused".to_owned());
    bench.worker.handle_probe_result(ProbeResult { task: id, check, run, status, detail });
    bench.turn();
    assert!(!ready(&bench));
}
