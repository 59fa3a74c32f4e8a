//! Converts between the spec's messages and core's types. Both have the manifest as their serde
//! form, so there is no code for any single field.

use crate::v1;
use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_core::State;
use warren_core::spec::{
    AnalysisTemplate, FieldError, HookKey, MetricCheck, MetricSource, REDACTED, ServiceSpec,
};

/// Converts a part of a spec, or a document, to its message.
///
/// # Panics
/// The message has another shape than the value. A test compares all of them.
#[must_use]
pub fn render<M: DeserializeOwned>(value: &impl Serialize) -> M {
    read(value).expect("the spec's messages have the shape of the manifest")
}

/// Converts a message from a manager, which has every default filled in, to core's type. Requests
/// need `warren_manifest` instead.
///
/// # Errors
/// It has a value that this version doesn't know.
pub fn read<T: DeserializeOwned>(message: &impl Serialize) -> Result<T, FieldError> {
    let json = serde_json::to_vec(message).and_then(|json| serde_json::from_slice(&json));
    json.map_err(|error| FieldError::new("spec", error))
}

/// The spec in a response, without the keys of hooks. Callers who may not deploy don't see the
/// paths of URLs either.
#[must_use]
pub fn redacted(spec: &ServiceSpec, may_deploy: bool) -> v1::ServiceSpec {
    let mut spec = spec.clone();
    for key in spec.update.hooks.iter_mut().filter_map(|hook| hook.key.as_mut()) {
        *key = HookKey(REDACTED.to_owned());
    }
    if !may_deploy {
        redact_urls(&mut spec);
    }
    render(&spec)
}

fn redact_urls(spec: &mut ServiceSpec) {
    for hook in &mut spec.update.hooks {
        hook.url.redact();
    }
    for url in spec.update.steps.iter_mut().filter_map(|step| step.run.as_mut()) {
        url.redact();
    }

    redact_sources(&mut spec.update.analysis.metrics.checks);
    if let Some(autoscale) = &mut spec.autoscale
        && let Some(metric) = &mut autoscale.metric
    {
        redact_source(&mut metric.source);
    }
}

/// An analysis template in a response, with the services that use it.
#[must_use]
pub fn analysis_template(
    state: &State,
    template: &AnalysisTemplate,
    may_deploy: bool,
) -> v1::AnalysisTemplate {
    let users = state.users_of_template(&template.name);
    let services = users.into_iter().map(|spec| spec.name.to_string()).collect();
    let mut template = template.clone();
    if !may_deploy {
        redact_sources(&mut template.checks);
    }
    v1::AnalysisTemplate { services, ..render(&template) }
}

fn redact_sources(checks: &mut [MetricCheck]) {
    for check in checks {
        redact_source(&mut check.source);
    }
}

fn redact_source(source: &mut MetricSource) {
    if let MetricSource::Prometheus(Some(url)) | MetricSource::Webhook(url) = source {
        url.redact();
    }
}
