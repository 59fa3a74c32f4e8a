//! Tells a container that has finished its work from one that was told to stop and exited with 0.
//!
//! `docker inspect` shows no difference, but the engine's event log does. It has a `kill` event for each signal that
//! the engine has sent. And it only lives in memory, so if it begins after an exit, the engine has restarted since.

use crate::runtime::docker::client::{Client, READ_TIMEOUT};
use crate::runtime::{Container, ContainerKey, ContainerState, RuntimeError};
use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures::TryStreamExt as _;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;

/// How many events the engine keeps (`eventsLimit` in Moby's `daemon/events`).
const EVENTS_KEPT: usize = 256;
/// SIGHUP, SIGUSR1 and SIGUSR2, as events name them. They usually ask for a reload or a progress report. If one is a
/// container's stop signal, there's a `stop` event too.
const HARMLESS_SIGNALS: [&str; 3] = ["1", "10", "12"];

/// Remembers which exits were interruptions, because the engine soon forgets its events.
#[derive(Debug, Default)]
pub(super) struct Interruptions {
    verdicts: Mutex<BTreeMap<ContainerKey, Verdict>>,
}

#[derive(Clone, Copy, Debug)]
struct Verdict {
    exited_at: u64,
    interrupted: bool,
}

impl Interruptions {
    /// Sets `interrupted` for those of `containers` that have exited with 0.
    pub(super) async fn mark(
        &self,
        client: &Client,
        containers: &mut [Container],
    ) -> Result<(), RuntimeError> {
        let mut verdicts = self.verdicts.lock().await;
        let mut cached_log = None;

        for container in containers {
            let ContainerState::Exited(exit) = &mut container.state else { continue };
            if exit.code != Some(0) {
                continue;
            }
            if let Some(verdict) = verdicts.get(&container.id)
                && verdict.exited_at == exit.at
            {
                exit.interrupted = verdict.interrupted;
                continue;
            }

            let log = match &mut cached_log {
                Some(log) => log,
                None => cached_log.insert(EventLog::read(client).await?),
            };
            exit.interrupted = log.was_interrupted(&container.id, exit.at);
            let verdict = Verdict { exited_at: exit.at, interrupted: exit.interrupted };
            verdicts.insert(container.id.clone(), verdict);
        }
        Ok(())
    }

    /// Forgets all containers but these.
    pub(super) async fn retain(&self, containers: &[Container]) {
        let mut verdicts = self.verdicts.lock().await;
        verdicts.retain(|id, _| containers.iter().any(|container| container.id == *id));
    }
}

/// What the engine remembers. Times are nanoseconds since the Unix epoch.
pub(super) struct EventLog {
    /// Oldest first.
    events: Vec<Event>,
    /// Whether containers keep running while the engine restarts.
    has_live_restore: bool,
    booted_at: u64,
    /// When the engine started. Absent if that's unknown.
    started_at: Option<u64>,
}

#[derive(Clone)]
struct Event {
    at: u64,
    /// The ID of the container, or of another kind of object.
    subject: String,
    kind: EventKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EventKind {
    Start,
    StopSignal,
    Other,
}

impl EventLog {
    pub(super) async fn read(client: &Client) -> Result<Self, RuntimeError> {
        const WHAT: &str = "reading the engine's events";

        // The engine would wait for an end that's in its future, so use its clock rather than ours.
        let info = client.call(WHAT, READ_TIMEOUT, client.docker.info()).await?;
        let now = info.system_time.unwrap_or_default().parse::<jiff::Timestamp>();
        let now =
            now.map_err(|error| client.unavailable(format!("its time is invalid: {error}")))?;

        let until = format!("{}.{:09}", now.as_second(), now.subsec_nanosecond());
        // Both bounds are Unix times, so this asks for every event that the engine still has.
        let query = EventsOptionsBuilder::new().since("1").until(&until).build();
        let events = client.docker.events(Some(query)).map_ok(Event::from).try_collect();
        let events = client.call(WHAT, READ_TIMEOUT, events).await?;

        // The API has no start time, but each start recreates the default network, unless that's turned off.
        let bridge = client.docker.inspect_network("bridge", None);
        let started_at = match client.call(WHAT, READ_TIMEOUT, bridge).await {
            Ok(network) => network.created.as_deref().and_then(parse_time),
            Err(RuntimeError::NotFound { .. }) => None,
            Err(error) => return Err(error),
        };

        let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
        let booted_at = now.as_duration().unsigned_abs().saturating_sub(uptime);
        Ok(Self {
            events,
            started_at,
            has_live_restore: info.live_restore_enabled == Some(true),
            booted_at: u64::try_from(booted_at.as_nanos()).unwrap_or_default(),
        })
    }

    /// Whether the last run of a container, which exited at this time, was told to stop or may have been.
    pub(super) fn was_interrupted(&self, container: &ContainerKey, exited_at: u64) -> bool {
        let covers_exit = self.events.first().is_some_and(|oldest| oldest.at <= exited_at);
        if covers_exit {
            let newest_first =
                self.events.iter().rev().filter(|event| event.subject == container.0);
            let mut last_run = newest_first.take_while(|event| event.kind != EventKind::Start);
            return last_run.any(|event| event.kind == EventKind::StopSignal);
        }

        // A full log may just have dropped the exit.
        let has_restarted =
            self.events.len() < EVENTS_KEPT || self.started_at.is_some_and(|at| at > exited_at);
        let has_rebooted = exited_at < self.booted_at;
        has_rebooted || (has_restarted && !self.has_live_restore)
    }
}

/// Parses an RFC 3339 time, which may have the offset of the engine's time zone.
fn parse_time(text: &str) -> Option<u64> {
    let time = text.parse::<jiff::Timestamp>().ok()?;
    u64::try_from(time.as_nanosecond()).ok()
}

impl From<EventMessage> for Event {
    fn from(message: EventMessage) -> Self {
        let actor = message.actor.unwrap_or_default();
        let signal = actor.attributes.unwrap_or_default().remove("signal").unwrap_or_default();
        let kind = match message.action.as_deref() {
            Some("start") => EventKind::Start,
            Some("stop") => EventKind::StopSignal,
            Some("kill") if !HARMLESS_SIGNALS.contains(&signal.as_str()) => EventKind::StopSignal,
            Some(_) | None => EventKind::Other,
        };

        let at = message.time_nano.and_then(|at| u64::try_from(at).ok()).unwrap_or_default();
        Self { at, subject: actor.id.unwrap_or_default(), kind }
    }
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Other, Start, StopSignal};
    use super::*;

    const EXITED_AT: u64 = 100;

    fn event(at: u64, subject: &str, kind: EventKind) -> Event {
        Event { at, subject: subject.to_owned(), kind }
    }

    fn log(events: Vec<Event>) -> EventLog {
        EventLog { events, has_live_restore: false, booted_at: 0, started_at: None }
    }

    fn interrupts_db(log: &EventLog) -> bool {
        log.was_interrupted(&ContainerKey("db".to_owned()), EXITED_AT)
    }

    #[test]
    fn only_a_signal_to_the_last_run_interrupts_it() {
        let start = || event(50, "db", Start);
        assert!(interrupts_db(&log(vec![start(), event(99, "db", StopSignal)])));
        // The engine logs a signal after sending it, by when a quick process has exited.
        assert!(interrupts_db(&log(vec![start(), event(101, "db", StopSignal)])));

        assert!(!interrupts_db(&log(vec![start(), event(99, "web", StopSignal)])));
        assert!(!interrupts_db(&log(vec![event(40, "db", StopSignal), start()])));
    }

    #[test]
    fn restart_of_the_engine_interrupts_unless_it_has_live_restore() {
        let restarted = || log(vec![event(200, "web", Start)]);
        assert!(interrupts_db(&restarted()));
        assert!(interrupts_db(&log(Vec::new())));

        assert!(!interrupts_db(&EventLog { has_live_restore: true, ..restarted() }));
        assert!(interrupts_db(&EventLog { has_live_restore: true, booted_at: 150, ..restarted() }));
    }

    #[test]
    fn full_log_is_no_sign_of_a_restart() {
        let full = || log(vec![event(200, "web", Other); EVENTS_KEPT]);
        assert!(!interrupts_db(&full()));
        assert!(!interrupts_db(&EventLog { started_at: Some(10), ..full() }));

        assert!(interrupts_db(&EventLog { started_at: Some(150), ..full() }));
        assert!(interrupts_db(&EventLog { booted_at: 150, ..full() }));
    }
}
