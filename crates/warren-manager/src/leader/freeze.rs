//! Freeze windows: calendar times at which rollouts are held. The leader uses the windows in its
//! own configuration, in UTC and by its own wall clock.
//!
//! While a window is open, the leader freezes all rollouts, unless a person has frozen them
//! already. When the window closes, the leader ends its freeze. It never changes a freeze that a
//! person made.

use crate::wall_clock::wall_now;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::calendar;
use warren_core::command::Command;
use warren_core::objects::service::{Actor, Freeze};
use warren_core::time::{WallTime, millis};
use warren_raft::Raft;

/// How often the leader checks the windows. They open at whole minutes, and a check costs
/// microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum window, since cron's resolution is one minute.
const LENGTH_MIN: Duration = Duration::from_secs(60);
/// The maximum window. A longer freeze must be set by hand.
const LENGTH_MAX: Duration = Duration::from_secs(62 * 24 * 3600);
/// Maximum length of the reason, in bytes, so that it fits on one line of `warren freeze status`.
const REASON_BYTES_MAX: usize = 200;
/// The prefix of the actor name if a window made the freeze.
const ACTOR: &str = "freeze window ";
/// The number of cron fields.
const FIELDS: usize = 5;

/// A calendar time at which rollouts are held.
#[derive(Clone, Debug)]
pub struct FreezeWindow {
    /// The reason for the freeze, which is also the window's name. Not empty.
    reason: String,
    /// When the window opens, in UTC.
    opens: calendar::Calendar,
    /// How long the window stays open: from [`LENGTH_MIN`] to [`LENGTH_MAX`].
    length: Duration,
}

/// Why a text is not a valid freeze window.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FreezeWindowError {
    /// A field, the duration or the reason is missing.
    #[error(
        "{0:?} is not a freeze window: write MINUTE HOUR DAY MONTH WEEKDAY DURATION REASON, as in 0 18 * * 5 62h weekend"
    )]
    Incomplete(String),
    /// A field has an invalid value.
    #[error("freeze window {window:?}: {field} {value:?}: {why}")]
    Field {
        /// The whole text.
        window: String,
        /// The name of the field.
        field: &'static str,
        /// The value of the field.
        value: String,
        /// What is wrong with the value, and what to write instead.
        why: String,
    },
}

impl FreezeWindow {
    /// Parses `MINUTE HOUR DAY MONTH WEEKDAY DURATION REASON`. The first five are cron fields in
    /// UTC. The duration says how long the window stays open, and the reason has one or more words.
    ///
    /// # Errors
    /// The text is incomplete, or a field is invalid. The error names the field and the reason.
    pub fn parse(text: &str) -> Result<Self, FreezeWindowError> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let incomplete = || FreezeWindowError::Incomplete(text.to_owned());
        let (fields, rest) = words.split_at_checked(FIELDS).ok_or_else(incomplete)?;
        let (length, reason) = rest.split_first().ok_or_else(incomplete)?;

        let refuse = |field, value: &str, why: String| FreezeWindowError::Field {
            window: text.to_owned(),
            field,
            value: value.to_owned(),
            why,
        };
        let time = fields.join(" ");
        let opens = calendar::Calendar::parse(&time).map_err(|why| refuse("time", &time, why))?;

        let length = match humantime::parse_duration(length) {
            Ok(length) if (LENGTH_MIN..=LENGTH_MAX).contains(&length) => length,
            _ => {
                let why = "write 1m to 62d, as in 90m, 62h or 15d".to_owned();
                return Err(refuse("duration", length, why));
            }
        };

        let reason = reason.join(" ");
        if reason.is_empty() {
            return Err(incomplete());
        }
        if reason.len() > REASON_BYTES_MAX {
            let why = format!("longer than {REASON_BYTES_MAX} bytes: write fewer words");
            return Err(refuse("reason", &reason, why));
        }
        Ok(Self { reason, opens, length })
    }

    /// Whether the window is open at `now`.
    fn is_open(&self, now: WallTime) -> bool {
        let began = WallTime(now.0.saturating_sub(millis(self.length)));
        self.opens.next(began).is_some_and(|next| next <= now)
    }

    fn actor(&self) -> Actor {
        Actor::named(format!("{ACTOR}{}", self.reason))
    }
}

/// The window that is open at `now`. If several are open, it is the first in the list.
fn open(windows: &[FreezeWindow], now: WallTime) -> Option<&FreezeWindow> {
    windows.iter().find(|window| window.is_open(now))
}

/// Whether a window made this freeze, and not a person.
pub(crate) fn is_window(freeze: &Freeze) -> bool {
    freeze.by.name.starts_with(ACTOR)
}

/// The command to propose at `now`, if any. `freeze` is the current freeze of all rollouts.
fn due(windows: &[FreezeWindow], freeze: Option<&Freeze>, now: WallTime) -> Option<Command> {
    let is_manual = freeze.is_some_and(|freeze| !is_window(freeze));
    if is_manual {
        return None;
    }
    // If a person has set a freeze since, `seen` is outdated and the command is refused.
    let seen = freeze.cloned();
    let set = |reason, by| Some(Command::SetFreeze { service: None, reason, by, seen });
    match (open(windows, now), freeze) {
        (Some(window), Some(freeze)) if freeze.by == window.actor() => None,
        (Some(window), Some(_) | None) => set(Some(window.reason.clone()), window.actor()),
        (None, Some(freeze)) => set(None, freeze.by.clone()),
        (None, None) => None,
    }
}

/// Starts and ends freezes according to the windows. Lives for one term of leadership.
pub(crate) struct Calendar {
    pub(crate) raft: Raft,
    pub(crate) windows: Vec<FreezeWindow>,
}

impl Calendar {
    /// Runs until it is dropped. Each round checks the windows again, so a failed proposal is
    /// repeated.
    pub(crate) async fn run(self) {
        loop {
            let due = due(&self.windows, self.raft.state().borrow().freeze(), wall_now());
            if let Some(command) = due {
                self.propose(command).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn propose(&self, command: Command) {
        match self.raft.write(command.clone()).await {
            Ok(Ok(_)) => tracing::info!(?command, "a freeze window opened or closed"),
            Ok(Err(why)) => tracing::info!(%why, "a freeze window was overtaken by another change"),
            Err(error) => tracing::warn!(%error, "a freeze window could not be written"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;
    use warren_core::time::ClusterTime;

    fn at(text: &str) -> WallTime {
        let time = humantime::parse_rfc3339(text).unwrap();
        WallTime(millis(time.duration_since(UNIX_EPOCH).unwrap()))
    }

    fn windows(texts: &[&str]) -> Vec<FreezeWindow> {
        texts.iter().map(|text| FreezeWindow::parse(text).unwrap()).collect()
    }

    fn opened(windows: &[FreezeWindow], time: &str) -> Option<String> {
        open(windows, at(time)).map(|window| window.reason.clone())
    }

    #[test]
    fn window_is_open_from_its_start_for_its_duration() {
        let weekend = windows(&["0 18 * * 5 62h weekend"]);
        for (time, expected) in [
            // A Friday and the Monday after it.
            ("2026-11-20T17:59:59.999Z", false),
            ("2026-11-20T18:00:00Z", true),
            ("2026-11-22T23:59:59Z", true),
            ("2026-11-23T07:59:59.999Z", true),
            ("2026-11-23T08:00:00Z", false),
            // Across the end of a month, in a leap year, and around the end of a year.
            ("2026-02-01T00:00:00Z", true),
            ("2028-02-29T12:00:00Z", false),
            ("2026-01-02T18:00:00Z", true),
            ("2025-12-31T18:00:00Z", false),
        ] {
            assert_eq!(opened(&weekend, time).is_some(), expected, "{time}");
        }
        let turn = windows(&["30 12 20 12 * 15d turn of the year", "0 0 29 2 * 1d leap day"]);
        for (time, expected) in [
            ("2026-12-20T12:29:59Z", None),
            ("2026-12-20T12:30:00Z", Some("turn of the year")),
            ("2026-12-31T23:59:59Z", Some("turn of the year")),
            ("2027-01-04T12:29:59Z", Some("turn of the year")),
            ("2027-01-04T12:30:00Z", None),
            ("2027-02-28T23:59:59Z", None),
            ("2027-03-01T00:00:00Z", None),
            ("2028-02-29T23:59:59Z", Some("leap day")),
            ("2028-03-01T00:00:00Z", None),
        ] {
            assert_eq!(opened(&turn, time).as_deref(), expected, "{time}");
        }
        let last = windows(&["0 0 L * * 2d month end"]);
        assert!(opened(&last, "2027-02-28T00:00:00Z").is_some());
        assert!(opened(&last, "2027-03-01T23:59:59Z").is_some());
        assert!(opened(&last, "2027-03-02T00:00:00Z").is_none());
        assert!(opened(&[], "2027-03-02T00:00:00Z").is_none());
    }

    #[test]
    fn first_open_window_wins() {
        let both = windows(&["0 0 * * * 12h first", "0 6 * * * 12h second"]);
        assert_eq!(opened(&both, "2026-11-20T07:00:00Z").as_deref(), Some("first"));
        assert_eq!(opened(&both, "2026-11-20T12:00:00Z").as_deref(), Some("second"));
        assert_eq!(opened(&both, "2026-11-20T18:00:00Z"), None);
    }

    #[test]
    fn parse_error_names_the_invalid_field() {
        for (text, expected) in [
            ("0 18 * * 5", "write MINUTE HOUR DAY"),
            ("0 18 * * 5 62h", "write MINUTE HOUR DAY"),
            ("60 18 * * 5 62h weekend", "minute \"60\""),
            ("0 24 * * 5 62h weekend", "hour \"24\""),
            ("0 18 32 * 5 62h weekend", "day of month \"32\""),
            ("0 18 * 13 5 62h weekend", "month \"13\""),
            ("0 18 * * 8 62h weekend", "day of week \"8\""),
            ("0 18 * * 5 62 weekend", "duration \"62\": write 1m to 62d"),
            ("0 18 * * 5 63d weekend", "duration \"63d\""),
            ("0 18 * * 5 59s weekend", "duration \"59s\""),
            ("0 0 30 2 * 1d never", "never matches"),
        ] {
            let error = FreezeWindow::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains('\n'), "{text}: {error}");
        }
        let long = format!("0 18 * * 5 62h {}", "x".repeat(REASON_BYTES_MAX + 1));
        assert!(FreezeWindow::parse(&long).unwrap_err().to_string().contains("reason"));
    }

    #[test]
    fn windows_never_touch_a_manual_freeze() {
        let weekend = windows(&["0 18 * * 5 62h weekend"]);
        let (inside, outside) = (at("2026-11-21T00:00:00Z"), at("2026-11-24T00:00:00Z"));
        let by = |by: &str| {
            let (by, reason) = (Actor::named(by.to_owned()), "why".to_owned());
            Freeze { by, reason, since: ClusterTime::START, wall: WallTime(0) }
        };
        let set = |seen: Option<&Freeze>, reason: Option<&str>, by: &str| {
            let (reason, by) = (reason.map(str::to_owned), Actor::named(by.to_owned()));
            Some(Command::SetFreeze { service: None, reason, by, seen: seen.cloned() })
        };
        let (window, other) = (by("freeze window weekend"), by("freeze window gone"));
        let person = by("ann");
        assert_eq!(
            due(&weekend, None, inside),
            set(None, Some("weekend"), "freeze window weekend")
        );
        assert_eq!(due(&weekend, None, outside), None);
        assert_eq!(due(&weekend, Some(&window), inside), None);
        assert_eq!(
            due(&weekend, Some(&window), outside),
            set(Some(&window), None, "freeze window weekend")
        );
        assert_eq!(
            due(&[], Some(&window), inside),
            set(Some(&window), None, "freeze window weekend")
        );
        let renamed = set(Some(&other), Some("weekend"), "freeze window weekend");
        assert_eq!(due(&weekend, Some(&other), inside), renamed);
        assert_eq!(due(&weekend, Some(&person), inside), None);
        assert_eq!(due(&weekend, Some(&person), outside), None);
    }
}
