//! Hazards, and the consent that requests carry.

use super::text;
use crate::v1;
use std::collections::BTreeMap;
use warren_core::hazard::{ACCEPTED_MAX, Consent, DESCRIBED_MAX, Hazard};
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
    DeleteAppRequest,
    DeleteServiceRequest,
    PromoteRolloutRequest,
    ReleaseRequest,
    RemoveNodeRequest,
    RestartServiceRequest,
    RestoreVolumeRequest,
    ResumeRolloutRequest,
    RollbackAppRequest,
    RollbackServiceRequest,
    ScaleServiceRequest,
    SetNodeAvailabilityRequest,
    SyncSourceRequest,
    UpdateServiceRequest,
    ValidateServicesRequest
);

impl v1::Hazard {
    /// The narrowest entry of `accept` that covers it.
    #[must_use]
    pub fn name(&self) -> String {
        if self.subject.is_empty() {
            return self.kind.clone();
        }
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

/// Renders the hazards of a refusal, which has little room. If there are many, one entry stands for
/// each kind.
pub(crate) fn summarize(hazards: &[Hazard]) -> Vec<v1::Hazard> {
    if hazards.len() <= DESCRIBED_MAX {
        return render(hazards);
    }

    let mut by_kind: BTreeMap<_, Vec<&Hazard>> = BTreeMap::new();
    for hazard in hazards {
        by_kind.entry(hazard.kind()).or_default().push(hazard);
    }

    let mut summary = Vec::new();
    for (kind, same) in by_kind {
        let (subject, description) = match same[..] {
            [] => continue,
            [only] => (only.subject().to_owned(), only.to_string()),
            [first, ..] => {
                (String::new(), format!("{first} (and {} more like it)", same.len() - 1))
            }
        };
        summary.push(v1::Hazard { kind: kind.to_string(), subject, description });
    }
    summary
}

/// The entries of `accept` that cover these hazards, separated by commas.
#[must_use]
pub fn hazard_names(hazards: &[v1::Hazard]) -> String {
    let mut names: Vec<_> = hazards.iter().map(v1::Hazard::name).collect();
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
