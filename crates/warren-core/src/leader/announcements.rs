//! Decides which problems are worth a message, and which of them count as the same one.

use super::damping::{self, Observation, Present};
use crate::node_problem::{NodeProblemKind, Subject};
use crate::objects::notification::{self, OpenProblems};
use crate::problems::{Impact, Problem, ProblemKind, Urgency, with_cause};

// Prefixes of keys. A message only has room for its first problems, and the digits sort these
// before all others.
const NODE: &str = "1 node/";
const OUTAGE: &str = "2 outage/";
/// A service that lacks tasks or fails requests. Any visitor can cause that, so it must not stand
/// in for an outage.
const DEGRADED: &str = "3 degraded/";

/// The `problems` that are worth a message. `open` has those that were announced, and `cause`
/// explains a service's.
pub fn observe(
    problems: &[Problem],
    open: &OpenProblems,
    cause: impl Fn(&str) -> Option<String>,
) -> Observation {
    let mut seen = Observation::default();

    for found in problems {
        let urgency = match found.urgency {
            Urgency::High => damping::Urgency::High,
            Urgency::Low => damping::Urgency::Low,
            Urgency::Announced | Urgency::Resolved => continue,
        };
        let is_explained = lacks_tasks(found.kind) || found.kind == ProblemKind::FailingRequests;
        let why = if is_explained { cause(&found.name).unwrap_or_default() } else { String::new() };

        // A key can have several problems. The first describes it, and the most urgent one times
        // its message.
        let text = with_cause(&found.text, &why);
        let problem = notification::Problem::new(&found.subject, &text, found.command());
        let entry = seen.present.entry(key(found)).or_insert(Present { problem, urgency });
        if urgency == damping::Urgency::High {
            entry.urgency = urgency;
        }
    }

    // A service that's down also fails requests, which is no news. The reverse is.
    for key in open.keys().chain(seen.present.keys()) {
        if let Some(name) = key.strip_prefix(OUTAGE) {
            seen.unknown.insert(format!("{DEGRADED}{name}"));
        }
    }
    seen.present.retain(|key, _| !seen.unknown.contains(key));

    for found in problems {
        // A service that was down already isn't back just because it now has a reason to be.
        if found.kind == ProblemKind::TasksMissing && found.impact == Impact::Unsettled {
            let outage = format!("{OUTAGE}{}", found.name);
            if open.contains_key(&outage) && !seen.present.contains_key(&outage) {
                seen.unknown.insert(outage);
            }
        }

        let reported = found.node_problem.as_ref().map(|reported| reported.kind);
        if matches!(found.kind, ProblemKind::NodeDown | ProblemKind::NodeSilent) {
            // A silent node no longer reports its full disk, which doesn't mean that there's room.
            seen.unknown.extend(keys_under(&format!("{NODE}{}/", found.name), open));
        } else if reported == Some(NodeProblemKind::MoreFailingServices) {
            seen.unknown.extend(keys_under(DEGRADED, open));
        }
    }
    seen
}

fn keys_under(prefix: &str, open: &OpenProblems) -> impl Iterator<Item = String> {
    let keys = open.range(prefix.to_owned()..).map(|(key, _)| key.clone());
    keys.take_while(move |key| key.starts_with(prefix))
}

const fn lacks_tasks(kind: ProblemKind) -> bool {
    matches!(kind, ProblemKind::CrashLooping | ProblemKind::TasksFailed | ProblemKind::TasksMissing)
}

/// What identifies a problem for as long as it lasts. Kinds share a key if a change between them is
/// no news.
fn key(problem: &Problem) -> String {
    let Problem { kind, name, urgency, .. } = problem;
    if let (ProblemKind::NodeReported, Some(reported)) = (kind, &problem.node_problem) {
        let subject = match &reported.subject {
            Subject::Node => String::new(),
            Subject::Service(service) => service.to_string(),
            Subject::Peer(peer) => peer.to_string(),
            Subject::Port(port) => port.to_string(),
        };
        return format!("{NODE}{name}/{:?}/{subject}", reported.kind);
    }

    if lacks_tasks(*kind) && *urgency == Urgency::High {
        format!("{OUTAGE}{name}")
    } else if lacks_tasks(*kind) || *kind == ProblemKind::FailingRequests {
        format!("{DEGRADED}{name}")
    } else if matches!(kind, ProblemKind::NodeDown | ProblemKind::NodeSilent) {
        format!("{NODE}{name}")
    } else {
        format!("{kind}/{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::node_problem::NodeProblem;

    fn of_web(kind: ProblemKind) -> Problem {
        Problem::new(kind, "web", "it's broken")
    }

    fn of_node(reported: NodeProblem) -> Problem {
        Problem {
            node_problem: Some(reported),
            ..Problem::new(ProblemKind::NodeReported, "n1", "")
        }
    }

    fn announced(problems: &[Problem]) -> OpenProblems {
        let present = observe(problems, &OpenProblems::new(), |_| None).present;
        present.into_iter().map(|(key, present)| (key, present.problem)).collect()
    }

    #[test]
    fn outage_is_news_after_failing_requests_but_not_the_reverse() {
        let failing = [of_web(ProblemKind::FailingRequests)];
        let crashing = [of_web(ProblemKind::CrashLooping), of_web(ProblemKind::FailingRequests)];
        assert_eq!(announced(&crashing).len(), 1);

        let open = announced(&failing);
        let seen = observe(&crashing, &open, |_| None);
        assert!(seen.present.keys().any(|key| !open.contains_key(key)));
        assert!(open.keys().all(|key| seen.unknown.contains(key)), "it hasn't cleared");

        assert!(observe(&failing, &announced(&crashing), |_| None).present.is_empty());
    }

    #[test]
    fn outage_does_not_clear_while_the_service_is_down_for_a_move() {
        let down = Problem { impact: Impact::Unsettled, ..of_web(ProblemKind::TasksMissing) };
        let open = announced(std::slice::from_ref(&down));

        let seen = observe(&[Problem { urgency: Urgency::Low, ..down }], &open, |_| None);
        assert!(open.keys().all(|key| seen.unknown.contains(key)));
        assert!(seen.present.is_empty());
    }

    #[test]
    fn node_problem_is_identified_by_its_kind_and_not_by_its_wording() {
        let key = |kind, text| key(&of_node(NodeProblem::new(kind, text)));

        let low = key(NodeProblemKind::DiskLow, "the disk is nearly full");
        assert_eq!(low, key(NodeProblemKind::DiskLow, "only 3% of the disk is free"));
        assert_ne!(low, key(NodeProblemKind::DiskFull, "the disk is nearly full"));
    }

    #[test]
    fn broken_path_to_a_second_peer_is_news() {
        let key = |peer| {
            let broken = NodeProblem::new(NodeProblemKind::BrokenPath, "it's unreachable");
            key(&of_node(NodeProblem { subject: Subject::Peer(NodeId(peer)), ..broken }))
        };
        assert_ne!(key(2), key(3));
    }

    #[test]
    fn service_that_a_node_has_no_room_to_describe_does_not_clear() {
        let open = announced(&[of_web(ProblemKind::FailingRequests)]);
        let more = NodeProblem::new(NodeProblemKind::MoreFailingServices, "so do others");
        let seen = observe(&[of_node(more)], &open, |_| None);
        assert_eq!(seen.unknown, open.keys().cloned().collect());
    }
}
