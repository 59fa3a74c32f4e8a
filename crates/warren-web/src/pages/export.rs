//! The record of a rollout as a file, for post-mortems.

use super::past_rollout::{facts, find};
use crate::failure::Failure;
use crate::frame;
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::time::Duration;
use warren_view::format::{duration, utc, version_change};
use warren_view::summary::Summary;
use warren_wire::safe_text;
use warren_wire::v1;

/// Sends the record as Markdown.
pub(super) async fn markdown(
    Extension(visit): Extension<Visit>,
    Path((service, id)): Path<(String, String)>,
) -> Response {
    let found = find(&visit, &service, &id).await;
    respond(
        &visit,
        found.map(|rollout| file(&rollout, "md", "text/markdown", to_markdown(&rollout))),
    )
}

/// Sends the record as JSON, like `warren rollout status --output json`.
pub(super) async fn json(
    Extension(visit): Extension<Visit>,
    Path((service, id)): Path<(String, String)>,
) -> Response {
    let found = find(&visit, &service, &id).await.and_then(|rollout| {
        let text = serde_json::to_string_pretty(&rollout)
            .map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(file(&rollout, "json", "application/json", safe_text::json(&text) + "\n"))
    });
    respond(&visit, found)
}

fn respond(visit: &Visit, file: Result<Response, Failure>) -> Response {
    file.unwrap_or_else(|failure| frame::failure(visit, &failure))
}

/// A download response (`Content-Disposition: attachment`).
fn file(rollout: &v1::Rollout, extension: &str, content_type: &str, content: String) -> Response {
    let name = format!("{}-{}.{extension}", rollout.service, rollout.id);
    let headers = [
        (header::CONTENT_TYPE, format!("{content_type}; charset=utf-8")),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    (headers, content).into_response()
}

/// Writes the record of a rollout as Markdown.
fn to_markdown(rollout: &v1::Rollout) -> String {
    let mut text = format!(
        "# {} {}\n\n{}\n\n| | |\n|-|-|\n",
        escape(&rollout.service),
        version_change(rollout),
        escape(&Summary::of(rollout).health)
    );
    let times = [("Started", rollout.started_unix_ms), ("Ended", rollout.ended_unix_ms)];
    let times = times.into_iter().filter(|(_, at)| *at > 0).map(|(name, at)| (name, utc(at)));
    for (name, fact) in times.chain(facts(rollout)) {
        text.push_str(&format!("| {name} | {} |\n", escape(&fact)));
    }

    if !rollout.metrics.is_empty() {
        text.push_str("\n## Metrics\n\n| Metric | Result | Last measurement |\n|-|-|-|\n");
    }
    for metric in &rollout.metrics {
        let result = metric.result().to_string();
        let cells = [&metric.name, &result, &metric.text].map(|cell| escape(cell));
        text.push_str(&format!("| {} |\n", cells.join(" | ")));
    }

    text.push_str("\n## Timeline\n\n| Time | After | Who | What |\n|-|-|-|-|\n");
    for event in &rollout.timeline {
        let after = duration(Duration::from_millis(event.after_ms));
        let at = utc(event.at_unix_ms);
        let by = escape(&event.by);
        let what = escape(&event.text);
        text.push_str(&format!("| {at} | +{after} | {by} | {what} |\n"));
    }
    text
}

/// Escapes Markdown and HTML metacharacters.
fn escape(text: &str) -> String {
    let line = safe_text::line(text);
    let mut escaped = String::with_capacity(line.len());
    for c in line.chars() {
        if "\\`*_{}[]<>#|~&$!".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use warren_wire::v1::RolloutOutcome;

    #[test]
    fn markdown_export_has_escaped_facts_and_timeline() {
        let event = v1::Moment {
            at_unix_ms: 1_309_000,
            after_ms: 309_000,
            by: "ann".into(),
            text: "promoted to the next step: all | quiet".into(),
            ..Default::default()
        };
        let rollout = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            reason: "25 of 52 failed".into(),
            cause: "a <b>faster</b> answer\n# done".into(),
            timeline: vec![event],
            ..canary()
        };
        let text = to_markdown(&rollout);
        for part in [
            "# web v1 → v2\n\nv2 was rolled back: 25 of 52 failed.\n",
            "| Started | 1970-01-01 00:16:40 UTC |\n| Rollout | r7, canary, attempt 1 |\n",
            "| Reason | a \\<b\\>faster\\</b\\> answer\\\\n\\# done |\n",
            "| 1970-01-01 00:21:49 UTC | +5m9s | ann | promoted to the next step: all \\| quiet |",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("Ended"), "the time is not known: {text}");
    }

    #[test]
    fn download_is_named_after_the_rollout() {
        let response = file(&canary(), "md", "text/markdown", String::new());
        let name = response.headers()[header::CONTENT_DISPOSITION].to_str().unwrap();
        assert_eq!(name, r#"attachment; filename="web-r7.md""#);
    }
}
