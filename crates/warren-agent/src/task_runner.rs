//! Starts, stops and removes one task. The steps run sequentially, each with a timeout.

use crate::image_fetch::{ImageFetch, progress_text};
use crate::metrics;
use crate::pauses::Pauses;
use crate::runtime::{failure, with_timeout};
use crate::task_files::TaskFiles;
use futures::TryFutureExt as _;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use warren_core::assignment::Assignment;
use warren_core::converge::{ContainerKey, Failure, FailureKind, RuntimeStep, Scan};
use warren_core::id::TaskId;
use warren_core::prefetch::{Prefetch, WhichImage};
use warren_core::spec::{PULL_TIMEOUT, PinnedImage};
use warren_drivers::network::kernel::conntrack::ConnectionWatch;
use warren_drivers::runtime::{
    Container, ContainerRuntime, ContainerSpec, Dns, Labels, PullProgress, RuntimeError,
};

use crate::cache::Membership;

/// The timeout for one runtime call. A loaded engine takes seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Extra time that a stop may take beyond the task's own stop timeout.
const STOP_SLACK: Duration = Duration::from_secs(15);

/// The steps of one task.
pub(crate) struct TaskRunner {
    pub(crate) task: TaskId,
    pub(crate) steps: Vec<RuntimeStep>,
    /// Absent for a container without an assignment, which is only stopped and removed.
    pub(crate) assignment: Option<Assignment>,
    /// The task's containers whose output may be archived, as they were last listed.
    pub(crate) archivable: Vec<Container>,
    pub(crate) membership: Membership,
    pub(crate) network: String,
    /// Whether the container uses the node's DNS server.
    pub(crate) resolver: bool,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) task_files: TaskFiles,
    pub(crate) pauses: Pauses,
    pub(crate) progress: mpsc::Sender<Progress>,
    /// Cancels fetching an image or files, the only step that can take long and is safe to
    /// interrupt.
    pub(crate) cancel: CancellationToken,
}

/// A task runner's progress.
#[derive(Debug)]
pub(crate) enum Progress {
    /// A step starts.
    Begun(TaskId, RuntimeStep),
    /// A readable description of the progress.
    Note(TaskId, String),
    /// News about the image of the task's successor.
    Prefetch(TaskId, Prefetch),
}

/// A task runner's result.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) task: TaskId,
    /// The digest of the image, if the task runner had to resolve it.
    pub(crate) image: Option<PinnedImage>,
    /// The result of each scan of the task's mounts.
    pub(crate) scans: Vec<Scan>,
    /// The watch of the task's connections, which its next runner takes over.
    pub(crate) connections: Option<ConnectionWatch>,
    pub(crate) result: Result<(), (RuntimeStep, Failure)>,
}

/// The results of earlier steps that later ones need.
#[derive(Default)]
struct StepResults {
    image: Option<PinnedImage>,
    created: Option<ContainerKey>,
    scans: Vec<Scan>,
    connections: Option<ConnectionWatch>,
}

impl TaskRunner {
    /// `connections` is what the task's last runner has left.
    pub(crate) async fn run(self, connections: Option<ConnectionWatch>) -> Done {
        let mut results = StepResults { connections, ..StepResults::default() };
        let mut result = Ok(());
        for step in &self.steps {
            if self.progress.send(Progress::Begun(self.task, step.clone())).await.is_err() {
                break;
            }

            let started_at = Instant::now();
            let outcome = self.step(step, &mut results).await;
            metrics::step(step, started_at.elapsed(), outcome.is_ok());

            if let Err(failure) = outcome {
                tracing::warn!(
                    task = %self.task,
                    step = step.name(),
                    error = %failure.message,
                    "step failed"
                );
                result = Err((step.clone(), failure));
                break;
            }
            tracing::debug!(task = %self.task, step = step.name(), "step done");
        }

        let StepResults { image, scans, connections, .. } = results;
        Done { task: self.task, image, scans, connections, result }
    }

    async fn step(&self, step: &RuntimeStep, results: &mut StepResults) -> Result<(), Failure> {
        let runtime = &self.runtime;
        match step {
            RuntimeStep::Fetch => {
                let fetch = call_with_timeout("fetching the image", PULL_TIMEOUT, self.fetch());
                let fetched = tokio::select! {
                    fetched = fetch => fetched,
                    () = self.cancel.cancelled() => return Err(moot()),
                };
                results.image = Some(fetched?);
                self.provide_files().await
            }
            RuntimeStep::Create => {
                if self.is_run() {
                    self.task_files.started.check(self.task).await?;
                }
                results.created = Some(self.create(results.image.clone()).await?);
                self.record_start().await
            }
            RuntimeStep::ScanCreated => {
                if results.connections.is_none() {
                    results.connections = self.watch_connections().await;
                }
                let scan = self.scan(results.created.as_ref(), results.connections.as_mut()).await;
                results.scans.push(scan);
                Ok(())
            }
            RuntimeStep::Scan(key) => {
                results.scans.push(self.scan(Some(key), results.connections.as_mut()).await);
                Ok(())
            }
            RuntimeStep::StartCreated => match &results.created {
                Some(container) => self.start(container).await,
                None => Err(moot()),
            },
            RuntimeStep::Start(key) => {
                if let Some(container) = self.archivable(key) {
                    self.task_files.logs.before_restart(&**runtime, container).await;
                }

                // Provide the files and wait for the firewall again: neither the secrets' tmpfs nor
                // the rules survive a reboot.
                self.provide_files().await?;
                if let Some(assignment) = &self.assignment {
                    self.task_files.gate.pass(assignment).await?;
                    let paths = runtime
                        .check_paths_exist(&assignment.template.mounts, &assignment.existing);
                    call("checking the mounted paths", paths).await?;
                }
                self.record_start().await?;
                self.start(key).await
            }
            RuntimeStep::Stop(key, stop) => {
                let limit = stop.timeout + STOP_SLACK;
                let work = runtime.stop(key, stop.signal, stop.timeout);
                call_with_timeout("stopping the container", limit, work).await
            }
            RuntimeStep::Kill(key) => call("killing the container", runtime.kill(key)).await,
            RuntimeStep::Remove(key) => {
                if let Some(container) = self.archivable(key) {
                    self.task_files.logs.before_removal(&**runtime, container).await;
                }
                call("removing the container", runtime.remove(key)).await
            }
        }
    }

    fn archivable(&self, key: &ContainerKey) -> Option<&Container> {
        self.archivable.iter().find(|container| container.id == *key)
    }

    async fn start(&self, container: &ContainerKey) -> Result<(), Failure> {
        // A writer that started during the pause of a snapshot would void it.
        let writes_data =
            self.assignment.as_ref().is_some_and(|assignment| assignment.template.writes_data());
        let _no_pause = if writes_data { Some(self.pauses.exclude().await) } else { None };
        call("starting the container", self.runtime.start(container)).await
    }

    /// A scan that fails doesn't stop the task. Its mounts then count as changed.
    async fn scan(
        &self,
        container: Option<&ContainerKey>,
        connections: Option<&mut ConnectionWatch>,
    ) -> Scan {
        let Some(container) = container else { return Scan::default() };
        let files = match call("scanning the mounts", self.runtime.scan_mounts(container)).await {
            Ok(fingerprint) => Some(fingerprint),
            Err(failure) => {
                tracing::warn!(task = %self.task, error = %failure.message, "cannot tell whether mounts have changed");
                return Scan::default();
            }
        };

        // This comes after the files, so that it includes the connection of whoever has uploaded
        // one of them.
        let is_isolated = match connections {
            Some(watch) => watch.is_isolated().await,
            None => false,
        };
        let scan = Scan { files, is_isolated, ..Scan::default() };

        // The rest only matters until the task's version is accepted.
        let Some(assignment) = self.on_trial() else { return scan };
        let stats = call("reading the CPU time", self.runtime.stats(container)).await;
        let cpu_limit = assignment.template.resources.cpus;
        Scan { cpu: stats.ok().map(|stats| stats.cpu), cpu_limit, ..scan }
    }

    /// Starts to watch the connections of a task on trial. Without a watch, it never counts as
    /// isolated.
    async fn watch_connections(&self) -> Option<ConnectionWatch> {
        let address = self.on_trial()?.address;
        let opened = ConnectionWatch::open(address, self.membership.gateway()).await;
        if let Err(error) = &opened {
            tracing::warn!(task = %self.task, %error, "cannot watch the connections of a new version");
        }
        opened.ok()
    }

    fn on_trial(&self) -> Option<&Assignment> {
        self.assignment.as_ref().filter(|assignment| assignment.smoke.trial.is_some())
    }

    fn is_run(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| assignment.run.is_some())
    }

    async fn record_start(&self) -> Result<(), Failure> {
        if self.is_run() { self.task_files.started.record(self.task).await } else { Ok(()) }
    }

    /// Pulls the image and protects it from removal.
    async fn fetch(&self) -> Result<PinnedImage, RuntimeError> {
        let Some(assignment) = &self.assignment else {
            return Err(RuntimeError::NotFound { what: format!("assignment of {}", self.task) });
        };
        let template = &assignment.template;
        let fetch = ImageFetch {
            task: self.task,
            which: WhichImage::Own,
            image: &template.image,
            pinned: template.pinned.as_ref(),
            pull: template.pull,
            runtime: &self.runtime,
            task_files: &self.task_files,
        };

        let (progress, updates) = watch::channel(PullProgress::default());
        tokio::select! {
            fetched = fetch.run(&progress) => fetched,
            never = self.report_progress(updates) => match never {},
        }
    }

    /// Makes the task's secrets and configs available.
    async fn provide_files(&self) -> Result<(), Failure> {
        let Some(assignment) = &self.assignment else { return Ok(()) };
        tokio::select! {
            provided = self.task_files.provide(assignment) => provided,
            () = self.cancel.cancelled() => Err(moot()),
        }
    }

    async fn report_progress(&self, mut updates: watch::Receiver<PullProgress>) -> Infallible {
        while updates.changed().await.is_ok() {
            let progress = *updates.borrow_and_update();
            let note = Progress::Note(self.task, progress_text(progress));
            if self.progress.send(note).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }

    async fn create(&self, image: Option<PinnedImage>) -> Result<ContainerKey, Failure> {
        let (Some(assignment), Some(image)) = (&self.assignment, image) else {
            return Err(moot());
        };

        let mut template = assignment.template.clone();
        template.container.extra_hosts.extend(self.task_files.gate.pass(assignment).await?);
        template.env.extend(self.task_files.variables(assignment).await?);

        let spec = ContainerSpec {
            labels: labels(assignment, &self.membership),
            template,
            image,
            network: self.network.clone(),
            address: assignment.address,
            dns: if self.resolver { self.dns(assignment) } else { Dns::default() },
            files: self.task_files.files(assignment),
            existing: assignment.existing.clone(),
            copies: assignment.copies.clone(),
        };
        call("creating the container", self.runtime.create(&spec)).await
    }

    /// Call this after passing the scope gate, or the traffic view may lack the task's own service.
    fn dns(&self, assignment: &Assignment) -> Dns {
        let view = Arc::clone(&self.task_files.gate.traffic.borrow());
        Dns {
            servers: vec![self.membership.gateway()],
            search: vec![self.membership.zone.clone()],
            reserved_names: view.reserved_names(&assignment.name, &assignment.app_names),
        }
    }
}

/// The failure of a step that was canceled, or has nothing to work on.
fn moot() -> Failure {
    Failure { kind: FailureKind::Moot, message: "the step is no longer needed".to_owned() }
}

fn labels(assignment: &Assignment, membership: &Membership) -> Labels {
    Labels {
        cluster: membership.cluster.to_string(),
        epoch: u64::from(membership.epoch),
        service: assignment.name.clone(),
        service_id: assignment.service,
        task: assignment.task,
        slot: assignment.slot,
        node: membership.node,
        version: assignment.revision,
        // Container labels are immutable, so there's no label for the revision's role in a rollout:
        // that changes, and only the cluster knows it.
    }
}

async fn call<T>(
    what: &'static str,
    work: impl Future<Output = Result<T, RuntimeError>>,
) -> Result<T, Failure> {
    call_with_timeout(what, CALL_TIMEOUT, work).await
}

fn call_with_timeout<T>(
    what: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, RuntimeError>>,
) -> impl Future<Output = Result<T, Failure>> {
    with_timeout(what, limit, work).map_err(|error| failure(&error))
}
