//! Compares the requests to the old and the new version of a rollout.

use super::Data;
use maud::{Html, html};
use warren_view::comparison::{NOT_COUNTED, failed, has_requests, rows};

/// The newest numbers of both versions side by side.
pub(super) fn table(data: &Data) -> Html {
    let old = data.rollout.from_version;
    let new = data.rollout.to_version;
    let rows = rows(&data.rollout, &data.samples);
    let has_old = old != 0;
    let has_limits = rows.iter().any(|row| !row.limit.is_empty());

    html! {
        h2 { "Old and new version" }
        // These are current values, so they say nothing about a rollout that is over.
        @if !data.rollout.has_ended() { table {
            thead {
                tr {
                    th {}
                    @if has_old { th { "v" (old) } }
                    th { "v" (new) " (new)" }
                    @if has_limits { th { "Limit" } }
                }
            }
            tbody {
                @for row in &rows {
                    tr {
                        th scope="row" { (row.name) }
                        @if has_old { td { (row.old) } }
                        td { (row.new) }
                        @if has_limits { td { (row.limit) } }
                    }
                }
            }
        } }
        @if !has_requests(&data.samples) { p { (NOT_COUNTED) } }
        @if let Some(failed) = failed(&data.rollout) { p { (failed) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::fixture::{limited, samples};
    use warren_wire::v1;

    #[test]
    fn both_versions_stand_side_by_side_with_their_counts() {
        let data = Data { rollout: canary(), samples: samples(), ..Data::default() };
        let text = table(&data).into_string();
        for part in [
            r#"<th scope="row">Tasks ready</th><td>4 of 4</td><td>2 of 2</td>"#,
            r#"<th scope="row">Errors</th><td>&lt;0.1%</td><td>12.5%</td>"#,
            r#"<th scope="row">p95</th><td>45ms</td><td>–</td>"#,
            r#"<th scope="row">Requests/s</th><td>75.2</td><td>24.8</td>"#,
            "1 of 52 requests to v2 failed, and 9 of 981 to v1.",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("Limit"), "there is none: {text}");
        let idle = v1::TrafficSample { ago_ms: 4_000, versions: Vec::new() };
        let none = Data { samples: vec![idle.clone(), idle], ..data };
        let text = table(&none).into_string();
        assert!(text.contains("No requests have been counted"), "{text}");
        assert!(!text.contains("p95"), "an empty table is omitted: {text}");
    }

    #[test]
    fn threshold_appears_in_the_table() {
        let rollout = limited("error_rate", None, Some(0.25));
        let data = Data { rollout, samples: samples(), ..Data::default() };
        let text = table(&data).into_string();
        assert!(text.contains("<th>v2 (new)</th><th>Limit</th>"), "{text}");
        assert!(text.contains("<td>12.5%</td><td>25.0%</td>"), "{text}");
    }
}
