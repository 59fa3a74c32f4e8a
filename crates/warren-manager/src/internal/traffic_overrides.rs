//! Audits the traffic splits that root set directly on nodes while the leader was unreachable.

use crate::access::Principal;
use crate::api::propose_error;
use std::time::Duration;
use warren_core::command::{Command, Witnessed};
use warren_core::objects::service::Actor;
use warren_core::spec::ServiceName;
use warren_raft::Raft;
use warren_wire::convert::{sanitize, text, traffic};
use warren_wire::internal;
use warren_wire::request::RequestId;
use warren_wire::status::ApiError;

/// Maximum versions per change. A service only splits traffic between a few, and a compromised node
/// mustn't be able to fill the log.
const SHARES_MAX: usize = 64;
/// Maximum length of a recorded username. Linux allows 32 bytes.
const USER_BYTES_MAX: usize = 64;

/// Records a change made on the node `principal`, at most once per ID. Without a principal, it's
/// this manager's own node.
///
/// # Errors
/// The report is invalid, or it could not be written. The node then repeats it.
pub(crate) async fn record(
    raft: &Raft,
    principal: Option<&Principal>,
    report: &internal::ReportTrafficChangeRequest,
) -> Result<(), ApiError> {
    let by = match principal {
        Some(principal) => principal.actor(),
        None => Actor::node(raft.status().node),
    };
    let id: RequestId = text("id", &report.id)?;
    let request = id.request(&by.name, "ReportTrafficChange", report);

    let change = report.change.clone().unwrap_or_default();
    let service: ServiceName = text("change.service", &change.service)?;
    let count = change.weights.len();
    if count > SHARES_MAX {
        let problem = format!("{count} shares, at most {SHARES_MAX}");
        return Err(ApiError::field("change.weights", problem));
    }
    let mut shares = Vec::with_capacity(count);
    for share in change.weights {
        let (revision, weight) = traffic::weight(share)?;
        shares.push(format!("{weight} to {revision}"));
    }

    let duration = Duration::from_millis(report.ended_unix_ms.saturating_sub(report.begun_unix_ms));
    let user = sanitize(&change.user, USER_BYTES_MAX);
    let shares = shares.join(", ");
    let seconds = duration.as_secs();
    let detail = format!("{shares} for {seconds}s, by {user}, while no leader responded");

    let action = Witnessed::TrafficSet;
    let target = service.to_string();
    let command = Command::Witness { by, action, target, detail };
    raft.write(Command::Once { request, command: Box::new(command) })
        .await
        .map_err(propose_error)??;
    Ok(())
}
