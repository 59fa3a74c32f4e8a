//! Node actions: drain and activate.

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
use maud::{Markup, html};
use std::collections::BTreeSet;
use warren_view::format::counted;
use warren_wire::v1::{self, NodeAvailability};

/// The field with the deadline of a drain.
const MINUTES: &str = "minutes";

/// An action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Drain,
    Activate,
}

/// What the confirmation form needs to know about a node.
struct Data {
    node: v1::Node,
    /// The tasks that cannot move, because their volumes are on the node.
    pinned_tasks: BTreeSet<String>,
}

impl Action {
    const ALL: [Self; 2] = [Self::Drain, Self::Activate];

    /// Its name in URLs.
    const fn name(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Activate => "activate",
        }
    }

    /// The text of its button.
    const fn verb(self) -> &'static str {
        match self {
            Self::Drain => "Drain",
            Self::Activate => "Activate",
        }
    }

    /// Whether it would change anything now.
    fn is_available(self, node: &v1::Node) -> bool {
        let is_drained = node.availability() == NodeAvailability::Drain;
        match self {
            Self::Drain => !is_drained,
            Self::Activate => is_drained,
        }
    }

    /// What will happen, one sentence each.
    fn effects(self, Data { node, pinned_tasks }: &Data) -> Vec<String> {
        let host = &node.hostname;
        if self == Self::Activate {
            return vec![
                format!("{host} can get new tasks again."),
                "Its former tasks stay on other nodes, unless their volumes are here.".to_owned(),
            ];
        }

        let mut effects = vec![format!("{host} gets no new tasks until somebody activates it.")];
        if node.tasks > 0 {
            let tasks = counted(node.tasks as usize, "task");
            effects.push(format!(
                "Warren moves its {tasks} to other nodes. A task that its service cannot spare stays until a replacement \
                 is ready."
            ));
        }
        if !pinned_tasks.is_empty() {
            let tasks = pinned_tasks.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            effects.push(format!(
                "These tasks stop until the node is active again, because their volumes are here: {tasks}."
            ));
        }
        effects
    }

    /// Sends the request of a form.
    async fn send(self, visit: &Visit, node_id: String) -> Result<(), Failure> {
        let (availability, within_ms) = match self {
            Self::Drain => (NodeAvailability::Drain, deadline(visit.fields.get(MINUTES))?),
            Self::Activate => (NodeAvailability::Active, None),
        };
        let availability = availability.into();
        let request = v1::SetNodeAvailabilityRequest { node_id, availability, within_ms };
        visit.api().nodes().set_node_availability(visit.change(request)?).await?;
        Ok(())
    }

    fn confirmation(self, visit: &Visit, data: &Data) -> Confirmation {
        let choices = match self {
            Self::Drain => html! {
                label for=(MINUTES) {
                    "Minutes until all remaining tasks must move, even if their services cannot spare them. Without \
                     a number, Warren waits as long as it takes."
                }
                input #(MINUTES) name=(MINUTES) type="number" min="1"
                    value=(visit.fields.get(MINUTES));
            },
            Self::Activate => Markup::default(),
        };
        Confirmation {
            title: format!("{} {}", self.verb(), data.node.hostname),
            effects: self.effects(data),
            verb: self.verb(),
            permission: Permission::Admin,
            has_reason: false,
            name_to_type: None,
            choices,
            back: format!("nodes/{}", data.node.id),
        }
    }
}

/// Reads the deadline of a drain, and returns it in milliseconds.
fn deadline(minutes: &str) -> Result<Option<u64>, Failure> {
    if minutes.is_empty() {
        return Ok(None);
    }
    let parsed = minutes.parse::<u32>().ok().filter(|minutes| *minutes > 0);
    let parsed = parsed.ok_or_else(|| {
        let why = format!("{minutes:?} is not a number of minutes. Nothing was changed");
        Failure::new(StatusCode::BAD_REQUEST, why).hint("write a whole number, or leave it out")
    })?;
    Ok(Some(u64::from(parsed) * 60_000))
}

/// The buttons for everything that would change the node now.
pub(super) fn buttons(visit: &Visit, node: &v1::Node) -> Markup {
    let available = Action::ALL.into_iter().filter(|action| action.is_available(node));
    html! {
        @for action in available {
            @let address = format!("nodes/{}/{}", node.id, action.name());
            (form::action(visit, &address, action.verb(), Permission::Admin))
        }
    }
}

/// Shows the confirmation form.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path((node, action)): Path<(String, String)>,
) -> Response {
    match load(&visit, node, &action).await {
        Ok((action, data)) => action.confirmation(&visit, &data).show(&visit),
        Err(failure) => frame::failure(&visit, &failure),
    }
}

/// Performs the action.
pub(super) async fn submit(
    Extension(visit): Extension<Visit>,
    Path((node, action)): Path<(String, String)>,
) -> Response {
    let (action, data) = match load(&visit, node.clone(), &action).await {
        Ok(found) => found,
        Err(failure) => return frame::failure(&visit, &failure),
    };
    let result = action.send(&visit, node).await;
    action.confirmation(&visit, &data).respond(&visit, result)
}

/// Finds the action with this name, and what it would do to the node.
async fn load(visit: &Visit, node_id: String, name: &str) -> Result<(Action, Data), Failure> {
    let action = Action::ALL.into_iter().find(|action| action.name() == name);
    let action = action.ok_or_else(|| {
        Failure::new(StatusCode::NOT_FOUND, format!("there is no action {name} for a node"))
    })?;

    let mut nodes = visit.api().nodes();
    let mut volumes = visit.api().volumes();
    let (node, volumes) = tokio::try_join!(
        nodes.get_node(read(v1::GetNodeRequest { node_id })),
        volumes.list_all_volumes(read(v1::ListVolumesRequest::default())),
    )?;

    let node = node.into_inner().node.unwrap_or_default();
    let local = volumes.into_inner().volumes.into_iter().filter(|volume| volume.node_id == node.id);
    let pinned_tasks = local.flat_map(|volume| volume.tasks).collect();
    Ok((action, Data { node, pinned_tasks }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::Fields;
    use crate::visit::tests::visit;

    fn node(availability: NodeAvailability, tasks: u32) -> v1::Node {
        let (id, hostname) = ("n3".into(), "worker-2".into());
        v1::Node { id, hostname, availability: availability.into(), tasks, ..Default::default() }
    }

    #[test]
    fn only_what_changes_the_node_is_offered_and_only_to_administrators() {
        let shown = |permission, availability| {
            let visit = visit("nodes/n3", &[permission]);
            buttons(&visit, &node(availability, 0)).into_string()
        };
        let drain = r#"<a class="button danger" href="nodes/n3/drain">Drain</a>"#;
        assert_eq!(shown("admin", NodeAvailability::Active), drain);
        let activate = shown("admin", NodeAvailability::Drain);
        assert!(activate.contains("nodes/n3/activate"), "{activate}");
        assert!(!activate.contains("nodes/n3/drain"), "{activate}");
        let forbidden = shown("deploy", NodeAvailability::Active);
        assert!(forbidden.contains("disabled"), "{forbidden}");
        assert!(forbidden.contains("needs the role admin"), "{forbidden}");
    }

    #[test]
    fn a_drain_names_the_tasks_that_stop_because_of_their_volumes() {
        let pinned_tasks = ["db.1".to_owned(), "cache.1".to_owned()].into();
        let effects =
            Action::Drain.effects(&Data { node: node(NodeAvailability::Active, 5), pinned_tasks });
        assert!(effects[1].contains("moves its 5 tasks"), "{effects:?}");
        assert!(effects[2].ends_with("their volumes are here: cache.1, db.1."), "{effects:?}");
        let idle = Data { node: node(NodeAvailability::Active, 0), pinned_tasks: BTreeSet::new() };
        assert_eq!(Action::Drain.effects(&idle).len(), 1);
    }

    #[test]
    fn the_deadline_is_a_whole_number_of_minutes() {
        assert_eq!(deadline("").unwrap(), None);
        assert_eq!(deadline("10").unwrap(), Some(600_000));
        for wrong in ["0", "-1", "1.5", "10m", "99999999999"] {
            assert!(deadline(wrong).unwrap_err().message.contains(wrong), "{wrong}");
        }
        let fields = Fields::parse(b"minutes=10m");
        let visit = Visit { fields, ..visit("nodes/n3/drain", &["admin"]) };
        let data = Data { node: node(NodeAvailability::Active, 0), pinned_tasks: BTreeSet::new() };
        let choices = Action::Drain.confirmation(&visit, &data).choices.into_string();
        assert!(choices.contains(r#"value="10m""#), "{choices}");
    }
}
