//! Enforces the image policy. The leader checks signatures and records the result, and the state
//! refuses every new revision and run without one, so no handler can forget the check or race with
//! a new policy.

use super::stored::Admission;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::ServiceId;
use crate::objects::event::ServiceChange;
use crate::objects::policy::{ImagePolicy, PolicyChange, Subject, Verified};
use crate::objects::service::{Actor, Service};
use crate::spec::Template;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long a result is kept if no revision has its image, and how long an exemption lasts: a day,
/// in milliseconds.
const UNUSED_KEPT_MS: u64 = 24 * 3_600_000;
/// The maximum number of results.
const RESULTS_MAX: usize = 50_000;

impl Verified {
    /// Whether an administrator has exempted the image within a day of `now`, in milliseconds since
    /// the Unix epoch.
    #[must_use]
    pub fn is_exempt(&self, now: u64) -> bool {
        self.exempted_by.is_some() && now.saturating_sub(self.at.0) < UNUSED_KEPT_MS
    }
}

impl State {
    /// The image policy with its generation, if there is one.
    #[must_use]
    pub fn image_policy(&self) -> Option<(&Arc<ImagePolicy>, u64)> {
        Some((self.stored.admission.policy.as_ref()?, self.stored.admission.generation))
    }

    /// The result under the current policy for the image with this [key](Subject::key).
    #[must_use]
    pub fn verified(&self, key: &str) -> Option<&Arc<Verified>> {
        self.stored.admission.results.get(key)
    }

    /// Why a template isn't known to satisfy the policy.
    #[must_use]
    pub fn violation(&self, template: &Template) -> Option<String> {
        let (policy, _) = self.image_policy()?;
        Subject::all(template).find_map(|subject| {
            let why = match (self.verified(&subject.key()), policy.required_rule(subject)) {
                (Some(result), _) if result.is_warning => result.summary.clone(),
                (Some(_), _) | (None, Ok(None)) => return None,
                (None, Ok(Some(_))) => {
                    "its signature hasn't been verified: see `warren image policy check`".to_owned()
                }
                (None, Err(why)) => why,
            };
            Some(format!("{} doesn't pass the image policy: {why}", subject.image))
        })
    }

    /// Drops the policy from a copy of the state, for a dry run that has no digests.
    pub fn forget_image_policy(&mut self) {
        self.stored.admission.policy = None;
    }

    /// Refuses a template that violates the policy, unless the service has kept it: that's a
    /// rollback.
    pub(super) fn check_image_policy(
        &self,
        service: Option<&Service>,
        template: &Template,
    ) -> Result<(), Rejection> {
        let is_enforced = self.image_policy().is_some_and(|(policy, _)| !policy.warn);
        let is_new = !service.is_some_and(|service| service.has_kept(template));
        if is_enforced
            && is_new
            && let Some(why) = self.violation(template)
        {
            return Err(Rejection::NotNow(why));
        }
        Ok(())
    }

    /// Stores the result for the image of a new revision with that revision, and announces it.
    pub(super) fn note_verified(
        &mut self,
        now: Now,
        id: ServiceId,
        by: &Actor,
        template: &Template,
    ) {
        let result = Subject::all(template).find_map(|subject| self.verified(&subject.key()));
        let Some(result) = result.cloned() else { return };

        let Ok(service) = self.service_mut(id) else { return };
        if let Some(revision) =
            service.revisions.values_mut().find(|revision| revision.template == *template)
        {
            Arc::make_mut(revision).verified = Some(Arc::clone(&result));
        }

        let text = format!("{}: {}", template.image, result.summary);
        self.record_service(now, id, by.clone(), ServiceChange::Verified(text));
    }

    pub(super) fn change_policy(
        &mut self,
        now: Now,
        change: PolicyChange,
    ) -> Result<Applied, Rejection> {
        let mut admission = self.stored.admission.clone();
        match change {
            PolicyChange::Set(policy, _) if policy.as_ref() == admission.policy.as_deref() => {}
            PolicyChange::Set(policy, _) => {
                let generation = admission.generation + 1;
                admission =
                    Admission { policy: policy.map(Arc::new), generation, results: OrdMap::new() };
            }
            PolicyChange::Record(result) if result.generation != admission.generation => {
                return Err(Rejection::NotNow(
                    "the image policy has just changed: try again".to_owned(),
                ));
            }
            PolicyChange::Record(result) => {
                // Make room by dropping the old results of images that no revision has.
                let revisions = self.services().flat_map(|service| service.revisions.values());
                let used_images: BTreeSet<_> = revisions
                    .flat_map(|revision| Subject::all(&revision.template))
                    .map(Subject::key)
                    .collect();
                let is_kept = |old: &Verified| {
                    used_images.contains(&old.image)
                        || now.wall.0.saturating_sub(old.at.0) < UNUSED_KEPT_MS
                };
                admission.results =
                    admission.results.into_iter().filter(|(_, old)| is_kept(old)).collect();

                admission.results.insert(result.image.clone(), Arc::new(result));
                Rejection::limit("verified images", admission.results.len(), RESULTS_MAX)?;
            }
        }

        self.stored.admission = admission;
        Ok(Applied::Done)
    }
}
