//! Checks whether a node meets a placement constraint.

use crate::objects::node::Node;
use crate::spec::{Constraint, FieldError, ServiceSpec, Subject};

/// Whether a node meets a constraint.
pub(crate) fn is_met(constraint: &Constraint, node: &Node) -> bool {
    let id;
    let role;
    let value = match &constraint.subject {
        Subject::Id => {
            id = node.id.to_string();
            Some(id.as_str())
        }
        Subject::HostName => Some(node.facts.hostname.as_str()),
        Subject::Role => {
            role = node.role.to_string();
            Some(role.as_str())
        }
        Subject::Platform => Some(node.facts.platform.as_str()),
        Subject::Label(key) => node.labels.get(key).map(String::as_str),
        Subject::OwnLabel(key) => node.own_labels.get(key).map(String::as_str),
    };
    constraint.operator.admits(value)
}

/// Refuses constraints that none of `nodes` meets. A running service would lose its tasks, or could
/// not replace them.
///
/// # Errors
/// The first constraint that no node meets. If each is met by some node, all of them.
pub fn check_constraints(spec: &ServiceSpec, nodes: &[&Node]) -> Result<(), FieldError> {
    let constraints = &spec.placement.constraints;
    let meets_all = |node: &&Node| constraints.iter().all(|constraint| is_met(constraint, node));
    if constraints.is_empty() || nodes.iter().any(meets_all) {
        return Ok(());
    }

    let is_unmet = |constraint: &Constraint| !nodes.iter().any(|node| is_met(constraint, node));
    let alone = constraints.iter().enumerate().find(|(_, constraint)| is_unmet(constraint));
    let (field, what) = match alone {
        Some((index, broken)) => (format!("placement.constraints[{index}]"), broken.to_string()),
        None => ("placement.constraints".to_owned(), "all constraints together".to_owned()),
    };
    let problem = format!(
        "no node meets {what}, so {} could not keep its tasks. Check the spelling, or label a node first with `warren \
         node label`",
        spec.name
    );
    Err(FieldError::new(field, problem))
}

/// Describes a constraint that `node` does not meet. Adds a hint if the node sets the requested
/// label itself.
pub(super) fn describe_unmet(broken: &Constraint, node: &Node) -> String {
    match &broken.subject {
        Subject::Label(key)
            if !node.labels.contains_key(key) && node.own_labels.contains_key(key) =>
        {
            format!(
                "{broken} ({key} is only self-reported: set it with `warren node label`, or use node.self.{key})"
            )
        }
        Subject::Label(_)
        | Subject::OwnLabel(_)
        | Subject::Id
        | Subject::HostName
        | Subject::Role
        | Subject::Platform => broken.to_string(),
    }
}
