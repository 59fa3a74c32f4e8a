//! What a task has to do to pass. Kinds of outcomes are compared, so a page's text may change
//! freely.

use super::report::{Loaded, Outcome, PageId, Placeholder, Report, Sockets, Speed, port_list};
use super::targets::Page;
use crate::id::{RevisionNumber, RolloutId};
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a node checks after each start of a task. By default, nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SmokeTest {
    /// The rollout that wants a report.
    pub rollout: Option<RolloutId>,
    /// When a [`Baseline`](crate::objects::baseline::Baseline) asked for a report, if one has.
    pub asked_at: Option<ClusterTime>,
    /// Whether the node keeps making attempts after the task has passed. They're only reported.
    pub repeats: bool,
    /// Where the task must listen to be ready.
    pub ports: PortRule,
    /// Whether the node keeps checking those ports after the task has passed.
    pub watches_ports: bool,
    /// The pages to request.
    pub pages: Vec<Page>,
    /// Further ports whose front pages are requested if they're open. See [`Page::explore`].
    pub explored_ports: Vec<u16>,
    /// How the pages are judged. Absent if they're only reported.
    pub trial: Option<Trial>,
    /// The newer version that serves beside the task, if there is one.
    pub rival: Option<Rival>,
}

/// A newer version that has passed its smoke test. An older task that fails its pages is only a
/// last resort.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rival {
    /// Its revision.
    pub revision: RevisionNumber,
    /// The older task's pages that work on it. They're among [`SmokeTest::pages`].
    pub pages: Vec<Page>,
    /// How long they may fail before Warren gives up on returning to the older version.
    pub timeout: Duration,
}

/// Which TCP ports must be open.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum PortRule {
    /// None.
    #[default]
    None,
    /// At least one, whatever its number.
    Any,
    /// The same, but only while the task is younger than this, because it may never listen.
    AnyWithin(Duration),
    /// At least one of these.
    OneOf(BTreeSet<u16>),
    /// All of these.
    All(BTreeSet<u16>),
}

/// The terms for a task of a revision that hasn't been accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trial {
    /// How an old task responded. Empty in a first deployment.
    pub baseline: BTreeMap<PageId, Outcome>,
    /// How long a page may keep failing.
    pub timeout: Duration,
    /// Whether failing pages keep traffic away. They don't if no other version could take it.
    pub withholds: bool,
    /// Whether its image is new, and has data that it may convert before it serves.
    pub may_migrate: bool,
    /// Whether the task has to keep running: an old task was running and healthy when the rollout
    /// began, and the spec doesn't say that it's a one-off command.
    pub replaces_worker: bool,
    /// From what age a task that keeps failing gets a quick verdict, because nothing else serves
    /// meanwhile. Absent if there's no hurry.
    pub hurries_after: Option<Duration>,
}

/// What one attempt says about a task, from best to worst. Each text is an explanation for users.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Finding {
    /// Nothing speaks against it.
    Passed,
    /// It listens, but not on a web port, which it may never open.
    WebPortClosed(String),
    /// A page does worse than before.
    Failing(String),
    /// It says that it isn't ready, which may last until the healthy deadline.
    Unavailable(String),
    /// A required port is closed, which may last as long.
    NotListening(String),
}

impl SmokeTest {
    /// Whether it has any say in the task's readiness.
    #[must_use]
    pub fn is_gate(&self) -> bool {
        self.ports != PortRule::None || (self.trial.is_some() && !self.pages.is_empty())
    }

    /// Whether the leader wants to know the result of an attempt.
    pub(crate) const fn wants_report(&self) -> bool {
        self.rollout.is_some() || self.asked_at.is_some()
    }

    /// Whether the task must not be interrupted for being slow to start.
    pub(crate) fn may_migrate(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.may_migrate)
    }

    /// Whether the task is a new version of a server, for which even an exit with 0 is a failure.
    pub(crate) fn expects_server(&self) -> bool {
        self.trial.is_some() && self.ports != PortRule::None
    }

    /// Whether the task is a new version of a service that was running. See
    /// [`Trial::replaces_worker`].
    pub(crate) fn replaces_worker(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.replaces_worker)
    }

    /// Whether the `finding` on a report is about a particular closed port, rather than a page or
    /// any port at all.
    pub(crate) fn awaits_port(&self, report: &Report, finding: &Finding) -> bool {
        let violation = report.sockets.as_ref().and_then(|sockets| self.ports.violation(sockets));
        if violation.is_some() {
            return !matches!(self.ports, PortRule::Any | PortRule::AnyWithin(_));
        }
        matches!(finding, Finding::NotListening(_) | Finding::WebPortClosed(_))
    }

    /// Judges one attempt. `is_healthy` says whether the task has a check of its own, and passes
    /// it.
    pub(crate) fn judge(&self, report: &Report, is_healthy: bool) -> Finding {
        if let Some(why) = report.sockets.as_ref().and_then(|sockets| self.ports.violation(sockets))
        {
            // A task that serves pages has started. Waiting minutes for its other port may keep the
            // whole site down.
            let has_page = report.pages.values().any(|page| matches!(page, Outcome::Loaded(_)));
            if has_page && self.trial.is_some() && !self.may_migrate() {
                return Finding::Failing(format!(
                    "{why}; stop publishing the port if that's intended"
                ));
            }
            return Finding::NotListening(why);
        }
        let Some(trial) = &self.trial else { return Finding::Passed };

        let mut worst = Finding::Passed;
        for page in &self.pages {
            worst = worst.max(trial.judge_page(page, report, is_healthy));
        }
        worst
    }
}

impl PortRule {
    /// Like [`Self::violation`], but only if `sockets` have none of the rule's ports.
    pub(crate) fn all_closed(&self, sockets: &Sockets) -> Option<String> {
        match self {
            Self::All(ports) if !ports.is_disjoint(&sockets.open) => None,
            Self::None | Self::AnyWithin(_) => None,
            Self::Any | Self::OneOf(_) | Self::All(_) => self.violation(sockets),
        }
    }

    /// Explains how `sockets` fall short of the rule, if they do.
    fn violation(&self, sockets: &Sockets) -> Option<String> {
        let missing = match self {
            Self::AnyWithin(_) if sockets.open.is_empty() => {
                return Some("it doesn't listen yet".to_owned());
            }
            Self::Any if sockets.open.is_empty() => BTreeSet::new(),
            Self::OneOf(ports) if ports.is_disjoint(&sockets.open) => ports.clone(),
            Self::All(ports) if !ports.is_subset(&sockets.open) => ports - &sockets.open,
            Self::None | Self::Any | Self::AnyWithin(_) | Self::OneOf(_) | Self::All(_) => {
                return None;
            }
        };

        let accepts_any_port = missing.is_empty();
        let is_wanted = |port: &&u16| accepts_any_port || missing.contains(port);
        if let Some(port) = sockets.loopback.iter().find(is_wanted) {
            return Some(only_local(*port));
        }
        if accepts_any_port {
            return Some("it listens on no port, unlike the previous version".to_owned());
        }

        let missing_text = port_list(&missing, "or");
        if sockets.open.is_empty() {
            return Some(format!("nothing listens on port {missing_text}"));
        }
        Some(format!(
            "it listens on port {}, but not on {missing_text}",
            port_list(&sockets.open, "and")
        ))
    }
}

fn only_local(port: u16) -> String {
    format!("it listens on port {port} only at 127.0.0.1; it must bind to 0.0.0.0")
}

impl Trial {
    fn judge_page(&self, page: &Page, report: &Report, is_healthy: bool) -> Finding {
        let Some(new) = report.pages.get(&page.id()) else {
            return Finding::Unavailable(format!("GET {} is in progress", page.path));
        };
        let old = self.baseline.get(&page.id());

        // A port that's open and still refuses, as one for IPv6 only does, is a failure like any
        // other.
        let is_open =
            report.sockets.as_ref().is_some_and(|sockets| sockets.open.contains(&page.port));
        if *new == Outcome::Closed && !is_open {
            let why = format!("nothing listens on port {}", page.port);
            let is_loopback_only = report
                .sockets
                .as_ref()
                .is_some_and(|sockets| sockets.loopback.contains(&page.port));
            return match old {
                _ if page.is_required => Finding::NotListening(why),
                Some(Outcome::Closed) => Finding::Passed,
                _ if is_loopback_only => Finding::NotListening(only_local(page.port)),
                // Its clients may move to the new port in the same release.
                _ if page.is_internal => Finding::WebPortClosed(why),
                None => Finding::WebPortClosed(why),
                Some(_) => Finding::NotListening(why),
            };
        }

        let fails_requirement = page.is_required && !new.is_success();
        if !fails_requirement && !is_worse(page, old, new, is_healthy) {
            return match slowdown(old, new) {
                Some(how) => Finding::Failing(format!("GET {} {how}", page.path)),
                None => Finding::Passed,
            };
        }

        let why = format!("GET {} {new}", page.path);
        if self.is_starting(new) { Finding::Unavailable(why) } else { Finding::Failing(why) }
    }

    /// Whether this is how a healthy task may respond for minutes after its start.
    fn is_starting(&self, outcome: &Outcome) -> bool {
        // Gunicorn binds before it loads the application, and many images have a web server in
        // front of theirs.
        let is_busy = matches!(outcome, Outcome::Timeout | Outcome::Status(502 | 504));
        // In a first deployment, a reverse proxy often starts before its backend has set up a
        // database.
        let may_be_busy = self.may_migrate || self.baseline.is_empty();
        *outcome == Outcome::Status(503) || (is_busy && may_be_busy)
    }
}

/// Whether a page does worse than on the old task. Without an `old` outcome, only clear faults
/// count.
pub(crate) fn is_worse(
    page: &Page,
    old: Option<&Outcome>,
    new: &Outcome,
    is_healthy: bool,
) -> bool {
    match new {
        // 501 is left out, because it only means that a server has no `GET`.
        Outcome::Status(500 | 502..) | Outcome::PhpError => old != Some(new),
        Outcome::Loaded(new) => {
            let Some(Outcome::Loaded(old)) = old else {
                // A new site may well begin with its installer, but never with its source code.
                return new.placeholder == Some(Placeholder::SourceCode);
            };
            loses_site(old, new)
                || (new.is_cut_off && !old.is_cut_off)
                || (loses_scripts(old, new) && !page.is_internal)
        }
        Outcome::Empty => matches!(old, Some(Outcome::Loaded(_))),
        // Both are how a site behaves once it requires a login.
        Outcome::Elsewhere | Outcome::Status(401) => false,
        // It may reject `localhost` now, or have left its front page to the web server.
        Outcome::Status(400..=499) if page.is_internal => false,
        // The page may have been removed on purpose.
        Outcome::Status(404 | 410) if is_healthy => false,
        Outcome::Status(_) | Outcome::RedirectLoop | Outcome::Localhost => {
            old.is_some_and(Outcome::is_success)
        }
        Outcome::Closed => true,
        Outcome::Timeout | Outcome::NotHttp => match old {
            Some(old) => old.is_response(),
            // A guessed port may not speak HTTP at all.
            None => !page.is_guess,
        },
    }
}

/// The words that follow `GET /` if a page has become far slower. A quiet site has too few requests
/// to show that.
pub(crate) fn slowdown(old: Option<&Outcome>, new: &Outcome) -> Option<&'static str> {
    let (Outcome::Loaded(old), Outcome::Loaded(new)) = (old?, new) else { return None };
    let is_slower = old.speed == Speed::Fast && new.speed == Speed::Slow;
    is_slower.then_some("takes over 2s, up from under 500ms")
}

/// Whether a placeholder has taken the place of something better.
fn loses_site(old: &Loaded, new: &Loaded) -> bool {
    match (old.placeholder, new.placeholder) {
        (_, None) => false,
        // The site is just being set up.
        (Some(Placeholder::DefaultPage), Some(new)) => new == Placeholder::SourceCode,
        (old, new) => old != new,
    }
}

/// If the old task served no script, they may come from another service, such as an nginx in front
/// of it.
fn loses_scripts(old: &Loaded, new: &Loaded) -> bool {
    old.scripts > 0 && new.broken.is_some() && (old.broken.is_none() || new.scripts == 0)
}
