//! The history of a service: its rollouts with their results, and its versions, each with a button
//! to return to it.

use super::actions;
use super::rollout::class;
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::{badge, moment};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::version_change;
use warren_view::summary::Summary;
use warren_wire::v1::{self, RolloutOutcome};

struct History {
    service: String,
}

/// Shows the page.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path(service): Path<String>,
) -> Response {
    live::respond(visit, History { service }).await
}

impl Page for History {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let mut rollouts = visit.api().rollouts();
        let mut services = visit.api().services();
        let service = &self.service;
        let rollouts_request = v1::ListRolloutsRequest { service_id: service.clone() };
        let versions_request = v1::ListVersionsRequest { service_id: service.clone() };
        let (rollouts, versions) = tokio::try_join!(
            rollouts.list_rollouts(read(rollouts_request)),
            services.list_versions(read(versions_request)),
        )?;

        let parts = vec![
            Part::new("rollouts", table(service, &rollouts.into_inner().rollouts)),
            Part::new("versions", versions_of(visit, service, &versions.into_inner().versions)),
        ];
        Ok(View { title: format!("History of {service}"), parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Rollout(self.service.clone())]
    }
}

/// The rollouts, newest first, each linked to its record.
fn table(service: &str, rollouts: &[v1::Rollout]) -> Html {
    html! {
        @if rollouts.is_empty() {
            p { "There was no rollout yet." }
        } @else {
            table {
                thead { tr { th { "Rollout" } th { "Versions" } th { "Started" } th { "Result" } } }
                tbody {
                    @for rollout in rollouts {
                        (rollout_row(service, rollout))
                    }
                }
            }
        }
    }
}

fn rollout_row(service: &str, rollout: &v1::Rollout) -> Html {
    let summary = Summary::of(rollout);
    html! {
        tr {
            td {
                a href={ "history/" (service) "/" (rollout.id) } data-row {
                    (rollout.id)
                }
            }
            td { (version_change(rollout)) small { (rollout.kind()) } }
            td {
                (moment(rollout.started_unix_ms)) " by " (rollout.started_by)
                small { (rollout.cause) }
            }
            td {
                (badge(summary.state.label(), class(summary.state)))
                small { (summary.health) }
            }
        }
    }
}

/// The retained versions, newest first. Those once accepted as stable get a rollback button.
fn versions_of(visit: &Visit, service: &str, versions: &[v1::Version]) -> Html {
    html! {
        h2 { "Versions" }
        table {
            thead { tr { th { "Version" } th { "Image" } th { "Created" } th { "Tasks" } th {} } }
            tbody {
                @for (index, version) in versions.iter().enumerate() {
                    @let before = versions.get(index + 1).map(|before| before.number);
                    (version_row(visit, service, version, before))
                }
            }
        }
    }
}

/// `previous` is the number of the previous version, if one is retained.
fn version_row(visit: &Visit, service: &str, version: &v1::Version, previous: Option<u32>) -> Html {
    let image = version.template.as_ref().map(|template| template.image.as_str());

    html! {
        tr {
            td { "v" (version.number) small { (role(version)) } }
            td { code { (image.unwrap_or_default()) } }
            td {
                (moment(version.created_unix_ms)) " by " (version.by)
                small { (version.cause) }
            }
            td { (version.running) }
            td {
                @if let Some(previous) = previous {
                    @let query = format!("from={previous}&to={}", version.number);
                    a href={ "history/" (service) "/diff?" (query) } {
                        "Changes since v" (previous)
                    }
                    " "
                }
                @if !version.current && version.last_good_ago_ms.is_some() {
                    (actions::rollback_button(visit, service, version.number))
                }
            }
        }
    }
}

/// A version's role in its service.
fn role(version: &v1::Version) -> String {
    match (version.current, version.stable) {
        (true, true) => "current and stable".to_owned(),
        (true, false) => "current".to_owned(),
        (false, true) => "stable".to_owned(),
        (false, false) => match version.outcome() {
            RolloutOutcome::Unspecified => version.phase().to_string(),
            outcome => outcome.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::visit::tests::visit;

    #[test]
    fn each_rollout_shows_its_result_and_links_to_its_record() {
        let back = v1::Rollout {
            outcome: RolloutOutcome::RolledBack.into(),
            reason: "25 of 52 failed".into(),
            cause: "a faster <b>answer</b>".into(),
            ..canary()
        };
        let text = table("web", &[back]).into_string();
        for part in [
            r#"<a href="history/web/r7" data-row>r7</a>"#,
            "v1 → v2<small>update</small>",
            "by ann<small>a faster &lt;b&gt;answer&lt;/b&gt;</small>",
            "Failed</span><small>v2 was rolled back: 25 of 52 failed.</small>",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn every_previously_stable_version_offers_rollback() {
        let version = |number, last_good_ago_ms| v1::Version {
            number,
            current: number == 4,
            last_good_ago_ms,
            ..Default::default()
        };
        let good = Some(60_000);
        let versions = [version(4, good), version(3, None), version(2, good), version(1, good)];
        let operator = visit("history/web", &["rollback"]);
        let text = versions_of(&operator, "web", &versions).into_string();
        assert!(text.contains(r#"href="rollouts/web/rollback?to=2">Roll back to v2<"#), "{text}");
        assert!(text.contains(r#"href="rollouts/web/rollback?to=1">"#), "{text}");
        assert!(!text.contains("rollback?to=4"), "it is the current one: {text}");
        assert!(!text.contains("rollback?to=3"), "it has failed: {text}");
        let changes = r#"href="history/web/diff?from=2&amp;to=3">Changes since v2</a>"#;
        assert!(text.contains(changes), "{text}");
    }
}
