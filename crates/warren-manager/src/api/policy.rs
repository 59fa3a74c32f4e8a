//! Calls that set the image policy, and the check that precedes every new revision.

use super::actor::principal;
use super::rollouts::check_reason;
use super::{Api, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot};
use crate::access::{Permission, Principal};
use crate::wall_clock::wall_now;
use futures::{StreamExt as _, stream};
use std::collections::BTreeMap;
use tonic::Request;
use v1::image_policies_server::ImagePolicies;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::ServiceId;
use warren_core::objects::policy::{ImagePolicy, PolicyChange, Subject, Verified};
use warren_core::objects::registry::full_name;
use warren_core::objects::service::Service;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Template};
use warren_outbound::signature::{self, Failure, Key};
use warren_wire::convert::{spec, text};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, ImageResult};

/// How many images one call checks at once. Each may hold 64 MiB.
const CHECKS_AT_ONCE: usize = 4;

/// The images to verify, by their [keys](Subject::key).
type Images = BTreeMap<String, Candidate>;

/// An image to verify.
struct Candidate {
    image: Image,
    pinned: Option<PinnedImage>,
    /// The services that run it.
    services: Vec<String>,
}

/// The outcome of checking one image against the policy.
struct Verification {
    /// A summary of why the image passes, or why it doesn't.
    result: Result<String, Failure>,
    /// The matching rule and what was found in the registry. Empty if the policy decided without a
    /// signature.
    details: Vec<String>,
}

impl ImagePolicies for Api {
    async fn set_image_policy(
        &self,
        request: Request<v1::SetImagePolicyRequest>,
    ) -> RpcResult<v1::VerifyImagesResponse> {
        let by = principal(&request).actor();
        let request = request.into_inner();
        let work = Box::pin(async move {
            let policy = request.policy.as_ref().map(parse).transpose()?;
            self.linearizable_read().await?;

            if !request.dry_run {
                let change = PolicyChange::Set(policy.clone(), by);
                self.commit(Command::ChangePolicy(Box::new(change))).await?;
            }

            let state = self.state();
            let Some(policy) = policy else { return Ok(v1::VerifyImagesResponse::default()) };
            self.verify_all(&state, &policy, images_in_use(&state)).await
        });
        self.call("SetImagePolicy", RESOLVE_CALL_TIMEOUT, work).await
    }

    async fn get_image_policy(
        &self,
        request: Request<v1::GetImagePolicyRequest>,
    ) -> RpcResult<v1::GetImagePolicyResponse> {
        self.read("GetImagePolicy", request, |snapshot, _| {
            let policy = snapshot.state.image_policy().map(|(policy, _)| spec::render(policy));
            Ok(v1::GetImagePolicyResponse { policy })
        })
        .await
    }

    async fn verify_images(
        &self,
        request: Request<v1::VerifyImagesRequest>,
    ) -> RpcResult<v1::VerifyImagesResponse> {
        let principal = principal(&request);
        let work =
            Box::pin(async move { self.verify_named(request.into_inner(), &principal).await });
        self.call("VerifyImages", RESOLVE_CALL_TIMEOUT, work).await
    }
}

impl Api {
    /// Checks the images of a template that `service` is about to get, and records the results.
    /// Returns the commands that did so, for callers with a copy of the state.
    pub(super) async fn check_policy(
        &self,
        service: Option<&Service>,
        template: &Template,
    ) -> Result<Vec<Command>, ApiError> {
        let state = self.state();
        let Some((policy, generation)) = state.image_policy() else { return Ok(Vec::new()) };
        let is_rollback = service.is_some_and(|service| service.has_kept(template));
        if is_rollback {
            return Ok(Vec::new());
        }

        let mut commands = Vec::new();
        for subject in Subject::all(template) {
            if is_already_admitted(&state, service, subject)
                || policy.required_rule(subject) == Ok(None)
            {
                continue;
            }

            let result = self.verify(&state, policy, subject).await.result;
            if let Err(failure) = &result
                && !policy.warn
            {
                return Err(policy_error(subject.image, failure));
            }

            let record = to_record(subject, generation, &result);
            if let Some(command) = self.record_verification(&state, record).await? {
                commands.push(command);
            }
        }
        Ok(commands)
    }

    /// Commits a result unless the state has an equal one, so that repeated checks write nothing.
    async fn record_verification(
        &self,
        state: &State,
        record: Verified,
    ) -> Result<Option<Command>, ApiError> {
        let is_unchanged =
            state.verified(&record.image).is_some_and(|stored| stored.summary == record.summary);
        if is_unchanged && record.exempted_by.is_none() {
            return Ok(None);
        }

        let command = Command::ChangePolicy(Box::new(PolicyChange::Record(record)));
        self.commit(command.clone()).await?;
        Ok(Some(command))
    }

    /// Checks one image against `policy`, fetching its signatures if a rule demands them.
    async fn verify(
        &self,
        state: &State,
        policy: &ImagePolicy,
        subject: Subject<'_>,
    ) -> Verification {
        let rule = match policy.required_rule(subject) {
            Ok(Some(rule)) => rule,
            Ok(None) => {
                let result = Ok("allowed without a signature".to_owned());
                return Verification { result, details: Vec::new() };
            }
            Err(why) => {
                return Verification { result: Err(Failure::Violation(why)), details: Vec::new() };
            }
        };

        // If the login can't be decrypted, the registry is tried anonymously.
        let sealed_login = state.login_for(subject.image);
        let credentials =
            sealed_login.and_then(|login| self.manager.secrets.credentials(login).ok());
        let login =
            credentials.as_ref().map(|login| (login.username.as_str(), login.password.as_str()));

        let name = full_name(subject.image);
        let digest = subject.digest().unwrap_or_default();
        let (result, mut details) =
            Box::pin(signature::verify((&*name, digest), rule, login, wall_now())).await;
        details.insert(0, format!("rule {}", rule.pattern));
        Verification { result, details }
    }

    /// Verifies or exempts the image that a request names. Without one, verifies all images in use.
    async fn verify_named(
        &self,
        request: v1::VerifyImagesRequest,
        principal: &Principal,
    ) -> Result<v1::VerifyImagesResponse, ApiError> {
        let state = self.linearizable_read().await?.state;
        let Some((policy, generation)) = state.image_policy() else {
            let message = "there is no image policy, so every image may run";
            let hint = "set one with `warren apply -f policy.yaml`";
            return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
        };
        if request.image.is_empty() {
            return self.verify_all(&state, policy, images_in_use(&state)).await;
        }

        let image: Image = text("image", &request.image)?;
        let pinned = Some(self.resolve("image", &image, PullPolicy::Missing).await?);
        let subject = Subject { image: &image, pinned: pinned.as_ref() };
        if request.exempt_reason.is_empty() {
            let key = subject.key();
            let images = Images::from([(key, Candidate { image, pinned, services: Vec::new() })]);
            return self.verify_all(&state, policy, images).await;
        }

        if !principal.may(Permission::Admin) {
            let message = "an exemption needs the permission `admin`";
            return Err(ApiError::new(Code::PermissionDenied, message));
        }
        check_reason("exempt_reason", &request.exempt_reason)?;

        let result = Ok(format!("exempted by {}: {}", principal.actor(), request.exempt_reason));
        let exempted_by = Some(principal.actor());
        let exemption = Verified { exempted_by, ..to_record(subject, generation, &result) };
        self.record_verification(&state, exemption).await?;
        Ok(v1::VerifyImagesResponse { verdicts: vec![verdict(subject.key(), result)] })
    }

    /// Checks images, and records the results if `policy` is the cluster's.
    async fn verify_all(
        &self,
        state: &State,
        policy: &ImagePolicy,
        images: Images,
    ) -> Result<v1::VerifyImagesResponse, ApiError> {
        let current = state.image_policy().filter(|(current, _)| ***current == *policy);
        let checks = images.into_iter().map(|(key, candidate)| async move {
            let Candidate { image, pinned, services } = candidate;
            let subject = Subject { image: &image, pinned: pinned.as_ref() };
            let Verification { result, details } = self.verify(state, policy, subject).await;

            // A violation replaces an earlier pass, but an outage doesn't.
            let should_record = match &result {
                // An image that needs no signature has no details, and needs no record.
                Ok(_) => !details.is_empty(),
                Err(Failure::Violation(_)) => {
                    state.verified(&key).is_some_and(|stored| !stored.is_exempt(wall_now().0))
                }
                Err(Failure::CannotCheck(_)) => false,
            };
            if let Some((_, generation)) = current
                && should_record
            {
                self.record_verification(state, to_record(subject, generation, &result)).await?;
            }

            Ok(v1::ImageVerdict { services, details, ..verdict(key, result) })
        });

        let verdicts: Vec<Result<_, ApiError>> =
            stream::iter(checks).buffered(CHECKS_AT_ONCE).collect().await;
        Ok(v1::VerifyImagesResponse { verdicts: verdicts.into_iter().collect::<Result<_, _>>()? })
    }
}

impl Snapshot {
    /// A line for each service, or just for `of`, whose image isn't known to pass the policy.
    pub(super) fn violations(&self, of: Option<ServiceId>) -> impl Iterator<Item = v1::Wait> {
        let services =
            self.state.services().filter(move |service| of.is_none_or(|id| id == service.id));
        services.filter_map(|service| {
            let reason = self.state.violation(&service.spec.template)?;
            Some(v1::Wait { subject: service.spec.name.to_string(), reason, ..v1::Wait::default() })
        })
    }
}

/// Whether a stored result makes a new check unnecessary. An exemption counts for every service
/// while it lasts, but a pass only counts for a service that has a revision with this image.
fn is_already_admitted(state: &State, service: Option<&Service>, subject: Subject<'_>) -> bool {
    let key = subject.key();
    let Some(stored) = state.verified(&key) else { return false };
    if stored.is_exempt(wall_now().0) {
        return true;
    }

    let Some(service) = service else { return false };
    let has_passed = !stored.is_warning && stored.exempted_by.is_none();
    let mut kept = service.revisions.values().flat_map(|revision| Subject::all(&revision.template));
    has_passed && kept.any(|image| image.key() == key)
}

fn policy_error(image: &Image, failure: &Failure) -> ApiError {
    let message = match failure {
        Failure::Violation(why) => format!("{image} doesn't pass the image policy: {why}"),
        Failure::CannotCheck(why) => format!("cannot check the signature of {image}: {why}"),
    };
    let hint = format!(
        "`warren image verify {image}` shows what was found; an admin can add --exempt REASON"
    );
    ApiError::new(Code::FailedPrecondition, message).hint(hint)
}

fn parse(message: &v1::ImagePolicy) -> Result<ImagePolicy, ApiError> {
    let policy: ImagePolicy =
        spec::read(message).map_err(|error| ApiError::field("policy", error.problem))?;
    policy.check()?;

    for (i, rule) in policy.rules.iter().enumerate() {
        for (j, pem) in rule.keys.iter().enumerate() {
            Key::parse(pem).map_err(|why| ApiError::field(format!("rules[{i}].keys[{j}]"), why))?;
        }
    }
    Ok(policy)
}

/// The images of all services, including those of queued updates.
fn images_in_use(state: &State) -> Images {
    let mut images = Images::new();
    for service in state.services() {
        let queued = service.queued.as_ref().map(|queued| &queued.spec);
        let specs = std::iter::once(&service.spec).chain(queued);
        for subject in specs.flat_map(|spec| Subject::all(&spec.template)) {
            let candidate = images.entry(subject.key()).or_insert_with(|| Candidate {
                image: subject.image.clone(),
                pinned: subject.pinned.cloned(),
                services: Vec::new(),
            });
            candidate.services.push(service.spec.name.to_string());
        }
    }
    images
}

fn to_record(subject: Subject<'_>, generation: u64, result: &Result<String, Failure>) -> Verified {
    let summary = match result {
        Ok(summary) => summary.clone(),
        Err(Failure::Violation(why) | Failure::CannotCheck(why)) => format!("failed: {why}"),
    };
    Verified {
        image: subject.key(),
        generation,
        summary,
        exempted_by: None,
        is_warning: result.is_err(),
        at: wall_now(),
    }
}

fn verdict(image: String, result: Result<String, Failure>) -> v1::ImageVerdict {
    let (result, summary) = match result {
        Ok(summary) => (ImageResult::Passes, summary),
        Err(Failure::Violation(why)) => (ImageResult::Fails, why),
        Err(Failure::CannotCheck(why)) => (ImageResult::Unknown, format!("cannot check: {why}")),
    };
    v1::ImageVerdict { image, result: result.into(), summary, ..v1::ImageVerdict::default() }
}
