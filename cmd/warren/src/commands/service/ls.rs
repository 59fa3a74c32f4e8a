//! `warren service ls`

use crate::client::{ClientArgs, StaleArgs, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::rollout;
use clap::Args;
use warren_wire::v1;

/// List services
#[derive(Args, Debug)]
pub struct Ls {
    /// Print only names, one per line
    #[arg(long, short, conflicts_with = "output")]
    quiet: bool,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let list = client
            .services()
            .list_all_services(request(v1::ListServicesRequest::default()))
            .await?;
        let services = list.into_inner().services;
        if self.quiet {
            return output::raw(services.iter().map(|s| name(s) + "\n").collect::<String>());
        }
        output::print(self.output.output, &services, |services| table(services))
    }
}

fn name(service: &v1::Service) -> String {
    service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default()
}

/// Formats services as a table.
pub fn table(services: &[v1::Service]) -> String {
    let rows = services.iter().map(|service| {
        let spec = service.spec.clone().unwrap_or_default();
        let ports = ports(&spec);
        let image = warren_view::format::image_of(&spec);
        let [cpu, memory] = output::usage(service.usage);
        vec![
            service.id.clone(),
            spec.name,
            spec.mode,
            ready(service),
            format!("v{}", service.version),
            image,
            state(service),
            cpu,
            memory,
            ports,
        ]
    });

    let header =
        ["ID", "NAME", "MODE", "READY", "VERSION", "IMAGE", "STATUS", "CPU", "MEMORY", "PORTS"];
    output::brief_table(&header, &["ID"], rows)
}

/// How many of the desired tasks are ready: `2/3`. Extra tasks of an update do not count. A
/// follower knows only the desired number.
pub fn ready(service: &v1::Service) -> String {
    let desired = service.desired;
    let ready = service.ready.map_or_else(|| "?".to_owned(), |n| n.min(desired).to_string());
    format!("{ready}/{desired}")
}

/// The status, with the running rollout and the freeze, if any.
fn state(service: &v1::Service) -> String {
    let mut state = service.status().to_string();
    if let Some(rollout) = &service.rollout {
        state = format!("{state} ({})", rollout::brief(rollout));
    }
    if service.queued {
        state.push_str(", an update is queued");
    }
    if service.freeze.is_some() {
        state.push_str(", frozen");
    }
    state
}

/// Formats the ports of a service: first those of every node (`8080->http`), then those of the
/// tasks' own nodes (`9100->9100 (host)`), then those of the tasks (`http=80`).
pub fn ports(spec: &v1::ServiceSpec) -> String {
    let tasks = spec.ports.iter();
    let hosts = tasks.clone().filter(|port| port.host.is_some());
    let published = spec.publish.iter().map(published);
    let all = published.chain(hosts.map(|port| host_port(port) + " (host)")).chain(tasks.map(port));
    all.collect::<Vec<_>>().join(", ")
}

/// Formats a port of every node: `8080->http`, `127.0.0.1:8000-8010->9000-9010/udp`.
fn published(port: &v1::PublishedPort) -> String {
    let address = match port.address.as_str() {
        "" => String::new(),
        address if address.contains(':') => format!("[{address}]:"),
        address => format!("{address}:"),
    };
    let app = if port.protocol.is_empty() { String::new() } else { format!("/{}", port.protocol) };
    format!("{address}{}->{}{app}", port.port, port.to)
}

/// Formats a port of a task's own node: `8080->80`, `53->53/udp`.
pub fn host_port(port: &v1::Port) -> String {
    format!("{}->{}{}", port.host(), port.container(), udp(port))
}

/// Formats a port of the tasks as in its flag: `http=80`, `53/udp`.
fn port(port: &v1::Port) -> String {
    let name = if port.name.is_empty() { String::new() } else { format!("{}=", port.name) };
    format!("{name}{}{}", port.container(), udp(port))
}

fn udp(port: &v1::Port) -> &'static str {
    if port.protocol == "udp" { "/udp" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::convert;
    use warren_wire::v1::ServiceStatus;

    #[test]
    fn unknown_ready_count_is_not_shown_as_zero() {
        let service = v1::Service { desired: 3, ready: Some(0), ..v1::Service::default() };
        assert_eq!(ready(&service), "0/3");
        assert_eq!(ready(&v1::Service { ready: None, ..service }), "?/3");
    }

    #[test]
    fn ready_count_is_capped_at_desired_count() {
        let updating = v1::Service { desired: 3, ready: Some(5), ..v1::Service::default() };
        assert_eq!(ready(&updating), "3/3");
    }

    #[test]
    fn published_ports_come_before_those_of_the_tasks() {
        let every_node = |text: &str| {
            convert::spec::render(&text.parse::<warren_core::spec::PublishedPort>().unwrap())
        };
        let port = |name: &str, container, host| v1::Port {
            name: name.into(),
            container: Some(container),
            host,
            ..v1::Port::default()
        };
        let ports = vec![port("http", 80, None), port("", 9100, Some(9200))];
        let spec = v1::ServiceSpec {
            ports,
            publish: vec![every_node("8080:http"), every_node("[::1]:8000-8001:90-91/udp")],
            ..v1::ServiceSpec::default()
        };
        let text = "8080->http, [::1]:8000-8001->90-91/udp, 9200->9100 (host), http=80, 9100";
        assert_eq!(super::ports(&spec), text);
    }

    #[test]
    fn a_rollout_in_progress_and_a_freeze_are_seen_in_the_list() {
        let service = v1::Service {
            status: ServiceStatus::Updating.into(),
            rollout: Some(rollout::tests::canary()),
            freeze: Some(v1::Freeze::default()),
            queued: true,
            ..v1::Service::default()
        };
        let text = table(&[service]);
        let says =
            "updating (canary v1 → v2: holding, step 2 of 4, 25%), an update is queued, frozen";
        assert!(text.contains(says), "{text}");
    }
}
