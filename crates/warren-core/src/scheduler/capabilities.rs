//! A feature that only container runtimes support.

use super::constraint::is_met;
use crate::objects::node::Node;
use crate::spec::{FieldError, ServiceSpec, Template};
use strum::Display;

/// A feature that only container runtimes support.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Capability {
    /// A port of the node that forwards to the task.
    #[strum(serialize = "host port")]
    HostPort,
    /// Files from outside the image.
    Mount,
    /// Any other option that needs a container.
    #[strum(serialize = "container option")]
    Option,
}

/// The features of a container runtime that tasks of `template` need. Empty if any runtime can run
/// them.
pub(super) fn required(template: &Template) -> impl Iterator<Item = Capability> {
    let host_port = template.ports.iter().any(|port| port.host.is_some());
    let host_port = host_port.then_some(Capability::HostPort);
    let mount = (!template.mounts.is_empty()).then_some(Capability::Mount);
    let option = template.container_key().map(|_| Capability::Option);
    host_port.into_iter().chain(mount).chain(option)
}

/// Refuses a service that none of `nodes` can run, because every node that meets its constraints
/// has the process runtime. If no node meets them, the service is accepted.
///
/// # Errors
/// The first field of the template that those nodes do not support.
pub fn check_capabilities<'a>(
    spec: &ServiceSpec,
    nodes: impl Iterator<Item = &'a Node>,
) -> Result<(), FieldError> {
    let Some(capability) = required(&spec.template).next() else { return Ok(()) };

    let constraints = &spec.placement.constraints;
    let mut eligible = nodes.filter(|node| constraints.iter().all(|rule| is_met(rule, node)));
    let Some(first) = eligible.next() else { return Ok(()) };
    if first.facts.has_containers() || eligible.any(|node| node.facts.has_containers()) {
        return Ok(());
    }

    Err(match capability {
        Capability::HostPort => FieldError::new(
            "ports",
            "no node can publish a host port: with the process runtime each task has an address of \
             its own. Leave the host port out and reach the tasks by their DNS name, or add a node \
             with Docker",
        ),
        Capability::Option => FieldError::new(
            spec.template.container_key().unwrap_or_default(),
            "needs a container, but every node that could run the service has the process runtime. Leave it out, or \
             add a node with Docker",
        ),
        Capability::Mount => FieldError::new(
            "mounts",
            "no node can mount anything: with the process runtime tasks see the node's own files. \
             Leave the mount out and use paths of the node, or add a node with Docker",
        ),
    })
}
