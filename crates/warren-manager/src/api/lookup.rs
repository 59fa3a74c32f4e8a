//! Looks up the service, task or node that a request names. Text that could be a name as well as an
//! ID is refused if it matches both.

use std::sync::Arc;
use warren_core::State;
use warren_core::id::{NodeId, ServiceId, Slot, TaskId};
use warren_core::objects::node::Node;
use warren_core::objects::service::Service;
use warren_core::objects::task::{Task, TaskPhase};
use warren_core::observed::Observed;
use warren_core::spec::{HostName, ServiceName};
use warren_core::traffic::has_weight;
use warren_wire::status::{ApiError, Code};

/// Maximum "did you mean" suggestions for an unknown name.
const SUGGESTIONS_MAX: usize = 3;

/// Finds a service by name or id.
pub(super) fn service(state: &State, text: &str) -> Result<Arc<Service>, ApiError> {
    if text.is_empty() {
        return Err(ApiError::field("service_id", "is empty: write a service's name or id"));
    }
    let named = ServiceName::parse(text).ok().and_then(|name| state.service_named(&name));
    let found = named.or_else(|| state.service(text.parse::<ServiceId>().ok()?));
    found.cloned().ok_or_else(|| {
        let names = state.services().map(|service| service.spec.name.as_str());
        unknown("service", text, names)
    })
}

/// Finds a node by hostname or ID. Ambiguous input is rejected, because draining or removing the
/// wrong node can't be undone. IDs are unique, so `id:n3` is always unambiguous.
pub(super) fn node(state: &State, text: &str) -> Result<Arc<Node>, ApiError> {
    if text.is_empty() {
        return Err(ApiError::field("node_id", "is empty: write a node's name or id"));
    }

    let (id, host) = match text.strip_prefix("id:") {
        Some(id) => (id.parse::<NodeId>().ok(), None),
        None => (text.parse::<NodeId>().ok(), HostName::parse(text).ok()),
    };
    let is_match =
        |node: &&Arc<Node>| Some(node.id) == id || host.as_ref() == Some(&node.facts.hostname);
    let matching: Vec<_> = state.nodes().filter(is_match).collect();

    match matching.as_slice() {
        [one] => Ok(Arc::clone(one)),
        [] => Err(unknown("node", text, state.nodes().map(|node| node.facts.hostname.as_str()))),
        [first, others @ ..] => {
            let describe = |node: &Arc<Node>| format!("{} ({})", node.id, node.facts.hostname);
            let others: Vec<_> = others.iter().map(|node| describe(node)).collect();
            let message = format!("{text} may be {} or {}", describe(first), others.join(" or "));
            let hint = format!("name one by its id, as in id:{}", first.id);
            Err(ApiError::new(Code::FailedPrecondition, message).hint(hint))
        }
    }
}

/// The tasks that a text names.
#[derive(Debug, PartialEq)]
pub(super) enum Tasks {
    /// One task, by its id.
    One(Arc<Task>),
    /// The tasks of a slot of a service, newest first.
    Slot(Vec<Arc<Task>>),
    /// All tasks of a service, by slot, newest first within one.
    Service(Vec<Arc<Task>>),
}

/// Finds the tasks that `text` names: `web`, `web.3` or `t34`.
pub(super) fn tasks(state: &State, text: &str) -> Result<Tasks, ApiError> {
    if text.is_empty() {
        let problem = "is empty: write a task's id, SERVICE.SLOT, or a service";
        return Err(ApiError::field("task_id", problem));
    }

    let slot = text.rsplit_once('.').and_then(|(name, slot)| Some((name, slot.parse().ok()?)));
    if let Some((name, slot)) = slot {
        let service = service(state, name)?;
        let tasks = newest_first(state, &service, |task| task.slot == Slot(slot));
        if tasks.is_empty() {
            let message = format!("service {} has no task {slot}", service.spec.name);
            return Err(ApiError::new(Code::NotFound, message));
        }
        return Ok(Tasks::Slot(tasks));
    }

    // A service may be named like a task, and a command must not run in the wrong one.
    let with_id = text.strip_prefix("id:").unwrap_or(text).parse::<TaskId>();
    match service(state, text) {
        Ok(_) if with_id.as_ref().is_ok_and(|id| state.task(*id).is_some()) => {
            let message = format!("{text} may be a service or a task");
            let hint =
                format!("write {text}.1 for the service's first task, or id:{text} for the task");
            Err(ApiError::new(Code::FailedPrecondition, message).hint(hint))
        }
        Ok(service) => Ok(Tasks::Service(newest_first(state, &service, |_| true))),
        Err(error) => match with_id {
            Ok(id) => {
                let missing = || ApiError::new(Code::NotFound, format!("there is no task {id}"));
                Ok(Tasks::One(Arc::clone(state.task(id).ok_or_else(missing)?)))
            }
            Err(_) => Err(error),
        },
    }
}

impl Tasks {
    /// Returns all of the tasks.
    pub(super) fn all(self) -> Vec<Arc<Task>> {
        match self {
            Self::One(task) => vec![task],
            Self::Slot(tasks) | Self::Service(tasks) => tasks,
        }
    }

    /// Picks a running task to exec into, preferring a ready one. The node's reports may be ahead
    /// of the Raft log.
    pub(super) fn running(
        self,
        text: &str,
        state: &State,
        observed: &Observed,
    ) -> Result<Arc<Task>, ApiError> {
        let phase = |task: &Task| {
            let reported = observed.tasks.get(&task.id).map(|reported| reported.phase);
            reported.map_or(task.phase, |reported| reported.max(task.phase))
        };
        let tasks = self.all();
        let newest_phase = tasks.first().map(|task| phase(task));
        let mut running: Vec<_> =
            tasks.into_iter().filter(|task| phase(task) == TaskPhase::Running).collect();

        // Prefer a version with traffic: after a rollback or a switch, the other one keeps running
        // for a while.
        let has_traffic = |task: &Task| {
            let split = state.service(task.service).map(|service| &service.split);
            split.is_none_or(|split| has_weight(&split.weights, task.revision))
        };
        // `false` sorts first, so the best task ends up in front.
        running.sort_by_key(|task| {
            (!task.is_wanted(), !has_traffic(task), !observed.is_ready(task.id))
        });

        running.into_iter().next().ok_or_else(|| {
            let message = match newest_phase {
                Some(phase) => format!("{text} is not running: it is {phase}"),
                None => format!("{text} has no tasks"),
            };
            ApiError::new(Code::FailedPrecondition, message)
        })
    }
}

fn newest_first(
    state: &State,
    service: &Service,
    wanted: impl Fn(&Task) -> bool,
) -> Vec<Arc<Task>> {
    let tasks = state.tasks_of(service.id).filter(|task| wanted(task));
    let mut tasks: Vec<_> = tasks.cloned().collect();
    tasks.sort_by_key(|task| (task.slot, std::cmp::Reverse(task.id)));
    tasks
}

/// Creates a NOT_FOUND error with the most similar names.
fn unknown<'a>(kind: &str, text: &str, names: impl Iterator<Item = &'a str>) -> ApiError {
    let text: String = text.chars().take(80).collect();
    let message = format!("there is no {kind} {text}");
    let near = near(&text, names);
    let message = match near.split_last() {
        None => message,
        Some((one, [])) => format!("{message}; did you mean {one}?"),
        Some((last, others)) => {
            format!("{message}; did you mean {} or {last}?", others.join(", "))
        }
    };
    ApiError::new(Code::NotFound, message)
}

/// Returns the names that are most similar to `text`, the nearest first.
fn near<'a>(text: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let distance_max = (text.chars().count() / 3).clamp(1, 3);
    let mut near: Vec<_> = names
        .filter_map(|name| {
            let distance = strsim::osa_distance(text, name);
            let is_prefix = text.len() >= 2 && name.starts_with(text);

            // `db` is what the compose file calls `blog-db`.
            if name.strip_suffix(text).is_some_and(|app| app.ends_with('-')) {
                return Some((0, name));
            }
            (distance <= distance_max || is_prefix).then_some((distance, name))
        })
        .collect();
    near.sort_unstable();
    near.into_iter().map(|(_, name)| name).take(SUGGESTIONS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{cluster_of, hello};

    #[test]
    fn ambiguous_node_name_is_rejected() {
        let names = ["n2", "vm", "vm", "w1"].iter().enumerate();
        let state = cluster_of(names.map(|(nth, name)| hello(name, format!("k{nth}"))));
        let matching = |text: &str| node(&state, text).map(|node| node.id.to_string());
        assert_eq!(matching("w1").unwrap(), "n4");
        assert_eq!(matching("n3").unwrap(), "n3");
        assert_eq!(matching("id:n2").unwrap(), "n2");
        assert_eq!(matching("id:n1").unwrap(), "n1");
        let error = matching("vm").unwrap_err();
        assert_eq!(error.message, "vm may be n2 (vm) or n3 (vm)");
        assert_eq!(error.hint.as_deref(), Some("name one by its id, as in id:n2"));
        // One node's hostname is another's ID.
        let error = matching("n2").unwrap_err();
        assert_eq!(error.message, "n2 may be n1 (n2) or n2 (vm)");
        assert_eq!(matching("id:w1").unwrap_err().code, Code::NotFound);
        assert_eq!(matching("n9").unwrap_err().code, Code::NotFound);
    }

    #[test]
    fn typos_get_suggestions() {
        let names = ["web", "api", "web-backend", "database"];
        let near = |text| near(text, names.into_iter());
        assert_eq!(near("wbe"), ["web"]);
        assert_eq!(near("databse"), ["database"]);
        assert_eq!(near("we"), ["web", "web-backend"]);
        assert!(near("zzz").is_empty());
        let error = unknown("service", "we", names.into_iter());
        let message = "there is no service we; did you mean web or web-backend?";
        assert_eq!(error.message, message);
    }
}
