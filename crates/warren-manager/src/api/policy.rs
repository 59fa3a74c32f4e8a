//! Calls that set the image policy, and the check that precedes every new revision.

use super::actor::principal;
use super::rollouts::bounded;
use super::{Api, Look, RESOLVE_CALL_TIMEOUT, RpcResult};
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
use warren_wire::v1;

/// How many images one call checks at once. Each may hold 64 MiB.
const CHECKS_AT_ONCE: usize = 4;

/// Images by their keys, each with the services that run it.
type Images = BTreeMap<String, (Image, Option<PinnedImage>, Vec<String>)>;

impl ImagePolicies for Api {
    async fn set_image_policy(
        &self,
        request: Request<v1::SetImagePolicyRequest>,
    ) -> RpcResult<v1::VerifyImagesResponse> {
        let (by, asked) = (principal(&request).actor(), request.into_inner());
        let work = Box::pin(async move {
            let policy = asked.policy.as_ref().map(parse).transpose()?;
            self.look().await?;
            if !asked.dry_run {
                self.agree(Command::ChangePolicy(Box::new(PolicyChange::Set(policy.clone(), by))))
                    .await?;
            }
            let state = self.state();
            let Some(policy) = policy else { return Ok(v1::VerifyImagesResponse::default()) };
            self.verify_all(&state, &policy, running(&state)).await
        });
        self.call("SetImagePolicy", RESOLVE_CALL_TIMEOUT, work).await
    }

    async fn get_image_policy(
        &self,
        request: Request<v1::GetImagePolicyRequest>,
    ) -> RpcResult<v1::GetImagePolicyResponse> {
        self.read("GetImagePolicy", request, |look, _| {
            Ok(v1::GetImagePolicyResponse {
                policy: look.state.image_policy().map(|(it, _)| spec::render(it)),
            })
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
    /// Checks the images of a template that `service` is about to get, and records the results. Returns the commands
    /// that did so, for callers with a copy of the state.
    pub(super) async fn check_policy(
        &self,
        service: Option<&Service>,
        template: &Template,
    ) -> Result<Vec<Command>, ApiError> {
        let (state, mut commands) = (self.state(), Vec::new());
        let is_rollback = service.is_some_and(|service| service.has_kept(template));
        let Some((policy, generation)) = state.image_policy().filter(|_| !is_rollback) else {
            return Ok(commands);
        };
        for subject in Subject::all(template) {
            let kept = service.iter().flat_map(|service| service.revisions.values());
            let is_kept =
                kept.flat_map(|it| Subject::all(&it.template)).any(|it| it.key() == subject.key());
            let is_known = state.verified(&subject.key()).is_some_and(|it| {
                it.is_exempt(wall_now().0)
                    || (is_kept && !it.is_warning && it.exempted_by.is_none())
            });
            if is_known || policy.demand(subject) == Ok(None) {
                continue;
            }
            let (result, image) = (self.check(&state, policy, subject).await.0, subject.image);
            let hint = format!(
                "`warren image verify {image}` shows what was found; an admin can add --exempt REASON"
            );
            match result {
                Err(Failure::Violation(why)) if !policy.warn => {
                    let message = format!("{image} doesn't pass the image policy: {why}");
                    return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
                }
                Err(Failure::CannotCheck(why)) if !policy.warn => {
                    let message = format!("cannot check the signature of {image}: {why}");
                    return Err(ApiError::new(Code::FailedPrecondition, message).hint(hint));
                }
                result => commands
                    .extend(self.record(&state, verified(subject, generation, &result)).await?),
            }
        }
        Ok(commands)
    }

    /// Commits a result unless the state has an equal one, so that repeated checks write nothing.
    async fn record(&self, state: &State, result: Verified) -> Result<Option<Command>, ApiError> {
        if result.exempted_by.is_none()
            && state.verified(&result.image).is_some_and(|it| it.summary == result.summary)
        {
            return Ok(None);
        }
        let command = Command::ChangePolicy(Box::new(PolicyChange::Record(result)));
        self.agree(command.clone()).await.map(|()| Some(command))
    }

    async fn check(
        &self,
        state: &State,
        policy: &ImagePolicy,
        subject: Subject<'_>,
    ) -> (Result<String, Failure>, Vec<String>) {
        let rule = match policy.demand(subject) {
            Ok(Some(rule)) => rule,
            Ok(None) => return (Ok("allowed without a signature".to_owned()), Vec::new()),
            Err(why) => return (Err(Failure::Violation(why)), Vec::new()),
        };
        let login =
            state.login_for(subject.image).and_then(|it| self.manager.secrets.credentials(it).ok());
        let login = login.as_ref().map(|it| (it.username.as_str(), it.password.as_str()));
        let image = (&*full_name(subject.image), subject.digest().unwrap_or_default());
        let (result, mut details) =
            Box::pin(signature::verify(image, rule, login, wall_now())).await;
        details.insert(0, format!("rule {}", rule.pattern));
        (result, details)
    }

    async fn verify_named(
        &self,
        asked: v1::VerifyImagesRequest,
        principal: &Principal,
    ) -> Result<v1::VerifyImagesResponse, ApiError> {
        let state = self.look().await?.state;
        let (policy, generation) = state.image_policy().ok_or_else(|| {
            ApiError::new(
                Code::FailedPrecondition,
                "there is no image policy, so every image may run",
            )
            .hint("set one with `warren image policy apply`")
        })?;
        if asked.image.is_empty() {
            return self.verify_all(&state, policy, running(&state)).await;
        }
        let image: Image = text("image", &asked.image)?;
        let pinned = Some(self.resolve("image", &image, PullPolicy::Missing).await?);
        let subject = Subject { image: &image, pinned: pinned.as_ref() };
        if asked.exempt_reason.is_empty() {
            return self
                .verify_all(&state, policy, [(subject.key(), (image, pinned, Vec::new()))].into())
                .await;
        } else if !principal.may(Permission::Admin) {
            return Err(ApiError::new(
                Code::PermissionDenied,
                "an exemption needs the permission `admin`",
            ));
        }
        bounded("exempt_reason", &asked.exempt_reason)?;
        let result = Ok(format!("exempted by {}: {}", principal.actor(), asked.exempt_reason));
        let exempted_by = Some(principal.actor());
        self.record(&state, Verified { exempted_by, ..verified(subject, generation, &result) })
            .await?;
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
        let checks = images.into_iter().map(|(key, (image, pinned, services))| async move {
            let subject = Subject { image: &image, pinned: pinned.as_ref() };
            let (result, details) = self.check(state, policy, subject).await;
            // A violation replaces an earlier pass, but an outage doesn't.
            let is_news = match &result {
                Ok(_) => !details.is_empty(),
                Err(Failure::Violation(_)) => {
                    state.verified(&key).is_some_and(|it| !it.is_exempt(wall_now().0))
                }
                Err(Failure::CannotCheck(_)) => false,
            };
            if let Some((_, generation)) = current.filter(|_| is_news) {
                self.record(state, verified(subject, generation, &result)).await?;
            }
            Ok(v1::ImageVerdict { services, details, ..verdict(key, result) })
        });
        let verdicts: Vec<Result<_, ApiError>> =
            stream::iter(checks).buffered(CHECKS_AT_ONCE).collect().await;
        Ok(v1::VerifyImagesResponse { verdicts: verdicts.into_iter().collect::<Result<_, _>>()? })
    }
}

impl Look {
    /// A line for each service, or just for `of`, whose image isn't known to pass the policy.
    pub(super) fn violations(&self, of: Option<ServiceId>) -> impl Iterator<Item = v1::Wait> {
        self.state.services().filter(move |it| of.is_none_or(|id| id == it.id)).filter_map(
            |service| {
                let (subject, reason) =
                    (service.spec.name.to_string(), self.state.violation(&service.spec.template)?);
                Some(v1::Wait { subject, reason, ..v1::Wait::default() })
            },
        )
    }
}

fn parse(message: &v1::ImagePolicy) -> Result<ImagePolicy, ApiError> {
    let policy: ImagePolicy =
        spec::read(message).map_err(|error| ApiError::field("policy", error.problem))?;
    policy.check()?;
    for (i, rule) in policy.rules.iter().enumerate() {
        let mut keys = rule.keys.iter().enumerate();
        keys.try_for_each(|(j, pem)| {
            Key::parse(pem)
                .map(drop)
                .map_err(|why| ApiError::field(format!("rules[{i}].keys[{j}]"), why))
        })?;
    }
    Ok(policy)
}

fn running(state: &State) -> Images {
    let mut images = Images::new();
    for service in state.services() {
        let specs =
            std::iter::once(&service.spec).chain(service.queued.as_ref().map(|it| &it.spec));
        for subject in specs.flat_map(|spec| Subject::all(&spec.template)) {
            let new = || (subject.image.clone(), subject.pinned.cloned(), Vec::new());
            images.entry(subject.key()).or_insert_with(new).2.push(service.spec.name.to_string());
        }
    }
    images
}

fn verified(subject: Subject<'_>, generation: u64, result: &Result<String, Failure>) -> Verified {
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
        Ok(summary) => ("passes", summary),
        Err(Failure::Violation(why)) => ("fails", why),
        Err(Failure::CannotCheck(why)) => ("unknown", format!("cannot check: {why}")),
    };
    v1::ImageVerdict { image, result: result.to_owned(), summary, ..v1::ImageVerdict::default() }
}
