//! Chooses the digests of a release.
//!
//! A reference that the app already uses keeps its digest, so that changing one service doesn't
//! upgrade a database whose tag has moved, and needs no registry. Each reference is looked up once,
//! so all its users move together.

use super::{LOOKUPS_AT_ONCE, collect_all, parse_list};
use crate::api::Api;
use crate::api::admission::Origin;
use crate::api::resolve::Lookup;
use futures::{StreamExt as _, stream};
use std::time::Duration;
use tokio::time::timeout;
use warren_core::State;
use warren_core::objects::app::{MEMBERS_MAX, Member};
use warren_core::objects::policy::Subject;
use warren_core::spec::{AppName, Image, PinnedImage, PullPolicy, ServiceName, Template};
use warren_wire::status::ApiError;
use warren_wire::v1;

/// How long a plan waits to hear of newer images. It can do without, so a registry that hangs
/// mustn't delay it much.
const NEWER_IMAGES_TIMEOUT: Duration = Duration::from_secs(8);

/// Which tags a release follows.
pub(super) enum Refresh {
    /// Those of these members, and those that were rebuilt.
    Members(Vec<ServiceName>),
    /// Not even those that were rebuilt, because a commit only updates the services that it
    /// changes.
    Nothing,
}

/// An image reference, and the members that use it.
pub(in crate::api) struct Reference {
    image: Image,
    /// The pull policy of whichever member pulls most often: `always` overrides `missing`, which
    /// overrides `never`.
    pull: PullPolicy,
    users: Vec<User>,
}

struct User {
    name: ServiceName,
    /// The digest that it already has in the request.
    pinned: Option<PinnedImage>,
}

impl Refresh {
    /// What a request asks for.
    pub(super) fn of(
        origin: Origin<'_>,
        request: &v1::ReleaseRequest,
        members: &[Member],
    ) -> Result<Self, ApiError> {
        if matches!(origin, Origin::Commit(_)) {
            return Ok(Self::Nothing);
        }

        let names: Vec<ServiceName> = parse_list("refresh", &request.refresh, MEMBERS_MAX)?;
        for name in &names {
            if !members.iter().any(|member| member.spec.name == *name) {
                let problem = format!("{name} isn't a service of this release");
                return Err(ApiError::field("refresh", problem));
            }
        }
        Ok(Self::Members(names))
    }

    fn lookup_for(&self, reference: &Reference) -> Lookup {
        let is_asked_for = match self {
            Self::Members(names) => reference.users.iter().any(|user| names.contains(&user.name)),
            Self::Nothing => false,
        };
        if is_asked_for || reference.pull == PullPolicy::Always {
            Lookup::Refresh
        } else {
            Lookup::Keep
        }
    }
}

impl Api {
    /// Pins every image of `members` that isn't pinned yet. Returns the references that stay as
    /// they are, although their registry may have a newer image.
    pub(super) async fn pin_members(
        &self,
        state: &State,
        app: &AppName,
        members: &mut [Member],
        refresh: &Refresh,
    ) -> Result<Vec<Reference>, ApiError> {
        let references = references_of(members);
        let mut lookups = Vec::new();
        for reference in &references {
            lookups.push(self.find_new_digest(state, app, reference, refresh));
        }
        let results: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;

        let mut kept = Vec::new();
        for (mut reference, new_digest) in references.into_iter().zip(collect_all(results)?) {
            // A member that's new to the reference joins the others.
            let shared = reference.known_digest(state, app).cloned();
            for user in &mut reference.users {
                let own = state.service_pin(app, &user.name, &reference.image);
                let digest =
                    user.pinned.as_ref().or(new_digest.as_ref()).or(own).or(shared.as_ref());
                user.pinned = digest.cloned();
            }

            for Member { spec, .. } in members.iter_mut() {
                if let Some(user) = reference.users.iter().find(|user| user.name == spec.name) {
                    pin(&mut spec.template, &reference.image, user.pinned.as_ref());
                }
            }

            if new_digest.is_none() && shared.is_some_and(|digest| digest.is_in_registry()) {
                kept.push(reference);
            }
        }
        Ok(kept)
    }

    /// Adds to a plan which of the `kept` references have a newer image, or that their registry
    /// didn't say.
    pub(in crate::api) async fn report_newer_images(
        &self,
        kept: &[Reference],
        plan: &mut v1::PlanReleaseResponse,
    ) {
        let mut lookups = Vec::new();
        for reference in kept {
            if reference.pull != PullPolicy::Never && !reference.image.is_exact() {
                lookups.push(self.ask_registry(reference));
            }
        }
        let results: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;

        for result in results {
            match result {
                Ok(newer) => plan.newer_images.extend(newer),
                Err(warning) => plan.warnings.push(warning),
            }
        }
    }

    /// The digest that all users of a reference move to. `None` if each keeps its own.
    async fn find_new_digest(
        &self,
        state: &State,
        app: &AppName,
        reference: &Reference,
        refresh: &Refresh,
    ) -> Result<Option<PinnedImage>, ApiError> {
        let Reference { image, pull, users } = reference;
        let lookup = refresh.lookup_for(reference);
        let known = reference.known_digest(state, app);

        // An adoption or a reverted commit has brought a digest along, which the other users must
        // share.
        if users.iter().any(|user| user.pinned.is_some()) {
            return Ok(None);
        }
        if known.is_some() && lookup == Lookup::Keep && matches!(refresh, Refresh::Nothing) {
            return Ok(None);
        }

        let found = self.resolve_again("", image, *pull, known, lookup).await?;
        // An image without a registry follows its tag for all its users, even if one of them
        // already has it.
        let is_kept = lookup == Lookup::Keep && found.is_in_registry() && known == Some(&found);
        Ok((!is_kept).then_some(found))
    }

    /// The users of a reference whose digest isn't the registry's any more. The error is a warning
    /// for the user.
    async fn ask_registry(&self, reference: &Reference) -> Result<Option<v1::NewerImage>, String> {
        let image = &reference.image;
        let unchecked = |why: &str| format!("cannot check for a newer image for {image}: {why}");

        let latest = match timeout(
            NEWER_IMAGES_TIMEOUT,
            self.resolve("", image, PullPolicy::Always),
        )
        .await
        {
            Ok(Ok(latest)) => latest,
            Ok(Err(error)) => return Err(unchecked(&error.message)),
            Err(_) => return Err(unchecked("its registry doesn't respond")),
        };

        let is_outdated =
            |user: &&User| user.pinned.as_ref().is_none_or(|own| hash_of(own) != hash_of(&latest));
        let outdated = reference.users.iter().filter(is_outdated);
        let services: Vec<_> = outdated.map(|user| user.name.to_string()).collect();
        if services.is_empty() {
            return Ok(None);
        }
        Ok(Some(v1::NewerImage { image: image.to_string(), services }))
    }
}

impl Reference {
    /// The digest that it stands for without a lookup, if any.
    fn known_digest<'a>(&'a self, state: &'a State, app: &AppName) -> Option<&'a PinnedImage> {
        let brought_along = self.users.iter().find_map(|user| user.pinned.as_ref());
        brought_along.or_else(|| state.app_pin(app, &self.image))
    }
}

/// The distinct references of all members and their `pre_start` steps.
fn references_of(members: &[Member]) -> Vec<Reference> {
    let mut references: Vec<Reference> = Vec::new();
    for Member { spec, .. } in members {
        let pull = spec.template.pull;
        for Subject { image, pinned } in Subject::all(&spec.template) {
            let user = User { name: spec.name.clone(), pinned: pinned.cloned() };
            let same = references.iter_mut().find(|known| known.image.is_same_reference(image));
            let Some(reference) = same else {
                references.push(Reference { image: image.clone(), pull, users: vec![user] });
                continue;
            };

            if pull == PullPolicy::Always || reference.pull == PullPolicy::Never {
                reference.pull = pull;
            }
            if !reference.users.iter().any(|known| known.name == user.name) {
                reference.users.push(user);
            }
        }
    }
    references
}

/// Sets the digest wherever a template uses `image`.
fn pin(template: &mut Template, image: &Image, digest: Option<&PinnedImage>) {
    if template.image.is_same_reference(image) {
        template.pinned = digest.cloned();
    }
    for step in &mut template.pre_start {
        if step.image.as_ref().is_some_and(|own| own.is_same_reference(image)) {
            step.pinned = digest.cloned();
        }
    }
}

/// A digest without its repository, which has several spellings.
fn hash_of(digest: &PinnedImage) -> &str {
    digest.0.rsplit_once('@').map_or(digest.0.as_str(), |(_, hash)| hash)
}
