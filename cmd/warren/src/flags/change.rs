//! Flags that change a service, shared by `service update` and `rollout simulate`.

use super::files::FileChangeFlags;
use super::{RemoveFlags, SpecFlags};
use crate::client::read_spec;
use crate::error::Result;
use clap::Args;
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
    /// Update even though rollouts are frozen
    #[arg(long, value_name = "REASON")]
    override_freeze: Option<String>,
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

    /// The request that changes `service`. It only names the fields that differ, and the cluster refuses it if somebody
    /// else has changed the service since it was read. Also returns a note about a flag without effect.
    ///
    /// # Errors
    /// The first invalid flag.
    pub fn request(
        &self,
        service: &v1::Service,
    ) -> Result<(v1::UpdateServiceRequest, Option<String>)> {
        let before = read_spec(service.spec.clone())?;
        let mut spec = before.clone();
        self.apply_to(&mut spec)?;

        // Flags that skip a check belong to the rollout at hand. Without one, they're meant as settings.
        let rolls_out = self.spec.image().is_some() || spec.template != before.template;
        let usual_checks = match self.spec.profile() {
            Some(name) => profile(name).safety(),
            None => before.update.safety(),
        };
        let requested_checks = convert::spec::render(&spec.update.safety());
        let mut once = None;
        if rolls_out {
            let weakened = spec.update.restore_weakened(usual_checks);
            if !weakened.is_empty() {
                once = Some(requested_checks);
            }
        }

        let request = v1::UpdateServiceRequest {
            service_id: service.id.clone(),
            image: self.spec.image().map(ToString::to_string).unwrap_or_default(),
            spec: Some(convert::spec::render(&spec)),
            update_mask: warren_manifest::changed_paths(&before, &spec),
            seen: service.spec.clone().map(Box::new),
            expect_generation: service.generation,
            once,
            reason: self.reason.clone().unwrap_or_default(),
            skip_resolve: self.skip_resolve,
            override_freeze: self.override_freeze.clone().unwrap_or_default(),
            ..Default::default()
        };

        let is_accepted = service.stable_revision == service.revision && !rolls_out;
        let limits_advance = spec.advance != before.advance && spec.advance != Advance::Finished;
        let note = if is_accepted && limits_advance {
            Some(format!("note: {}", super::ACCEPTED))
        } else {
            self.spec.note(&spec)
        };
        Ok((request, note))
    }
}
