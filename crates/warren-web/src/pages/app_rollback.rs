//! Rolls an app back. Restoring its data too is left to the CLI.

use crate::api::read;
use crate::caller::Permission;
use crate::failure::Failure;
use crate::form::{self, Confirmation};
use crate::frame;
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::images;
use warren_wire::v1::{self, StepProgress};

/// The field with the release that the visitor was shown, so that a deploy in the meantime doesn't
/// change the target.
const TARGET: &str = "to";
/// The field with the app's last release when the form was rendered, so that a later one isn't
/// undone unseen.
const LAST: &str = "last";

/// The button, if the app has an earlier release.
pub(super) fn button(visit: &Visit, app: &v1::App) -> Html {
    if app.releases.len() < 2 {
        return Html::default();
    }
    let address = format!("apps/{}/rollback", app.name);
    html! { p.actions { (form::action(visit, &address, "Roll back", Permission::Rollback)) } }
}

/// Shows the confirmation form.
pub(super) async fn show(Extension(visit): Extension<Visit>, Path(app): Path<String>) -> Response {
    match confirmation(&visit, &app).await {
        Ok(confirmation) => confirmation.show(&visit),
        Err(failure) => refuse(&visit, &app, failure),
    }
}

/// Starts the rollback.
pub(super) async fn submit(
    Extension(visit): Extension<Visit>,
    Path(app): Path<String>,
) -> Response {
    match roll_back(&visit, &app).await {
        Ok(()) => visit.redirect(&format!("apps/{app}")),
        Err(failure) if failure.hazards.is_empty() => refuse(&visit, &app, failure),
        // The hazard is newer than the form. A new form has checkboxes for all of them.
        Err(failure) => match confirmation(&visit, &app).await {
            Ok(form) => form.respond(&visit, Err(Failure::new(failure.status, failure.message))),
            Err(failure) => refuse(&visit, &app, failure),
        },
    }
}

fn refuse(visit: &Visit, app: &str, failure: Failure) -> Response {
    let hint =
        format!("`warren app rollback {app}` can choose another release, and can restore data too");
    frame::failure(
        visit,
        &if failure.status == StatusCode::CONFLICT { failure.hint(hint) } else { failure },
    )
}

async fn confirmation(visit: &Visit, app: &str) -> Result<Confirmation, Failure> {
    let rollback = v1::RollbackAppRequest { app: app.to_owned(), ..Default::default() };
    let request = v1::PlanRollbackRequest { rollback: Some(rollback) };
    let plan = visit.api().apps().plan_rollback(read(request)).await?.into_inner();
    let release = plan.release.ok_or_else(unchanged)?;
    let target = release.restores.unwrap_or_default();

    let mut effects = Vec::new();
    for step in release.steps.iter().filter(|step| step.progress() != StepProgress::Unchanged) {
        effects.push(format!(
            "{} gets its earlier settings, with `{}`.",
            step.service,
            images(&step.old_image, &step.image)
        ));
    }
    for service in &release.removed {
        effects.push(format!("{service} is deleted."));
    }
    effects.push("Data stays as it is, so migrations aren't undone.".to_owned());
    if !plan.hazards.is_empty() {
        effects.push(format!("`warren app rollback {app} --with-data` can restore snapshots too."));
    }

    Ok(Confirmation {
        title: format!("Roll {app} back to release {target}"),
        effects,
        verb: "Roll back",
        permission: Permission::Rollback,
        has_reason: false,
        name_to_type: None,
        choices: html! {
            input type="hidden" name=(TARGET) value=(target);
            input type="hidden" name=(LAST) value=(plan.last_release);
            (form::hazard_checkboxes(&plan.hazards))
        },
        back: format!("apps/{app}"),
    })
}

async fn roll_back(visit: &Visit, app: &str) -> Result<(), Failure> {
    let request = v1::RollbackAppRequest {
        app: app.to_owned(),
        to: Some(visit.fields.number(TARGET)?),
        expect_release: visit.fields.number(LAST).ok(),
        accept: form::accepted(visit),
        ..Default::default()
    };
    let response = visit.api().apps().rollback_app(visit.change(request)?).await?;
    if response.into_inner().changed { Ok(()) } else { Err(unchanged()) }
}

fn unchanged() -> Failure {
    Failure::new(StatusCode::CONFLICT, "the app already runs as in its last good release")
}
