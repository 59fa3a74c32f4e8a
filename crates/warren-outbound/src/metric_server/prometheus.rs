//! Prometheus servers, and others with the same API, such as Thanos, Mimir and VictoriaMetrics. The
//! server evaluates a query at its own current time, so clock skew doesn't matter.

use serde_json::Value;
use warren_core::analysis::checks::{MetricQuery, Sample};
use warren_core::spec::HookUrl;

/// A server's query endpoint. Its URL may have a path, and a query string, which stays at the end.
pub(super) fn api(server: &HookUrl) -> Result<HookUrl, String> {
    let text = server.as_str();
    let (base, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    HookUrl::parse(&format!("{}/api/v1/query{query}", base.trim_end_matches('/')))
}

/// The form-encoded request body.
pub(super) fn form(query: &MetricQuery) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.append_pair("query", &query.text()).finish()
}

/// Reads the value of the only series.
pub(super) fn read(_: &MetricQuery, host: &str, body: &[u8]) -> Sample {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let data = &response["data"];
    match (data["resultType"].as_str(), &data["result"]) {
        (Some("vector"), Value::Array(series)) => match &series[..] {
            [] => Sample::NoData("the query returns nothing".to_owned()),
            [one] => number(&one["value"]),
            more => Sample::Error(format!(
                "the query returns {} series instead of one: combine them, as in sum(…)",
                more.len()
            )),
        },
        (Some("scalar"), value) => number(value),
        (Some(kind @ ("matrix" | "string")), _) => {
            Sample::Error(format!("the query returns a {kind} instead of a number"))
        }
        _ => Sample::Error(format!("{host} does not respond like a Prometheus server")),
    }
}

/// Parses a `[timestamp, value]` pair, such as `[1435781451.781, "0.5"]`.
fn number(value: &Value) -> Sample {
    let number = value[1].as_str().and_then(|text| text.parse().ok());
    number.map_or_else(|| Sample::Error("the query returns no number".to_owned()), Sample::of)
}
