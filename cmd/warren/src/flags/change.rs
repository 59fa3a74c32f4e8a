//! Flags that change a service, shared by `service update` and `rollout simulate`.

use super::files::FileChangeFlags;
use super::{RemoveFlags, SpecFlags};
use crate::client::read_spec;
use crate::error::Result;
use clap::Args;
use warren_core::hazard::HazardKind;
use warren_core::rollout::dropped_gates;
use warren_core::spec::{Advance, ServiceSpec, profile};
use warren_wire::{convert, v1};

/// What an update changes, and how it is rolled out.
#[derive(Args, Clone, Debug)]
pub struct ChangeFlags {
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Do not check that the image exists
    #[arg(long)]
    skip_resolve: bool,
    #[command(flatten)]
    spec: SpecFlags,
    #[command(flatten)]
    remove: RemoveFlags,
    #[command(flatten)]
    files: FileChangeFlags,
}

impl ChangeFlags {
    /// Applies the flags to `spec`.
    ///
    /// # Errors
    /// The first invalid flag.
    pub fn apply_to(&self, spec: &mut ServiceSpec) -> Result {
        self.remove.remove_from(spec)?;
        self.files.change(&mut spec.template)?;
        self.spec.apply_to(spec)
    }

    /// Consent to `drops-gate`, if the flags name every gate that the change from `old` to `new`
    /// removes.
    fn consent_to_named_gates(&self, old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
        let mut named = old.clone();
        // A profile can set the mode too, without naming the metrics that it turns off.
        if self.spec.profile().is_none() {
            named.update.analysis.mode = new.update.analysis.mode;
        }
        let are_named = self.remove.remove_from(&mut named).is_ok()
            && self.spec.rollout.gate.apply_to(&mut named.update).is_ok()
            && dropped_gates(&named.update, &new.update).is_empty();

        if are_named && !dropped_gates(&old.update, &new.update).is_empty() {
            return vec![format!("{}:{}", HazardKind::DropsGate, new.name)];
        }
        Vec::new()
    }

    /// The request that changes `service`. It only names the fields that differ, and the cluster
    /// refuses it if somebody else has changed the service since it was read. Also returns a note
    /// about a flag without effect.
    ///
    /// # Errors
    /// The first invalid flag.
    pub fn request(
        &self,
        service: &v1::Service,
    ) -> Result<(v1::UpdateServiceRequest, Option<String>)> {
        let old_spec = read_spec(service.spec.clone())?;
        let mut spec = old_spec.clone();
        self.apply_to(&mut spec)?;

        // If this starts a rollout, weakened checks only apply to it, so move them from the spec to
        // `once`. Otherwise they stay in the spec as settings.
        let rolls_out = self.spec.image().is_some() || spec.template != old_spec.template;
        let usual_checks = match self.spec.profile() {
            Some(name) => profile(name).safety(),
            None => old_spec.update.safety(),
        };
        let requested_checks = convert::spec::render(&spec.update.safety());
        let mut once = None;
        if rolls_out {
            let weakening_flags = spec.update.restore_weakened(usual_checks);
            if !weakening_flags.is_empty() {
                once = Some(requested_checks);
            }
        }

        let request = v1::UpdateServiceRequest {
            service_id: service.id.clone(),
            image: self.spec.image().map(ToString::to_string).unwrap_or_default(),
            spec: Some(convert::spec::render(&spec)),
            update_mask: warren_manifest::changed_paths(&old_spec, &spec),
            seen: service.spec.clone().map(Box::new),
            expect_generation: service.generation,
            once,
            accept: self.consent_to_named_gates(&old_spec, &spec),
            reason: self.reason.clone().unwrap_or_default(),
            skip_resolve: self.skip_resolve,
            ..Default::default()
        };

        let is_accepted = service.stable_version == service.version && !rolls_out;
        let limits_advance = spec.advance != old_spec.advance && spec.advance != Advance::Finished;
        let note = if is_accepted && limits_advance {
            Some(format!("note: {}", super::ACCEPTED))
        } else {
            self.spec.note(&spec)
        };
        Ok((request, note))
    }
}
