//! `warren route`

use crate::client::{ClientArgs, StaleArgs, read_spec, request};
use crate::commands::Run;
use crate::commands::service::ls::ready;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout::share;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use warren_core::spec::IngressRoute;
use warren_wire::v1;
use warren_wire::web_address::{self, WebAddress};

/// List routes and explain how requests are routed
#[derive(Subcommand, Debug)]
pub enum Route {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Test(Test),
}

run_subcommand!(Route: Ls, Test);

/// List the routes of all services
///
/// Every node serves them on ports 80 and 443. To add one, use
/// `warren service update NAME --route HOST[/PATH]`.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A route with its service.
#[derive(Serialize, Debug)]
struct Row {
    host: String,
    path: String,
    service: String,
    to: String,
    tls: String,
    /// The ready tasks of the service and the wanted ones, as in `2/3`.
    ready: String,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let list = client
            .services()
            .list_all_services(request(v1::ListServicesRequest::default()))
            .await?;
        let rows = rows(list.into_inner().services)?;
        output::print(self.output.output, &rows, |rows| table(rows))
    }
}

/// The routes of `services`, sorted by hostname and path.
fn rows(services: Vec<v1::Service>) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for service in services {
        let ready = ready(&service);
        let spec = read_spec(service.spec)?;
        for IngressRoute { host, path, port, tls, rules } in spec.routes {
            let to = match rules.redirect {
                Some(target) => format!("redirect to {target}"),
                None => port.to.to_string(),
            };
            rows.push(Row {
                host: host.to_string(),
                path,
                service: spec.name.to_string(),
                to,
                tls: tls.to_string(),
                ready: ready.clone(),
            });
        }
    }

    // A route without a TLS setting inherits that of its hostname.
    let explicit_rows = rows.iter().filter(|row| row.tls != "inherit");
    let tls_by_host: BTreeMap<_, _> =
        explicit_rows.map(|row| (row.host.clone(), row.tls.clone())).collect();
    for row in &mut rows {
        row.tls = tls_by_host.get(&row.host).map_or("off", String::as_str).to_owned();
    }

    rows.sort_by(|a, b| (&a.host, &a.path).cmp(&(&b.host, &b.path)));
    Ok(rows)
}

fn table(rows: &[Row]) -> String {
    if rows.is_empty() {
        return "no service has a route: add one with `warren service update NAME --route HOST`\n"
            .to_owned();
    }
    let rows = rows.iter().map(|row| {
        let Row { host, path, service, to, tls, ready } = row;
        [host, path, service, to, tls, ready].map(Clone::clone).into()
    });
    output::table(&["HOST", "PATH", "SERVICE", "PORT", "TLS", "READY"], rows)
}

/// Show which service and version a request reaches, and why
///
/// Warren applies match rules first, then sticky sessions, then traffic weights. No request is
/// sent.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren route test https://shop.example/cart -H 'x-canary: true'"
))]
pub struct Test {
    /// Request URL, as in https://shop.example/cart
    url: WebAddress,
    /// Header of the request (repeatable)
    #[arg(long, short = 'H', value_name = "NAME: VALUE", value_parser = web_address::header)]
    header: Vec<(String, String)>,
    /// Client IP address, for services that are sticky by address
    #[arg(long, value_name = "IP")]
    client: Option<IpAddr>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Test {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let address = self.url;
        let message = v1::ExplainRouteRequest {
            host: address.host.clone(),
            path: address.path.clone(),
            headers: self.header.into_iter().collect(),
            client: self.client.map(|address| address.to_string()).unwrap_or_default(),
        };
        let response = client.services().explain_route(request(message)).await?.into_inner();
        output::print(self.output.output, &response, |response| page(response, &address))
    }
}

fn page(response: &v1::ExplainRouteResponse, address: &WebAddress) -> String {
    let versions = response.versions.iter().map(|weight| match weight.per_mille {
        1000 => format!("v{}", weight.version),
        per_mille => format!("v{} ({})", weight.version, share(per_mille)),
    });
    output::pairs(&[
        ("service", response.service.clone()),
        ("route", response.route.clone()),
        ("version", versions.collect::<Vec<_>>().join(" or ")),
        ("why", response.reason.clone()),
        ("note", address.note(&response.tls).to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::ServiceSpec;
    use warren_wire::convert;

    fn service(name: &str, routes: &[&str]) -> v1::Service {
        let mut spec = ServiceSpec::new(name.parse().unwrap(), "web:v1".parse().unwrap());
        spec.routes = routes.iter().map(|route| route.parse().unwrap()).collect();
        let spec = Some(convert::spec::render(&spec));
        v1::Service { spec, desired: 2, ready: Some(1), ..Default::default() }
    }

    #[test]
    fn routes_are_sorted_by_hostname() {
        let services = vec![
            service("shop", &["shop.example,tls=auto", "shop.example/cart,to=8080"]),
            service("api", &["api.example"]),
            service("worker", &[]),
        ];
        assert_eq!(
            table(&rows(services).unwrap()),
            "\
HOST          PATH   SERVICE  PORT  TLS   READY
api.example   /      api      http  off   1/2
shop.example  /      shop     http  auto  1/2
shop.example  /cart  shop     8080  auto  1/2
"
        );
        assert!(table(&[]).contains("--route HOST"));
    }

    #[test]
    fn explanation_names_the_version_and_reason() {
        let weight = |version, per_mille| v1::VersionWeight { version, per_mille };
        let response = v1::ExplainRouteResponse {
            service: "shop".into(),
            route: "shop.example/cart".into(),
            versions: vec![weight(1, 900), weight(2, 100)],
            reason: "by traffic weight".into(),
            tls: "off".into(),
        };
        assert_eq!(
            page(&response, &"shop.example/cart".parse().unwrap()),
            "\
service: shop
route:   shop.example/cart
version: v1 (90%) or v2 (10%)
why:     by traffic weight
"
        );
        let one = v1::ExplainRouteResponse { versions: vec![weight(2, 1000)], ..response };
        let text = page(&one, &"https://shop.example/cart".parse().unwrap());
        assert!(text.contains("version: v2\n") && text.contains("add tls=auto"), "{text}");
    }
}
