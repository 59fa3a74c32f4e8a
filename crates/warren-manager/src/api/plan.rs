//! Shows the update profiles, and previews what an update would do.

use super::trial::try_on;
use super::{Api, lookup, update};
use crate::access::Principal;
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::hazard::HazardKind;
use warren_core::id::Generation;
use warren_core::objects::service::Service;
use warren_core::rollout::{Preview, later_gates_warning, preview};
use warren_core::spec::{Image, PinnedImage, ProfileName, RolloutSections, ServiceSpec, profile};
use warren_core::time::millis;
use warren_wire::convert;
use warren_wire::status::ApiError;
use warren_wire::v1::{self, DeploymentStrategy};

impl Api {
    /// Previews an update. Nothing is proposed, and no node is asked to resolve an image: the last
    /// known digest is used.
    pub(super) async fn plan(
        &self,
        request: v1::PlanUpdateRequest,
        principal: Principal,
    ) -> Result<v1::PlanUpdateResponse, ApiError> {
        let request = request.update.unwrap_or_default();
        let state = self.linearizable_read().await?.state;
        let service = lookup::service(&state, &request.service_id)?;
        check_generation(&service, request.expect_generation)?;

        let mut spec = self.draft_spec(&principal, &state, &service, &request)?;
        let names_image = !request.image.is_empty();
        let needs_resolution = update::resolution(&service.spec, &spec, names_image).is_some();
        if needs_resolution {
            spec.template.pinned = last_known_digest(&service, &spec.template.image);
        }

        let consent = principal.consent(&request.accept)?;
        let ignores_freeze = consent.covers(HazardKind::IgnoresFreeze, spec.name.as_str());
        let rollout_spec = update::as_rolled_out(&spec);
        spec.update.once = None;
        let per_second = self.per_second(&state, &service, &rollout_spec).await;
        let mut preview = preview(&state, &service, &rollout_spec, ignores_freeze, per_second)?;

        if needs_resolution && !request.skip_resolve {
            let image = &spec.template.image;
            preview.notes.push(format!("the update will look up the current digest of {image}"));
        }
        if let Some(calendar) =
            spec.job.schedule.as_ref().and_then(|schedule| schedule.calendar().ok())
        {
            let upcoming = calendar.after(crate::wall_clock::wall_now()).take(3);
            let next: Vec<_> = upcoming.map(|at| at.to_string()).collect();
            preview.notes.push(format!("it will next run at {}", next.join(", ")));
        }

        let update = Command::UpdateService {
            service: service.id,
            expect: service.generation,
            spec: Box::new(spec.clone()),
            by: principal.actor(),
            cause: String::new(),
        };
        // The preview has notes for other refusals, which may well be over by the time of the
        // update.
        let update = update.accepting(consent);
        let hazards = match try_on(&mut State::clone(&state), update) {
            Err(Rejection::Unaccepted(hazards)) => convert::hazard::render(&hazards),
            Ok(_) | Err(_) => Vec::new(),
        };

        let may_deploy = true;
        Ok(v1::PlanUpdateResponse {
            spec: Some(convert::spec::redacted(&spec, may_deploy)),
            differs: spec != service.spec,
            hazards,
            warning: later_gates_warning(&service, &spec).unwrap_or_default(),
            ..render(&preview)
        })
    }

    /// The requests per second to a service in the last half hour, if an update with `spec` would
    /// be analysed.
    async fn per_second(
        &self,
        state: &State,
        service: &Service,
        spec: &ServiceSpec,
    ) -> Option<f64> {
        // During a rollout, proxies report to the judge instead, so their history would read as no
        // traffic.
        if service.stable.is_none() || service.active_rollout().is_some() || !spec.is_analysed() {
            return None;
        }
        let watcher = self.manager.watched.watch(&service.spec.name).ok()?;
        watcher.past(state.nodes().filter(|node| node.up).count()).await
    }

    /// Lists the update profiles.
    pub(super) fn profiles() -> v1::ListProfilesResponse {
        let profiles = ProfileName::ALL.into_iter().map(|name| v1::Profile {
            name: name.to_string(),
            about: name.about().to_owned(),
            settings: Some(convert::spec::render(&RolloutSections::from(profile(name)))),
        });
        v1::ListProfilesResponse { profiles: profiles.collect() }
    }
}

/// Finds the digest of an image in the newest other revision that uses it. The current revision
/// does not count: somebody who names its image again expects that the tag has moved.
fn last_known_digest(service: &Service, image: &Image) -> Option<PinnedImage> {
    let others = service.revisions.values().rev().filter(|one| one.number != service.current);
    let known = others.map(|revision| &revision.template).find(|one| one.image == *image);
    known.and_then(|template| template.pinned.clone())
}

fn check_generation(service: &Service, expected: u64) -> Result<(), ApiError> {
    if expected == 0 || expected == service.generation.0 {
        return Ok(());
    }
    let conflict = Rejection::Conflict {
        name: service.spec.name.clone(),
        expected: Generation(expected),
        found: service.generation,
        by: service.changed_by.clone(),
    };
    Err(conflict.into())
}

/// Converts a preview to its message.
pub(super) fn render(preview: &Preview) -> v1::PlanUpdateResponse {
    let steps = preview.steps.iter().map(|step| v1::PlannedStep {
        text: step.text.clone(),
        at_least_ms: millis(step.at_least),
    });
    v1::PlanUpdateResponse {
        changes: preview.changes,
        steps: steps.collect(),
        tasks_max: preview.tasks_max,
        replicas: preview.replicas,
        at_least_ms: millis(preview.at_least()),
        triggers: preview.triggers.clone(),
        notes: preview.notes.clone(),
        strategy: DeploymentStrategy::from(preview.strategy).into(),
        from_version: preview.from.map_or(0, |number| number.0),
        to_version: preview.to.map_or(0, |number| number.0),
        ..Default::default()
    }
}
