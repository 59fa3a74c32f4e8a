//! Hazards, and the consent that requests carry.

use super::text;
use crate::v1;
use warren_core::hazard::{ACCEPTED_MAX, Consent, Hazard};
use warren_core::spec::FieldError;

/// A request that can accept hazards.
pub trait Accepts {
    /// Its field `accept`.
    fn accept_mut(&mut self) -> &mut Vec<String>;
}

macro_rules! accepts {
    ($($request:ident),+) => {
        $(impl Accepts for v1::$request {
            fn accept_mut(&mut self) -> &mut Vec<String> {
                &mut self.accept
            }
        })+
    };
}

accepts!(
    CreateServiceRequest,
    ReleaseRequest,
    RemoveNodeRequest,
    RestartServiceRequest,
    RestoreVolumeRequest,
    RollbackAppRequest,
    RollbackServiceRequest,
    ScaleServiceRequest,
    SyncSourceRequest,
    UpdateServiceRequest,
    ValidateServicesRequest
);

impl v1::Hazard {
    /// The entry of `accept` that covers only this hazard.
    #[must_use]
    pub fn acceptance(&self) -> String {
        format!("{}:{}", self.kind, self.subject)
    }
}

/// Renders hazards.
#[must_use]
pub fn render(hazards: &[Hazard]) -> Vec<v1::Hazard> {
    let render = |hazard: &Hazard| v1::Hazard {
        kind: hazard.kind().to_string(),
        subject: hazard.subject().to_owned(),
        description: hazard.to_string(),
    };
    hazards.iter().map(render).collect()
}

/// The entries of `accept` that cover these hazards, separated by commas.
#[must_use]
pub fn acceptances(hazards: &[v1::Hazard]) -> String {
    let mut names: Vec<_> = hazards.iter().map(v1::Hazard::acceptance).collect();
    names.dedup();
    names.join(",")
}

/// Parses the field `accept` of a request.
///
/// # Errors
/// It names an unknown hazard, or too many.
pub fn consent(accept: &[String]) -> Result<Consent, FieldError> {
    if accept.len() > ACCEPTED_MAX {
        return Err(FieldError::new("accept", format!("has more than {ACCEPTED_MAX} entries")));
    }
    accept.iter().map(|name| text("accept", name)).collect()
}
