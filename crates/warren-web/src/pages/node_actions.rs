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
use maud::{Html, html};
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
    fn effects(self, node: &v1::Node) -> Vec<String> {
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
        effects
    }

    /// Sends the request of a form.
    async fn send(self, visit: &Visit, node_id: String) -> Result<(), Failure> {
        let (availability, within_ms) = match self {
            Self::Drain => (NodeAvailability::Drain, deadline(visit.fields.get(MINUTES))?),
            Self::Activate => (NodeAvailability::Active, None),
        };
        let availability = availability.into();
        let accept = form::accepted(visit);
        let request = v1::SetNodeAvailabilityRequest { node_id, availability, within_ms, accept };
        visit.api().nodes().set_node_availability(visit.change(request)?).await?;
        Ok(())
    }

    fn confirmation(self, visit: &Visit, node: &v1::Node) -> Confirmation {
        let choices = match self {
            Self::Drain => html! {
                label for=(MINUTES) {
                    "Minutes until all remaining tasks must move, even if their services cannot spare them. Without \
                     a number, Warren waits as long as it takes."
                }
                input #(MINUTES) name=(MINUTES) type="number" min="1"
                    value=(visit.fields.get(MINUTES));
            },
            Self::Activate => Html::default(),
        };
        Confirmation {
            title: format!("{} {}", self.verb(), node.hostname),
            effects: self.effects(node),
            verb: self.verb(),
            permission: Permission::Admin,
            has_reason: false,
            name_to_type: None,
            choices,
            back: format!("nodes/{}", node.id),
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
pub(super) fn buttons(visit: &Visit, node: &v1::Node) -> Html {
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
    Path((node_id, action)): Path<(String, String)>,
) -> Response {
    match load(&visit, node_id, &action).await {
        Ok((action, node)) => action.confirmation(&visit, &node).show(&visit),
        Err(failure) => frame::failure(&visit, &failure),
    }
}

/// Performs the action.
pub(super) async fn submit(
    Extension(visit): Extension<Visit>,
    Path((node_id, action)): Path<(String, String)>,
) -> Response {
    let (action, node) = match load(&visit, node_id.clone(), &action).await {
        Ok(found) => found,
        Err(failure) => return frame::failure(&visit, &failure),
    };
    let result = action.send(&visit, node_id).await;
    action.confirmation(&visit, &node).respond(&visit, result)
}

/// Finds the action with this name, and the node.
async fn load(visit: &Visit, node_id: String, name: &str) -> Result<(Action, v1::Node), Failure> {
    let action = Action::ALL.into_iter().find(|action| action.name() == name);
    let action = action.ok_or_else(|| {
        Failure::new(StatusCode::NOT_FOUND, format!("there is no action {name} for a node"))
    })?;

    let found = visit.api().nodes().get_node(read(v1::GetNodeRequest { node_id })).await?;
    Ok((action, found.into_inner().node.unwrap_or_default()))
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
    fn a_drain_counts_the_tasks_that_move() {
        let effects = Action::Drain.effects(&node(NodeAvailability::Active, 5));
        assert!(effects[1].contains("moves its 5 tasks"), "{effects:?}");
        assert_eq!(Action::Drain.effects(&node(NodeAvailability::Active, 0)).len(), 1);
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
        let idle = node(NodeAvailability::Active, 0);
        let choices = Action::Drain.confirmation(&visit, &idle).choices.into_string();
        assert!(choices.contains(r#"value="10m""#), "{choices}");
    }
}
