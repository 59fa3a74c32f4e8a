//! Renders a queued update as the rollout that it would start, so that clients follow both alike.

use crate::v1::{self, DeploymentStrategy, RolloutKind, RolloutOutcome, RolloutPhase};
use warren_core::id::RolloutId;
use warren_core::objects::service::Service;

/// The update with this ID, if it's queued or has ended without starting. It has no versions.
pub(super) fn as_rollout(service: &Service, id: RolloutId) -> Option<v1::Rollout> {
    let rollout = v1::Rollout {
        id: id.to_string(),
        service_id: service.id.to_string(),
        service: service.spec.name.to_string(),
        kind: RolloutKind::Update.into(),
        phase: RolloutPhase::Queued.into(),
        ..v1::Rollout::default()
    };

    if let Some(update) = service.unstarted_update(id) {
        return Some(v1::Rollout {
            started_by: update.by.to_string(),
            to_image: update.image.to_string(),
            outcome: RolloutOutcome::from(update.end.outcome).into(),
            reason: update.end.reason.clone(),
            ended_unix_ms: update.end.wall.0,
            ..rollout
        });
    }

    let queued = service.queued.as_ref().filter(|queued| queued.id == id)?;
    let waits = service.rollout.iter().map(|ahead| v1::Wait {
        subject: service.spec.name.to_string(),
        reason: format!("the end of {}, which is {}", ahead.id, ahead.phase),
        ..v1::Wait::default()
    });
    Some(v1::Rollout {
        started_by: queued.by.to_string(),
        cause: queued.cause.clone(),
        to_image: queued.spec.template.image.to_string(),
        strategy: DeploymentStrategy::from(queued.spec.update.strategy).into(),
        waits: waits.collect(),
        ..rollout
    })
}
