//! This node's part in a transfer: it sends volumes, receives them, or both.

mod outlet;

use self::outlet::Outlet;
use crate::pauses::Pauses;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use warren_copier::{Error, Receiver, Sender, Sink as _, Source};
use warren_core::objects::directory::{FILE_ENTRY, STAGING_ENTRY};
use warren_core::objects::transfer::{CopyOrder, CopySource, DataSource, TransferKind};
use warren_core::units::Span;
use warren_drivers::runtime::{ContainerKey, ContainerRuntime, Writer};
use warren_wire::internal::copy_reply::Reply;
use warren_wire::{internal, v1};

pub(super) struct Job {
    pub(super) order: CopyOrder,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) pauses: Pauses,
}

/// What the leader sends during the copy.
type Input = Streaming<v1::ExecRequest>;
type Writers = BTreeMap<ContainerKey, Writer>;

/// Runs the copier's blocking calls, one at a time.
struct Copier(Arc<Mutex<CopierState>>);

struct CopierState {
    /// It has no trees if this node only receives.
    sender: Sender,
    outlet: Outlet,
}

impl Job {
    /// Dropping the future ends the copy and any pause. The leader has incomplete copies deleted.
    pub(super) async fn run(
        self,
        input: Input,
        replies: mpsc::Sender<internal::RelayReply>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), Status> {
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();

        let mut sources = Vec::new();
        for source in &self.order.sources {
            let path = self.runtime.locate_data(&source.data).await.map_err(failed)?;
            let mut skipped: Vec<_> = source.skipped.iter().map(PathBuf::from).collect();
            if path_of(source).is_some() {
                skipped.push(STAGING_ENTRY.into());
                // A task could otherwise have its directory restored as a file.
                if tokio::fs::metadata(&path).await.is_ok_and(|found| found.is_dir()) {
                    skipped.push(FILE_ENTRY.into());
                }
            }
            sources.push(Source { path, skipped, file_entry: FILE_ENTRY });
        }
        check_writers(&self.writers().await?, |writer| {
            writer.is_task && self.order.kind.live_passes() > 0
        })?;

        let mut targets = Vec::new();
        for target in &self.order.targets {
            targets.push(self.runtime.create_volume(target).await.map_err(failed)?);
        }

        let kind = self.order.kind;
        let outlet = Outlet::new(replies, cancel, permit);
        let copier = blocking(move || Copier::open(kind, &sources, &targets, outlet)).await?;

        if self.order.sources.is_empty() {
            receive(&copier, input).await
        } else {
            self.send(&copier, input).await
        }
    }

    async fn send(&self, copier: &Copier, mut input: Input) -> Result<(), Status> {
        let live_passes = self.order.kind.live_passes();
        for number in 1..=live_passes {
            let elapsed = copier.call(|sender, outlet| sender.live_pass(outlet)).await?;
            if number == live_passes && elapsed > self.order.limit {
                return Err(self.too_slow());
            }
            copier.call(|sender, outlet| sender.end_pass(outlet)).await?;

            // Wait until the receiver has caught up and, before a move's last pass, until the tasks
            // have stopped.
            next_input(&mut input).await?;
        }

        let pause = if matches!(self.order.kind, TransferKind::Snapshot | TransferKind::Backup) {
            self.last_pass_with_pause(copier).await?
        } else {
            self.last_pass_without_writers(copier).await?;
            None
        };

        let pause_ms = pause.map(|pause| u32::try_from(pause.as_millis()).unwrap_or(u32::MAX));
        let commit = move |sender: &mut Sender, outlet: &mut Outlet| {
            sender.commit(outlet)?;
            outlet
                .reply(Reply::Report(internal::CopyReport { size_bytes: sender.sizes(), pause_ms }))
        };
        copier.call(commit).await
    }

    /// Returns how long the writers were paused, if there were any.
    async fn last_pass_with_pause(&self, copier: &Copier) -> Result<Option<Duration>, Status> {
        let guard = self.pauses.begin().await;
        let writers = self.writers().await?;
        check_writers(&writers, |writer| writer.is_task)?;

        let running = writers.values().filter(|writer| writer.is_running);
        let running: Vec<_> = running.map(|writer| writer.container.clone()).collect();
        let mut pause = None;
        if !running.is_empty() {
            guard.record(&running);
            pause = Some(self.runtime.pause(&running, self.order.limit).await.map_err(failed)?);
        }

        let pass =
            timeout(self.order.limit, copier.call(|sender, outlet| sender.last_pass(outlet))).await;
        let resumed = match pause {
            Some(pause) => pause.resume().await.map(Some),
            None => Ok(None),
        };

        pass.map_err(|_| self.too_slow())??;
        let length = resumed.map_err(failed)?;
        self.check_none_started(&writers).await?;
        Ok(length)
    }

    /// The leader assumes that nothing is writing, but it may only have lost sight of a task.
    async fn last_pass_without_writers(&self, copier: &Copier) -> Result<(), Status> {
        let writers = self.writers().await?;
        check_writers(&writers, |_| false)?;
        if self.order.kind == TransferKind::Move {
            for path in self.order.sources.iter().filter_map(path_of) {
                self.runtime.check_unused(path).await.map_err(failed)?;
            }
        }

        copier.call(|sender, outlet| sender.last_pass(outlet)).await?;
        self.check_none_started(&writers).await
    }

    async fn check_none_started(&self, before: &Writers) -> Result<(), Status> {
        for (container, writer) in self.writers().await? {
            if before.get(&container).is_none_or(|known| known.started != writer.started) {
                return Err(failed(format!(
                    "container {} started during the copy: try again",
                    writer.name
                )));
            }
        }
        Ok(())
    }

    async fn writers(&self) -> Result<Writers, Status> {
        let mut writers = Writers::new();
        for source in &self.order.sources {
            for writer in self.runtime.writers(&source.data).await.map_err(failed)? {
                writers.insert(writer.container.clone(), writer);
            }
        }
        Ok(writers)
    }

    fn too_slow(&self) -> Status {
        let flag = match self.order.kind {
            TransferKind::Move => "--max-downtime",
            TransferKind::Snapshot => "--max-pause or the volume's `max_pause`",
            _ => "the volume's `max_pause`",
        };
        failed(format!(
            "copying the files that keep changing takes more than {}: raise {flag}, or try at a quieter time",
            Span(self.order.limit)
        ))
    }
}

async fn receive(copier: &Copier, mut input: Input) -> Result<(), Status> {
    loop {
        let batch = next_input(&mut input).await?;
        let apply = move |_: &mut Sender, outlet: &mut Outlet| {
            outlet.send(batch)?;
            Ok(outlet.is_complete)
        };
        if copier.call(apply).await? {
            return Ok(());
        }
    }
}

/// The leader ends the request if the copy stalls, so this needs no timeout of its own.
async fn next_input(input: &mut Input) -> Result<Vec<u8>, Status> {
    match input.message().await?.and_then(|request| request.message) {
        Some(v1::exec_request::Message::Stdin(bytes)) => Ok(bytes),
        Some(_) | None => Err(failed(Error::Interrupted)),
    }
}

/// The user's path that a source is, if any.
fn path_of(source: &CopySource) -> Option<&str> {
    let (DataSource::Volume(volume) | DataSource::UnusedVolume(volume)) = &source.data else {
        return None;
    };
    volume.storage.path()
}

/// Refuses running writers, except those that `may_run`.
fn check_writers(writers: &Writers, may_run: impl Fn(&Writer) -> bool) -> Result<(), Status> {
    match writers.values().find(|writer| writer.is_running && !may_run(writer)) {
        Some(writer) => Err(failed(format!(
            "container {} is running, and can write to the data: stop it first",
            writer.name
        ))),
        None => Ok(()),
    }
}

impl Copier {
    fn open(
        kind: TransferKind,
        sources: &[Source],
        targets: &[PathBuf],
        mut outlet: Outlet,
    ) -> Result<Self, Status> {
        let sender = Sender::open(sources).map_err(failed)?;

        if kind == TransferKind::Import {
            for Source { path: source, .. } in sources {
                // Docker creates an empty directory or volume for every mistyped name.
                if source.read_dir()?.next().is_none() {
                    return Err(failed(format!("{} is empty", source.display())));
                }
                if targets.iter().any(|target| target.starts_with(source)) {
                    return Err(failed(format!("{} contains Docker's volumes", source.display())));
                }
            }
        }

        if !targets.is_empty() {
            outlet.receiver = Some(Receiver::open(targets).map_err(failed)?);
        }
        Ok(Self(Arc::new(Mutex::new(CopierState { sender, outlet }))))
    }

    async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Sender, &mut Outlet) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let mut state = Arc::clone(&self.0).lock_owned().await;
        blocking(move || {
            let CopierState { sender, outlet } = &mut *state;
            outlet.read_bytes = 0;
            work(sender, outlet).map_err(failed)
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(failed)?
}

/// The leader only records the message.
fn failed(why: impl ToString) -> Status {
    Status::aborted(why.to_string())
}
