//! Webhooks that respond with a number in a JSON document, such as a test result.

use crate::hook::body_excerpt;
use serde_json::{Value, json};
use warren_core::analysis::checks::{MetricQuery, Sample};

/// The request payload. Users' software parses it, so fields may be added but never changed.
pub(super) fn document(query: &MetricQuery) -> String {
    let document = json!({
        "service": query.service.as_str(),
        "rollout": query.rollout.to_string(),
        "version": query.revision.to_string(),
        "track": query.track.to_string(),
        "weight": f64::from(query.weight.per_mille()) / 10.0,
        "window_seconds": query.window.as_secs(),
    });
    document.to_string()
}

/// Reads the number that the query, a JSON pointer, refers to.
pub(super) fn read(query: &MetricQuery, host: &str, body: &[u8]) -> Sample {
    let Ok(response) = serde_json::from_slice::<Value>(body) else {
        return Sample::Error(format!("{host} does not respond with JSON"));
    };

    let pointer = query.text();
    let value = response.pointer(&pointer);
    if value.is_some_and(Value::is_null) {
        return Sample::NoData(format!("{host} has no value"));
    }

    let Some(number) = value.and_then(Value::as_f64) else {
        let pointer = body_excerpt(pointer.as_bytes());
        return Sample::Error(format!("{host} responds without a number at {pointer}"));
    };
    Sample::of(number)
}
