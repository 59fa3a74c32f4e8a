//! Previews of what each rollout action will do, shown before the user confirms.

use std::time::Duration;
use warren_view::format::{counted, duration, share};
use warren_wire::v1::{self, DeploymentStrategy, RolloutPhase};

/// Whether the rollout splits traffic by weight, as opposed to replacing tasks one after another.
pub(super) fn splits_traffic(rollout: &v1::Rollout) -> bool {
    matches!(rollout.strategy(), DeploymentStrategy::Canary | DeploymentStrategy::BlueGreen)
}

pub(super) fn of_approval(rollout: &v1::Rollout) -> Vec<String> {
    let new = rollout.to_version;
    let image = &rollout.to_image;
    let then = match next(rollout) {
        _ if rollout.step == 0 => format!("the rollout to v{new} begins"),
        Some(next) => format!("v{new} gets {next}, if the time of this step is over"),
        None => format!("v{new} is accepted, if the time of this step is over"),
    };
    vec![
        format!("{} started the rollout. v{new} runs {image}.", rollout.started_by),
        format!("Now {}.", rollout.approval_wanted),
        format!("With the last approval, {then}."),
    ]
}

pub(super) fn of_resuming(rollout: &v1::Rollout) -> Vec<String> {
    let new = rollout.to_version;
    let mut effects = vec![format!("The rollout to v{new} continues where it was paused.")];
    if !rollout.failures.is_empty() {
        let failed = counted(rollout.failures.len(), "failed task");
        effects.push(format!("You accept {failed} of v{new}. Further failures count again."));
    }
    effects
}

pub(super) fn of_pause(rollout: &v1::Rollout) -> Vec<String> {
    vec![
        "Tasks and traffic stay as they are until somebody resumes the rollout.".to_owned(),
        format!("If v{} fails in the meantime, Warren still rolls back.", rollout.to_version),
    ]
}

pub(super) fn of_promotion(rollout: &v1::Rollout) -> Vec<String> {
    let old = rollout.from_version;
    let new = rollout.to_version;
    if rollout.phase() == RolloutPhase::Standby {
        let caveat = format!("A rollback to v{old} then has to start them again.");
        return vec![format!("The {} of v{old} stop now.", tasks(rollout, old)), caveat];
    }

    let mut effects = Vec::new();
    let left_ms = rollout.hold_ms.saturating_sub(rollout.held_ms);
    if left_ms > 0 {
        let left = duration(Duration::from_millis(left_ms));
        effects.push(format!("The remaining {left} of this step are skipped."));
    }

    if next(rollout).is_none() {
        effects.push(format!("v{new} is accepted as the stable version."));
        if old != 0 {
            effects.push(format!("Then the {} of v{old} stop.", tasks(rollout, old)));
        }
        return effects;
    }

    let weight = share(rollout.weight_per_mille());
    let new_tasks = tasks(rollout, new);
    effects.push(format!("v{new} has {weight} of the traffic now, and {new_tasks}."));
    effects.push("Warren first starts the tasks that it needs for more.".to_owned());
    if rollout.plan.iter().any(|step| step.approve.is_some()) {
        effects.push("Steps that need an approval still wait for it.".to_owned());
    }
    effects.push(format!("If v{new} fails, Warren still rolls back."));
    effects
}

pub(super) fn of_retry(rollout: &v1::Rollout) -> Vec<String> {
    let new = rollout.to_version;
    if rollout.has_ended() {
        return vec![format!("Another rollout to v{new} begins with the first step.")];
    }
    vec![
        format!("The rollout to v{new} continues with new deadlines, and this step begins again."),
        "Earlier failures do not count any more. Running tasks are used again.".to_owned(),
    ]
}

pub(super) fn of_rollback(rollout: &v1::Rollout, to: u32) -> Vec<String> {
    let old = rollout.from_version;
    let new = rollout.to_version;
    let is_over = rollout.has_ended();
    let is_accepted = is_over
        || matches!(
            rollout.phase(),
            RolloutPhase::Standby | RolloutPhase::Finalizing | RolloutPhase::Probation
        );

    let mut effects = if to != old || is_accepted {
        vec![format!("A rollout to v{to} begins. It has no steps if v{to} was accepted recently.")]
    } else if matches!(rollout.phase(), RolloutPhase::Queued | RolloutPhase::Preparing) {
        vec![format!("The rollout to v{new} ends before it has changed anything.")]
    } else if splits_traffic(rollout) {
        let weight = share(rollout.weight_per_mille());
        let old_tasks = tasks(rollout, old);
        vec![
            format!(
                "v{old} gets all traffic, as fast as its tasks can take it. It has {old_tasks}."
            ),
            format!("v{new} has {weight} of the traffic now. Once it has none, its tasks stop."),
        ]
    } else {
        let new_tasks = tasks(rollout, new);
        vec![format!("Tasks of v{old} replace those of v{new}, which has {new_tasks}.")]
    };

    if to != old && !is_over {
        effects.push(format!("The rollout to v{new} ends."));
    }
    if let Some(queued) = &rollout.queued {
        effects.push(format!("The queued update by {} is dropped.", queued.by));
    }
    effects
}

/// What the new version gets in the next step. Absent if there is none.
fn next(rollout: &v1::Rollout) -> Option<String> {
    let next = rollout.plan.get(usize::try_from(rollout.step).ok()?)?;
    Some(match next.weight_per_mille {
        Some(per_mille) => format!("{} of the traffic", share(per_mille)),
        None => "all tasks".to_owned(),
    })
}

/// The running tasks of a version: `3 tasks`.
fn tasks(rollout: &v1::Rollout, version: u32) -> String {
    let found = rollout.tasks.iter().find(|tasks| tasks.version == version);
    counted(found.map_or(0, |tasks| tasks.live as usize), "task")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;

    fn has(effects: &[String], part: &str) {
        assert!(effects.iter().any(|effect| effect.contains(part)), "{part}: {effects:?}");
    }

    #[test]
    fn a_promotion_names_what_is_skipped_and_what_is_not() {
        let mut rollout = canary();
        rollout.plan[2].approve = Some(v1::ApprovalRule::default());
        let effects = of_promotion(&rollout);
        has(&effects, "The remaining 3m48s of this step are skipped.");
        has(&effects, "v2 has 25% of the traffic now, and 2 tasks.");
        has(&effects, "Steps that need an approval still wait for it.");
        let last = v1::Rollout { step: 4, phase: RolloutPhase::Monitoring.into(), ..canary() };
        has(&of_promotion(&last), "v2 is accepted as the stable version.");
        has(&of_promotion(&last), "Then the 4 tasks of v1 stop.");
        let standby = v1::Rollout { phase: RolloutPhase::Standby.into(), ..last };
        has(&of_promotion(&standby), "The 4 tasks of v1 stop now.");
    }

    #[test]
    fn approval_preview_names_the_version_and_the_next_step() {
        let wanted = "step 2 needs 1 approval by approver, and has 0";
        let rollout = v1::Rollout { approval_wanted: wanted.into(), ..canary() };
        let effects = of_approval(&rollout);
        has(&effects, "v2 runs web:v2.");
        has(&effects, "Now step 2 needs 1 approval by approver, and has 0.");
        has(&effects, "With the last approval, v2 gets 50% of the traffic");
        has(&of_approval(&v1::Rollout { step: 0, ..rollout }), "the rollout to v2 begins.");
    }

    #[test]
    fn a_rollback_depends_on_how_far_the_rollout_is() {
        has(&of_rollback(&canary(), 1), "v1 gets all traffic, as fast as its tasks can take it.");
        has(&of_rollback(&canary(), 1), "v2 has 25% of the traffic now.");
        let of = |phase: RolloutPhase, strategy: DeploymentStrategy| v1::Rollout {
            phase: phase.into(),
            strategy: strategy.into(),
            ..canary()
        };
        has(
            &of_rollback(&of(RolloutPhase::Queued, DeploymentStrategy::Canary), 1),
            "ends before it has changed anything.",
        );
        let updating = of_rollback(&of(RolloutPhase::Updating, DeploymentStrategy::Rolling), 1);
        has(&updating, "Tasks of v1 replace those of v2, which has 2 tasks.");
        has(
            &of_rollback(&of(RolloutPhase::Standby, DeploymentStrategy::BlueGreen), 1),
            "A rollout to v1 begins.",
        );
        let queued = v1::QueuedUpdate { by: "bob".into(), ..Default::default() };
        let other = of_rollback(&v1::Rollout { queued: Some(queued), ..canary() }, 3);
        has(&other, "A rollout to v3 begins.");
        has(&other, "The rollout to v2 ends.");
        has(&other, "The queued update by bob is dropped.");
    }
}
