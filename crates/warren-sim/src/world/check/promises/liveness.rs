//! What may be wrong for a moment, while Warren notices it and reacts, but not for long.

use crate::fault::Answering;
use crate::world::World;
use crate::world::state::Ledger;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_core::id::RevisionNumber;
use warren_core::objects::service::Service;
use warren_core::objects::task::Task;
use warren_core::report::WaitReason;
use warren_core::rollout::{Back, DataRisk, Kind, Mounts, Phase, Rollout, RolloutWait};
use warren_core::spec::{Advance, Analysis, FailureAction, Sticky};
use warren_core::units::Weight;

/// The grace period for moving traffic.
const TRAFFIC_GRACE: Duration = Duration::from_secs(5);
/// The grace period for anything that needs a task to stop or start.
const TASK_GRACE: Duration = Duration::from_secs(60);
/// How long a version may fail every request before Warren reacts: during a gradual rollback, and
/// otherwise.
const FAILS_IN_ROLLBACK: Duration = Duration::from_secs(20);
const FAILS_IN_UPDATE: Duration = Duration::from_secs(150);
/// The requests per second that make those limits fair at any weight of at least [`WEIGHT_MIN`]
/// thousandths.
const REQUESTS_PER_SECOND_MIN: f64 = 10.0;
const WEIGHT_MIN: u16 = 100;
/// How many sticky users are followed through a gradual rollback.
const USERS: u8 = 16;

/// A promise that's unmet at the moment.
pub(super) struct UnmetPromise {
    pub(super) promise: &'static str,
    /// How long that may last.
    pub(super) grace: Duration,
    pub(super) about: String,
}

impl World {
    /// The promises that are unmet for this service right now.
    pub(super) fn unmet_promises(
        &self,
        service: &Service,
        ledger: &mut Ledger,
    ) -> Vec<UnmetPromise> {
        let mut unmet = vec![
            self.unserved(service, ledger),
            self.idle_counted_as_ready(service, ledger),
            self.crowded_out(service, ledger),
        ];
        if let Some(rollout) = service.on_probation() {
            unmet.push(self.probation_unjudged(service, rollout, ledger));
        }
        if let Some(rollout) = service.active_rollout() {
            unmet.extend([
                self.served_past_approval(service, rollout, ledger),
                self.blocked_by_sick_task(service, rollout, ledger),
                self.requests_unjudged(service, rollout),
                self.readiness_unjudged(service, rollout, ledger),
                self.served_after_rollback(service, rollout),
                self.user_flips(service, rollout, ledger),
                self.above_advance(service, rollout),
            ]);
        }
        unmet.into_iter().flatten().collect()
    }

    fn unserved(&self, service: &Service, ledger: &Ledger) -> Option<UnmetPromise> {
        let mut allowed = may_serve(service, ledger).into_iter();
        let ready = allowed.find(|revision| self.ready_count(service, *revision) > 0)?;
        let failure = self.failed_visit(service)?;
        Some(UnmetPromise {
            promise: "promise 1, visitors get an answer",
            grace: TRAFFIC_GRACE,
            about: format!("{ready} is ready, but {failure}"),
        })
    }

    fn served_past_approval(
        &self,
        service: &Service,
        rollout: &Rollout,
        ledger: &Ledger,
    ) -> Option<UnmetPromise> {
        let has_weight = service.split.weight_of(rollout.to) != Some(Weight::ZERO);
        if has_weight || ledger.rollout.has_had_weight || rollout.weight > Weight::ZERO {
            return None;
        }

        let is_withheld = rollout.approval_wanted().is_some() && rollout.kind == Kind::Update;
        (is_withheld && self.serving_revisions(service.id).contains(&rollout.to)).then(|| {
            UnmetPromise {
                promise: "promise 1, no version stands in past an approval",
                grace: TRAFFIC_GRACE,
                about: format!("{} serves", rollout.to),
            }
        })
    }

    fn idle_counted_as_ready(&self, service: &Service, ledger: &Ledger) -> Option<UnmetPromise> {
        if service.split.weights.is_empty() {
            return None;
        }

        let serving = self.serving_revisions(service.id).into_iter();
        let count: usize = serving.map(|revision| self.ready_count(service, revision)).sum();
        let reported = ledger.report.ready as usize;
        (reported > count).then(|| UnmetPromise {
            promise: "promise 2, idle tasks don't count as ready",
            grace: TRAFFIC_GRACE,
            about: format!("{reported} are said to be ready, and {count} serve"),
        })
    }

    /// A version with traffic lacks a task that would fit on a node, if idle tasks of any service
    /// left it.
    fn crowded_out(&self, service: &Service, ledger: &Ledger) -> Option<UnmetPromise> {
        let mut waits = ledger.report.waits.iter();
        if !waits.any(|wait| matches!(wait.reason, WaitReason::NoNode { .. })) {
            return None;
        }

        let replicas = service.spec.mode.replicas()?;
        let wanted = |revision: Option<RevisionNumber>| {
            let tasks = self.state.tasks_of(service.id).filter(|task| task.is_wanted());
            tasks.filter(|task| revision.is_none_or(|only| task.revision == only)).count()
        };
        let short = if service.split.weights.is_empty() {
            (wanted(None) < replicas as usize).then_some(service.stable?)?
        } else {
            let is_short = |(revision, weight): &&(RevisionNumber, Weight)| {
                wanted(Some(*revision)) < weight.ceil_of(replicas) as usize
            };
            service.split.weights.iter().find(is_short)?.0
        };

        // A version on its way out gets no new tasks.
        let is_back = service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback());
        if is_back && short != service.current {
            return None;
        }

        let needed = service.revisions.get(&short)?.template.resources.cpu_reserved().0;
        let node = self.state.nodes().filter(|node| node.is_open()).find(|node| {
            let live = || self.state.tasks_on(node.id).filter(|task| task.is_live());
            let busy = live().filter(|task| !self.is_idle(task));
            let used: u32 = busy.map(|task| self.cpu_of(task)).sum();
            used + needed <= node.facts.cpu.0 && live().any(|task| self.is_idle(task))
        })?;
        (needed > 0).then(|| UnmetPromise {
            promise: "promise 2, idle tasks give way",
            grace: TASK_GRACE,
            about: format!(
                "{short} lacks the room that idle tasks have on {}",
                node.facts.hostname
            ),
        })
    }

    fn is_idle(&self, task: &Task) -> bool {
        let Some(service) = self.state.service(task.service) else { return false };
        let is_back = service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback());
        let is_way_back = is_back && task.revision == service.current;
        service.split.weight_of(task.revision) == Some(Weight::ZERO)
            && !is_way_back
            && !self.serving_revisions(service.id).contains(&task.revision)
    }

    fn cpu_of(&self, task: &Task) -> u32 {
        let template =
            self.state.service(task.service).and_then(|service| service.template_of(task));
        template.map_or(0, |template| template.resources.cpu_reserved().0)
    }

    /// `warren why` says that the rollout waits for a version that was accepted before, which has
    /// all of its tasks but one that's sick.
    fn blocked_by_sick_task(
        &self,
        service: &Service,
        rollout: &Rollout,
        ledger: &Ledger,
    ) -> Option<UnmetPromise> {
        let is_way_back = rollout.is_rollback();
        let old = if is_way_back { service.current } else { rollout.from? };

        let tasks = self.state.tasks_of(service.id);
        let mut unready =
            tasks.filter(|task| task.revision == old && task.is_wanted() && !self.is_ready(task));
        let sick = unready.next().filter(|task| self.sick_tasks.contains(&task.id))?;
        let ready = self.ready_count(service, old);
        let is_only_sick_one =
            unready.next().is_none() && ready + 1 >= service.spec.mode.replicas()? as usize;
        // There's no way back to a version without a ready task.
        if !is_only_sick_one || (is_way_back && ready == 0) {
            return None;
        }

        let wait = ledger.report.waits.iter().find(|wait| {
            let WaitReason::Rollout(wait) = &wait.reason else { return false };
            if let RolloutWait::StableTasks { revision, .. }
            | RolloutWait::NewTasks { revision, .. } = wait
            {
                return *revision == old;
            }
            matches!(wait, RolloutWait::Stalled { .. }) && !self.fails_requests(old)
        })?;
        Some(UnmetPromise {
            promise: "promise 3, one sick task blocks nothing",
            grace: TASK_GRACE,
            about: format!("only {} is sick, but {}", sick.id, wait.reason),
        })
    }

    /// One version fails every request while both run, and Warren carries on as if it didn't.
    fn requests_unjudged(&self, service: &Service, rollout: &Rollout) -> Option<UnmetPromise> {
        let from = rollout.from?;
        let is_measurable = service.spec.is_analysed()
            && rollout.settings.analysis.mode == Analysis::On
            && self.requests.per_second >= REQUESTS_PER_SECOND_MIN
            && !self.requests.are_lost;
        if !is_measurable || self.ready_count(service, from) == 0 {
            return None;
        }

        let hurts = |revision| {
            let weight = service.split.weight_of(revision).unwrap_or_default();
            weight.per_mille() >= WEIGHT_MIN
                && self.fails_requests(revision)
                && self.ready_count(service, revision) > 0
        };
        let is_gradual = rollout.abort.as_ref().is_some_and(|abort| abort.back == Back::Gradual);
        if is_gradual {
            let is_moving = service.split.weight_of(rollout.to) > Some(Weight::ZERO);
            let ignores_old = hurts(from) && rollout.phase == Phase::RollingBack;
            return (is_moving && (hurts(rollout.to) || ignores_old)).then(|| UnmetPromise {
                promise: "promise 5, a gradual rollback is judged",
                grace: FAILS_IN_ROLLBACK,
                about: "a version fails every request".to_owned(),
            });
        }

        // Sticky users aren't comparable, which makes any finding a warning. And failures are
        // normal if they were before.
        let is_ignored = must_act_on_failure(rollout)
            && rollout.suspicion.is_none()
            && service.spec.update.sticky == Sticky::Off
            && self.requests.outliers.is_empty()
            && !self.fails_requests(from);
        (is_ignored && hurts(rollout.to)).then(|| UnmetPromise {
            promise: "promise 5, requests are judged until the end",
            grace: FAILS_IN_UPDATE,
            about: format!("{} fails every request while {}", rollout.to, rollout.phase),
        })
    }

    /// The new version's tasks run without being ready, beside a ready old version, and the update
    /// doesn't fail.
    fn readiness_unjudged(
        &self,
        service: &Service,
        rollout: &Rollout,
        ledger: &Ledger,
    ) -> Option<UnmetPromise> {
        let mut tasks = self.state.tasks_of(service.id);
        let runs = tasks.any(|task| task.revision == rollout.to && task.is_routable());
        let is_down = runs && self.ready_count(service, rollout.to) == 0;
        let has_way_back =
            self.ready_count(service, rollout.from?) > 0 && ledger.rollout.has_had_weight;

        (is_down && has_way_back && must_act_on_failure(rollout)).then(|| UnmetPromise {
            promise: "promise 5, readiness is judged until the end",
            grace: rollout.settings.healthy_deadline + TASK_GRACE,
            about: format!("{} isn't ready while {}", rollout.to, rollout.phase),
        })
    }

    /// The tasks of a version on probation run without being ready, and `warren why` says that all
    /// is well.
    fn probation_unjudged(
        &self,
        service: &Service,
        rollout: &Rollout,
        ledger: &Ledger,
    ) -> Option<UnmetPromise> {
        let mut tasks = self.state.tasks_of(service.id);
        let is_down =
            tasks.any(|task| task.is_routable()) && self.ready_count(service, rollout.to) == 0;
        let mut waits = ledger.report.waits.iter();
        let seems_well = waits
            .any(|wait| matches!(wait.reason, WaitReason::Rollout(RolloutWait::Probation { .. })));

        (is_down && seems_well).then(|| UnmetPromise {
            promise: "promise 5, readiness is judged until the end",
            grace: 2 * TASK_GRACE,
            about: format!("{} isn't ready on probation", rollout.to),
        })
    }

    fn served_after_rollback(&self, service: &Service, rollout: &Rollout) -> Option<UnmetPromise> {
        let left = match rollout.kind {
            _ if rollout.phase.is_back() => rollout.to,
            Kind::Rollback if rollout.phase > Phase::Preparing => rollout.from?,
            Kind::Rollback | Kind::Update | Kind::Deploy => return None,
        };

        let has_lost_traffic = service.split.weight_of(left) == Some(Weight::ZERO);
        (has_lost_traffic && self.serving_revisions(service.id).contains(&left)).then(|| {
            UnmetPromise {
                promise: "promise 6, a rolled-back version doesn't stand in",
                grace: TRAFFIC_GRACE,
                about: format!("{left} serves"),
            }
        })
    }

    /// A sticky user gets the new version again, after a gradual rollback has moved them to the old
    /// one.
    fn user_flips(
        &self,
        service: &Service,
        rollout: &Rollout,
        ledger: &mut Ledger,
    ) -> Option<UnmetPromise> {
        let from = rollout.from?;
        let is_sticky = rollout.phase.is_back() && service.spec.update.sticky == Sticky::Address;
        if !is_sticky
            || self.ready_count(service, from) == 0
            || self.ready_count(service, rollout.to) == 0
        {
            ledger.rollout.returned_users.clear();
            return None;
        }

        let (node, _) = self.connected_nodes().next()?;
        let mut flipped = None;
        for user in 0..USERS {
            if self.through_proxy(node, service, user)?.revision == from {
                ledger.rollout.returned_users.insert(user);
            } else if ledger.rollout.returned_users.contains(&user) {
                flipped = Some(user);
            }
        }
        Some(UnmetPromise {
            promise: "promise 6, each user moves back once",
            grace: TRAFFIC_GRACE,
            about: format!("user {} gets {} again", flipped?, rollout.to),
        })
    }

    /// The new version has more traffic than `advance` allows, although the old one lacks at most
    /// one task.
    fn above_advance(&self, service: &Service, rollout: &Rollout) -> Option<UnmetPromise> {
        let ceiling = service.spec.advance.ceiling()?;
        let weight = service.split.weight_of(rollout.to)?;
        let is_undecided = rollout.phase > Phase::Preparing
            && !rollout.phase.is_accepted()
            && !rollout.phase.is_back()
            && rollout.kind == Kind::Update
            && rollout.strategy == service.spec.update.strategy;

        let ready = self.ready_count(service, rollout.from?);
        let can_retreat = ready > 0 && ready + 1 >= service.spec.mode.replicas()? as usize;
        (is_undecided && can_retreat && weight > ceiling).then(|| UnmetPromise {
            promise: "promise 7, a lower `advance` takes effect",
            grace: TRAFFIC_GRACE,
            about: format!("{} has {weight} at `advance: {}`", rollout.to, service.spec.advance),
        })
    }

    fn fails_requests(&self, revision: RevisionNumber) -> bool {
        self.requests.faults.iter().any(|fault| {
            fault.revision == revision
                && fault.path.is_none()
                && fault.how == Answering::Fail(Weight::FULL)
        })
    }
}

/// The versions that visitors should get rather than nothing.
fn may_serve(service: &Service, ledger: &Ledger) -> BTreeSet<RevisionNumber> {
    let mut allowed = BTreeSet::new();
    let Some(rollout) = service.active_rollout() else { return [service.current].into() };

    let was_rolled_back = rollout.kind == Kind::Rollback && !rollout.phase.is_back();
    if !was_rolled_back && rollout.data.mounts != Mounts::Changed {
        allowed.extend(rollout.from);
    }

    let has_traffic = service.split.weights.is_empty() || ledger.rollout.has_had_weight;
    let is_withdrawn = rollout.phase.is_back() || service.spec.advance == Advance::Preview;
    if has_traffic && !is_withdrawn {
        allowed.insert(rollout.to);
    }
    allowed
}

/// Whether an update is in progress, and nobody has told Warren to let it fail.
fn must_act_on_failure(rollout: &Rollout) -> bool {
    rollout.kind == Kind::Update
        && !rollout.phase.is_back()
        && rollout.settings.failure_action != FailureAction::Continue
        && !rollout.is_overruled
        && !rollout.is_paused_by_failure()
        && rollout.data == DataRisk::default()
}
