//! The assignments of a node.

use super::{decode, each, encode, text, variant};
use crate::internal;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::assignment::{Assignment, Assignments};
use warren_core::id::{CopyId, RevisionNumber, Slot};
use warren_core::spec::FieldError;
use warren_core::time::millis;

/// Parses one assignment.
///
/// # Errors
/// The first invalid field.
pub fn parse(assignment: internal::TaskAssignment) -> Result<Assignment, FieldError> {
    let existing = assignment.existing_volumes.iter().map(|name| text("existing_volumes", name));
    let mut copies = BTreeMap::new();
    for (name, id) in &assignment.copies {
        copies.insert(text("copies", name)?, CopyId(*id));
    }

    Ok(Assignment {
        task: text("task_id", &assignment.task_id)?,
        service: text("service_id", &assignment.service_id)?,
        name: text("service", &assignment.service)?,
        slot: Slot(assignment.slot),
        revision: RevisionNumber(assignment.revision),
        template: decode("template", &assignment.template)?,
        restart: decode("restart", &assignment.restart)?,
        smoke: decode("smoke", &assignment.smoke)?,
        healthy_deadline: Duration::from_millis(assignment.healthy_deadline_ms),
        address: text("address", &assignment.address)?,
        want: variant::<internal::Want>("want", assignment.want)?.into(),
        is_scoped: assignment.is_scoped,
        watches_mounts: assignment.watches_mounts,
        next_image: assignment.next_image.map(|next| decode("next_image", &next)).transpose()?,
        app_names: assignment.app_names.iter().cloned().collect(),
        existing: existing.collect::<Result<_, _>>()?,
        copies,
        run: assignment.run.map(|run| decode("run", &run)).transpose()?,
    })
}

/// Parses all assignments of a node, or a change to them.
///
/// # Errors
/// The first invalid field, with the task's position in the list.
pub fn parse_all(tasks: Vec<internal::TaskAssignment>) -> Result<Assignments, FieldError> {
    each("tasks", tasks, |task| parse(task).map(|assignment| (assignment.task, assignment)))
}

/// Converts `assignment` to its message.
#[must_use]
pub fn render(assignment: &Assignment) -> internal::TaskAssignment {
    internal::TaskAssignment {
        task_id: assignment.task.to_string(),
        service_id: assignment.service.to_string(),
        service: assignment.name.to_string(),
        slot: assignment.slot.0,
        revision: assignment.revision.0,
        template: encode(&assignment.template),
        restart: encode(&assignment.restart),
        smoke: encode(&assignment.smoke),
        healthy_deadline_ms: millis(assignment.healthy_deadline),
        address: assignment.address.to_string(),
        want: internal::Want::from(assignment.want).into(),
        run: assignment.run.as_ref().map(encode),
        is_scoped: assignment.is_scoped,
        watches_mounts: assignment.watches_mounts,
        next_image: assignment.next_image.as_ref().map(encode),
        copies: assignment.copies.iter().map(|(name, id)| (name.to_string(), id.0)).collect(),
        app_names: assignment.app_names.iter().cloned().collect(),
        existing_volumes: assignment.existing.iter().map(ToString::to_string).collect(),
    }
}
