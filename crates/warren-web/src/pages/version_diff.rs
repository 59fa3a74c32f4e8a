//! The diff between two versions of a service.

use crate::api::read;
use crate::failure::Failure;
use crate::frame;
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use serde_json::Value;
use warren_view::diff::{DiffLine, changed, compare};
use warren_wire::v1;

/// The fields of the query with the two versions.
const FIELDS: [(&str, &str); 2] = [("from", "Compare"), ("to", "with")];

/// Shows the page. A version never changes, so the page does not either.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path(service): Path<String>,
) -> Response {
    match content(&visit, &service).await {
        Ok(content) => {
            frame::static_page(&visit, StatusCode::OK, &format!("Versions of {service}"), &content)
        }
        Err(failure) => frame::failure(&visit, &failure),
    }
}

async fn content(visit: &Visit, service: &str) -> Result<Html, Failure> {
    let versions = versions(visit, service).await?;
    let chosen = FIELDS.map(|(field, _)| {
        let number = visit.fields.number(field).ok();
        versions.iter().find(|version| Some(version.number) == number)
    });
    let [Some(from), Some(to)] = chosen else {
        let message = format!("choose two versions that {service} still has");
        return Ok(html! {
            (version_picker(visit, &versions))
            (frame::error_message(&Failure::new(StatusCode::NOT_FOUND, message)))
        });
    };

    let lines = changed(&compare(&settings(from), &settings(to)));
    Ok(html! { (version_picker(visit, &versions)) (page(from, to, &lines)) })
}

async fn versions(visit: &Visit, service: &str) -> Result<Vec<v1::Version>, Failure> {
    let request = read(v1::ListVersionsRequest { service_id: service.to_owned() });
    Ok(visit.api().services().list_versions(request).await?.into_inner().versions)
}

/// The settings that a rollout changes. `None` if either version can't be read.
pub(super) async fn of_rollout(visit: &Visit, rollout: &v1::Rollout) -> Option<Vec<DiffLine>> {
    let versions = versions(visit, &rollout.service).await.ok()?;
    let settings_of =
        |number| versions.iter().find(|version| version.number == number).map(settings);
    let old = settings_of(rollout.from_version)?;
    let new = settings_of(rollout.to_version)?;
    Some(changed(&compare(&old, &new)))
}

/// The form that chooses the versions.
fn version_picker(visit: &Visit, versions: &[v1::Version]) -> Html {
    html! {
        form.search action=(visit.here) {
            @for (field, label) in FIELDS {
                label for=(field) { (label) }
                select #(field) name=(field) {
                    @for version in versions {
                        @let number = version.number.to_string();
                        option value=(number) selected[visit.fields.get(field) == number] {
                            "v" (number)
                        }
                    }
                }
            }
            button type="submit" { "Show" }
        }
    }
}

fn page(from: &v1::Version, to: &v1::Version, lines: &[DiffLine]) -> Html {
    html! {
        @if lines.is_empty() {
            p { "v" (from.number) " and v" (to.number) " run the same." }
        } @else {
            p { "Only settings that differ are shown. They have the names that a manifest uses." }
            (diff(lines))
        }
    }
}

/// The lines of a diff, with their signs.
pub(super) fn diff(lines: &[DiffLine]) -> Html {
    html! {
        pre.diff {
            @for line in lines {
                @let text = format!("{} {}\n", line.sign, line.text);
                @match line.sign {
                    '-' => del { (text) },
                    '+' => ins { (text) },
                    _ => (text),
                }
            }
        }
    }
}

/// A version's task template as YAML-like lines. Secrets appear only by name and version.
fn settings(version: &v1::Version) -> Vec<String> {
    let mut lines = Vec::new();
    if let Ok(Value::Object(fields)) = serde_json::to_value(&version.template) {
        for (name, value) in &fields {
            // Use the CLI's name for this field.
            write(if name == "pinned" { "digest" } else { name }, value, 0, &mut lines);
        }
    }
    lines
}

fn write(name: &str, value: &Value, depth: usize, lines: &mut Vec<String>) {
    let indent = "  ".repeat(depth);
    match value {
        Value::Null => {}
        Value::Object(fields) if !fields.is_empty() => {
            lines.push(format!("{indent}{name}:"));
            for (name, value) in fields {
                write(name, value, depth + 1, lines);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            lines.push(format!("{indent}{name}:"));
            lines.extend(items.iter().map(|one| format!("{indent}- {}", item(one))));
        }
        Value::Object(_)
        | Value::Array(_)
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_) => lines.push(format!("{indent}{name}: {value}")),
    }
}

/// One item of a list in one line, without the fields that are not set.
fn item(value: &Value) -> String {
    let Value::Object(fields) = value else { return value.to_string() };
    let unset = [Value::Null, Value::from(false), Value::from(0), Value::from("")];
    let set = fields.iter().filter(|(_, value)| !unset.contains(value));
    set.map(|(name, value)| format!("{name} {value}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::Fields;
    use crate::visit::tests::visit_of;
    use std::time::Duration;
    use warren_wire::request::Message;

    fn version(number: u32, change: impl FnOnce(&mut v1::ServiceSpec)) -> v1::Version {
        let mut template = v1::ServiceSpec { image: "web:v1".into(), ..Default::default() };
        template.env.insert("MODE".into(), "<b>fast</b>".into());
        template.args = vec!["--port=80".into()];
        change(&mut template);
        v1::Version { number, template: Some(template), ..Default::default() }
    }

    #[test]
    fn settings_that_differ_are_shown_whole_and_secrets_with_their_versions() {
        let secret = |version| v1::FileRef {
            name: "db".into(),
            version: Some(version),
            ..Default::default()
        };
        let old = version(1, |template| template.secrets = vec![secret(1)]);
        let new = version(2, |template| {
            template.secrets = vec![secret(2)];
            template.env.insert("LEVEL".into(), "info".into());
        });
        let lines = changed(&compare(&settings(&old), &settings(&new)));
        let lines: Vec<String> =
            lines.iter().map(|line| format!("{}{}", line.sign, line.text)).collect();
        let expected = [
            " env:",
            "+  LEVEL: \"info\"",
            "   MODE: \"<b>fast</b>\"",
            " secrets:",
            "-- name \"db\", version 1",
            "+- name \"db\", version 2",
        ];
        assert_eq!(lines, expected);
    }

    #[tokio::test]
    async fn the_page_compares_two_kept_versions_and_asks_for_others() {
        let newest = version(3, |template| template.image = "web:v3".into());
        let versions = vec![newest, version(1, |_| {})];
        let response = v1::ListVersionsResponse { versions }.encode_to_vec();
        let api = fake_cluster::api(move |_, _| Ok(vec![response.clone()]));
        let visitor = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        let visit = visit_of(visitor, "history/web/diff");
        let text = async |query: &str| {
            let fields = Fields::parse(query.as_bytes());
            content(&Visit { fields, ..visit.clone() }, "web").await.unwrap().into_string()
        };
        let shown = text("from=1&to=3").await;
        assert!(shown.contains("<del>- image: &quot;web:v1&quot;\n</del>"), "{shown}");
        assert!(shown.contains(r#"<option value="3" selected>v3</option>"#), "{shown}");
        assert!(!shown.contains("MODE"), "it is the same: {shown}");
        assert!(text("from=1&to=1").await.contains("v1 and v1 run the same."));
        assert!(text("from=2&to=3").await.contains("choose two versions that web still has"));
    }
}
