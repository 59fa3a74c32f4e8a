//! Compares the pages of a service with its [`Baseline`](crate::objects::baseline::Baseline), once
//! its app changes.

use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::observed::TaskObserved;
use crate::smoke::{self, Outcome, Page};

/// How the pages of a service do now, from best to worst. Each text is an explanation for users.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Recheck {
    /// All that worked before still do, if any did.
    Passed,
    /// A page works, but has become far slower.
    Slow(String),
    /// A page says that its backend isn't ready, or waits for it.
    Unavailable(String),
    /// A page does worse than before.
    Failing(String),
    /// No running task has reported since the change.
    Unknown,
}

impl Recheck {
    /// The result of the service's best task, because the fault of a single one isn't the
    /// release's.
    pub(crate) fn of(view: LeaderView<'_>, service: &Service) -> Self {
        let Some(baseline) = &service.baseline else { return Self::Passed };
        if baseline.recheck.is_none() {
            return Self::Unknown;
        }
        let pages = service.baseline_pages();
        if pages.is_empty() || service.spec.mode.replicas() == Some(0) {
            return Self::Passed;
        }

        let tasks =
            view.state.tasks_of(service.id).filter(|task| task.is_routable() && task.is_wanted());
        let observed = tasks.filter_map(|task| view.observed.tasks.get(&task.id));
        observed
            .filter_map(|observed| Self::of_task(service, &pages, observed))
            .min()
            .unwrap_or(Self::Unknown)
    }

    /// The result of a task's worst page. `None` until there's a baseline, and the task has
    /// reported on all `pages` for this recheck.
    fn of_task(service: &Service, pages: &[Page], observed: &TaskObserved) -> Option<Self> {
        let baseline = service.baseline.as_ref()?;
        let old_report = baseline.pages.as_ref()?;
        let new_report =
            observed.smoke.report.as_ref().filter(|report| report.asked_at == baseline.recheck)?;
        let has_check = observed.healthy.is_some() || service.spec.template.readiness.is_some();
        let is_healthy = has_check && observed.ready_since.is_some();

        let mut worst = Self::Passed;
        for page in pages {
            let new = new_report.pages.get(&page.id())?;
            let old = old_report.pages.get(&page.id());
            let request = format!("{}GET {} on {}", smoke::PREFIX, page.path, service.spec.name);
            if let Some(how) = smoke::slowdown(old, new) {
                worst = worst.max(Self::Slow(format!("{request} {how}")));
            }
            if !smoke::is_worse(page, old, new, is_healthy) {
                continue;
            }

            let why = format!("{request} {new}");
            let is_waiting = matches!(new, Outcome::Status(503 | 504) | Outcome::Timeout);
            worst = worst.max(if is_waiting { Self::Unavailable(why) } else { Self::Failing(why) });
        }
        Some(worst)
    }

    /// Why `service` hasn't passed, if it hasn't.
    pub(crate) fn problem(&self, service: &Service) -> Option<String> {
        match self {
            Self::Passed => None,
            Self::Slow(why) | Self::Unavailable(why) | Self::Failing(why) => Some(why.clone()),
            Self::Unknown => {
                Some(format!("the smoke test of {} has no result yet", service.spec.name))
            }
        }
    }
}
