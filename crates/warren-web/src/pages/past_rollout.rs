//! The record of one rollout: its result, why it happened, and everything that happened in it.

use super::rollout::{class, verdicts};
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::moment;
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use std::time::Duration;
use warren_view::format::{duration, version_change};
use warren_view::summary::Summary;
use warren_wire::v1;

struct PastRollout {
    service: String,
    id: String,
}

/// Shows the page.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path((service, id)): Path<(String, String)>,
) -> Response {
    live::respond(visit, PastRollout { service, id }).await
}

impl Page for PastRollout {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let rollout = find(visit, &self.service, &self.id).await?;
        let parts = vec![
            Part::new("now", headline(&rollout)),
            Part::new("verdicts", verdicts::table(&rollout)),
            Part::new("timeline", timeline(&rollout)),
        ];
        let title = format!("{} {}", rollout.service, version_change(&rollout));
        Ok(View { title, parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        Vec::new()
    }
}

/// Finds a rollout of a service.
///
/// # Errors
/// The service has no such rollout, or the cluster is unavailable.
pub(super) async fn find(visit: &Visit, service: &str, id: &str) -> Result<v1::Rollout, Failure> {
    let request = read(v1::ListRolloutsRequest { service_id: service.to_owned() });
    let rollouts = visit.api().rollouts().list_rollouts(request).await?.into_inner().rollouts;
    rollouts.into_iter().find(|rollout| rollout.id == id).ok_or_else(|| {
        let message = format!("{service} has no rollout {id}, or it is no longer kept");
        Failure::new(StatusCode::NOT_FOUND, message)
    })
}

/// A rollout's non-empty details, other than its timestamps.
pub(super) fn facts(rollout: &v1::Rollout) -> Vec<(&'static str, String)> {
    let image = match rollout.from_image.as_str() {
        "" => rollout.to_image.clone(),
        from if from == rollout.to_image => rollout.to_image.clone(),
        from => format!("{from} → {}", rollout.to_image),
    };
    let facts = [
        ("Rollout", format!("{}, {}, attempt {}", rollout.id, rollout.strategy(), rollout.attempt)),
        ("Started by", rollout.started_by.clone()),
        ("Reason", rollout.cause.clone()),
        ("Waived", rollout.waivers.join(", ")),
        ("Duration", duration(Duration::from_millis(rollout.duration_ms))),
        ("Image", image),
        ("Digest", rollout.to_digest.clone()),
        ("Rolled back because of", rollout.trigger().to_string()),
        ("Approvals", rollout.approvals.join("; ")),
        ("Failed tasks", rollout.failures.join("; ")),
        ("Hook responses", rollout.hook_responses.join("; ")),
    ];
    facts.into_iter().filter(|(_, fact)| !fact.is_empty()).collect()
}

fn headline(rollout: &v1::Rollout) -> Html {
    let summary = Summary::of(rollout);
    let files = format!("history/{}/{}/export", rollout.service, rollout.id);
    html! {
        p.state.(class(summary.state)) { strong { (summary.state.label()) } " " (summary.health) }
        table {
            tbody {
                @for (name, fact) in facts(rollout) {
                    tr { th scope="row" { (name) } td { (fact) } }
                }
            }
        }
        p.actions {
            "For a post-mortem: "
            a.button href={ (files) ".md" } { "Download Markdown" }
            " "
            a.button href={ (files) ".json" } { "Download JSON" }
        }
    }
}

fn timeline(rollout: &v1::Rollout) -> Html {
    html! {
        h2 { "Timeline" }
        table {
            thead { tr { th { "Time" } th { "After" } th { "Who" } th { "What" } } }
            tbody {
                @for event in &rollout.timeline {
                    tr {
                        td { (moment(event.at_unix_ms)) }
                        td { "+" (duration(Duration::from_millis(event.after_ms))) }
                        td { (event.by) }
                        td { (event.text) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use warren_wire::v1::RolloutOutcome;

    #[test]
    fn the_record_says_how_it_ended_why_and_what_happened() {
        let event = v1::Moment {
            at_unix_ms: 1_309_000,
            after_ms: 309_000,
            by: "ann".into(),
            text: "promoted to the next step: <all> quiet".into(),
            action: "promoted".into(),
        };
        let rollout = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            reason: "25 of 52 failed".into(),
            trigger: v1::RollbackCause::ErrorRate.into(),
            timeline: vec![event],
            ..canary()
        };
        let text = [headline(&rollout), timeline(&rollout)].map(Html::into_string).concat();
        for part in [
            "<strong>Failed</strong> v2 was rolled back: 25 of 52 failed.",
            r#"<th scope="row">Image</th><td>web:v1 → web:v2</td>"#,
            r#"<th scope="row">Rolled back because of</th><td>error_rate</td>"#,
            "<td>+5m9s</td><td>ann</td><td>promoted to the next step: &lt;all&gt; quiet</td>",
            r#"href="history/web/r7/export.md""#,
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("Hook responses"), "there are none: {text}");
    }
}
