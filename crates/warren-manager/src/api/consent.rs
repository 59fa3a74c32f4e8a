//! Who may accept which hazard. Waiving a gate takes the role that could change that gate.

use crate::access::{Permission, Principal};
use warren_core::hazard::{Consent, HazardKind};
use warren_wire::convert::hazard;
use warren_wire::status::{ASK_FOR_ROLE, ApiError, Code};

impl Principal {
    /// Parses the field `accept` of the caller's request.
    ///
    /// # Errors
    /// It names an unknown hazard, or one that the caller may not accept.
    pub(super) fn consent(&self, accept: &[String]) -> Result<Consent, ApiError> {
        let consent = hazard::consent(accept)?;
        for kind in consent.kinds() {
            let (permission, role) = match kind {
                HazardKind::DropsGate | HazardKind::SkipsCheck => (Permission::Deploy, "deployer"),
                HazardKind::IgnoresFreeze => (Permission::Admin, "admin"),
                // Whoever may make the call may accept what it does to data.
                HazardKind::InterruptsMigration
                | HazardKind::LeavesData
                | HazardKind::SharesData
                | HazardKind::OlderImage
                | HazardKind::ReplacesApp
                | HazardKind::StopsService
                | HazardKind::LosesCopies
                | HazardKind::UncheckedNode => continue,
            };
            if !self.may(permission) {
                let who = self.actor().name;
                let why = format!("{who} may not accept {kind}: it needs the role {role}");
                return Err(ApiError::new(Code::PermissionDenied, why).hint(ASK_FOR_ROLE));
            }
        }
        Ok(consent)
    }
}
