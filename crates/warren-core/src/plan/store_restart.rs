//! Notices that an app's database has restarted.

use super::Planner;
use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::spec::Mode;
use crate::task_checks::open_ports;
use crate::time::ClusterTime;

/// A recent restart of a service that stores data for others.
#[derive(Clone, Copy)]
pub(super) struct StoreRestart<'a> {
    pub(super) store: &'a Service,
    /// When its current run began. Its clients had lost their connections by then.
    pub(super) restarted_at: ClusterTime,
    pub(super) ready_at: ClusterTime,
    /// Until when its clients are watched.
    pub(super) until: ClusterTime,
}

/// The latest restart of a store among `services`, while its clients are watched. `None` while any
/// store is down.
pub(super) fn latest_restart<'a>(
    planner: &Planner<'_>,
    services: &[&'a Service],
) -> Option<StoreRestart<'a>> {
    let mut latest: Option<StoreRestart<'a>> = None;
    for store in services.iter().filter(|service| is_store(planner, service)) {
        let tasks = planner.tasks_of(store);
        let serving = || tasks.iter().filter(|task| task.is_serving());
        let ready_at = serving().filter_map(TaskView::ready_since).min();
        let restarted_at = serving().map(last_start).min();
        let (Some(ready_at), Some(restarted_at)) = (ready_at, restarted_at) else {
            if tasks.iter().any(|task| task.is_wanted()) {
                return None;
            }
            continue;
        };

        let until = ready_at.after(planner.state.timings().smoke);
        // A new leader dates every task's readiness to its election.
        let is_recent = until > planner.now
            && ready_at.since(restarted_at) < store.spec.update.healthy_deadline;
        // A start after its first rollout has ended is a restart, rather than its first deployment.
        let first_end = store.past.first().and_then(|first| first.end.as_ref());
        let is_restart = first_end.is_some_and(|end| end.at < restarted_at);
        if is_recent && is_restart && latest.is_none_or(|latest| latest.ready_at < ready_at) {
            latest = Some(StoreRestart { store, restarted_at, ready_at, until });
        }
    }
    latest
}

/// When a task was created, or last restarted in place.
pub(super) fn last_start(task: &TaskView<'_>) -> ClusterTime {
    let Some(status) = task.status else { return task.created };
    status.exits.times().chain(status.interrupted_at).fold(task.created, ClusterTime::max)
}

/// Whether a service keeps data for others, as far as Warren can tell.
pub(super) fn is_store(planner: &Planner<'_>, service: &Service) -> bool {
    may_be_store(service) && !is_worker(planner, service)
}

fn may_be_store(service: &Service) -> bool {
    service.spec.template.writes_data() && service.spec.mode != Mode::Job && !service.serves_pages()
}

/// Whether a service only uses a store, and nobody uses it. Many workers share a volume with their
/// web server.
fn is_worker(planner: &Planner<'_>, service: &Service) -> bool {
    let stable = service.stable.and_then(|stable| service.revisions.get(&stable));
    if stable.is_none_or(|revision| !open_ports(revision).is_empty()) {
        return false;
    }

    let mut others = planner.state.app_services(service);
    others.retain(|other| other.id != service.id);
    others.iter().any(|other| may_be_store(other) && uses(planner, service, other))
        && !others.iter().any(|other| uses(planner, other, service))
}

/// Whether `client` depends on `server`, or has its name in its environment.
pub(super) fn uses(planner: &Planner<'_>, client: &Service, server: &Service) -> bool {
    let release = planner.state.last_release_of(client);
    let step = release.and_then(|release| release.step(&client.spec.name));
    if step.is_some_and(|(_, step)| step.member.depends_on(&server.spec.name)) {
        return true;
    }

    let aliases = &server.spec.network.aliases;
    let is_name = |word: &str| {
        word == server.spec.name.as_str() || aliases.iter().any(|alias| alias.as_str() == word)
    };
    let is_separator =
        |character: char| !character.is_ascii_alphanumeric() && !"-_".contains(character);
    client.spec.template.env.values().flat_map(|value| value.split(is_separator)).any(is_name)
}
