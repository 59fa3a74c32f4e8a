//! The problems of a node. Workers and data planes may be compromised, so parsing bounds and
//! sanitizes their texts.

use super::{optional, sanitize, text};
use crate::v1;
use std::fmt;
use warren_core::node_problem::{NodePort, NodeProblem, PortUse, Subject};
use warren_core::spec::{FieldError, ServiceName};

/// The maximum length of a problem's text: enough for two addresses and an error message.
const TEXT_BYTES_MAX: usize = 512;

/// Renders a problem, with as much of its text as [`parse`] keeps.
#[must_use]
pub fn render(problem: &NodeProblem) -> v1::NodeProblem {
    let text = sanitize(&problem.text, TEXT_BYTES_MAX);
    let mut message = v1::NodeProblem::new(problem.kind.into(), &text);
    message.service = problem.service().map(ToString::to_string).unwrap_or_default();

    match &problem.subject {
        Subject::Node | Subject::Service(_) => {}
        Subject::Peer(peer) => message.peer = peer.to_string(),
        Subject::Port(port) => {
            message.port = port.number.into();
            message.protocol = port.protocol.to_string();
            message.virtual_address = matches!(port.port_use, PortUse::Virtual(_));
        }
    }
    message
}

/// Parses a problem. A kind that this version doesn't know becomes `Other`, so that people still
/// see its text.
///
/// # Errors
/// Its service, peer, port or protocol isn't one.
pub fn parse(message: &v1::NodeProblem) -> Result<NodeProblem, FieldError> {
    Ok(NodeProblem {
        kind: message.kind().into(),
        subject: parse_subject(message)?,
        text: sanitize(&message.text, TEXT_BYTES_MAX),
    })
}

fn parse_subject(message: &v1::NodeProblem) -> Result<Subject, FieldError> {
    if let Some(peer) = optional("peer", &message.peer)? {
        return Ok(Subject::Peer(peer));
    }

    let service: Option<ServiceName> = optional("service", &message.service)?;
    if message.port == 0 {
        return Ok(service.map_or(Subject::Node, Subject::Service));
    }

    let number = u16::try_from(message.port).map_err(|error| FieldError::new("port", error))?;
    let protocol = text("protocol", &message.protocol)?;
    let port_use = match service {
        None => PortUse::Routes,
        Some(service) if message.virtual_address => PortUse::Virtual(service),
        Some(service) => PortUse::Published(service),
    };
    Ok(Subject::Port(NodePort { number, protocol, port_use }))
}

impl v1::NodeProblem {
    /// A problem of the node itself.
    #[must_use]
    pub fn new(kind: v1::NodeProblemKind, text: &str) -> Self {
        Self { kind: kind.into(), text: text.to_owned(), ..Self::default() }
    }

    /// Whether it's about a port of the node.
    #[must_use]
    pub const fn is_of_port(&self) -> bool {
        self.port != 0
    }

    /// Whether it's about the requests to `service`, or about one of its tasks.
    #[must_use]
    pub const fn is_of_service(&self) -> bool {
        !self.service.is_empty() && !self.is_of_port()
    }
}

impl fmt::Display for v1::NodeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_of_service() {
            write!(f, "service {}: ", self.service)?;
        }
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::id::NodeId;
    use warren_core::node_problem::NodeProblemKind;
    use warren_core::spec::Protocol;

    #[test]
    fn every_subject_round_trips_and_reads_the_same_for_clients() {
        let web = ServiceName::parse("web").unwrap();
        let port =
            |port_use| Subject::Port(NodePort { number: 53, protocol: Protocol::Udp, port_use });

        for subject in [
            Subject::Node,
            Subject::Peer(NodeId(7)),
            Subject::Service(web.clone()),
            port(PortUse::Routes),
            port(PortUse::Published(web.clone())),
            port(PortUse::Virtual(web)),
        ] {
            let text = "it's closed".to_owned();
            let problem = NodeProblem { kind: NodeProblemKind::PortFirewalled, subject, text };
            let message = render(&problem);
            assert_eq!(message.to_string(), problem.to_string());
            assert_eq!(parse(&message), Ok(problem));
        }
    }

    #[test]
    fn unknown_kind_keeps_its_text() {
        let newer = v1::NodeProblem { kind: 1_000, text: "it's hot".into(), ..Default::default() };
        assert_eq!(parse(&newer), Ok(NodeProblem::new(NodeProblemKind::Other, "it's hot")));
    }

    #[test]
    fn made_up_subjects_are_refused() {
        let service = v1::NodeProblem { service: "web; rm -rf ~".into(), ..Default::default() };
        let port = v1::NodeProblem { port: 70_000, protocol: "tcp".into(), ..Default::default() };
        assert_eq!(parse(&service).unwrap_err().field, "service");
        assert_eq!(parse(&port).unwrap_err().field, "port");
    }
}
