//! Endpoints as columns of numbers, which are much smaller than rows of text. The size matters,
//! since a leader sends every task to every node.

use crate::internal;
use std::net::Ipv4Addr;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::FieldError;
use warren_core::traffic::Endpoint;

/// Converts endpoints to columns. The endpoints must be ordered by task ID, as in a view.
pub(super) fn render<'a>(endpoints: impl IntoIterator<Item = &'a Endpoint>) -> internal::Endpoints {
    let mut columns = internal::Endpoints::default();
    let mut last_task = 0;
    let mut last_node = 0;
    let mut last_address = 0;
    for endpoint in endpoints {
        let node = endpoint.node.0;
        let address = endpoint.address.to_bits();

        columns.task_steps.push(step(&mut last_task, endpoint.task));
        columns.revisions.push(endpoint.revision.0);
        columns.node_steps.push(node.wrapping_sub(last_node).cast_signed());
        columns.address_steps.push(address.wrapping_sub(last_address).cast_signed());
        columns.ready.push(endpoint.ready);

        last_node = node;
        last_address = address;
    }
    columns
}

/// Converts columns back to endpoints.
///
/// # Errors
/// The columns have different lengths, or the task IDs do not ascend.
pub(super) fn parse(columns: internal::Endpoints) -> Result<Vec<Endpoint>, FieldError> {
    let tasks = tasks("endpoints.task_steps", &columns.task_steps)?;
    let lengths = [
        columns.revisions.len(),
        columns.node_steps.len(),
        columns.address_steps.len(),
        columns.ready.len(),
    ];
    if lengths.iter().any(|length| *length != tasks.len()) {
        let problem = format!("{} tasks have columns of {lengths:?} values", tasks.len());
        return Err(FieldError::new("endpoints", problem));
    }

    let mut endpoints = Vec::with_capacity(tasks.len());
    let mut node = 0_u64;
    let mut address = 0_u32;
    for (row, task) in tasks.into_iter().enumerate() {
        node = node.wrapping_add_signed(columns.node_steps[row]);
        address = address.wrapping_add_signed(columns.address_steps[row]);
        endpoints.push(Endpoint {
            task,
            revision: RevisionNumber(columns.revisions[row]),
            node: NodeId(node),
            address: Ipv4Addr::from_bits(address),
            ready: columns.ready[row],
        });
    }
    Ok(endpoints)
}

/// The number of endpoints.
pub(super) fn count(columns: Option<&internal::Endpoints>) -> usize {
    columns.map_or(0, |columns| columns.task_steps.len())
}

/// Splits columns into parts with at most `max` endpoints. There is always at least one part.
pub(super) fn split(mut columns: internal::Endpoints, max: usize) -> Vec<internal::Endpoints> {
    let mut parts = Vec::new();
    while columns.task_steps.len() > max {
        let mut rest = internal::Endpoints {
            task_steps: columns.task_steps.split_off(max),
            revisions: columns.revisions.split_off(max),
            node_steps: columns.node_steps.split_off(max),
            address_steps: columns.address_steps.split_off(max),
            ready: columns.ready.split_off(max),
        };

        // Each part starts with absolute values, not deltas.
        for row in 0..max {
            rest.task_steps[0] += columns.task_steps[row];
            rest.node_steps[0] = rest.node_steps[0].wrapping_add(columns.node_steps[row]);
            rest.address_steps[0] = rest.address_steps[0].wrapping_add(columns.address_steps[row]);
        }
        parts.push(std::mem::replace(&mut columns, rest));
    }
    parts.push(columns);
    parts
}

/// Delta-encodes ascending task IDs: the first ID, followed by the difference between each ID and
/// the previous one.
#[must_use]
pub fn steps(tasks: impl IntoIterator<Item = TaskId>) -> Vec<u64> {
    let mut last = 0;
    tasks.into_iter().map(|task| step(&mut last, task)).collect()
}

fn step(last: &mut u64, task: TaskId) -> u64 {
    let step = task.0 - *last;
    *last = task.0;
    step
}

/// Decodes the task IDs that [`steps`] encoded.
///
/// # Errors
/// The task IDs do not ascend.
pub fn tasks(field: &str, steps: &[u64]) -> Result<Vec<TaskId>, FieldError> {
    let mut last = 0_u64;
    let mut tasks = Vec::with_capacity(steps.len());
    for (at, step) in steps.iter().enumerate() {
        let next = last.checked_add(*step).filter(|next| at == 0 || *next > last);
        last = next.ok_or_else(|| {
            FieldError::new(field, format!("value {at} is {step} above {last}: tasks ascend"))
        })?;
        tasks.push(TaskId(last));
    }
    Ok(tasks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn columns_round_trip_in_parts_of_any_size(
            tasks in prop::collection::btree_map(any::<u64>(), any::<(u32, u64, u32, bool)>(), 0..50),
            max in 1_usize..60,
        ) {
            let endpoints: Vec<Endpoint> = tasks
                .into_iter()
                .map(|(task, (revision, node, address, ready))| Endpoint {
                    task: TaskId(task),
                    revision: RevisionNumber(revision),
                    node: NodeId(node),
                    address: Ipv4Addr::from_bits(address),
                    ready,
                })
                .collect();
            let parts = split(render(&endpoints), max);
            prop_assert!(parts.iter().all(|part| count(Some(part)) <= max));
            let back = parts.into_iter().map(parse).collect::<Result<Vec<_>, _>>().unwrap();
            prop_assert_eq!(back.concat(), endpoints);
        }

        #[test]
        fn arbitrary_columns_parse_or_are_rejected(
            task_steps in prop::collection::vec(any::<u64>(), 0..4),
            revisions in prop::collection::vec(any::<u32>(), 0..4),
            ready in prop::collection::vec(any::<bool>(), 0..4),
        ) {
            let columns = internal::Endpoints {
                node_steps: vec![1; revisions.len()],
                address_steps: vec![1; revisions.len()],
                task_steps,
                revisions,
                ready,
            };
            if let Ok(read) = parse(columns.clone()) {
                prop_assert_eq!(render(&read), columns);
            }
        }
    }

    #[test]
    fn columns_of_different_lengths_are_refused_by_name() {
        let short =
            internal::Endpoints { task_steps: vec![7, 1], ..internal::Endpoints::default() };
        assert_eq!(parse(short).unwrap_err().field, "endpoints");
        let twice =
            internal::Endpoints { task_steps: vec![7, 0], ..internal::Endpoints::default() };
        assert_eq!(parse(twice).unwrap_err().field, "endpoints.task_steps");
    }
}
