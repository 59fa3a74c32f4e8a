//! The hazards of taking a gate away, and what a user's consent to them does.

use crate::hazard::Hazard;
use crate::rollout::dropped_gates;
use crate::spec::ServiceSpec;

/// The hazard of replacing the spec `old`, if `new` lacks some of its gates.
pub(super) fn drops_gate(old: &ServiceSpec, new: &ServiceSpec) -> Option<Hazard> {
    let gates = dropped_gates(&old.update, &new.update);
    (!gates.is_empty()).then(|| Hazard::DropsGate { service: new.name.clone(), gates })
}
