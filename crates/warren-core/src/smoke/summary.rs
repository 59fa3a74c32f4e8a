//! Tells users what the smoke test of an accepted revision has seen, and what it couldn't check.

use super::report::{Outcome, Report, port_list};
use super::targets::{known_pages, served_ports};
use crate::spec::{ServiceSpec, Template};

/// The summary for a task that nobody connects to.
pub(crate) const NO_PORT: &str = "no port to check";

/// Describes the report of a task that runs `template`, as in `GET / 200, 3 scripts load`.
/// `is_first` says that the service has no earlier revision.
#[must_use]
pub fn summary(spec: &ServiceSpec, template: &Template, report: &Report, is_first: bool) -> String {
    // Ignore the first report of a service without served ports. Nothing waits for its task to
    // listen, so the result is a matter of chance.
    let has_no_clients = served_ports(spec, template).is_empty();
    if has_no_clients && is_first {
        return NO_PORT.to_owned();
    }

    let mut responses = Vec::new();
    for page in known_pages(spec, template, Some(report)) {
        let outcome = report.pages.get(&page.id()).filter(|outcome| outcome.is_response());
        let Some(outcome) = outcome else { continue };
        let response = format!("GET {} {outcome}", page.path);
        if !responses.contains(&response) {
            responses.push(response);
        }
    }

    let response_list = responses.join("; ");
    if report.pages.values().any(|outcome| matches!(outcome, Outcome::Loaded(_))) {
        return response_list;
    }
    if !responses.is_empty() {
        return format!("listening; pages not checked ({response_list})");
    }

    let open_ports = report.sockets.as_ref().map(|sockets| &sockets.open);
    match open_ports.filter(|ports| !ports.is_empty()) {
        Some(open_ports) => {
            format!("listening on {}; pages not checked", port_list(open_ports, "and"))
        }
        None if has_no_clients => NO_PORT.to_owned(),
        None => "ports not checked".to_owned(),
    }
}
