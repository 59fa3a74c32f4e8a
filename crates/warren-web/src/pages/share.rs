//! Time-limited, read-only links to the dashboard.

use crate::api::read;
use crate::failure::Failure;
use crate::frame;
use crate::markup::moment;
use crate::sessions::{LinkUse, SESSION_LIFETIME, Visitor};
use crate::visit::{CSRF_FIELD, Visit};
use axum::Extension;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use std::time::Duration;
use tokio::time::Instant;
use warren_view::format::now_unix_ms;
use warren_wire::v1;

/// The field with the link's landing page.
const PAGE: &str = "page";
/// The field with the link's lifetime.
const MINUTES: &str = "minutes";
/// The times to choose from, in minutes.
const TIMES: [(u64, &str); 3] = [(60, "1 hour"), (120, "2 hours"), (480, "8 hours")];
/// Maximum lifetime, in minutes. A link never outlives its creator's session.
const WHOLE_SESSION: u64 = SESSION_LIFETIME.as_secs() / 60;

/// A new link.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Invitation {
    link: String,
    /// When the link expires, in milliseconds since the Unix epoch.
    until_unix_ms: u64,
}

/// Asks how long a link should work.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    if visit.is_guest() {
        let why = "only people with a session of their own can share the dashboard";
        return frame::failure(&visit, &Failure::new(StatusCode::FORBIDDEN, why));
    }
    form_page(&visit, None)
}

/// Creates a link.
pub(super) async fn create(Extension(visit): Extension<Visit>) -> Response {
    match invite(&visit).await {
        Ok(invitation) => {
            let content = created(&visit, &invitation);
            frame::static_page(&visit, StatusCode::OK, "Send this link", &content)
        }
        Err(failure) => form_page(&visit, Some(&failure)),
    }
}

fn form_page(visit: &Visit, problem: Option<&Failure>) -> Response {
    let session_left = visit.session.visitor.until.saturating_duration_since(Instant::now());
    let times =
        TIMES.iter().filter(|(minutes, _)| Duration::from_secs(minutes * 60) < session_left);
    let page = visit.fields.get(PAGE);

    let content = html! {
        @if let Some(problem) = problem { (frame::error_message(problem)) }
        ul.effects {
            li { "Everybody with the link can see services, rollouts, nodes and logs." }
            li { "They cannot change anything, or see the audit log and the settings of versions." }
            li { "The link works until the time is up, or until you log out." }
            @if visit.origin.starts_with("http://") {
                li { "This dashboard runs on your machine, so the link only works there." }
            }
        }
        form method="post" action="share" {
            input type="hidden" name=(CSRF_FIELD) value=(visit.session.csrf_token);
            input type="hidden" name=(PAGE) value=(page);
            label for=(MINUTES) { "Time" }
            select #(MINUTES) name=(MINUTES) {
                @for (minutes, text) in times { option value=(minutes) { (text) } }
                option value=(WHOLE_SESSION) { "Until my session ends" }
            }
            p.actions {
                button.primary type="submit" { "Create a link" }
                " "
                a href={ "./" (page) } { "Cancel" }
            }
        }
    };

    let status = problem.map_or(StatusCode::OK, |problem| problem.status);
    frame::static_page(visit, status, "Share the dashboard", &content)
}

/// Creates a read-only link.
async fn invite(visit: &Visit) -> Result<Invitation, Failure> {
    let minutes = visit
        .fields
        .get(MINUTES)
        .parse::<u64>()
        .ok()
        .filter(|minutes| (1..=WHOLE_SESSION).contains(minutes))
        .ok_or_else(|| {
            let why = "the time is missing, or longer than a session. No link was created";
            Failure::new(StatusCode::BAD_REQUEST, why)
        })?;

    let api = visit.api().clone().read_only();
    let caller = api.caller().await?;
    let now = Instant::now();
    let inviter = &visit.session;
    let until = inviter.visitor.until.min(now + Duration::from_secs(minutes * 60));

    let granted_minutes = until.saturating_duration_since(now).as_secs().div_ceil(60);
    let share =
        v1::RecordShareRequest { minutes: u32::try_from(granted_minutes).unwrap_or(u32::MAX) };
    visit.api().clusters().record_share(read(share)).await?;

    let guest = Visitor { api, caller, until, inviter: inviter.ended.clone() };
    let path = visit.sessions.link(guest, LinkUse::Shared)?;
    let left_ms =
        u64::try_from(until.saturating_duration_since(now).as_millis()).unwrap_or_default();
    Ok(Invitation {
        link: format!("{}{path}/{}", visit.origin, visit.fields.get(PAGE)),
        until_unix_ms: now_unix_ms() + left_ms,
    })
}

fn created(visit: &Visit, Invitation { link, until_unix_ms }: &Invitation) -> Markup {
    html! {
        p { code { a href=(link) { (link) } } }
        p { "It expires " (moment(*until_unix_ms)) ", or when you log out." }
        p { a href={ "./" (visit.fields.get(PAGE)) } { "Back" } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller::tests::caller;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::Fields;
    use crate::visit::tests::visit_of;
    use warren_wire::pki::TokenSecret;
    use warren_wire::request::Message;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// Ann, who is logged in for an hour, fills in the form.
    fn visit(form: &str) -> Visit {
        let api = fake_cluster::api(|call, _| match call {
            "GetCaller" => Ok(vec![caller(&["view"]).0.encode_to_vec()]),
            "RecordShare" => Ok(vec![Vec::new()]),
            _ => panic!("unexpected call {call}"),
        });
        let ann = Visitor { api, ..visitor(&["deploy"], HOUR) };
        Visit { fields: Fields::parse(form.as_bytes()), ..visit_of(ann, "share") }
    }

    #[tokio::test(start_paused = true)]
    async fn shared_link_opens_a_read_only_session() {
        let visit = visit("minutes=480&page=nodes%3Fservice%3Dweb");
        let Invitation { link, .. } = invite(&visit).await.unwrap();
        let link = link.strip_prefix("https://warren.example/open/").unwrap();
        let (code, page) = link.split_once('/').unwrap();
        assert_eq!(page, "nodes?service=web");
        let code = TokenSecret::parse(code).unwrap();
        let guest = visit.sessions.open(&code, Instant::now()).unwrap().session;
        assert!(guest.visitor.api.is_read_only());
        assert_eq!(guest.visitor.until, visit.session.visitor.until, "not after Ann");
        visit.sessions.end(&visit.session);
        assert!(guest.ended.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn share_form_rejects_bad_lifetimes_and_guests() {
        for wrong in ["", "minutes=0", "minutes=1h", "minutes=721"] {
            assert!(invite(&visit(wrong)).await.is_err(), "{wrong}");
        }
        assert_eq!(show(Extension(visit(""))).await.status(), StatusCode::OK);
        let mut guest = visitor(&["view"], HOUR);
        guest.api = guest.api.read_only();
        let refused = show(Extension(visit_of(guest, "share"))).await;
        assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    }

    #[tokio::test(start_paused = true)]
    async fn no_link_is_created_without_an_audit_entry() {
        let api = fake_cluster::api(|call, _| match call {
            "RecordShare" => Err(tonic::Status::unavailable("there is no leader")),
            _ => Ok(vec![caller(&["view"]).0.encode_to_vec()]),
        });
        let ann = Visitor { api, ..visitor(&["deploy"], HOUR) };
        let visit = Visit { fields: Fields::parse(b"minutes=60"), ..visit_of(ann, "share") };
        assert!(invite(&visit).await.is_err());
    }
}
