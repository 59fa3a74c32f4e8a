//! Keeps traffic away from an older version that fails a page which a newer one serves, as after a
//! migration (ADR-057).

use crate::smoke::{Outcome, Report, Rival};
use crate::time::Tick;
use std::sync::Arc;

/// Compares one run of a task with the newer version. It makes one attempt, and more only while the
/// task fails.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct RivalCheck {
    rival: Option<Rival>,
    /// The latest attempt, until it's been judged.
    report: Option<Arc<Report>>,
    result: Comparison,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Comparison {
    /// There's nothing to compare with, or the task does as well.
    #[default]
    Passed,
    /// The task had traffic before, and keeps it until there's a result.
    Trusted,
    /// The task is starting, and there's no result yet.
    Pending,
    /// It says that it isn't ready.
    Unavailable(String),
    /// It returns an error of its own.
    Failing { since: Tick, why: String },
}

impl RivalCheck {
    pub(super) fn record(&mut self, report: &Arc<Report>) {
        self.report = Some(Arc::clone(report));
    }

    /// Begins or ends the comparison. `is_open` says whether the task may already get traffic.
    pub(super) fn set_rival(&mut self, rival: Option<&Rival>, is_open: bool) {
        if self.rival.as_ref() == rival {
            return;
        }

        self.rival = rival.cloned();
        self.result = match rival {
            None => Comparison::Passed,
            Some(_) if is_open => Comparison::Trusted,
            Some(_) => Comparison::Pending,
        };
    }

    /// Judges the latest attempt. Call this only once the task listens.
    pub(super) fn judge(&mut self, now: Tick) {
        let Some(report) = self.report.take() else { return };
        let Some(rival) = &self.rival else { return };
        if self.result == Comparison::Passed {
            return;
        }

        for page in &rival.pages {
            let outcome = match report.pages.get(&page.id()) {
                None | Some(Outcome::Timeout) => return,
                Some(outcome) if outcome.is_server_error() => outcome,
                Some(_) => continue,
            };

            let why = format!("GET {} {outcome}, but works on {}", page.path, rival.revision);
            self.result = match (outcome, &self.result) {
                (Outcome::Status(502..), _) => Comparison::Unavailable(why),
                (_, Comparison::Failing { since, .. }) => {
                    Comparison::Failing { since: *since, why }
                }
                (_, _) => Comparison::Failing { since: now, why },
            };
            return;
        }
        self.result = Comparison::Passed;
    }

    pub(super) fn needs_attempt(&self, rival: Option<&Rival>) -> bool {
        rival.is_some() && (self.rival.as_ref() != rival || self.result != Comparison::Passed)
    }

    /// Whether the task should only get traffic if no other can take it.
    pub(super) const fn yields(&self) -> bool {
        !matches!(self.result, Comparison::Passed | Comparison::Trusted)
    }

    /// How it does worse than the newer version, if it does.
    pub(super) fn problem(&self) -> Option<&str> {
        match &self.result {
            Comparison::Passed | Comparison::Trusted | Comparison::Pending => None,
            Comparison::Unavailable(why) | Comparison::Failing { why, .. } => Some(why),
        }
    }

    /// Whether it has failed for so long that waiting is unlikely to help.
    pub(super) fn has_failed(&self, now: Tick) -> bool {
        let Comparison::Failing { since, .. } = &self.result else { return false };
        self.rival.as_ref().is_some_and(|rival| now.since(*since) >= rival.timeout)
    }
}
