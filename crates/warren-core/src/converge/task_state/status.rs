//! What a node reports about a task.

use super::TaskState;
use crate::assignment::{Assignment, Want};
use crate::converge::task_status::TaskStatus;
use crate::objects::task::{TaskEnd, TaskPhase};
use crate::smoke::{self, SmokeStatus};
use crate::spec::Template;
use crate::time::Tick;

impl TaskState {
    /// The status of the task at `now`.
    #[must_use]
    pub(in crate::converge) fn status(&mut self, assignment: &Assignment, now: Tick) -> TaskStatus {
        self.forget_restarts(assignment.restart.window, now);
        let template = &assignment.template;
        let is_running = self.run.is_some() && self.phase == TaskPhase::Running;

        let passes_checks = self.checks.is_ready(template);
        let mut smoke = SmokeStatus::default();
        if is_running {
            let is_healthy = passes_checks && self.checks.has_own(template);
            let mounts = assignment.watches_mounts.then(|| self.mounts.activity());
            self.smoke.update(&assignment.smoke, is_healthy, mounts, now);
            smoke = self.smoke.status(&assignment.smoke, now);
        }

        let detail = if is_running { self.running_detail(template) } else { self.detail.clone() };
        let mut may_serve =
            assignment.want == Want::Run && is_running && !self.unhealthy && self.smoke.is_open();
        if may_serve && passes_checks && assignment.watches_mounts && assignment.run.is_none() {
            may_serve = self.mounts.request_traffic(now);
        }

        let is_last_resort = self.smoke.is_last_resort();
        let mounts_unchanged = assignment.watches_mounts && self.mounts.is_unchanged();
        let was_isolated = assignment.watches_mounts && self.mounts.was_isolated();
        let awaits_restart =
            !self.phase.is_final() && self.run.is_none() && !self.restarts.is_empty();
        TaskStatus {
            phase: self.phase,
            waiting: assignment.want == Want::Run && awaits_restart,
            unseen: false,
            ready: may_serve && passes_checks && !is_last_resort,
            smoke,
            is_suspect: may_serve
                && (self.checks.is_suspect(template) || (passes_checks && is_last_resort)),
            oom_kills: self.earlier_kills + self.current_kills,
            healthy: if is_running { self.checks.healthy(template) } else { None },
            restarts: u32::try_from(self.restarts.len()).unwrap_or(u32::MAX),
            interruptions: u32::try_from(self.interruptions.len()).unwrap_or(u32::MAX),
            detail,
            was_unhealthy: self.unhealthy || self.was_unhealthy,
            crashes: self.crashes,
            last_exit: self.last_end.clone(),
            is_exposed: self.mounts.is_exposed(),
            has_changed_mounts: self.mounts.has_changed(),
            prefetch: self.current_prefetch(assignment).cloned(),
            end: self.end.clone().map(|end| TaskEnd { mounts_unchanged, was_isolated, ..end }),
        }
    }

    /// What's wrong with a running task, if anything.
    fn running_detail(&self, template: &Template) -> String {
        if self.detail.is_empty() && !self.restarts.is_empty() {
            return format!("restarted: {}", self.last_end);
        }

        let Some(problem) = self.smoke.problem() else { return self.detail.clone() };
        // Without a check of the user's, the other detail would only repeat that a port is closed.
        if self.detail.is_empty() || !self.checks.has_own(template) {
            return format!("{}{problem}", smoke::PREFIX);
        }
        format!("{}; {}{problem}", self.detail, smoke::PREFIX)
    }
}
