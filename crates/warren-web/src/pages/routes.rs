//! The routes page: which service each hostname routes to, and its certificate.

use crate::api::{Api, read};
use crate::failure::Failure;
use crate::frame;
use crate::live;
use crate::markup::moment;
use crate::page::{Page, Part, Signal, View};
use crate::visit::{Fields, Visit};
use axum::Extension;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::share;
use warren_wire::v1;
use warren_wire::web_address::{self, WebAddress};

/// The field with the URL to test.
const ADDRESS: &str = "address";
/// The field with a header of that request.
const HEADER: &str = "header";
/// The field with the IP address of its client.
const CLIENT: &str = "client";

struct Routes;

/// A route with its service.
struct Row<'a> {
    route: &'a v1::IngressRoute,
    service: &'a v1::Service,
    name: &'a str,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Routes).await
}

impl Page for Routes {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let mut services_client = visit.api().services();
        let mut certificates_client = visit.api().certificates();
        let (services, certificates) = tokio::try_join!(
            services_client.list_all_services(read(v1::ListServicesRequest::default())),
            certificates_client.list_all_certificates(read(v1::ListCertificatesRequest::default())),
        )?;
        let services = services.into_inner().services;
        let certificates = certificates.into_inner().certificates;

        let explanation = match explain(visit.api(), &visit.fields).await {
            Ok(explanation) => explanation,
            Err(failure) if failure.is_about_input() => frame::error_message(&failure),
            Err(failure) => return Err(failure),
        };

        Ok(View {
            title: "Routes".to_owned(),
            fixed: form(&visit.fields),
            parts: vec![
                Part::new("answer", explanation),
                Part::new("routes", table(&rows(&services), &certificates)),
            ],
        })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// The route tester, which shows the service and version that would handle a request.
fn form(fields: &Fields) -> Html {
    let has_more = !fields.get(HEADER).is_empty() || !fields.get(CLIENT).is_empty();
    html! {
        form.search role="search" action="routes" {
            label for=(ADDRESS) { "Where is this request routed?" }
            input #(ADDRESS) type="search" name=(ADDRESS) value=(fields.get(ADDRESS))
                placeholder="https://shop.example/cart";
            button type="submit" { "Test" }
            details open[has_more] {
                summary { "With a header, or from a certain client" }
                label for=(HEADER) { "Header" }
                input #(HEADER) name=(HEADER) value=(fields.get(HEADER))
                    placeholder="x-canary: true";
                label for=(CLIENT) { "IP address of the client" }
                input #(CLIENT) name=(CLIENT) value=(fields.get(CLIENT));
            }
        }
    }
}

/// Runs the route tester. Empty if the form wasn't submitted.
async fn explain(api: &Api, fields: &Fields) -> Result<Html, Failure> {
    if fields.get(ADDRESS).is_empty() {
        return Ok(Html::default());
    }

    let bad_request = |problem: String| Failure::new(StatusCode::BAD_REQUEST, problem);
    let address = fields.get(ADDRESS).parse::<WebAddress>().map_err(bad_request)?;
    let header = match fields.get(HEADER) {
        "" => None,
        text => Some(web_address::header(text).map_err(bad_request)?),
    };

    let request = v1::ExplainRouteRequest {
        host: address.host.clone(),
        path: address.path.clone(),
        headers: header.into_iter().collect(),
        client: fields.get(CLIENT).to_owned(),
    };
    let response = api.services().explain_route(read(request)).await?.into_inner();
    Ok(explained(&address, &response))
}

fn explained(address: &WebAddress, response: &v1::ExplainRouteResponse) -> Html {
    let versions = response.versions.iter().map(|weight| match weight.per_mille {
        1_000 => format!("v{}", weight.version),
        per_mille => format!("v{} ({})", weight.version, share(per_mille)),
    });
    let versions = versions.collect::<Vec<_>>().join(" or ");

    html! {
        dl.facts {
            div {
                dt { "Service" }
                dd { a href={ "services/" (response.service) } { (response.service) } }
            }
            div {
                dt { "Version" }
                dd { @if versions.is_empty() { "none" } @else { (versions) } }
            }
            div { dt { "Why" } dd { (response.reason) } }
        }
        @let note = address.note(&response.tls);
        @if !note.is_empty() { p { "Note: " (note) "." } }
    }
}

/// All routes, sorted by hostname and path.
fn rows(services: &[v1::Service]) -> Vec<Row<'_>> {
    let specs = services.iter().filter_map(|service| Some((service, service.spec.as_ref()?)));
    let rows = specs.flat_map(|(service, spec)| {
        spec.routes.iter().map(move |route| Row { route, service, name: &spec.name })
    });
    let mut rows: Vec<Row<'_>> = rows.collect();
    rows.sort_by_key(|row| (&row.route.host, &row.route.path));
    rows
}

fn table(rows: &[Row<'_>], certificates: &[v1::HostCertificate]) -> Html {
    html! {
        @if rows.is_empty() {
            p {
                "No service has a route. To add one, run "
                code { "warren service update NAME --route HOST" } "."
            }
        } @else {
            table {
                thead { tr { th { "Address" } th { "Service" } th { "Tasks" } th { "HTTPS" } } }
                tbody {
                    @for Row { route, service, name } in rows {
                        @let certificate = certificates.iter().find(|cert| cert.host == route.host);
                        @let is_secure = certificate.is_some() || !["off", "inherit"].contains(&&*route.tls);
                        tr {
                            td { (link(route, is_secure)) }
                            td { a href={ "services/" (name) } data-row { (name) } }
                            td { (service.ready()) " of " (service.desired) " ready" }
                            td {
                                @if is_secure { (state(certificate)) } @else { "off" }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A route's URL, as a link unless its host is a wildcard.
fn link(route: &v1::IngressRoute, is_secure: bool) -> Html {
    let path = if route.path == "/" { "" } else { &route.path };
    let address = format!("{}{path}", route.host);
    let scheme = if is_secure { "https" } else { "http" };
    html! {
        @if route.host.starts_with('*') {
            (address)
        } @else {
            a href={ (scheme) "://" (address) } rel="external" { (address) }
        }
    }
}

/// The state of a certificate. The cluster does not know that of a new route yet.
fn state(certificate: Option<&v1::HostCertificate>) -> Html {
    let Some(certificate) = certificate else { return html! { "no certificate yet" } };
    let v1::HostCertificate { secret, problem, expires_unix_ms, issuer, .. } = certificate;
    html! {
        @if *expires_unix_ms != 0 {
            "expires " (moment(*expires_unix_ms))
        } @else if certificate.ordering {
            "Warren orders a certificate now"
        } @else {
            "no certificate"
        }
        @if let Some(issuer) = issuer { small { "issued by " (issuer) } }
        @if !secret.is_empty() { small { "from the secret " (secret) } }
        small { (problem) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake_cluster;
    use tonic::Status;
    use warren_wire::request::Message;

    fn route(host: &str, path: &str, tls: &str) -> v1::IngressRoute {
        let (host, path, tls) = (host.into(), path.into(), tls.into());
        v1::IngressRoute { host, path, tls, ..Default::default() }
    }

    fn service(name: &str, routes: Vec<v1::IngressRoute>) -> v1::Service {
        let spec = Some(v1::ServiceSpec { name: name.into(), routes, ..Default::default() });
        v1::Service { spec, desired: 3, ready: Some(2), ..Default::default() }
    }

    #[test]
    fn routes_are_sorted_by_the_name_that_clients_use() {
        let shop = vec![route("shop.example", "/", "auto"), route("shop.example", "/a", "inherit")];
        let api = vec![route("*.api.example", "/", "wild")];
        let services = [service("shop", shop), service("api", api)];
        let certificates = [v1::HostCertificate {
            host: "shop.example".into(),
            problem: "port 80 is closed".into(),
            ..Default::default()
        }];
        let text = table(&rows(&services), &certificates).into_string();
        let cells = [
            "<td>*.api.example</td>",
            "2 of 3 ready",
            "no certificate yet",
            r#"<a href="https://shop.example" rel="external">shop.example</a>"#,
            "port 80 is closed",
            r#"<a href="https://shop.example/a" rel="external">"#,
        ];
        let places: Vec<_> = cells.iter().map(|cell| text.find(cell)).collect();
        assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{places:?}: {text}");
        assert!(table(&[], &[]).into_string().contains("No service has a route."));
    }

    #[tokio::test]
    async fn route_tester_names_the_version_and_the_reason() {
        let api = fake_cluster::api(|_, request| {
            let asked = v1::ExplainRouteRequest::decode(request).unwrap();
            if asked.host != "shop.example" {
                return Err(Status::not_found("no service has a route for api.example/"));
            }
            assert_eq!(asked.path, "/cart");
            assert_eq!(asked.headers["x-canary"], "true");
            let share = |version, per_mille| v1::VersionWeight { version, per_mille };
            let response = v1::ExplainRouteResponse {
                service: "shop".into(),
                versions: vec![share(1, 900), share(2, 100)],
                reason: "by traffic weight".into(),
                tls: "off".into(),
                ..Default::default()
            };
            Ok(vec![response.encode_to_vec()])
        });
        let ask = async |query: &str| explain(&api, &Fields::parse(query.as_bytes())).await;
        let text = ask("address=https://shop.example/cart&header=x-canary:true").await.unwrap();
        let text = text.into_string();
        assert!(text.contains("v1 (90%) or v2 (10%)") && text.contains("add tls=auto"), "{text}");
        assert_eq!(ask("").await.unwrap().into_string(), "");
        for (wrong, why) in [
            ("address=ftp://shop.example", "write http://"),
            ("address=shop.example&header=canary", "write NAME: VALUE"),
            ("address=api.example", "no service has a route"),
        ] {
            let failure = ask(wrong).await.unwrap_err();
            assert!(failure.is_about_input() && failure.message.contains(why), "{failure:?}");
        }
    }
}
