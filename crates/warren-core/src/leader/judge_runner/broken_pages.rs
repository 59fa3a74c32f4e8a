//! Finds pages that worked before a release, and have only returned 500 since (ADR-057).
//!
//! A quiet site has too few requests for a comparison, and a probation forgives an outage of over a
//! minute. Neither is needed for a page that the new version has never served, so a few failures of
//! it are enough.

use super::endpoints::Report;
use crate::analysis::request_counts::{EndpointCounts, HttpEndpoint, Relapse, RequestOutcome};
use crate::leader_view::LeaderView;
use crate::objects::app::{Progress, Step};
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::observed::PageStanding;
use crate::rollout::{OldPages, Phase, Rollout, Standing, Trigger};
use crate::time::ClusterTime;
use crate::traffic::split_rules;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many failures roll a release back. Those of a page only count from its second one on.
const FAILURES_MIN: u32 = 4;
/// How many failures of the old version's own show that the release has broken it.
const OLD_FAILURES_MIN: u32 = 3;
/// A service that failed more of its requests before the release may fail any page by chance.
const BASELINE_RATE_MAX: f64 = 0.02;
/// How many endpoints are remembered in each list.
const ENDPOINTS_MAX: usize = 256;
/// How much later than its request a report may arrive.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The rollout that's to blame for the broken pages of `front`, and the service that it updates.
#[derive(Clone, Copy)]
pub(super) struct Suspect<'a> {
    view: LeaderView<'a>,
    front: &'a Service,
    service: &'a Service,
    pub(super) rollout: &'a Rollout,
}

/// What this leader has seen of the pages of one service during one attempt of a rollout.
#[derive(Clone, Debug, Default)]
pub(super) struct BrokenPages {
    /// Since when only the new version serves.
    alone_since: Option<ClusterTime>,
    /// The endpoints that have worked on the new version.
    working: BTreeSet<HttpEndpoint>,
    /// How often the others have failed on it.
    failures: BTreeMap<HttpEndpoint, u32>,
    /// How often they have failed on the old version, since they last worked there.
    old_failures: BTreeMap<HttpEndpoint, u32>,
    first_failure: Option<ClusterTime>,
    last_failure: ClusterTime,
}

/// What some requests say about the cause of the failures so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    None,
    /// A page has failed that the new version has served, so the others may have the same cause.
    Outage,
}

impl<'a> Suspect<'a> {
    /// `None` if no rollout is judged by the pages of `front`.
    pub(super) fn of(view: LeaderView<'a>, front: &'a Service) -> Option<Self> {
        front.baseline.as_ref()?;
        let service = if front.rollout.is_some() { front } else { backend(view, front)? };
        let rollout = service.rollout.as_ref()?;

        let is_judged = rollout.is_revocable()
            && !rollout.has_waived_judges()
            && rollout.phase > Phase::Preparing
            && (rollout.is_undecided() || service.judged_after_acceptance().is_some());
        is_judged.then_some(Self { view, front, service, rollout })
    }

    /// Whether nothing else explains a failure: no disturbance, and no other change of the app.
    fn is_only_cause(&self) -> bool {
        let Self { view, front, service, rollout } = *self;
        let is_other = |step: &&Step| step.member.spec.name != service.spec.name;
        let release = view.state.last_release_of(service).filter(|release| release.end.is_none());
        let mut other_steps = release.iter().flat_map(|release| &release.steps).filter(is_other);
        let app = view.state.app_services(service);
        let before = front.baseline.as_ref().and_then(|baseline| baseline.requests);

        other_steps.all(|step| matches!(step.progress, Progress::Unchanged | Progress::Done))
            && app.iter().all(|sibling| sibling.id == service.id || sibling.is_settled())
            && !rollout.excuses(view.now)
            && before.is_none_or(|before| before.rate() <= BASELINE_RATE_MAX)
            // Selected users may fail for reasons of their own.
            && split_rules(service).is_none()
    }

    fn serves_alone(&self) -> bool {
        let Self { view, front, service, rollout } = *self;
        let may_serve = |task: &Arc<Task>| {
            // A web server keeps its connections to a backend that's draining.
            task.is_live() && (front.id != service.id || view.observed.is_ready(task.id))
        };
        let mut serving = view.state.tasks_of(service.id).filter(|task| may_serve(task)).peekable();
        serving.peek().is_some() && serving.all(|task| task.revision == rollout.to)
    }

    /// Whether a page worked on the version before, and only began to fail with this release.
    fn has_broken(&self, relapse: Relapse) -> bool {
        let Self { view, front, service, rollout } = *self;
        let previous = service.past.last().map(|past| past.accepted.unwrap_or(past.started));
        let began = front.baseline.as_ref().map_or(rollout.started, |baseline| baseline.since);
        previous.is_none_or(|previous| relapse.worked_ago <= view.now.since(previous))
            && relapse.failing_for <= view.now.since(began.min(rollout.started))
    }
}

/// The service on probation that's most likely behind the pages of `front`.
fn backend<'a>(view: LeaderView<'a>, front: &Service) -> Option<&'a Service> {
    let on_probation = |step: &Step| {
        let service = view.state.service_named(&step.member.spec.name)?;
        service.on_probation().map(|_| service.as_ref())
    };
    let release = view.state.last_release_of(front)?;
    let index = release.suspect_for(&front.spec.name, |step| on_probation(step).is_some())?;
    on_probation(&release.steps[index])
}

impl BrokenPages {
    /// Adds what proxies have reported about the front in a cell.
    pub(super) fn end_cell(&mut self, suspect: &Suspect<'_>, reports: &[Report]) -> PageStanding {
        let Suspect { view, front, service, rollout } = *suspect;
        if suspect.serves_alone() {
            // A new leader has missed the start.
            self.alone_since = self.alone_since.or(rollout.accepted).or(Some(view.now));
        }

        let mut has_outage = !suspect.is_only_cause();
        for task in reports.iter().flat_map(|(_, report)| &report.tasks) {
            for counts in &task.endpoints {
                // Only the time tells which version of a backend has responded.
                let is_own = front.id == service.id;
                let is_new =
                    if is_own { task.revision == rollout.to } else { self.alone_since.is_some() };
                if is_new {
                    let sign = self.add_new(suspect, counts);
                    has_outage |= sign == Sign::Outage;
                } else if is_own {
                    self.add_old(suspect, counts);
                }
            }
        }
        if has_outage {
            self.failures.clear();
        }
        if self.failures.is_empty() {
            self.first_failure = None;
        }

        PageStanding { standing: self.standing(suspect), old_fails: self.old_fails(rollout) }
    }

    /// Adds requests to the new version.
    fn add_new(&mut self, suspect: &Suspect<'_>, counts: &EndpointCounts) -> Sign {
        let now = suspect.view.now;
        let endpoint = &counts.endpoint;
        let alone_for = self.alone_since.map(|since| now.since(since));
        let worked_ago = counts.relapse.map(|relapse| relapse.worked_ago + REPORT_DELAY);
        let has_worked_alone =
            worked_ago.zip(alone_for).is_some_and(|(ago, alone_for)| ago < alone_for);
        if has_success(counts) || has_worked_alone {
            self.failures.remove(endpoint);
            if self.working.len() < ENDPOINTS_MAX {
                self.working.insert(endpoint.clone());
            }
        }

        let Some(relapse) = counts.relapse else { return Sign::None };
        let may_have_worked =
            self.working.contains(endpoint) || self.working.len() == ENDPOINTS_MAX;
        // The smoke test requests the front page, and has its own timeouts for it.
        if may_have_worked || endpoint.is_front_page() {
            return Sign::Outage;
        }

        if suspect.has_broken(relapse) {
            count(&mut self.failures, endpoint, relapse);
            self.first_failure.get_or_insert(now);
            self.last_failure = now;
        }
        Sign::None
    }

    fn add_old(&mut self, suspect: &Suspect<'_>, counts: &EndpointCounts) {
        if has_success(counts) {
            self.old_failures.remove(&counts.endpoint);
        } else if let Some(relapse) = counts.relapse
            && suspect.has_broken(relapse)
            && !suspect.rollout.excuses(suspect.view.now)
        {
            count(&mut self.old_failures, &counts.endpoint, relapse);
        }
    }

    fn standing(&self, suspect: &Suspect<'_>) -> Standing {
        let Suspect { view, rollout, .. } = *suspect;
        let watch = view.state.timings().smoke / 3;

        let Some((endpoint, _)) = self.failures.iter().max_by_key(|(_, count)| **count) else {
            // A migration that has broken the old version may have broken some pages of the new
            // one.
            let is_young = self.alone_since.is_some_and(|since| view.now.since(since) < watch);
            if rollout.old_pages == OldPages::Failing && rollout.is_undecided() && is_young {
                return Standing::Doubtful("the old version fails".to_owned());
            }
            return Standing::Good;
        };

        let name = &suspect.front.spec.name;
        let why = format!("{endpoint} on {name} worked before, and has only returned 500 since");
        let repeated: u32 = self.failures.values().filter(|count| **count > 1).sum();

        // The requests of one moment may have met one hiccup.
        if repeated >= FAILURES_MIN && self.first_failure < Some(self.last_failure) {
            Standing::Failed(Trigger::ErrorRate, why)
        } else if view.now.since(self.last_failure) < watch {
            Standing::Doubtful(why)
        } else {
            Standing::Good
        }
    }

    /// Whether the old version has failed since a new image may have migrated their database.
    fn old_fails(&self, rollout: &Rollout) -> bool {
        let shares_fault = self.old_failures.keys().any(|page| self.failures.contains_key(page));
        let total: u32 = self.old_failures.values().sum();
        rollout.data.is_elsewhere && (shares_fault || total >= OLD_FAILURES_MIN)
    }
}

fn has_success(counts: &EndpointCounts) -> bool {
    counts.counts.of(RequestOutcome::Ok) + counts.counts.of(RequestOutcome::Redirect) > 0
}

fn count(failures: &mut BTreeMap<HttpEndpoint, u32>, endpoint: &HttpEndpoint, relapse: Relapse) {
    // The cap keeps sums from overflowing, whatever a node reports.
    const COUNT_MAX: u32 = 1_000_000;

    if failures.len() < ENDPOINTS_MAX || failures.contains_key(endpoint) {
        let known = failures.entry(endpoint.clone()).or_default();
        *known = known.saturating_add(relapse.count).min(COUNT_MAX);
    }
}
