//! Confirmation forms. Each one previews what the action will do, and most ask for a reason.
//!
//! An action has two handlers at the same URL. GET shows the form; POST performs the action, and
//! shows the form again with the error if it fails. `auth` has already done the CSRF check by then.

use crate::caller::Permission;
use crate::failure::Failure;
use crate::frame;
use crate::visit::{CSRF_FIELD, REQUEST, Visit};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use warren_wire::pki::TrustError;
use warren_wire::request::RequestId;
use warren_wire::v1;

/// The field with the reason.
pub(crate) const REASON: &str = "reason";
/// The field with the name that confirms a destructive action.
const CONFIRMED: &str = "confirmed";
/// The start of the name of a checkbox that accepts a hazard.
const ACCEPT: &str = "accept.";
/// Maximum length of a reason that the cluster stores.
const REASON_CHARS_MAX: usize = 1_000;

/// The confirmation form for an action.
#[derive(Clone, Debug)]
pub(crate) struct Confirmation {
    /// What the action does, as in `Pause the rollout of web`.
    pub(crate) title: String,
    /// What will happen, one sentence each.
    pub(crate) effects: Vec<String>,
    /// The text of the button.
    pub(crate) verb: &'static str,
    /// The permission that the action needs.
    pub(crate) permission: Permission,
    /// Whether the history keeps a reason for the action. If so, the form asks for it.
    pub(crate) has_reason: bool,
    /// The name the visitor must type to confirm. `None` unless the action is destructive.
    pub(crate) name_to_type: Option<String>,
    /// Further fields. Empty if there are none.
    pub(crate) choices: Html,
    /// The page to which the visitor returns, relative to the dashboard.
    pub(crate) back: String,
}

impl Confirmation {
    /// Shows the form.
    pub(crate) fn show(&self, visit: &Visit) -> Response {
        self.render(visit, None)
    }

    /// Checks that the visitor has typed the right name.
    ///
    /// # Errors
    /// The name doesn't match.
    pub(crate) fn check(&self, visit: &Visit) -> Result<(), Failure> {
        match &self.name_to_type {
            Some(name) if visit.fields.get(CONFIRMED) != name => {
                let message = format!("type {name} to confirm. Nothing was changed");
                Err(Failure::new(StatusCode::BAD_REQUEST, message))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Redirects back on success, or shows the form again with the error.
    pub(crate) fn respond(&self, visit: &Visit, result: Result<(), Failure>) -> Response {
        match result {
            Ok(()) => visit.redirect(&self.back),
            Err(failure) => self.render(visit, Some(&failure)),
        }
    }

    fn render(&self, visit: &Visit, problem: Option<&Failure>) -> Response {
        let id = match request_id(visit, problem) {
            Ok(id) => id,
            Err(error) => {
                let status = StatusCode::INTERNAL_SERVER_ERROR;
                return frame::failure(visit, &Failure::new(status, error.to_string()));
            }
        };
        let status = problem.map_or(StatusCode::OK, |problem| problem.status);
        frame::static_page(visit, status, &self.title, &self.content(visit, id, problem))
    }

    fn content(&self, visit: &Visit, id: RequestId, problem: Option<&Failure>) -> Html {
        let is_allowed = visit.caller().may(self.permission);
        html! {
            @if let Some(problem) = problem { (frame::error_message(problem)) }
            ul.effects { @for effect in &self.effects { li { (effect) } } }
            form method="post" action=(visit.here) {
                input type="hidden" name=(CSRF_FIELD) value=(visit.session.csrf_token);
                input type="hidden" name=(REQUEST) value=(id);
                (self.choices)
                @if let Some(problem) = problem.filter(|problem| !problem.hazards.is_empty()) {
                    @for name in accepted(visit) {
                        input type="hidden" name={ (ACCEPT) (name) } value="on";
                    }
                    (hazard_checkboxes(&problem.hazards))
                }
                @if self.has_reason {
                    label for=(REASON) { "Reason, for the history" }
                    input #(REASON) name=(REASON) maxlength=(REASON_CHARS_MAX)
                        value=(visit.fields.get(REASON));
                }
                @if let Some(name) = &self.name_to_type {
                    label for=(CONFIRMED) { "Type " strong { (name) } " to confirm" }
                    input #(CONFIRMED) name=(CONFIRMED) required autocomplete="off";
                }
                p.actions {
                    @let class = if is_destructive(&visit.here) { "danger" } else { "primary" };
                    button.(class) type="submit" disabled[!is_allowed] { (self.verb) }
                    " "
                    a href=(self.back) { "Cancel" }
                }
                @if !is_allowed { (missing_role(visit, self.permission)) }
            }
        }
    }
}

/// A checkbox for each hazard. The form can't be sent until all are ticked.
pub(crate) fn hazard_checkboxes(hazards: &[v1::Hazard]) -> Html {
    html! {
        @for hazard in hazards {
            label.hazard {
                input type="checkbox" name={ (ACCEPT) (hazard.name()) } required;
                " " (hazard.description) ". Go ahead anyway."
            }
        }
    }
}

/// The hazards that the visitor has ticked, for a request's field `accept`.
pub(crate) fn accepted(visit: &Visit) -> Vec<String> {
    visit.fields.with_prefix(ACCEPT).map(str::to_owned).collect()
}

/// The request ID for the next attempt. If the last attempt's outcome is unknown, its ID is reused
/// so that the cluster doesn't apply the action twice.
fn request_id(visit: &Visit, problem: Option<&Failure>) -> Result<RequestId, TrustError> {
    match visit.fields.get(REQUEST).parse() {
        Ok(sent) if problem.is_some_and(Failure::is_transient) => Ok(sent),
        Ok(_) | Err(_) => RequestId::generate(),
    }
}

/// The button for an action. Without the permission it's disabled, and names the required role.
pub(crate) fn action(visit: &Visit, address: &str, verb: &str, permission: Permission) -> Html {
    html! {
        @if visit.caller().may(permission) {
            a.button.danger[is_destructive(address)] href=(address) { (verb) }
        } @else {
            button type="button" disabled { (verb) }
            (missing_role(visit, permission))
        }
    }
}

/// Whether the action at this address takes something out of service. Its link and its form's
/// button are then red.
fn is_destructive(address: &str) -> bool {
    let path = address.split('?').next().unwrap_or_default();
    matches!(path.rsplit('/').next(), Some("delete" | "drain" | "rollback"))
}

fn missing_role(visit: &Visit, permission: Permission) -> Html {
    html! { small.role { "needs the role " (visit.caller().roles_for(permission)) } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::Fields;
    use crate::visit::tests::visit;

    fn question() -> Confirmation {
        Confirmation {
            title: "Delete web".to_owned(),
            effects: vec!["All tasks stop.".to_owned()],
            verb: "Delete",
            permission: Permission::Deploy,
            has_reason: true,
            name_to_type: Some("web".to_owned()),
            choices: Html::default(),
            back: "services".to_owned(),
        }
    }

    #[test]
    fn form_has_a_csrf_token_and_preserves_input() {
        let fields = Fields::parse(b"reason=a+%22test%22");
        let visit = Visit { fields, ..visit("services/web/delete", &["deploy"]) };
        let id = RequestId::generate().unwrap();
        let text = question().content(&visit, id, None).into_string();
        assert!(
            text.contains(&visit.session.csrf_token) && text.contains(&id.to_string()),
            "{text}"
        );
        assert!(text.contains(r#"value="a &quot;test&quot;""#), "{text}");
        assert!(!text.contains("disabled"), "{text}");
    }

    #[test]
    fn retry_after_unknown_outcome_reuses_the_request_id() {
        let sent = RequestId::generate().unwrap();
        let fields = Fields::parse(format!("{REQUEST}={sent}").as_bytes());
        let visit = Visit { fields, ..visit("services/web/restart", &["deploy"]) };
        let next = |status| request_id(&visit, Some(&Failure::new(status, "why"))).unwrap();
        assert_eq!(next(StatusCode::SERVICE_UNAVAILABLE), sent);
        assert_ne!(next(StatusCode::CONFLICT), sent);
        assert_ne!(request_id(&visit, None).unwrap(), sent);
    }

    #[test]
    fn disabled_button_names_the_required_role() {
        let viewer = visit("rollouts/web", &["view"]);
        let id = RequestId::generate().unwrap();
        let form = question().content(&viewer, id, None).into_string();
        let link = action(&viewer, "rollouts/web/pause", "Pause", Permission::Deploy);
        for text in [form, link.into_string()] {
            assert!(text.contains("disabled"), "{text}");
            assert!(text.contains("needs the role deployer"), "{text}");
        }
    }

    #[test]
    fn a_destructive_action_needs_the_right_name() {
        let typed = |text: &str| {
            let fields = Fields::parse(format!("{CONFIRMED}={text}").as_bytes());
            question().check(&Visit { fields, ..visit("services/web/delete", &["deploy"]) })
        };
        assert!(typed("web").is_ok());
        assert!(typed("").is_err() && typed("api").is_err());
    }
}
