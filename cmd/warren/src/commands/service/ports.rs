//! The warnings about ports of a service that nodes could not open.

use crate::client::{Client, request};
use crate::output;
use std::time::Duration;
use tokio::time::timeout;
use warren_wire::v1;

/// How long a finished command waits for the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of ports to list, so that the result of the command stays in view.
const PORTS_MAX: usize = 5;

/// Whether clients reach a service through ports of the nodes.
pub fn has_ports(service: &v1::Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| !spec.publish.is_empty() || !spec.routes.is_empty())
}

/// Warns about the ports of a service that nodes could not open. Its tasks are ready regardless. Without a response,
/// this prints nothing, because the command itself has succeeded.
pub async fn warn(client: &Client, name: &str) {
    let asked = request(v1::ExplainServiceRequest { service_id: name.to_owned() });
    let mut services = client.services();
    if let Ok(Ok(response)) = timeout(RESPONSE_TIMEOUT, services.explain_service(asked)).await {
        warnings(name, &response.into_inner().waits).iter().for_each(output::say);
    }
}

fn warnings(name: &str, waits: &[v1::Wait]) -> Vec<String> {
    // A port that is closed on purpose, because a node reaches no task, is no problem.
    let is_problem = |wait: &&v1::Wait| {
        wait.reason.starts_with("port ") && wait.reason.contains(" is not open on ")
    };
    let problems = waits.iter().filter(is_problem);
    let mut lines: Vec<String> =
        problems.map(|wait| format!("warning: {}: {}", wait.subject, wait.reason)).collect();
    if lines.len() > PORTS_MAX {
        let more = lines.len() - PORTS_MAX;
        lines.truncate(PORTS_MAX);
        lines.push(format!("warning: {more} more ports are not open: see `warren why {name}`"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_that_could_not_be_opened_are_warnings() {
        let wait = |reason: &str| v1::Wait {
            subject: "one".into(),
            reason: reason.into(),
            ..Default::default()
        };
        let taken = "port 80/tcp of service web is not open on 127.0.0.1: nginx listens there";
        let closed = "port 80 is closed: the tasks are processes";
        let waits = [wait("1 task has not been ready long enough"), wait(closed), wait(taken)];
        assert_eq!(warnings("web", &waits), [format!("warning: one: {taken}")]);
        let seven: Vec<_> = (0..7).map(|_| wait(taken)).collect();
        let many = warnings("web", &seven);
        assert_eq!(many.len(), PORTS_MAX + 1);
        assert!(many[PORTS_MAX].contains("2 more ports"), "{many:?}");
    }
}
