//! One event watcher for each manager. The test checks that each received every committed change
//! once, complete and in order, however often its stream broke.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use tonic::{Code, Status};
use warren_wire::v1::events_client::EventsClient;
use warren_wire::v1::{Event, WatchEventsRequest, WatchEventsResponse};

use crate::api::channel;
use crate::fleet::SOON;
use crate::load::run_apart;
use crate::{lock, wait};

/// The delay before reopening a broken stream.
const PAUSE: Duration = Duration::from_millis(100);
/// The timeout for the start of a stream. The watcher then tries again.
const BEGIN_TIME_MAX: Duration = Duration::from_secs(10);

/// The watchers. Dropping the value stops them.
pub struct Watchers {
    _stop: DropGuard,
    seen: Vec<Arc<Mutex<Seen>>>,
}

/// The events that one watcher received.
#[derive(Default)]
struct Seen {
    entries: Vec<WatchEventsResponse>,
    streams: usize,
    /// The error from a manager that couldn't resume the stream where it left off.
    over: Option<Status>,
}

/// All committed changes, in order.
pub struct Committed {
    entries: Vec<WatchEventsResponse>,
    streams: usize,
}

impl Watchers {
    /// Starts a watcher for each of these managers, through their sockets.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(sockets: &[PathBuf]) -> anyhow::Result<Self> {
        let (mut seen, mut work) = (Vec::new(), Vec::new());
        for socket in sockets {
            let one = Arc::new(Mutex::new(Seen::default()));
            work.push(watch(socket.clone(), Arc::clone(&one)));
            seen.push(one);
        }
        Ok(Self { _stop: run_apart(None, work)?, seen })
    }

    /// Waits until each watcher has received everything that is committed now, and compares.
    ///
    /// # Errors
    /// A watcher missed an event, received one twice or a wrong one, or received nothing for a long
    /// time. It also fails if the managers no longer keep all events, because the comparison is
    /// then impossible.
    pub async fn compared(&self, sockets: &[PathBuf]) -> anyhow::Result<Committed> {
        let first = sockets.first().context("a manager")?;
        let committed =
            wait::until("all events are told", SOON, async || kept(first).await).await?;
        let begins = committed.first().and_then(|entry| entry.events.first());
        let begins = begins.context("events")?;
        ensure!(begins.subject == "cluster", "the first events are not kept: {begins:?}");
        let last = committed.last().map_or(0, |entry| entry.index);
        for (place, seen) in self.seen.iter().enumerate() {
            let what = format!("the watcher of manager {place} has revision {last}");
            wait::until(&what, SOON, async || {
                let seen = lock(seen);
                let came = seen.entries.last().map_or(0, |entry| entry.index);
                // A watcher that must start over receives nothing more.
                ensure!(came >= last || seen.over.is_some(), "{came} after {}", seen.streams);
                Ok(())
            })
            .await?;
            same(place, &lock(seen), &committed)?;
        }
        let streams = self.seen.iter().map(|seen| lock(seen).streams).sum();
        Ok(Committed { entries: committed, streams })
    }
}

async fn watch(socket: PathBuf, seen: Arc<Mutex<Seen>>) {
    let mut events = EventsClient::new(channel(&socket));
    loop {
        let after_revision = lock(&seen).entries.last().map(|entry| entry.index);
        let request =
            WatchEventsRequest { after_index: after_revision, follow: true, ..Default::default() };
        match timeout(BEGIN_TIME_MAX, events.watch_events(request)).await {
            Ok(Ok(stream)) => {
                lock(&seen).streams += 1;
                let mut stream = stream.into_inner();
                while let Ok(Some(entry)) = stream.message().await {
                    lock(&seen).entries.push(entry);
                }
            }
            Ok(Err(status)) if status.code() == Code::OutOfRange => {
                lock(&seen).over = Some(status);
                return;
            }
            Ok(Err(_)) | Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// All events that the manager still keeps.
async fn kept(socket: &Path) -> anyhow::Result<Vec<WatchEventsResponse>> {
    let mut events = EventsClient::new(channel(socket));
    let mut stream = events.watch_events(WatchEventsRequest::default()).await?.into_inner();
    let mut entries = Vec::new();
    while let Some(entry) = stream.message().await? {
        entries.push(entry);
    }
    Ok(entries)
}

fn same(place: usize, seen: &Seen, committed: &[WatchEventsResponse]) -> anyhow::Result<()> {
    if let Some(status) = &seen.over {
        // The managers still have the whole history, so this response is unjustified.
        anyhow::bail!("the watcher of manager {place} was told to start over: {status}");
    }
    for (number, entry) in committed.iter().enumerate() {
        let sent = seen.entries.get(number);
        ensure!(
            sent == Some(entry),
            "the watcher of manager {place} was sent {sent:?} where {entry:?} was committed"
        );
    }
    Ok(())
}

impl Committed {
    /// The changes to a service's spec, starting with its creation. The change at index `n` led to
    /// generation `n + 1`.
    pub(super) fn changes_of(&self, service: &str) -> Vec<&Event> {
        let intent = ["created", "updated", "scaled"];
        let of = |event: &&Event| {
            event.subject == "service"
                && event.service == service
                && intent.contains(&event.action.as_str())
        };
        self.events().filter(of).collect()
    }

    /// The names of the created services.
    pub(super) fn created(&self) -> impl Iterator<Item = &str> {
        let made =
            self.events().filter(|event| event.subject == "service" && event.action == "created");
        made.map(|event| event.service.as_str())
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.entries.iter().flat_map(|entry| &entry.events)
    }
}

impl fmt::Display for Committed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (entries, streams) = (self.entries.len(), self.streams);
        write!(f, "{entries} change sets sent to every watcher, over {streams} streams in all")
    }
}
