//! Judges a revision on probation by its crashes and its readiness, and by the pages and requests
//! of its app.
//!
//! No old task is left to compare with, so two rules keep other causes from being blamed on it.
//! Nothing counts during a disturbance. And since Warren doesn't see every dependency, trouble has
//! to outlast a short outage.

mod crashes;
mod front;
mod readiness;

use super::endpoints::Report;
use super::error_series::ErrorSeries;
use crate::id::ServiceId;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::rollout::{Disturbance, Rollout, Standing, Trigger};
use crate::spec::ServiceName;
use crashes::Crashes;
use front::Front;
use std::collections::BTreeMap;

/// What this leader has seen of one revision on probation.
#[derive(Clone, Debug, Default)]
pub(super) struct Probation {
    crashes: Crashes,
    fronts: BTreeMap<ServiceId, Front>,
    /// The service's own requests before the acceptance, until its front takes them over.
    earlier: ErrorSeries,
}

impl Probation {
    pub(super) fn new(earlier: ErrorSeries) -> Self {
        Self { earlier, ..Self::default() }
    }

    /// Looks at the tasks, and adds what proxies have reported in a cell.
    pub(super) fn end_cell(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        rollout: &Rollout,
        reports: &BTreeMap<ServiceName, Vec<Report>>,
    ) -> Standing {
        let recovery = view.state.timings().recovery();
        // Treat an election as a disturbance too: the new leader is about to hear of every earlier
        // crash.
        let mut counts_from = view.observed.since.after(recovery);
        if let Some(disturbance) = &rollout.disturbance {
            let until = disturbance.until.unwrap_or_else(|| view.now.after(recovery));
            counts_from = counts_from.max(until);
        }

        let mut standing = self.crashes.judge(view, service, rollout, counts_from);
        if standing == Standing::Good {
            standing = readiness::judge(view, service, rollout, counts_from);
        }
        let mut old_fronts = std::mem::take(&mut self.fronts);

        if let Some(why) = rollout.disturbance.as_ref().and_then(Disturbance::repeated_outages)
            && !rollout.is_overruled
        {
            standing = standing.max(Standing::Failed(Trigger::HealthCheck, why));
        }
        if let Some(why) = doubt_at_end(view, rollout) {
            standing = standing.max(Standing::Doubtful(why));
        }
        if view.now < counts_from {
            self.earlier = ErrorSeries::default();
            return standing;
        }

        if let Some(pages) = view.observed.pages.get(&rollout.id) {
            standing = standing.max(pages.standing.clone());
        }
        for front in view.state.fronts_of(service) {
            let mut front_state = match old_fronts.remove(&front.id) {
                Some(front_state) => front_state,
                None if front.id == service.id => Front::after(std::mem::take(&mut self.earlier)),
                None => Front::default(),
            };
            front_state.count(reports.get(&front.spec.name).map_or(&[], Vec::as_slice));
            standing = standing
                .max(front_state.judge_pages(view, front, rollout))
                .max(front_state.judge_requests(view, front));
            self.fronts.insert(front.id, front_state);
        }
        standing
    }
}

/// Why a probation that's about to end can't count as passed, if it was too disturbed.
fn doubt_at_end(view: LeaderView<'_>, rollout: &Rollout) -> Option<String> {
    let disturbance = rollout.disturbance.as_ref()?;
    let is_ending = rollout.probation_until()? <= view.now.after(view.state.timings().recovery());
    if !is_ending {
        return None;
    }

    // The judges need this long to tell a fault of the revision from a short outage.
    let outage = view.state.timings().outage();
    if disturbance.until.is_none_or(|until| view.now < until.after(outage)) {
        return Some(format!("{} has left too little time to judge it", disturbance.cause));
    }
    disturbance.excess()
}
