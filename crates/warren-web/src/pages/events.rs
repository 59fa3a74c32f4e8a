//! Recent cluster events.

use super::newest::{Cache, Newest};
use super::search;
use crate::api::Api;
use crate::failure::Failure;
use crate::frame;
use crate::live;
use crate::markup::moment;
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use tonic::{Code, Status};
use warren_wire::v1;

/// The field with the name of a service.
const SERVICE: &str = "service";

#[derive(Default)]
struct Events {
    cache: Cache<v1::Event>,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Events::default()).await
}

impl Page for Events {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let read = fetch_new(visit.api(), visit.fields.get(SERVICE), self.cache.take()).await;
        let list = match read {
            Ok(newest) => {
                let list = table(&newest);
                self.cache.store(newest);
                list
            }
            Err(failure) if failure.is_about_input() => frame::error_message(&failure),
            Err(failure) => return Err(failure),
        };

        Ok(View {
            title: "Events".to_owned(),
            fixed: search::field(visit, SERVICE, "Service name"),
            parts: vec![Part::new("events", list)],
        })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// Fetches the events since the last load. An empty `service` means the whole cluster.
async fn fetch_new(
    api: &Api,
    service: &str,
    mut newest: Newest<v1::Event>,
) -> Result<Newest<v1::Event>, Failure> {
    loop {
        match add(api, service, &mut newest).await {
            Ok(()) => return Ok(newest),
            // The next events are no longer retained, or the cluster was restored from a backup.
            Err(status) if newest.position.is_some() && has_gap(&status) => {
                newest = Newest::default();
            }
            Err(status) => return Err(status.into()),
        }
    }
}

async fn add(api: &Api, service: &str, newest: &mut Newest<v1::Event>) -> Result<(), Status> {
    let service_id = service.to_owned();
    let request =
        v1::WatchEventsRequest { after_index: newest.position, follow: false, service_id };
    let mut messages = api.events().watch_events(request).await?.into_inner();
    while let Some(message) = messages.message().await? {
        newest.position = Some(message.index);
        for event in message.events {
            newest.add(event);
        }
    }
    Ok(())
}

fn has_gap(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::Aborted)
}

fn table(newest: &Newest<v1::Event>) -> Html {
    html! {
        @if newest.is_empty() {
            p { "Nothing has happened lately." }
        } @else {
            table {
                thead { tr { th { "Time" } th { "Service" } th { "Event" } } }
                tbody {
                    @for event in newest.iter() {
                        tr {
                            td { (moment(event.at_unix_ms)) }
                            td {
                                @if !event.service.is_empty() {
                                    a href={ "services/" (event.service) } data-row {
                                        (event.service)
                                    }
                                }
                            }
                            td { (event.text) }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster::{self, Answer};
    use crate::visit::Fields;
    use crate::visit::tests::visit_of;
    use std::time::Duration;
    use warren_wire::request::Message;

    /// A visit to a cluster in which service web is started after index 5 and stopped after 7. It
    /// keeps the events after index 4.
    fn visit(query: &str) -> Visit {
        let api = fake_cluster::api(|call, request| {
            assert_eq!(call, "WatchEvents");
            events(&v1::WatchEventsRequest::decode(request).unwrap())
        });
        let ann = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        Visit { fields: Fields::parse(query.as_bytes()), ..visit_of(ann, "events") }
    }

    fn events(asked: &v1::WatchEventsRequest) -> Answer {
        if !["", "web"].contains(&asked.service_id.as_str()) {
            return Err(Status::not_found("there is no service wbe; did you mean web?"));
        }
        if asked.after_index.is_some_and(|after| after < 4) {
            return Err(Status::out_of_range("events up to index 4 are no longer kept"));
        }
        let event = |index, text: &str| v1::WatchEventsResponse {
            index,
            events: vec![v1::Event {
                service: "web".into(),
                text: text.into(),
                ..Default::default()
            }],
        };
        let all = [event(5, "started <b>"), event(7, "stopped")].into_iter();
        let new = all.filter(|message| asked.after_index.is_none_or(|at| message.index > at));
        Ok(new.map(|message| message.encode_to_vec()).collect())
    }

    async fn shown(page: &Events, query: &str) -> String {
        let view = page.load(&visit(query)).await.unwrap();
        view.parts.into_iter().map(|part| part.body.into_string()).collect()
    }

    #[tokio::test]
    async fn events_are_newest_first_and_not_repeated_on_reload() {
        let page = Events::default();
        for _ in 0..2 {
            let text = shown(&page, "service=web").await;
            let at = |part: &str| text.find(part).unwrap_or_else(|| panic!("{part}: {text}"));
            assert!(at("stopped") < at("started &lt;b&gt;"), "{text}");
            assert_eq!(text.matches("services/web").count(), 2, "{text}");
        }
    }

    #[tokio::test]
    async fn page_starts_over_after_a_gap() {
        let page = Events::default();
        let mut old = Newest::after(2);
        old.add(v1::Event { text: "long ago".into(), ..Default::default() });
        page.cache.store(old);
        let text = shown(&page, "").await;
        assert!(text.contains("stopped") && !text.contains("long ago"), "{text}");
    }

    #[tokio::test]
    async fn an_unknown_service_is_named_beside_the_search() {
        let text = shown(&Events::default(), "service=wbe").await;
        assert!(text.contains("did you mean web?"), "{text}");
        assert!(table(&Newest::default()).into_string().contains("Nothing has happened lately."));
    }
}
