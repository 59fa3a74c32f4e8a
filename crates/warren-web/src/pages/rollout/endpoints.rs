//! Compares the old and the new version on their busiest HTTP endpoints.

use maud::{Html, html};
use std::time::Duration;
use warren_wire::{latency, percent, v1};

/// One row per endpoint. Empty unless the rollout is in progress and has had requests.
pub(super) fn table(rollout: &v1::Rollout) -> Html {
    let endpoints = rollout.analysis.as_ref().map_or(&[][..], |analysis| &analysis.endpoints);
    let errors = |figures: v1::RequestFigures| {
        (figures.requests > 0).then(|| percent(figures.errors as f64 / figures.requests as f64))
    };
    let median =
        |figures: v1::RequestFigures| figures.median_us.map(Duration::from_micros).map(latency);

    html! {
        @if !endpoints.is_empty() {
            h2 { "Endpoints" }
            table {
                thead { tr { th { "Endpoint" } th { "To v" (rollout.to_version) } th { "Errors" } th { "Median" } } }
                tbody { @for row in endpoints { tr {
                    th scope="row" { code { (row.endpoint) } }
                    td { (row.new_figures.unwrap_or_default().requests) }
                    td { (change(row, errors)) }
                    td { (change(row, median)) }
                } } }
            }
        }
    }
}

fn change(
    endpoint: &v1::EndpointFigures,
    value: fn(v1::RequestFigures) -> Option<String>,
) -> String {
    let sides = [endpoint.stable_figures, endpoint.new_figures];
    sides.map(|side| side.and_then(value).unwrap_or_else(|| "–".to_owned())).join(" → ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_without_requests_has_no_error_rate() {
        let mut rollout = crate::fixture::canary();
        assert_eq!(table(&rollout).into_string(), "");
        let none = v1::RequestFigures::default();
        let new = v1::RequestFigures { requests: 40, errors: 1, median_us: Some(22_000), ..none };
        rollout.analysis.as_mut().unwrap().endpoints = vec![v1::EndpointFigures {
            endpoint: "GET /<b>".into(),
            new_figures: Some(new),
            stable_figures: Some(none),
        }];
        let text = table(&rollout).into_string();
        let row = "GET /&lt;b&gt;</code></th><td>40</td><td>– → 2.5%</td><td>– → 22ms</td>";
        assert!(text.contains(row), "{text}");
    }
}
