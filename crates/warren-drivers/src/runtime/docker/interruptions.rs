//! Tells a container that has exited by itself from one that was told to stop, or went down with
//! the engine.
//!
//! `docker inspect` shows no difference, but the engine's event log does. It has a `kill` event for
//! each signal that the engine has sent. And it only lives in memory, so if it lacks a whole run,
//! the engine has restarted since.

use crate::runtime::docker::client::{Client, READ_TIMEOUT};
use crate::runtime::{Container, ContainerKey, ContainerState, Exit, Interruption, RuntimeError};
use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures::TryStreamExt as _;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;

/// How many events the engine keeps (`eventsLimit` in Moby's `daemon/events`).
const EVENTS_KEPT: usize = 256;
/// SIGHUP, SIGUSR1 and SIGUSR2, as events name them. They usually ask for a reload or a progress
/// report. If one is a container's stop signal, there's a `stop` event too.
const HARMLESS_SIGNALS: [&str; 3] = ["1", "10", "12"];
/// The exit code that a starting engine records for a container that's gone, as after a power loss.
const UNKNOWN_CODE: i32 = 255;

/// Remembers which exits were interruptions, because the engine soon forgets its events.
#[derive(Debug, Default)]
pub(super) struct Interruptions {
    verdicts: Mutex<BTreeMap<ContainerKey, Verdict>>,
}

#[derive(Clone, Copy, Debug)]
struct Verdict {
    exited_at: u64,
    interruption: Option<Interruption>,
}

impl Interruptions {
    /// Sets `interruption` for those of `containers` that have exited.
    pub(super) async fn mark(
        &self,
        client: &Client,
        containers: &mut [Container],
    ) -> Result<(), RuntimeError> {
        let mut verdicts = self.verdicts.lock().await;
        let mut cached_log = None;

        for container in containers {
            let ContainerState::Exited(exit) = &mut container.state else { continue };
            if let Some(verdict) = verdicts.get(&container.id)
                && verdict.exited_at == exit.at
            {
                exit.interruption = verdict.interruption;
                continue;
            }

            let log = match &mut cached_log {
                Some(log) => log,
                None => cached_log.insert(EventLog::read(client).await?),
            };
            exit.interruption = log.interruption_of(&container.id, *exit);
            let verdict = Verdict { exited_at: exit.at, interruption: exit.interruption };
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
    /// The ID of the container, or of another kind of object.
    subject: String,
    kind: EventKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EventKind {
    Start,
    StopSignal,
    Exit,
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

        // The API has no start time, but each start recreates the default network, unless that's
        // turned off.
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

    /// What stopped the last run of a container from outside, if anything did.
    pub(super) fn interruption_of(
        &self,
        container: &ContainerKey,
        exit: Exit,
    ) -> Option<Interruption> {
        let kinds = || {
            let newest_first =
                self.events.iter().rev().filter(|event| event.subject == container.0);
            newest_first.map(|event| event.kind)
        };

        // A full log may just have dropped the run.
        let has_seen_run = kinds().any(|kind| matches!(kind, EventKind::Start | EventKind::Exit));
        let has_restarted = (!has_seen_run && self.events.len() < EVENTS_KEPT)
            || self.started_at.is_some_and(|at| at > exit.at);
        let went_down_with_engine = !self.has_live_restore || exit.code == Some(UNKNOWN_CODE);
        if exit.at < self.booted_at || (has_restarted && went_down_with_engine) {
            return Some(Interruption::Restart);
        }

        let mut last_run = kinds().take_while(|kind| *kind != EventKind::Start);
        last_run.any(|kind| kind == EventKind::StopSignal).then_some(Interruption::Signal)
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
            Some("die") => EventKind::Exit,
            Some("stop") => EventKind::StopSignal,
            Some("kill") if !HARMLESS_SIGNALS.contains(&signal.as_str()) => EventKind::StopSignal,
            Some(_) | None => EventKind::Other,
        };

        Self { subject: actor.id.unwrap_or_default(), kind }
    }
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Other, Start, StopSignal};
    use super::Interruption::{Restart, Signal};
    use super::*;

    const EXITED_AT: u64 = 100;

    fn event(subject: &str, kind: EventKind) -> Event {
        Event { subject: subject.to_owned(), kind }
    }

    fn log(events: Vec<Event>) -> EventLog {
        EventLog { events, has_live_restore: false, booted_at: 0, started_at: None }
    }

    fn exit_with(code: i32) -> Exit {
        Exit { at: EXITED_AT, code: Some(code), out_of_memory: false, interruption: None }
    }

    fn of_db(log: &EventLog) -> Option<Interruption> {
        log.interruption_of(&ContainerKey("db".to_owned()), exit_with(143))
    }

    #[test]
    fn only_a_signal_to_the_last_run_interrupts_it() {
        let start = || event("db", Start);
        assert_eq!(of_db(&log(vec![start(), event("db", StopSignal)])), Some(Signal));

        assert_eq!(of_db(&log(vec![start(), event("web", StopSignal)])), None);
        assert_eq!(of_db(&log(vec![event("db", StopSignal), start()])), None);
    }

    #[test]
    fn restart_of_the_engine_interrupts_unless_it_has_live_restore() {
        let restarted = || log(vec![event("web", Start)]);
        assert_eq!(of_db(&restarted()), Some(Restart));
        assert_eq!(of_db(&log(Vec::new())), Some(Restart));

        assert_eq!(of_db(&EventLog { has_live_restore: true, ..restarted() }), None);
        let rebooted = EventLog { has_live_restore: true, booted_at: 150, ..restarted() };
        assert_eq!(of_db(&rebooted), Some(Restart));
    }

    /// The engine dates such an exit at its own start, so it isn't before the boot.
    #[test]
    fn power_loss_interrupts_even_with_live_restore() {
        for has_live_restore in [false, true] {
            let log = EventLog {
                has_live_restore,
                booted_at: 10,
                ..log(vec![event("a network", Other)])
            };
            let found =
                log.interruption_of(&ContainerKey("db".to_owned()), exit_with(UNKNOWN_CODE));
            assert_eq!(found, Some(Restart));
        }
    }

    #[test]
    fn full_log_is_no_sign_of_a_restart() {
        let full = || log(vec![event("web", Other); EVENTS_KEPT]);
        assert_eq!(of_db(&full()), None);
        assert_eq!(of_db(&EventLog { started_at: Some(10), ..full() }), None);

        assert_eq!(of_db(&EventLog { started_at: Some(150), ..full() }), Some(Restart));
        assert_eq!(of_db(&EventLog { booted_at: 150, ..full() }), Some(Restart));
    }
}
