//! Ports that `--publish` opens on the nodes.

use crate::error::{Error, Result};
use std::collections::BTreeSet;
use std::net::IpAddr;
use warren_core::spec::{
    AppProtocol, Port, Protocol, PublishedPort, ServiceSpec, TargetPort, Template,
};

/// A port to publish.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publish {
    port: PublishedPort,
    /// Whether only a node that runs a task opens it, and forwards to that task: `mode=host`.
    is_host_port: bool,
}

/// Parses `[ADDRESS:]PORT[-LAST]:TARGET[-LAST][/PROTOCOL][,OPTION=VALUE]…`. The option `mode=host`
/// is only for flags.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn parse(text: &str) -> Result<Publish, String> {
    if let Some(why) = docker_syntax_hint(text) {
        return Err(why);
    }

    let (modes, rest): (Vec<&str>, Vec<&str>) =
        text.split(',').partition(|part| part.starts_with("mode="));
    let port: PublishedPort = rest.join(",").parse()?;
    let plain = PublishedPort::new(port.port, port.to.clone());
    let is_plain = port == PublishedPort { app: port.app, ..plain };

    match &modes[..] {
        [] => Ok(Publish { port, is_host_port: false }),
        ["mode=host"] if is_plain && !port.app.is_some_and(AppProtocol::has_requests) => {
            Ok(Publish { port, is_host_port: true })
        }
        ["mode=host"] => {
            let why = "mode=host opens one port on all addresses of the node, and Warren does not read what passes: \
                       write PORT:TARGET,mode=host or PORT:TARGET/udp,mode=host";
            Err(why.to_owned())
        }
        _ => {
            let modes = modes.join(",");
            Err(format!(
                "{modes} is not valid: write mode=host for a port of the task's own node, or nothing for a port \
                 of every node"
            ))
        }
    }
}

/// What to write instead of something that Docker reads in another way, or not at all.
fn docker_syntax_hint(text: &str) -> Option<String> {
    let option = |key: &str| text.split(',').find_map(|part| part.strip_prefix(key));
    if let (Some(port), Some(target)) = (option("published="), option("target=")) {
        let protocol = option("protocol=").map(|word| format!("/{word}")).unwrap_or_default();
        let mode = option("mode=host").map_or("", |_| ",mode=host");
        return Some(format!("write {port}:{target}{protocol}{mode}"));
    }

    let (mapping, rest) = text.split_at(text.find(['/', ',']).unwrap_or(text.len()));
    let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
    let is_number = |text: &str| text.split('-').all(|end| end.parse::<u16>().is_ok());
    let parts: Vec<&str> = mapping.split(':').collect();
    match parts[..] {
        [port] if is_number(port) => {
            Some(format!("{text:?} names no port of the tasks: write {port}:{port}{rest}"))
        }
        [address, port] if is_address(address) => Some(format!(
            "{text:?} names no port of the tasks: write {address}:{port}:{port}{rest}"
        )),
        [first, _, _] if !is_address(first) => Some(format!(
            "{first:?} is not an IP address: write PORT:TARGET, as in 8080:80, or ADDRESS:PORT:TARGET, as in \
             127.0.0.1:8080:80"
        )),
        _ => None,
    }
}

/// Publishes the ports `given`. Each one replaces an existing one with the same number.
///
/// # Errors
/// A host port has no target, or two host ports have the same target.
pub fn apply_to(given: &[Publish], spec: &mut ServiceSpec) -> Result {
    let ServiceSpec { template, publish, .. } = spec;

    // Free all the numbers first, so that the given ports don't replace each other.
    for Publish { port: new, .. } in given {
        let transport = new.app_in(template).transport();
        publish.retain(|old| {
            let addresses_differ =
                matches!((old.address, new.address), (Some(a), Some(b)) if a != b);
            addresses_differ
                || old.port != new.port
                || old.app_in(template).transport() != transport
        });
        for old in &mut template.ports {
            if old.host == Some(new.port) && old.protocol == transport {
                old.host = None;
            }
        }
    }

    let mut host_port_targets = BTreeSet::new();
    for Publish { port, is_host_port } in given {
        if !is_host_port {
            publish.push(port.clone());
            continue;
        }
        let (container, protocol) = open_host_port(port, template)?;
        if !host_port_targets.insert((container, protocol)) {
            let why = format!("--publish: port {container}/{protocol} is named twice: keep one");
            return Err(Error::usage(why));
        }
    }
    Ok(())
}

/// Lets the node of each task open a port that forwards to the task. Returns the port of the task.
fn open_host_port(port: &PublishedPort, template: &mut Template) -> Result<(u16, Protocol)> {
    let protocol = port.app_in(template).transport();
    let Some(container) = port.target_in(template) else {
        let why = format!("--publish {port}: the service has no port of this name");
        return Err(Error::usage(why).hint("add it with --port NAME=PORT"));
    };

    let is_target = |other: &&mut Port| (other.container, other.protocol) == (container, protocol);
    let host = Some(port.port);
    match template.ports.iter_mut().find(is_target) {
        Some(existing) => existing.host = host,
        None => template.ports.push(Port { name: None, container, protocol, host }),
    }
    Ok((container, protocol))
}

/// A note about the first of the ports `given` that carries TCP only because no protocol was
/// specified.
pub fn note(given: &[Publish], template: &Template) -> Option<String> {
    let is_implicit_tcp = |port: &&PublishedPort| {
        let TargetPort::Number(number) = port.to else { return false };
        let mut listed = template.ports.iter().filter(|listed| listed.container == number);
        let is_tcp = port.app.is_none() && port.app_in(template) == AppProtocol::Tcp;
        is_tcp && listed.all(|listed| listed.name.is_none())
    };
    let mut every_node = given.iter().filter(|given| !given.is_host_port).map(|given| &given.port);
    let number = every_node.find(is_implicit_tcp)?.port;
    Some(format!(
        "port {number} carries TCP; if its clients speak HTTP, write /http after the target, and Warren splits traffic \
         per request and sees errors"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web() -> ServiceSpec {
        let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
        let port = |name: &str, container, protocol| Port {
            name: Some(name.parse().unwrap()),
            container,
            protocol,
            host: None,
        };
        spec.template.ports = vec![port("http", 80, Protocol::Tcp), port("dns", 53, Protocol::Udp)];
        spec
    }

    /// Applies `flags` to `spec`, and returns its published ports and host ports.
    fn apply_flags(
        spec: &mut ServiceSpec,
        flags: &[&str],
    ) -> Result<(Vec<String>, Vec<u16>), String> {
        let given: Vec<_> = flags.iter().map(|flag| parse(flag)).collect::<Result<_, _>>()?;
        apply_to(&given, spec).map_err(|failure| failure.to_string())?;
        let every_node = spec.publish.iter().map(ToString::to_string).collect();
        Ok((every_node, spec.template.ports.iter().filter_map(|port| port.host).collect()))
    }

    #[test]
    fn incompatible_docker_syntax_is_rejected_with_a_hint() {
        for (text, says) in [
            ("80", "write 80:80"),
            ("80/udp", "write 80:80/udp"),
            ("8000-8010", "write 8000-8010:8000-8010"),
            ("127.0.0.1:80", "write 127.0.0.1:80:80"),
            ("8080:80:80", "as in 127.0.0.1:8080:80"),
            ("localhost:8080:80", "\"localhost\" is not an IP address"),
            ("8000-8010:80", "ranges of equal length"),
            ("published=53,target=53,protocol=udp", "write 53:53/udp"),
            ("target=80,published=8080,mode=host", "write 8080:80,mode=host"),
            ("8080:80,mode=ingress", "nothing for a port of every node"),
            ("8080:80/http,mode=host", "write PORT:TARGET,mode=host"),
            ("127.0.0.1:8080:80,mode=host", "all addresses"),
            ("http", "8080:http"),
            ("80:0", "1 to 65535"),
        ] {
            let refused = parse(text).expect_err(text);
            assert!(refused.contains(says), "{text}: {refused}");
        }
    }

    #[test]
    fn a_published_port_replaces_the_one_with_its_number() {
        let mut spec = web();
        let some = ["8080:http", "53:dns", "53:53/tcp", "127.0.0.1:9000:80", "8000-8002:8000-8002"];
        let published = some.map(str::to_owned).to_vec();
        assert_eq!(apply_flags(&mut spec, &some), Ok((published.clone(), vec![])));
        assert_eq!(apply_flags(&mut spec, &some), Ok((published, vec![])), "again");
        let (published, _) =
            apply_flags(&mut spec, &["8080:81", "10.0.0.1:9000:80", "53:dns"]).unwrap();
        let kept = ["53:53/tcp", "127.0.0.1:9000:80", "8000-8002:8000-8002"];
        assert_eq!(published[..3], kept);
        assert_eq!(published[3..], ["8080:81", "10.0.0.1:9000:80", "53:dns"]);
    }

    #[test]
    fn port_is_published_on_every_node_or_in_host_mode() {
        let mut spec = web();
        let none = Vec::<String>::new();
        assert_eq!(
            apply_flags(&mut spec, &["8080:http,mode=host"]),
            Ok((none.clone(), vec![8080]))
        );
        assert_eq!(apply_flags(&mut spec, &["8080:80"]), Ok((vec!["8080:80".into()], vec![])));
        assert_eq!(apply_flags(&mut spec, &["8080:81,mode=host"]), Ok((none, vec![8080])));
        let added = spec.template.ports.last().unwrap();
        assert_eq!((added.container, added.protocol), (81, Protocol::Tcp));
        let twice = apply_flags(&mut spec, &["1:80,mode=host", "2:http,mode=host"]).unwrap_err();
        assert!(twice.contains("port 80/tcp is named twice"), "{twice}");
        let nowhere = apply_flags(&mut spec, &["1:admin,mode=host"]).unwrap_err();
        assert!(nowhere.contains("--port NAME=PORT"), "{nowhere}");
    }

    #[test]
    fn implicit_tcp_port_gets_a_note() {
        let spec = web();
        let note = |flag: &str| note(&[parse(flag).unwrap()], &spec.template);
        assert!(note("8080:81").unwrap().starts_with("port 8080 carries TCP"));
        let said = ["8080:80", "8080:http", "8080:81/tcp", "8080:81/http", "5353:53"];
        for said in said.into_iter().chain(["8080:81,mode=host"]) {
            assert_eq!(note(said), None, "{said}");
        }
    }
}
