//! Service actions, each with a preview of its effect.

use super::services::name_of;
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
use warren_wire::v1::{self, ServiceStatus};

/// The field with the wanted number of tasks.
const TASKS: &str = "tasks";

/// An action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Restart,
    Scale,
    Delete,
}

impl Action {
    const ALL: [Self; 3] = [Self::Restart, Self::Scale, Self::Delete];

    /// Its name in URLs.
    const fn name(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Scale => "scale",
            Self::Delete => "delete",
        }
    }

    /// The text of its button.
    const fn verb(self) -> &'static str {
        match self {
            Self::Restart => "Restart",
            Self::Scale => "Scale",
            Self::Delete => "Delete",
        }
    }

    /// Whether the service allows it now.
    fn is_available(self, service: &v1::Service) -> bool {
        let is_global = service.spec.as_ref().is_some_and(|spec| spec.mode == "global");
        service.status() != ServiceStatus::Deleting && !(self == Self::Scale && is_global)
    }

    /// What will happen, one sentence each.
    fn effects(self, service: &v1::Service) -> Vec<String> {
        let tasks = counted(service.desired as usize, "task");
        match self {
            Self::Restart => vec![
                format!("Warren replaces {tasks} with new ones of v{}.", service.version),
                "It replaces a few at a time, as in an update.".to_owned(),
            ],
            Self::Scale => vec![
                format!("The service will have {tasks}. Its version stays."),
                "Surplus tasks lose their traffic first, and then stop.".to_owned(),
            ],
            Self::Delete => vec![
                format!("The service loses its traffic, and then its {tasks} stop."),
                "Its versions and its history are deleted. Volumes stay.".to_owned(),
            ],
        }
    }

    /// Sends the request of a form.
    async fn send(self, visit: &Visit, service_id: String) -> Result<(), Failure> {
        let mut services = visit.api().services();
        match self {
            Self::Restart => {
                let request =
                    v1::RestartServiceRequest { service_id, accept: form::accepted(visit) };
                services.restart_service(visit.change(request)?).await?;
            }
            Self::Scale => {
                let replicas = visit.fields.number(TASKS)?;
                let request = v1::ScaleServiceRequest {
                    service_id,
                    replicas,
                    expect_generation: 0,
                    for_ms: 0,
                    accept: form::accepted(visit),
                };
                services.scale_service(visit.change(request)?).await?;
            }
            Self::Delete => {
                let request =
                    v1::DeleteServiceRequest { service_id, accept: form::accepted(visit) };
                services.delete_service(visit.change(request)?).await?;
            }
        }
        Ok(())
    }

    fn confirmation(self, visit: &Visit, service: &v1::Service) -> Confirmation {
        let name = name_of(service);
        let choices = match self {
            Self::Scale => replicas_field(visit, service),
            Self::Restart | Self::Delete => Html::default(),
        };
        let back = match self {
            Self::Restart | Self::Scale => format!("services/{name}"),
            Self::Delete => "services".to_owned(),
        };

        Confirmation {
            title: format!("{} {name}", self.verb()),
            effects: self.effects(service),
            verb: self.verb(),
            permission: Permission::Deploy,
            has_reason: false,
            name_to_type: (self == Self::Delete).then(|| name.to_owned()),
            choices,
            back,
        }
    }
}

/// The field for the number of tasks. It has the last one that was typed, or else the current one.
fn replicas_field(visit: &Visit, service: &v1::Service) -> Html {
    let value = match visit.fields.get(TASKS) {
        "" => service.desired.to_string(),
        typed => typed.to_owned(),
    };
    html! {
        label for=(TASKS) { "Number of tasks" }
        input #(TASKS) name=(TASKS) type="number" min="0" required value=(value);
    }
}

/// The buttons for everything that the service allows now.
pub(super) fn buttons(visit: &Visit, service: &v1::Service) -> Html {
    let available = Action::ALL.into_iter().filter(|action| action.is_available(service));
    html! {
        @for action in available {
            @let address = format!("services/{}/{}", name_of(service), action.name());
            (form::action(visit, &address, action.verb(), Permission::Deploy))
            " "
        }
    }
}

/// Shows the confirmation form.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path((service, action)): Path<(String, String)>,
) -> Response {
    match load(&visit, service, &action).await {
        Ok((action, service)) => action.confirmation(&visit, &service).show(&visit),
        Err(failure) => frame::failure(&visit, &failure),
    }
}

/// Performs the action.
pub(super) async fn submit(
    Extension(visit): Extension<Visit>,
    Path((service, action)): Path<(String, String)>,
) -> Response {
    let (action, found) = match load(&visit, service.clone(), &action).await {
        Ok(found) => found,
        // After a second click, the service may already be gone.
        Err(failure) if action == Action::Delete.name() && failure.is_about_input() => {
            return visit.redirect("services");
        }
        Err(failure) => return frame::failure(&visit, &failure),
    };

    let confirmation = action.confirmation(&visit, &found);
    let result = match confirmation.check(&visit) {
        Ok(()) => action.send(&visit, service).await,
        Err(failure) => Err(failure),
    };
    confirmation.respond(&visit, result)
}

/// Finds the action with this name, and the service.
async fn load(
    visit: &Visit,
    service_id: String,
    name: &str,
) -> Result<(Action, v1::Service), Failure> {
    let action = Action::ALL.into_iter().find(|action| action.name() == name);
    let action = action.ok_or_else(|| {
        Failure::new(StatusCode::NOT_FOUND, format!("there is no action {name} for a service"))
    })?;
    let request = read(v1::GetServiceRequest { service_id });
    let service = visit.api().services().get_service(request).await?.into_inner().service;
    Ok((action, service.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::tests::{visit, visit_of};
    use crate::visit::{Fields, REQUEST};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;
    use warren_wire::request::{Message, RequestId};

    fn web() -> v1::Service {
        let spec = Some(v1::ServiceSpec { name: "web".into(), ..Default::default() });
        let status = ServiceStatus::Running.into();
        v1::Service { spec, version: 3, desired: 4, status, ..Default::default() }
    }

    #[test]
    fn only_applicable_service_actions_are_offered() {
        let ann = visit("services/web", &["deploy"]);
        let offered = |service: &v1::Service| {
            let shown = buttons(&ann, service).into_string();
            Action::ALL.map(|action| shown.contains(&format!("services/web/{}", action.name())))
        };
        assert_eq!(offered(&web()), [true; 3]);
        let mut global = web();
        global.spec.as_mut().unwrap().mode = "global".into();
        assert_eq!(offered(&global), [true, false, true], "it has a task on every node");
        let gone = v1::Service { status: ServiceStatus::Deleting.into(), ..web() };
        assert_eq!(offered(&gone), [false; 3]);
    }

    #[test]
    fn the_form_to_scale_keeps_what_was_typed() {
        let ann = visit("services/web/scale", &["deploy"]);
        assert!(replicas_field(&ann, &web()).into_string().contains(r#"value="4""#));
        let typed = Visit { fields: Fields::parse(b"tasks=many"), ..ann };
        assert!(replicas_field(&typed, &web()).into_string().contains(r#"value="many""#));
    }

    #[tokio::test]
    async fn a_service_is_only_deleted_after_its_name_was_typed() {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&calls);
        let api = fake_cluster::api(move |call, _| {
            seen.lock().unwrap().push(call.to_owned());
            let found = v1::GetServiceResponse { service: Some(web()), ..Default::default() };
            Ok(vec![if call == "GetService" { found.encode_to_vec() } else { Vec::new() }])
        });
        let ann = Visitor { api, ..visitor(&["deploy"], Duration::from_secs(60)) };
        let ann = visit_of(ann, "services/web/delete");
        let delete = async |typed: &str| {
            let id = RequestId::generate().unwrap();
            let fields = Fields::parse(format!("confirmed={typed}&{REQUEST}={id}").as_bytes());
            let path = ("web".to_owned(), "delete".to_owned());
            submit(Extension(Visit { fields, ..ann.clone() }), Path(path)).await.status()
        };
        assert_eq!(delete("api").await, StatusCode::BAD_REQUEST);
        assert_eq!(*calls.lock().unwrap(), ["GetService"]);
        assert_eq!(delete("web").await, StatusCode::SEE_OTHER);
        assert_eq!(calls.lock().unwrap().last().unwrap(), "DeleteService");
    }
}
