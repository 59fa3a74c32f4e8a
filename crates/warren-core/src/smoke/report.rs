//! What a node has seen of a task: its sockets, and the outcomes of its pages.

use crate::id::RolloutId;
use crate::spec::Smoke;
use crate::time::ClusterTime;
use crate::units::counted;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of front pages per task. Further routes usually reach the same application.
pub(super) const FRONT_PAGES_MAX: usize = 4;
/// The maximum number of pages per task, including the user's own.
const PAGES_MAX: usize = FRONT_PAGES_MAX + Smoke::PATHS_MAX;
/// The maximum number of ports of each kind in a stored report.
const PORTS_MAX: usize = 32;
/// The maximum length of a script's path in a stored report. It's only for display.
const PATH_BYTES_MAX: usize = 48;

/// How far a task's smoke test is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SmokeStatus {
    /// The verdict of its node.
    pub verdict: Verdict,
    /// Whether it hasn't passed because a particular port is closed.
    pub awaits_port: bool,
    /// Whether it fails a page that its [`Rival`](super::Rival) serves.
    pub is_outdone: bool,
    /// The latest attempt, if the leader asked for it.
    pub report: Option<Arc<Report>>,
}

/// A node's verdict on the current run of a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Verdict {
    /// The task isn't running.
    #[default]
    Untested,
    /// It hasn't passed yet.
    Pending,
    /// Its pages have failed for too long. It can still pass.
    Failed,
    /// It has passed, which lasts for the rest of this run.
    Passed,
}

/// The result of one attempt.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// The rollout that asked for it.
    pub rollout: Option<RolloutId>,
    /// When a baseline asked for it.
    pub asked_at: Option<ClusterTime>,
    /// What the task listens on. Absent if the node can't see that, as with a remote engine or
    /// gVisor.
    pub sockets: Option<Sockets>,
    /// The outcome of each page.
    pub pages: BTreeMap<PageId, Outcome>,
}

/// A hash of a page's port and URL, which keeps reports small.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PageId(pub(super) u32);

/// The TCP ports that a task listens on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sockets {
    /// Those that clients can reach.
    pub open: BTreeSet<u16>,
    /// Those that are bound to a loopback address.
    pub loopback: BTreeSet<u16>,
}

/// How the request for a page ended, after following redirects within its site.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// A 2xx with content.
    Loaded(Loaded),
    /// A 2xx without content.
    Empty,
    /// A redirect to another scheme or host, which isn't followed.
    Elsewhere,
    /// A redirect from a public hostname to `localhost`, the task's own address or another port.
    Localhost,
    /// Redirects without end.
    RedirectLoop,
    /// Any other status.
    Status(u16),
    /// The port accepts no connection.
    Closed,
    /// It accepted the connection, but didn't respond in time.
    Timeout,
    /// It closed the connection, or sent something other than HTTP.
    NotHttp,
    /// A fatal error in a 2xx. PHP keeps that status if it displays errors, as it does without a
    /// `php.ini`.
    PhpError,
}

/// A page that has loaded. Only files of its own site count.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Loaded {
    /// Its status, 200 to 299.
    pub status: u16,
    /// How many redirects came before it.
    pub redirects: u8,
    /// How many of its scripts load.
    pub scripts: u8,
    /// The first script that doesn't.
    pub broken: Option<BrokenScript>,
    /// Whether a style sheet doesn't load.
    pub lacks_style: bool,
    /// Whether it ends in the middle of its markup, as after a fatal error that PHP doesn't
    /// display.
    pub is_cut_off: bool,
    /// What it shows instead of a site, if that's recognisable.
    pub placeholder: Option<Placeholder>,
    /// Its time to first byte, including redirects.
    pub speed: Speed,
}

/// How long a page took. Only a step from fast to slow counts, which noise seldom causes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Speed {
    /// Under 500ms.
    Fast,
    /// In between.
    #[default]
    Moderate,
    /// 2s or more.
    Slow,
}

impl From<Duration> for Speed {
    fn from(took: Duration) -> Self {
        match took.as_millis() {
            0..500 => Self::Fast,
            500..2000 => Self::Moderate,
            2000.. => Self::Slow,
        }
    }
}

/// A well-known page that takes the place of a misconfigured site.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Placeholder {
    /// A setup page, which is how many applications respond to an empty database.
    Installer,
    /// The page that a web server ships with.
    DefaultPage,
    /// A list of files.
    DirectoryListing,
    /// A PHP script that was sent instead of run.
    SourceCode,
}

/// A script that doesn't load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokenScript {
    /// Its path.
    pub path: String,
    /// Its status. Absent if there was no response. A 2xx means that the response was an HTML page.
    pub status: Option<u16>,
}

impl SmokeStatus {
    /// Whether the smoke test has no objection to the task.
    #[must_use]
    pub const fn is_clear(&self) -> bool {
        matches!(self.verdict, Verdict::Untested | Verdict::Passed)
    }

    /// The report, if `rollout` asked for it.
    #[must_use]
    pub fn report_for(&self, rollout: RolloutId) -> Option<&Arc<Report>> {
        self.report.as_ref().filter(|report| report.rollout == Some(rollout))
    }

    /// Whether `other` says the same, apart from speeds that aren't slow.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let steady = |status: &Self| status.report.as_deref().map(Report::without_jitter);
        self == other || (self.verdict == other.verdict && steady(self) == steady(other))
    }

    /// A copy that's safe to send, store and print, whatever a task or a node has put into it.
    #[must_use]
    pub fn bounded(&self) -> Self {
        let report = self.report.as_ref().map(|report| Arc::new(report.bounded()));
        Self { report, ..*self }
    }
}

impl Report {
    /// Whether a page loads after more redirects than it took in `old`.
    pub(crate) fn adds_redirects(&self, old: &Self) -> bool {
        self.pages.iter().any(|(id, new)| match (old.pages.get(id), new) {
            (Some(Outcome::Loaded(old)), Outcome::Loaded(new)) => new.redirects > old.redirects,
            _ => false,
        })
    }

    fn without_jitter(&self) -> Self {
        let mut report = self.clone();
        for outcome in report.pages.values_mut() {
            if let Outcome::Loaded(Loaded { speed: speed @ Speed::Fast, .. }) = outcome {
                *speed = Speed::Moderate;
            }
        }
        report
    }

    fn bounded(&self) -> Self {
        let lowest = |ports: &BTreeSet<u16>| ports.iter().copied().take(PORTS_MAX).collect();
        let sockets = self.sockets.as_ref().map(|sockets| Sockets {
            open: lowest(&sockets.open),
            loopback: lowest(&sockets.loopback),
        });

        let mut pages = BTreeMap::new();
        for (id, outcome) in self.pages.iter().take(PAGES_MAX) {
            let mut outcome = outcome.clone();
            if let Outcome::Loaded(Loaded { broken: Some(script), .. }) = &mut outcome {
                script.path = script
                    .path
                    .chars()
                    .filter(char::is_ascii_graphic)
                    .take(PATH_BYTES_MAX)
                    .collect();
            }
            pages.insert(*id, outcome);
        }
        Self { rollout: self.rollout, asked_at: self.asked_at, sockets, pages }
    }
}

impl Outcome {
    /// Whether it's a 2xx without a fatal error, or a 3xx that leads somewhere.
    #[must_use]
    pub const fn is_success(&self) -> bool {
        matches!(self, Self::Loaded(_) | Self::Empty | Self::Elsewhere)
    }

    /// Whether it's a 5xx or a fatal error. 501 is left out, because it only means that a server
    /// has no `GET`.
    pub(crate) const fn is_server_error(&self) -> bool {
        matches!(self, Self::Status(500 | 502..) | Self::PhpError)
    }

    /// Whether there was an HTTP response.
    pub(crate) const fn is_response(&self) -> bool {
        !matches!(self, Self::Closed | Self::Timeout | Self::NotHttp)
    }
}

/// The words that follow `GET /`.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Loaded(loaded) => write!(f, "{loaded}"),
            Self::Empty => f.write_str("returns an empty page"),
            Self::Elsewhere => f.write_str("redirects to another site"),
            Self::Localhost => {
                f.write_str("redirects visitors to localhost or to an internal port")
            }
            Self::RedirectLoop => f.write_str("redirects in a loop"),
            Self::PhpError => f.write_str("shows a fatal PHP error"),
            Self::Status(status) => write!(f, "returns {status}"),
            Self::Closed => f.write_str("gets no connection"),
            Self::Timeout => f.write_str("times out"),
            Self::NotHttp => f.write_str("gets no HTTP response"),
        }
    }
}

impl fmt::Display for Loaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status)?;
        if let Some(placeholder) = self.placeholder {
            write!(f, ", but it shows {placeholder}")?;
        } else if self.is_cut_off {
            f.write_str(", but the page is cut off")?;
        } else if self.scripts > 0 {
            let verb = if self.scripts == 1 { "loads" } else { "load" };
            write!(f, ", {} {verb}", counted(self.scripts, "script"))?;
        }

        if let Some(BrokenScript { path, status }) = &self.broken {
            match status {
                Some(200..=299) => write!(f, ", but its script {path} is an HTML page")?,
                Some(status) => write!(f, ", but its script {path} returns {status}")?,
                None => write!(f, ", but its script {path} doesn't load")?,
            }
        } else if self.lacks_style {
            f.write_str(", but a style sheet is missing")?;
        }
        Ok(())
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Installer => "a setup page, as if it had no data",
            Self::DefaultPage => "the web server's default page",
            Self::DirectoryListing => "a directory listing",
            Self::SourceCode => "PHP source code",
        })
    }
}

/// Lists the first few ports, as in `80 or 443`.
pub(crate) fn port_list<'p>(ports: impl IntoIterator<Item = &'p u16>, conjunction: &str) -> String {
    let numbers: Vec<_> = ports.into_iter().take(4).map(u16::to_string).collect();
    numbers.join(&format!(" {conjunction} "))
}
