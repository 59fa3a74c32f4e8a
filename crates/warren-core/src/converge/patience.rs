//! Decides how long a new task may fail its smoke test: patiently while the old version serves, and
//! quickly while visitors wait, but never at the price of interrupting a migration (ADR-057).

use super::mounts::MountActivity;
use crate::smoke::{Finding, Outcome, Report, Speed, Trial};
use crate::time::Tick;
use std::time::Duration;

/// What's wrong with a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// It listens, but not where its clients connect.
    WrongPort,
    /// A page returns a server error, which is also how many apps respond while they migrate.
    ServerError,
    /// A page takes too long, perhaps only until caches are warm.
    Slow,
    /// A page responds, but with the wrong thing.
    WrongResponse,
}

impl Fault {
    /// `None` if the task may just be starting.
    pub(super) fn of(finding: &Finding, report: &Report, awaits_port: bool) -> Option<Self> {
        let any_page = |is_so: fn(&Outcome) -> bool| report.pages.values().any(is_so);
        let listens = report
            .sockets
            .as_ref()
            .is_some_and(|sockets| !sockets.open.is_empty() || !sockets.loopback.is_empty());

        match finding {
            Finding::Passed | Finding::WebPortClosed(_) | Finding::Unavailable(_) => None,
            Finding::NotListening(_) => listens.then_some(Self::WrongPort),
            Finding::Failing(_) if any_page(Outcome::is_server_error) => Some(Self::ServerError),
            // It serves its pages, and may open the other port late.
            Finding::Failing(_) if awaits_port || any_page(is_slow) => Some(Self::Slow),
            Finding::Failing(_) => Some(Self::WrongResponse),
        }
    }
}

fn is_slow(outcome: &Outcome) -> bool {
    *outcome == Outcome::Timeout
        || matches!(outcome, Outcome::Loaded(page) if page.speed == Speed::Slow)
}

/// Whether a task may be converting its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Activity {
    Idle,
    /// It has changed its mounts, and is still writing or computing.
    Migrating,
    /// It hasn't been idle for long, or its node can't tell.
    Unclear,
}

impl Activity {
    /// `mounts` is absent if they aren't watched.
    fn of(mounts: Option<MountActivity>, limits: &Limits) -> Self {
        let Some(mounts) = mounts else { return Self::Idle };
        let Some(idle_for) = mounts.idle_for else { return Self::Unclear };

        let idle_min = if mounts.has_changed { limits.idle_after_writes } else { limits.idle };
        if idle_for >= idle_min {
            Self::Idle
        } else if mounts.has_changed {
            Self::Migrating
        } else {
            Self::Unclear
        }
    }
}

/// Fractions of a trial's timeout. The figures are for the standard one of a minute.
struct Limits {
    /// 10s, for a broken page while visitors wait.
    broken_page: Duration,
    /// 30s, for a wrong port while visitors wait.
    wrong_port: Duration,
    /// 5s without work, for a task that may only have been reading.
    idle: Duration,
    /// 15s without work, for a task that has written.
    idle_after_writes: Duration,
    /// 30s of failing and writing, after which the writes may well be caused by the smoke test
    /// itself.
    silence_after: Duration,
    /// 25s without attempts, which is enough for scans to find a task idle.
    silence: Duration,
}

impl Limits {
    fn of(trial: &Trial) -> Self {
        let timeout = trial.timeout;
        Self {
            broken_page: timeout / 6,
            wrong_port: timeout / 2,
            idle: timeout / 12,
            idle_after_writes: timeout / 4,
            silence_after: timeout / 2,
            silence: timeout * 5 / 12,
        }
    }
}

/// A fault that a task has had without interruption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Trouble {
    fault: Fault,
    since: Tick,
    silence: Silence,
}

/// A pause in the attempts. A broken app may store a session or an error for each one, and would
/// never seem idle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Silence {
    /// There is none, and the last one ended at this time.
    Probing(Tick),
    /// There's no attempt before this time.
    Until(Tick),
    /// The task has been idle, and the next attempt decides.
    FoundIdle,
    /// That attempt has been made.
    Confirmed,
}

impl Trouble {
    /// The trouble of a task that has this `fault` now. A task that has only just opened its port
    /// gets its full time.
    pub(super) fn continued(earlier: Option<Self>, fault: Fault, now: Tick) -> Self {
        let is_port = |fault| fault == Fault::WrongPort;
        match earlier.filter(|earlier| is_port(earlier.fault) == is_port(fault)) {
            Some(earlier) => Self { fault, ..earlier },
            None => Self { fault, since: now, silence: Silence::Probing(now) },
        }
    }

    /// Whether the node should make no attempt for now.
    pub(super) const fn is_silent(&self) -> bool {
        matches!(self.silence, Silence::Until(_))
    }

    /// Records that the node has made an attempt.
    pub(super) const fn note_attempt(&mut self) {
        if matches!(self.silence, Silence::FoundIdle) {
            self.silence = Silence::Confirmed;
        }
    }

    /// Returns whether a task that has been running for `age` has failed.
    pub(super) fn judge(
        &mut self,
        trial: &Trial,
        age: Duration,
        mounts: Option<MountActivity>,
        now: Tick,
    ) -> bool {
        let limits = Limits::of(trial);
        let activity = Activity::of(mounts, &limits);
        let lasted = now.since(self.since);

        self.advance_silence(activity, &limits, now);
        let activity = match self.silence {
            Silence::Probing(_) => activity,
            // The latest report is too old, because a migration may have ended since.
            Silence::Until(_) | Silence::FoundIdle => return false,
            Silence::Confirmed => Activity::Idle,
        };

        // A failure doesn't stop a task that's the only choice, and its visitors may be what keeps
        // it writing.
        let failure_would_interrupt = trial.withholds || self.fault == Fault::ServerError;
        if activity == Activity::Migrating && failure_would_interrupt {
            return false;
        }

        let hurried_timeout = match self.fault {
            Fault::ServerError | Fault::WrongResponse => limits.broken_page,
            Fault::WrongPort => limits.wrong_port,
            Fault::Slow => trial.timeout,
        };
        let is_hurried = trial.hurries_after.is_some_and(|age_min| age >= age_min);
        if is_hurried && activity == Activity::Idle && lasted >= hurried_timeout {
            return true;
        }

        // Otherwise, a closed port has until the healthy deadline.
        self.fault != Fault::WrongPort && lasted >= trial.timeout
    }

    /// Begins or ends a pause in the attempts.
    fn advance_silence(&mut self, activity: Activity, limits: &Limits, now: Tick) {
        let lasted = now.since(self.since);
        self.silence = match self.silence {
            Silence::Until(_) if activity == Activity::Idle => Silence::FoundIdle,
            Silence::Until(until) if until <= now => Silence::Probing(now),
            Silence::Probing(since)
                if activity == Activity::Migrating
                    && self.fault == Fault::ServerError
                    && lasted >= limits.silence_after
                    && now.since(since) >= limits.broken_page =>
            {
                Silence::Until(now.after(limits.silence))
            }
            silence @ (Silence::Probing(_)
            | Silence::Until(_)
            | Silence::FoundIdle
            | Silence::Confirmed) => silence,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What keeps a task's mounts busy.
    #[derive(Clone, Copy)]
    enum Work {
        Unwatched,
        ForSeconds(u64),
        EachAttempt,
    }

    /// After how many seconds a task fails, with an attempt every second. `None`: not within 10m.
    fn fails_after(fault: Fault, hurries_after: Option<u64>, work: Work) -> Option<u64> {
        let secs = Duration::from_secs;
        let hurries_after = hurries_after.map(secs);
        let trial = Trial { timeout: secs(60), hurries_after, withholds: true, ..Trial::default() };

        let mut trouble = Trouble::continued(None, fault, Tick::from_ms(0));
        let mut attempted_at = 0;
        (0..600).find(|&now: &u64| {
            if !trouble.is_silent() {
                trouble.note_attempt();
                attempted_at = now;
            }

            let active_at = match work {
                Work::Unwatched => None,
                Work::ForSeconds(seconds) => Some(seconds.min(now)),
                Work::EachAttempt => Some(attempted_at),
            };
            let activity = |at| MountActivity { has_changed: true, idle_for: Some(secs(now - at)) };
            trouble.judge(&trial, secs(now), active_at.map(activity), Tick::from_ms(now * 1000))
        })
    }

    #[test]
    fn verdict_is_only_quick_while_visitors_wait() {
        assert_eq!(fails_after(Fault::ServerError, None, Work::Unwatched), Some(60));
        assert_eq!(fails_after(Fault::WrongPort, None, Work::Unwatched), None);
        assert_eq!(fails_after(Fault::ServerError, Some(6), Work::Unwatched), Some(10));
        assert_eq!(fails_after(Fault::WrongPort, Some(6), Work::Unwatched), Some(30));
        assert_eq!(fails_after(Fault::ServerError, Some(40), Work::Unwatched), Some(40));
    }

    #[test]
    fn migration_is_never_failed_while_it_works() {
        for fault in [Fault::ServerError, Fault::WrongResponse, Fault::Slow, Fault::WrongPort] {
            let failed_at = fails_after(fault, Some(6), Work::ForSeconds(120)).unwrap();
            assert!((135..=136).contains(&failed_at), "{fault:?}: {failed_at}");
        }
    }

    #[test]
    fn writes_that_the_smoke_test_causes_are_no_migration() {
        assert_eq!(fails_after(Fault::ServerError, Some(6), Work::EachAttempt), Some(46));
    }

    #[test]
    fn time_on_another_port_does_not_count_against_pages() {
        let booting = Trouble::continued(None, Fault::WrongPort, Tick::from_ms(0));
        let now = Tick::from_ms(70_000);
        assert_eq!(Trouble::continued(Some(booting), Fault::Slow, now).since, now);
    }
}
