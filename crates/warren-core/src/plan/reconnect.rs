//! Restarts the clients of a database that don't reconnect after it has restarted (ADR-057).
//!
//! A client with pages is restarted if those still fail. Nothing shows how a worker does, so it's
//! only restarted when it can hardly have coped: a lost node leaves its connections hanging, and a
//! restore outdates what it has cached.

use super::store_restart::{StoreRestart, is_store, last_start, latest_restart, uses};
use super::{Planner, baseline};
use crate::command::Command;
use crate::objects::baseline::BaselineChange;
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::spec::Mode;
use crate::time::ClusterTime;

/// Plans the restarts among the `services` of one app.
pub(super) fn plan<'a>(planner: &mut Planner<'a>, services: &[&'a Service]) {
    let Some(restart) = latest_restart(planner, services) else { return };
    planner.wake(restart.until);
    let store = &restart.store.spec.name;

    for service in services {
        if !may_restart(planner, service, restart) {
            continue;
        }

        if !service.serves_pages() {
            let reset_at = restart.store.reset_at.filter(|at| service.changed < *at);
            let was_reset = reset_at.is_some_and(|at| has_run_before(planner, service, at));
            if was_reset && uses(planner, service, restart.store) {
                restart_client(planner, service, format!("{store} was lost or restored"));
            }
        } else if let Some(why) = lasting_failure(planner, service, restart) {
            let cause = format!("it hasn't recovered from a restart of {store} ({why})");
            for client in clients_behind(planner, service, services, restart) {
                restart_client(planner, client, cause.clone());
            }
        }
    }
}

fn restart_client(planner: &mut Planner<'_>, service: &Service, cause: String) {
    let is_planned = |command: &Command| {
        let Command::RestartClient { service: planned, .. } = command else { return false };
        *planned == service.id
    };
    if !planner.plan.commands.iter().any(is_planned) {
        let expect = service.generation;
        planner.plan.commands.push(Command::RestartClient { service: service.id, expect, cause });
    }
}

/// Whether a service was running before the store restarted, and is safe to restart. A restart
/// counts as a change, so there's only one.
fn may_restart(planner: &Planner<'_>, service: &Service, restart: StoreRestart<'_>) -> bool {
    let is_server = service.spec.mode != Mode::Job && !service.spec.is_one_off();
    let is_busy = service.active_rollout().is_some() || planner.state.has_migration_run(service);
    is_server
        && !is_store(planner, service)
        && !is_busy
        && service.is_settled()
        && service.changed < restart.restarted_at
        && has_run_before(planner, service, restart.restarted_at)
}

/// Why the pages of `front` fail, if they've had a moment to recover. Has nodes request them if
/// they don't yet.
fn lasting_failure(
    planner: &mut Planner<'_>,
    front: &Service,
    restart: StoreRestart<'_>,
) -> Option<String> {
    if front.baseline.is_none() {
        let change = BaselineChange::Recall;
        planner.plan.commands.push(Command::ChangeBaseline {
            service: front.id,
            since: planner.now,
            change,
        });
        return None;
    }
    if !front.has_working_baseline() {
        return None;
    }

    let since = baseline::recheck(planner, front, restart.ready_at)?;
    let (Recheck::Failing(why) | Recheck::Unavailable(why)) = Recheck::of(planner.view(), front)
    else {
        return None;
    };

    // A connection pool needs a few requests to replace its connections.
    let reported = planner.tasks_of(front).iter().filter_map(|task| Some(task.status?.smoke_since));
    let deadline = reported.fold(since, ClusterTime::max).after(planner.state.timings().smoke / 12);
    planner.wake(deadline);
    (deadline <= planner.now).then_some(why)
}

/// The services that may have lost their connections, if the pages of `front` fail: itself, or its
/// backends.
fn clients_behind<'a>(
    planner: &Planner<'_>,
    front: &'a Service,
    services: &[&'a Service],
    restart: StoreRestart<'_>,
) -> Vec<&'a Service> {
    let is_backend = |service: &&Service| {
        service.id != front.id
            && uses(planner, front, service)
            && uses(planner, service, restart.store)
    };
    let mut clients: Vec<_> = services.iter().copied().filter(is_backend).collect();
    // Nothing may say that it's a client. But if it has data of its own, it may be failing because
    // it's migrating that.
    let may_be_client = clients.is_empty() && !front.spec.template.writes_data();
    if may_be_client || uses(planner, front, restart.store) {
        return vec![front];
    }

    clients.retain(|backend| may_restart(planner, backend, restart));
    clients
}

/// Whether all tasks were past their start at this time. A later one connects by itself, and may be
/// migrating.
fn has_run_before(planner: &Planner<'_>, service: &Service, at: ClusterTime) -> bool {
    let start_time = planner.state.timings().recovery();
    let mut tasks = planner.tasks_of(service).iter().filter(|task| task.is_routable()).peekable();
    tasks.peek().is_some() && tasks.all(|task| last_start(task).after(start_time) < at)
}
