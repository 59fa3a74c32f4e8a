//! Refuses specs that this cluster's nodes can't run.

use warren_core::objects::service::Service;
use warren_core::spec::ServiceSpec;
use warren_core::{State, scheduler};
use warren_wire::status::ApiError;

/// Refuses a change to constraints that no node meets if the service has tasks, because it could
/// not keep them.
pub(super) fn check_constraints(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    if *spec == service.spec || !state.tasks_of(service.id).any(|task| task.is_live()) {
        return Ok(());
    }
    let nodes: Vec<_> = state.nodes().map(AsRef::as_ref).collect();
    scheduler::check_constraints(spec, &nodes).map_err(|error| error.within("spec").into())
}

/// Refuses a spec that this cluster can't honour, because of its timings or its nodes' runtimes.
/// Otherwise each node would refuse it again and again.
pub(super) fn check_capabilities(state: &State, spec: &ServiceSpec) -> Result<(), ApiError> {
    // A node takes a whole lease to give up on a silent leader, and then has to find the next one.
    let minimum = state.timings().leases.down_after();
    if spec.restart.on_disconnect.stop_after().is_some_and(|after| after < minimum) {
        let problem = format!(
            "with this cluster's timings, a change of leader could stop the tasks: write at least stop-after={}s",
            minimum.as_secs()
        );
        return Err(ApiError::field("spec.restart.on_disconnect", problem));
    }

    let checked = scheduler::check_capabilities(spec, state.nodes().map(AsRef::as_ref));
    checked.map_err(|error| error.within("spec").into())
}
