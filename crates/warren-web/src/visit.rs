//! The per-request context passed to page handlers.

use crate::api::{self, Api};
use crate::caller::Caller;
use crate::failure::Failure;
use crate::sessions::Session;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_wire::request::RequestId;

/// The form field with the CSRF token.
pub(crate) const CSRF_FIELD: &str = "csrf_token";
/// The form field with the request ID, which is the idempotency key.
pub(crate) const REQUEST: &str = "request";

/// Form fields or query parameters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Parses `application/x-www-form-urlencoded` data. For a duplicate name, the last value wins.
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// A field's trimmed value, or empty if it's missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// The rest of the name of each field that starts with `prefix`.
    pub(crate) fn with_prefix<'f>(&'f self, prefix: &'f str) -> impl Iterator<Item = &'f str> {
        self.0.keys().filter_map(move |name| name.strip_prefix(prefix))
    }

    /// Parses a field as an integer.
    ///
    /// # Errors
    /// The field is missing or isn't a valid `u32`.
    pub(crate) fn number(&self, name: &str) -> Result<u32, Failure> {
        self.get(name).parse().map_err(|_| {
            let message = format!("{name} must be a whole number, and nothing was changed");
            Failure::new(StatusCode::BAD_REQUEST, message)
        })
    }
}

/// An authenticated request.
#[derive(Clone, Debug)]
pub(crate) struct Visit {
    /// The visitor's session.
    pub(crate) session: Arc<Session>,
    /// The page's path relative to the dashboard, such as `rollouts/web`, without the query.
    pub(crate) here: String,
    /// The query string, including the `?`. Empty if there is none.
    pub(crate) query: String,
    /// The submitted form fields, or the query parameters.
    pub(crate) fields: Fields,
    /// Whether this is a request for the event stream rather than the page.
    pub(crate) is_event_stream: bool,
    /// The index of the cluster's state that the script has seen last.
    pub(crate) seen_index: Option<u64>,
}

impl Visit {
    /// The API with the credentials of the visitor.
    pub(crate) fn api(&self) -> &Api {
        &self.session.visitor.api
    }

    /// The visitor's identity in the cluster.
    pub(crate) fn caller(&self) -> &Caller {
        &self.session.visitor.caller
    }

    /// Builds the API request for the submitted form. If the browser submits it twice, the cluster
    /// applies it only once.
    ///
    /// # Errors
    /// The form has no valid ID.
    pub(crate) fn change<T>(&self, message: T) -> Result<tonic::Request<T>, Failure> {
        let id: Result<RequestId, _> = self.fields.get(REQUEST).parse();
        let id = id.map_err(|_| {
            let message = "the form is not complete, and nothing was changed";
            Failure::new(StatusCode::BAD_REQUEST, message).hint("open the page again")
        })?;
        Ok(api::change(message, id))
    }

    /// This page's absolute path and query. Other links are relative to the dashboard.
    pub(crate) fn address(&self) -> String {
        format!("{}{}{}", self.session.base, self.here, self.query)
    }

    /// Redirects to another dashboard page.
    pub(crate) fn redirect(&self, page: &str) -> Response {
        Redirect::to(&format!("{}{page}", self.session.base)).into_response()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::sessions::tests::visitor;
    use crate::sessions::{Sessions, Visitor};
    use std::time::Duration;
    use tokio::time::Instant;

    /// A visit by a user with these permissions.
    pub(crate) fn visit(here: &str, granted: &[&str]) -> Visit {
        visit_of(visitor(granted, Duration::from_secs(3_600)), here)
    }

    /// A visit of this visitor.
    pub(crate) fn visit_of(visitor: Visitor, here: &str) -> Visit {
        let sessions = Sessions::new(true);
        Visit {
            session: sessions.start(visitor, Instant::now()).unwrap().session,
            here: here.to_owned(),
            query: String::new(),
            fields: Fields::default(),
            is_event_stream: false,
            seen_index: None,
        }
    }

    #[test]
    fn fields_are_decoded_and_trimmed() {
        let fields = Fields::parse(b"reason=+too+slow%2C+%3Cb%3E+&empty=&reason2");
        assert_eq!(fields.get("reason"), "too slow, <b>");
        assert_eq!([fields.get("empty"), fields.get("reason2"), fields.get("none")], [""; 3]);
        let fields = Fields::parse(b"tasks=+5&step=-1");
        assert_eq!(fields.number("tasks"), Ok(5));
        assert!(fields.number("step").is_err() && fields.number("none").is_err());
    }

    #[test]
    fn a_form_without_an_id_changes_nothing() {
        assert!(visit("", &["deploy"]).change(()).is_err());
        let id = RequestId::generate().unwrap();
        let fields = Fields::parse(format!("{REQUEST}={id}").as_bytes());
        let request = Visit { fields, ..visit("", &["deploy"]) }.change(()).unwrap();
        let sent = request.metadata().get(warren_wire::request::REQUEST_ID).unwrap();
        assert_eq!(sent.to_str().unwrap(), id.to_string());
    }
}
