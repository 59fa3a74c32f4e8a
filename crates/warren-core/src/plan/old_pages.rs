//! Follows how the older version of a rollout does beside the newer one, which may have migrated
//! their database.

use super::Planner;
use super::task_view::TaskView;
use crate::objects::service::Service;
use crate::rollout::{Kind, OldPages, Rollout, Transition};
use crate::smoke::Verdict;
use crate::time::ClusterTime;

/// Records a change, so that it's still known once the old tasks are gone.
pub(super) fn transition(
    planner: &Planner<'_>,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<Transition> {
    if rollout.kind != Kind::Update || rollout.old_pages == OldPages::Ignored {
        return None;
    }

    let old_tasks = older_tasks(rollout, tasks);
    // Without a database that the new image may have migrated, a single error is more likely a
    // hiccup.
    let is_outdone = |task: &&TaskView<'_>| {
        let smoke = task.status.map(|heard| &heard.smoke).filter(|smoke| smoke.is_outdone);
        smoke.is_some_and(|smoke| rollout.data.is_elsewhere || smoke.verdict == Verdict::Failed)
    };
    let serves = old_tasks.iter().any(|task| task.is_serving());
    let fails_requests =
        planner.observed.pages.get(&rollout.id).is_some_and(|pages| pages.old_fails);

    let pages = if fails_requests || (old_tasks.iter().any(is_outdone) && !serves) {
        OldPages::Failing
    } else if serves {
        OldPages::Working
    } else {
        return None;
    };
    (pages != rollout.old_pages).then_some(Transition::OldPages(pages))
}

/// Why traffic can't return to the older version, with the ways out. `None` if it can, or if
/// nothing else serves.
pub(super) fn failure(
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<String> {
    let older = rollout.older()?;
    let old_tasks = older_tasks(rollout, tasks);
    let has_failed = |task: &&&TaskView<'_>| {
        let smoke = task.status.map(|heard| &heard.smoke);
        smoke.is_some_and(|smoke| smoke.is_outdone && smoke.verdict == Verdict::Failed)
    };
    let failed = old_tasks.iter().find(has_failed)?;

    let old_serves = old_tasks.iter().any(|task| task.is_serving());
    let new_serves = tasks.iter().any(|task| task.revision != older && task.is_serving());
    let is_ignored = rollout.old_pages == OldPages::Ignored;
    (new_serves && !old_serves && !is_ignored).then(|| {
        format!(
            "{older} no longer works, perhaps because of a migration ({}), so the newer version stays. Deploy a fix, \
             or go back with the data. Only if those errors don't matter, run `warren service rollback {} --accept \
             older-image`",
            failed.detail(),
            service.spec.name
        )
    })
}

/// When the tasks of a rollback have had long enough to open their web port. `None` unless all of
/// them lack it, as after the failed version has saved another port in their volume.
pub(super) fn port_deadline(
    planner: &Planner<'_>,
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<ClusterTime> {
    let old = service.revisions.get(&rollout.from?)?;
    let old_tasks = older_tasks(rollout, tasks);
    let awaits_port = |task: &&TaskView<'_>| {
        !task.is_serving() && task.status.is_some_and(|heard| heard.smoke.awaits_port)
    };

    // A database may need minutes to recover before it listens.
    if !service.has_served_pages(old.number) || !old_tasks.iter().all(awaits_port) {
        return None;
    }
    let started = old_tasks.iter().map(|task| task.changed).max()?;
    Some(started.after(planner.state.timings().smoke.max(old.start_time * 2)))
}

fn older_tasks<'t, 'a>(rollout: &Rollout, tasks: &'t [TaskView<'a>]) -> Vec<&'t TaskView<'a>> {
    let older = rollout.older();
    tasks.iter().filter(|task| Some(task.revision) == older && task.is_routable()).collect()
}
