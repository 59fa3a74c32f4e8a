//! Judges a revision on probation by its crashes and its readiness, and by the pages and requests of its app.
//!
//! No old task is left to compare with, so two rules keep other causes from being blamed on it. Nothing counts while a
//! node or a dependency is down. And since Warren doesn't see every dependency, trouble has to outlast a short outage.

mod crashes;
mod front;
mod readiness;

use super::disturbance::Disturbances;
use super::endpoints::Report;
use super::error_series::ErrorSeries;
use crate::id::ServiceId;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::rollout::{Rollout, Standing};
use crate::spec::ServiceName;
use crashes::Crashes;
use front::Front;
use std::collections::BTreeMap;

/// What this leader has seen of one revision on probation.
#[derive(Clone, Debug, Default)]
pub(super) struct Probation {
    disturbances: Disturbances,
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
        let is_disturbed = self.disturbances.observe(view, service, rollout);
        let counts_from = self.disturbances.over_at(view);
        let recovery = view.state.timings().recovery();

        let mut standing = self.crashes.judge(view, service, rollout, counts_from);
        if standing == Standing::Good {
            standing = readiness::judge(view, service, rollout, counts_from);
        }
        let mut old_fronts = std::mem::take(&mut self.fronts);

        let ends_before_recovery =
            rollout.probation_until().is_some_and(|until| until <= view.now.after(recovery));
        if is_disturbed && ends_before_recovery {
            let why = "a node or a service that it needs is down, cut off or out of disk space";
            return standing.max(Standing::Doubtful(why.to_owned()));
        }
        if view.now < counts_from {
            self.earlier = ErrorSeries::default();
            return standing;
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
