//! Computes the new spec of a service from an update request. These functions are pure.

use std::time::Duration;
use warren_core::spec::{
    FieldError, Hook, Image, PinnedImage, PullPolicy, Quantity, REDACTED, SafetyChecks,
    ServiceSpec, UpdateSettings,
};
use warren_core::units::Weight;
use warren_manifest::document;
use warren_wire::convert::{text, variant};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// The image that was already resolved for an update, so that a second attempt does not resolve it
/// again.
pub(super) struct Resolved {
    pub(super) image: Image,
    pub(super) pull: PullPolicy,
    pub(super) pinned: PinnedImage,
}

/// Applies `request` to the spec `current`. The image digest is copied from `current`;
/// [`resolution`] says whether it is still valid.
///
/// # Errors
/// A field has an invalid value, or the request changes nothing.
pub(super) fn overlay(
    current: &ServiceSpec,
    request: &v1::UpdateServiceRequest,
) -> Result<ServiceSpec, ApiError> {
    let is_empty = request.image.is_empty()
        && request.strategy.is_none()
        && request.update_config.is_none()
        && request.spec.is_none();
    if is_empty {
        let problem =
            "the request changes nothing: set an image, a strategy, update settings or a spec";
        return Err(ApiError::field("spec", problem));
    }

    let mut new_spec = match &request.spec {
        Some(spec) => {
            let unknown_path =
                request.update_mask.iter().position(|path| !warren_manifest::is_path(path));
            patched(current, spec, &request.update_mask).map_err(|error| {
                let error = ApiError::from(error.within("spec"));
                match unknown_path {
                    Some(index) => error.at(format!("update_mask[{index}]")),
                    None => error,
                }
            })?
        }
        None => current.clone(),
    };
    new_spec.template.copy_pins(&current.template);

    if !request.image.is_empty() {
        new_spec.template.image = text("image", &request.image)?;
    }
    if let Some(strategy) = request.strategy {
        new_spec.update.strategy = variant::<v1::DeploymentStrategy>("strategy", strategy)?.into();
    }
    let usual_checks = new_spec.update.safety();
    if let Some(config) = &request.update_config {
        apply_shorthand(&mut new_spec.update, config)?;
    }

    let mut new_spec = new_spec.checked().map_err(|error| blame(error, request))?;
    let mut once = None;
    if let Some(given) = &request.once {
        once = Some(safety_checks(&new_spec, given).map_err(|error| error.within("once"))?);
    }

    // As with the flags, a shorthand only weakens the checks of the rollout that it starts.
    let requested_checks = new_spec.update.safety();
    let rolls_out = !request.image.is_empty() || new_spec.template != current.template;
    if rolls_out && !new_spec.update.restore_weakened(usual_checks).is_empty() {
        once = once.or(Some(requested_checks));
    }
    new_spec.update.once = once;
    Ok(new_spec)
}

/// Points an error in the resulting spec at the field of the request that has caused it.
fn blame(error: FieldError, request: &v1::UpdateServiceRequest) -> ApiError {
    let is_of_rollout = error.field.starts_with("update") || error.field.starts_with("canary");
    let path = if request.update_config.is_some() && is_of_rollout {
        "update_config".to_owned()
    } else if request.spec.is_some() {
        format!("spec.{}", error.field)
    } else if request.strategy.is_some() {
        "strategy".to_owned()
    } else {
        "image".to_owned()
    };
    ApiError::from(error).at(path)
}

/// Refuses an update that would drop a field which its client is too old to know.
///
/// # Errors
/// The first such field.
pub(super) fn check_seen(
    current: &ServiceSpec,
    seen: &v1::ServiceSpec,
    next: &ServiceSpec,
) -> Result<(), ApiError> {
    let dropped =
        warren_manifest::dropped_field(&document(current), &document(seen), &document(next));
    let Some(field) = dropped else { return Ok(()) };
    let message = format!("the update would drop {field}, a setting that this client doesn't know");
    Err(ApiError::new(Code::FailedPrecondition, message).hint("upgrade the client, and try again"))
}

/// Parses the spec of a new service.
///
/// # Errors
/// A field has an invalid value.
pub(super) fn parse(wanted: &v1::ServiceSpec) -> Result<ServiceSpec, FieldError> {
    let mut spec = warren_manifest::parse(document(wanted))?;
    spec.template.pinned = None;
    for step in &mut spec.template.pre_start {
        step.pinned = None;
    }
    restore_keys(&mut spec.update.hooks, &[])?;
    Ok(spec)
}

fn patched(
    current: &ServiceSpec,
    given: &v1::ServiceSpec,
    mask: &[String],
) -> Result<ServiceSpec, FieldError> {
    let mut given = document(given);
    if given["name"].is_null() {
        given["name"] = current.name.as_str().into();
    }
    let mut next = warren_manifest::patch(current, given, mask)?;
    restore_keys(&mut next.update.hooks, &current.update.hooks)?;
    Ok(next)
}

/// Replaces each redacted key with that of the current hook with the same event and URL.
fn restore_keys(hooks: &mut [Hook], current: &[Hook]) -> Result<(), FieldError> {
    for (i, hook) in hooks.iter_mut().enumerate() {
        if hook.key.as_ref().is_some_and(|key| key.0 == REDACTED) {
            let same = current.iter().find(|old| old.on == hook.on && old.url == hook.url);
            hook.key = same.and_then(|old| old.key.clone());
            if hook.key.is_none() {
                let problem = format!(
                    "{REDACTED} keeps the existing key, but no {} hook with this URL has one: write the key",
                    hook.on
                );
                return Err(FieldError::new(format!("update.hooks[{i}].key"), problem));
            }
        }
    }
    Ok(())
}

/// The safety checks of `spec`, with those that `once` sets instead.
pub(super) fn safety_checks(
    spec: &ServiceSpec,
    once: &v1::SafetyChecks,
) -> Result<SafetyChecks, FieldError> {
    let given = [("update", document(once))].into_iter().collect();
    Ok(warren_manifest::patch(spec, given, &[])?.update.safety())
}

fn apply_shorthand(
    update: &mut UpdateSettings,
    config: &v1::UpdateConfig,
) -> Result<(), FieldError> {
    fn number<T: TryFrom<i64>>(field: &str, number: i64, max: u32) -> Result<T, FieldError> {
        match T::try_from(number) {
            Ok(value) if number <= i64::from(max) => Ok(value),
            _ => {
                let problem = format!("{number} is out of range: write 0 to {max}");
                Err(FieldError::new(format!("update_config.{field}"), problem))
            }
        }
    }

    let count =
        |field, count: Option<i32>| count.map(|n| number(field, n.into(), u32::MAX)).transpose();
    let seconds = |field, seconds: Option<i64>| {
        const YEAR: u32 = 366 * 24 * 3600;
        seconds.map(|seconds| number(field, seconds, YEAR).map(Duration::from_secs)).transpose()
    };
    let weight = |field, percent: i32| {
        let percent: u16 = number(field, percent.into(), 100)?;
        Ok::<_, FieldError>(Weight::from_per_mille(percent * 10).unwrap_or(Weight::FULL))
    };

    if let Some(parallelism) = count("parallelism", config.parallelism)? {
        update.parallelism = parallelism;
    }
    if let Some(delay) = seconds("delay_seconds", config.delay_seconds)? {
        update.delay = delay;
    }
    if let Some(surge) = count("max_surge", config.max_surge)? {
        update.max_surge = Quantity::Count(surge);
    }
    if let Some(unavailable) = count("max_unavailable", config.max_unavailable)? {
        update.max_unavailable = Quantity::Count(unavailable);
    }
    if let Some(action) = config.failure_action.as_ref().filter(|action| !action.is_empty()) {
        update.failure_action = text("update_config.failure_action", action)?;
    }

    let steps = config.canary_steps.iter().map(|percent| weight("canary_steps", *percent));
    let shaped = update.shape_canary(
        &steps.collect::<Result<Vec<_>, _>>()?,
        seconds("stability_window_seconds", config.stability_window_seconds)?,
        config.canary_weight.map(|percent| weight("canary_weight", percent)).transpose()?,
    );
    shaped.map_err(|error| {
        let field = match error.field.as_str() {
            "canary.window" => "stability_window_seconds",
            "canary.weight" => "canary_weight",
            _ => "canary_steps",
        };
        FieldError::new(format!("update_config.{field}"), error.problem)
    })
}

/// Returns the image that a node must resolve before `next` replaces `current`. `None` if the known
/// digest is still valid. An image that the caller names is always resolved, because a tag may have
/// moved.
pub(super) fn resolution(
    current: &ServiceSpec,
    next: &ServiceSpec,
    named: bool,
) -> Option<(Image, PullPolicy)> {
    let old = &current.template;
    let new = &next.template;
    let changed = old != new;
    let stale = old.image != new.image || old.pinned.is_none() || new.pull == PullPolicy::Always;
    (named || (changed && stale)).then(|| (new.image.clone(), new.pull))
}

/// `spec` with the update settings of the rollout that it starts.
pub(super) fn as_rolled_out(spec: &ServiceSpec) -> ServiceSpec {
    ServiceSpec { update: spec.update.for_rollout(), ..spec.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{HookKey, HookPoint, HookUrl, Strategy};
    use warren_wire::convert::spec;

    fn current() -> ServiceSpec {
        let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
        spec.template.pinned = Some(PinnedImage("sha256:1".into()));
        spec
    }

    fn image(image: &str) -> v1::UpdateServiceRequest {
        v1::UpdateServiceRequest { image: image.into(), ..Default::default() }
    }

    #[test]
    fn image_update_changes_only_the_image() {
        let next = overlay(&current(), &image("web:v2")).unwrap();
        let mut expected = current();
        expected.template.image = "web:v2".parse().unwrap();
        assert_eq!(next, expected);
        assert_eq!(resolution(&current(), &next, true).unwrap().0.as_str(), "web:v2");
    }

    #[test]
    fn shorthand_applies_on_top_of_a_full_spec() {
        let mut wanted: v1::ServiceSpec = spec::render(&current());
        wanted.name = String::new();
        wanted.env.insert("A".into(), "1".into());
        let config = v1::UpdateConfig { parallelism: Some(7), ..Default::default() };
        let request = v1::UpdateServiceRequest {
            spec: Some(wanted),
            update_config: Some(config),
            ..image("web:v3")
        };
        let next = overlay(&current(), &request).unwrap();
        assert_eq!(next.template.env["A"], "1");
        assert_eq!(next.template.image.as_str(), "web:v3");
        assert_eq!(next.update.parallelism, 7);
    }

    #[test]
    fn pinned_digest_is_kept_until_the_image_may_have_changed() {
        let now = current();
        assert_eq!(resolution(&now, &now, false), None, "nothing changed");
        assert!(resolution(&now, &now, true).is_some(), "the tag may have moved");
        let mut env = now.clone();
        env.template.env.insert("A".into(), "1".into());
        assert_eq!(resolution(&now, &env, false), None, "the image is the same");
        env.template.pull = PullPolicy::Always;
        assert!(resolution(&now, &env, false).is_some(), "the policy asks for it");
        let mut unpinned = now;
        unpinned.template.pinned = None;
        assert_eq!(resolution(&unpinned, &unpinned, false), None, "nothing changed");
    }

    #[test]
    fn explicit_strategy_overrides_the_profile() {
        let update = Some(v1::UpdateSettings { profile: "llm".into(), ..Default::default() });
        let spec = Some(v1::ServiceSpec { update, ..Default::default() });
        let mut request = v1::UpdateServiceRequest { spec, ..Default::default() };
        let next = overlay(&current(), &request).unwrap().update;
        assert_eq!(next.strategy, Strategy::Canary);
        assert_eq!(next.healthy_deadline.as_secs(), 30 * 60);
        request.strategy = Some(v1::DeploymentStrategy::BlueGreen.into());
        assert_eq!(overlay(&current(), &request).unwrap().update.strategy, Strategy::BlueGreen);
        request.strategy = Some(9);
        let error = overlay(&current(), &request).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("strategy"));
        assert_eq!(error.message, "9 is not known to this version of Warren");
    }

    #[test]
    fn redacted_spec_keeps_its_hook_keys() {
        let mut now = current();
        let mut hook = Hook::new(HookPoint::Event, HookUrl::parse("http://a/b").unwrap());
        hook.key = Some(HookKey("k".to_owned()));
        now.update.hooks = vec![hook];
        let wanted = spec::redacted(&now, true);
        let request = v1::UpdateServiceRequest { spec: Some(wanted), ..image("web:v2") };
        assert_eq!(overlay(&now, &request).unwrap().update, now.update);
        assert_eq!(request.spec.clone().unwrap().update.unwrap().hooks[0].key, "***");

        now.update.hooks[0].url = HookUrl::parse("http://elsewhere").unwrap();
        let error = overlay(&now, &request).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("spec.update.hooks[0].key"));
    }

    /// The weights in percent and the holds in seconds that a canary gets from `change`.
    fn steps(change: fn(&mut v1::UpdateConfig)) -> Result<Vec<(u16, u64)>, String> {
        let mut config = v1::UpdateConfig::default();
        change(&mut config);
        let request = v1::UpdateServiceRequest {
            strategy: Some(v1::DeploymentStrategy::Canary.into()),
            update_config: Some(config),
            ..Default::default()
        };
        let next = overlay(&current(), &request);
        let next = next.map_err(|error| format!("{}: {}", error.field.unwrap(), error.message))?;
        let steps = next.update.steps.iter();
        Ok(steps.map(|step| (step.weight.unwrap().per_mille() / 10, step.hold.as_secs())).collect())
    }

    // req: B10 B16
    #[test]
    fn shorthand_expands_to_canary_steps() {
        let weights = steps(|config| config.canary_steps = vec![5, 50, 100]);
        assert_eq!(weights.unwrap(), [(5, 300), (50, 300), (100, 300)]);
        let window = steps(|config| config.stability_window_seconds = Some(60));
        assert_eq!(window.unwrap(), [(10, 60), (25, 60), (50, 60), (100, 60)]);
        let first = steps(|config| config.canary_weight = Some(30));
        assert_eq!(first.unwrap(), [(30, 300), (50, 300), (100, 300)]);
        assert_eq!(steps(|config| config.canary_weight = Some(100)).unwrap(), [(100, 300)]);
    }

    #[test]
    fn invalid_shorthand_names_its_field() {
        type Change = fn(&mut v1::UpdateConfig);
        let cases: [(&str, Change); 9] = [
            ("update_config.parallelism: -1 is out of range", |c| c.parallelism = Some(-1)),
            ("update_config.delay_seconds: ", |c| c.delay_seconds = Some(i64::MAX)),
            ("update_config.failure_action: ", |c| c.failure_action = Some("explode".into())),
            ("update_config.canary_weight: 400 is out", |c| c.canary_weight = Some(400)),
            ("update.max_surge and update.max_unavailable: both", |c| c.max_surge = Some(0)),
            ("update_config.stability_window_seconds: the window is 0", |c| {
                c.stability_window_seconds = Some(0)
            }),
            ("canary.steps[1].weight: 10% is not more", |c| c.canary_steps = vec![50, 10]),
            ("update_config.canary_weight: 0% gives", |c| c.canary_weight = Some(0)),
            ("update_config.canary_weight: is 5%, but the steps begin with 10%", |c| {
                (c.canary_weight, c.canary_steps) = (Some(5), vec![10, 100]);
            }),
        ];
        for (says, change) in cases {
            let refused = steps(change).unwrap_err();
            assert!(refused.starts_with(says), "{refused}");
        }
    }

    /// Simulates a client from before `init` and `routes[].max_body` existed: prost drops unknown
    /// fields.
    #[test]
    fn old_client_cannot_erase_fields_it_does_not_know() {
        let mut now = current();
        now.template.init = true;
        now.routes = vec!["a.example,to=80,max-body=1Mi".parse().unwrap()];
        let mut seen = spec::redacted(&now, true);
        (seen.init, seen.routes[0].max_body) = (None, String::new());
        let update = |mask: &[&str]| {
            let mut spec = seen.clone();
            spec.env.insert("A".into(), "1".into());
            let update_mask = mask.iter().map(ToString::to_string).collect();
            let request =
                v1::UpdateServiceRequest { spec: Some(spec), update_mask, ..Default::default() };
            let next = overlay(&now, &request).unwrap();
            check_seen(&now, &seen, &next).map(|()| next).map_err(|error| error.message)
        };
        let next = update(&["env"]).unwrap();
        assert_eq!((next.template.init, &next.routes), (true, &now.routes));
        assert_eq!(next.template.env["A"], "1");
        assert!(update(&["routes"]).unwrap_err().contains("would drop routes[].max_body"));
        assert!(update(&["*"]).unwrap_err().contains("would drop init"));
    }

    #[test]
    fn empty_update_is_rejected() {
        let error = overlay(&current(), &v1::UpdateServiceRequest::default()).unwrap_err();
        assert_eq!(error.code, Code::InvalidArgument);
    }
}
