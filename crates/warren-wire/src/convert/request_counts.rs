//! The requests that a node's proxy has counted. A worker may be compromised, so every number has a
//! limit.

use super::{at_most, each, text};
use crate::internal;
use std::ops::RangeInclusive;
use std::time::Duration;
use strum::EnumCount as _;
use strum::IntoEnumIterator as _;
use warren_core::analysis::judge::{
    CELL, HISTORY_SPAN, HISTORY_TASKS, History, HistoryCell, TaskNumbers,
};
use warren_core::analysis::request_counts::{
    BUCKETS, Counts, ENDPOINTS_MAX, EndpointCounts, HttpEndpoint, Relapse, RequestOutcome,
    ServiceCounts, TaskCounts,
};
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::spec::FieldError;

/// The maximum number of services on which a node reports: 1,000 with a rollout, and 100 whose live
/// traffic somebody watches.
pub const SERVICES_MAX: usize = 1_100;
/// The maximum number of tasks and their endpoints in one message. Each takes up to 2.2 KiB, and a
/// message from a node has at most 1 MiB.
pub const TASKS_MAX: usize = 400;
/// The maximum time that one report covers: many times the usual two seconds.
const SPAN_MAX: Duration = Duration::from_secs(60);
/// The maximum number of requests per task and outcome. No proxy handles so many in one report.
const REQUESTS_MAX: u64 = 1 << 32;
/// The number of responses in a bucket of a history. No proxy sends so many in half an hour.
const COUNTS: RangeInclusive<f64> = 0.0..=1e12;
/// The numbers of one task in a cell of a history: its own number, and those that the judge reads.
const HISTORY_NUMBERS: usize = 1 + size_of::<TaskNumbers>() / size_of::<u32>();

/// Converts the counts of a task to their message.
#[must_use]
pub fn render(counted: &TaskCounts) -> internal::TaskRequests {
    let endpoints = counted.endpoints.iter().map(|endpoint| internal::EndpointRequests {
        endpoint: endpoint.endpoint.to_string(),
        status: endpoint.status.into(),
        relapse: endpoint.relapse.map(|relapse| internal::Relapse {
            count: relapse.count,
            worked_ago_secs: u32::try_from(relapse.worked_ago.as_secs()).unwrap_or(u32::MAX),
            failing_for_secs: u32::try_from(relapse.failing_for.as_secs()).unwrap_or(u32::MAX),
        }),
        ..render_counts(&endpoint.counts)
    });
    let internal::EndpointRequests { outcomes, buckets, counts, .. } =
        render_counts(&counted.counts);

    internal::TaskRequests {
        task: counted.task.0,
        revision: counted.revision.0,
        in_flight: counted.in_flight,
        outcomes,
        buckets,
        counts,
        hanging: counted.counts.hanging,
        endpoints: endpoints.collect(),
        repeats: (counted.repeats.total() > 0).then(|| render_counts(&counted.repeats)),
    }
}

fn render_counts(counts: &Counts) -> internal::EndpointRequests {
    let filled = || counts.latency.filled();
    internal::EndpointRequests {
        outcomes: RequestOutcome::iter().map(|outcome| counts.of(outcome)).collect(),
        buckets: filled().filter_map(|(bucket, _)| u32::try_from(bucket).ok()).collect(),
        counts: filled().map(|(_, count)| count).collect(),
        ..internal::EndpointRequests::default()
    }
}

/// Converts a proxy's request history for a service to its message.
#[must_use]
pub fn render_history(history: &History) -> internal::RequestHistory {
    let cells = history.cells().map(|cell| {
        let tasks = cell.tasks.iter().flat_map(|(task, numbers)| {
            std::iter::once(task.0).chain(numbers.iter().copied().map(u64::from))
        });
        internal::HistoryCell { requests: cell.requests, tasks: tasks.collect() }
    });
    internal::RequestHistory { cells: cells.collect(), latencies: history.latencies().to_vec() }
}

/// Splits the counts of a service into messages with at most [`TASKS_MAX`] tasks. The leader adds
/// up those that come right after each other. A history has no tasks, and stays one message.
#[must_use]
pub fn split(mut counts: internal::RequestCounts) -> Vec<internal::RequestCounts> {
    if counts.history.is_some() {
        counts.tasks.clear();
        return vec![counts];
    }

    let tasks = std::mem::take(&mut counts.tasks);
    let mut parts = Vec::new();
    let mut part = counts.clone();
    let mut size = 0;
    for task in tasks {
        let entries = 1 + task.endpoints.len() + usize::from(task.repeats.is_some());
        size += entries;
        if size > TASKS_MAX {
            parts.push(std::mem::replace(&mut part, counts.clone()));
            size = entries;
        }
        part.tasks.push(task);
    }
    parts.push(part);
    parts
}

/// Checks a data plane's counts or history, before its node passes it on. The leader ends the
/// session of a node that sends anything else.
///
/// # Errors
/// The first field that breaks a rule.
pub fn check(message: &internal::RequestCounts) -> Result<(), FieldError> {
    if let Some(history) = &message.history {
        parse_history(history).map_err(|error| error.within("history"))?;
    }
    parse(message.clone()).map(drop)
}

/// Parses and checks the counts of a service.
///
/// # Errors
/// The first field that breaks a rule.
pub fn parse(message: internal::RequestCounts) -> Result<ServiceCounts, FieldError> {
    let span = Duration::from_millis(message.span_ms.into());
    if span.is_zero() || span > SPAN_MAX {
        let problem = format!("{}ms is not 1ms to {}s", message.span_ms, SPAN_MAX.as_secs());
        return Err(FieldError::new("span_ms", problem));
    }
    at_most("tasks", message.tasks.len(), "tasks in one message", TASKS_MAX)?;
    Ok(ServiceCounts {
        service: text("service", &message.service)?,
        split_epoch: message.split_epoch,
        span,
        tasks: each("tasks", &message.tasks, parse_task)?,
    })
}

/// Parses and checks a proxy's request history for a service.
///
/// # Errors
/// The first field that breaks a rule.
pub fn parse_history(message: &internal::RequestHistory) -> Result<History, FieldError> {
    let count = message.cells.len() as u64;
    let max = HISTORY_SPAN.as_secs() / CELL.as_secs();
    if count > max {
        return Err(FieldError::new("cells", format!("{count} cells, and the limit is {max}")));
    }

    let latencies = &message.latencies;
    if latencies.len() > BUCKETS || latencies.iter().any(|count| !COUNTS.contains(count)) {
        return Err(FieldError::new("latencies", "these are not response counts"));
    }

    let mut history = History::default();
    history.add_latencies(latencies);
    let cells: Vec<_> = each("cells", &message.cells, parse_cell)?;
    for cell in cells {
        history.push(cell);
    }
    Ok(history)
}

fn parse_cell(message: &internal::HistoryCell) -> Result<HistoryCell, FieldError> {
    let refuse = |problem: String| Err(FieldError::new("tasks", problem));
    let (tasks, rest) = message.tasks.as_chunks::<HISTORY_NUMBERS>();
    if tasks.len() > HISTORY_TASKS || !rest.is_empty() {
        let count = message.tasks.len();
        return refuse(format!("{count} numbers are not those of up to {HISTORY_TASKS} tasks"));
    }

    let mut cell = HistoryCell { requests: message.requests, tasks: Vec::new() };
    for [task, values @ ..] in tasks {
        let mut numbers = TaskNumbers::default();
        for (number, value) in numbers.iter_mut().zip(values) {
            let Ok(value) = u32::try_from(*value) else {
                return refuse(format!("{value} requests are too many"));
            };
            *number = value;
        }
        cell.tasks.push((TaskId(*task), numbers));
    }
    Ok(cell)
}

fn parse_task(message: &internal::TaskRequests) -> Result<TaskCounts, FieldError> {
    let mut counts = parse_counts(&message.outcomes, &message.buckets, &message.counts)?;
    if message.hanging.unsigned_abs() > REQUESTS_MAX {
        let problem = format!("{} requests are too many", message.hanging);
        return Err(FieldError::new("hanging", problem));
    }
    counts.hanging = message.hanging;

    at_most("endpoints", message.endpoints.len(), "endpoints of a task", ENDPOINTS_MAX)?;
    let endpoints = each("endpoints", &message.endpoints, parse_endpoint)?;
    let repeats = match &message.repeats {
        Some(repeats) => parse_counts(&repeats.outcomes, &repeats.buckets, &repeats.counts)?,
        None => Counts::default(),
    };

    Ok(TaskCounts {
        task: TaskId(message.task),
        revision: RevisionNumber(message.revision),
        in_flight: message.in_flight,
        counts,
        endpoints,
        repeats,
    })
}

fn parse_endpoint(message: &internal::EndpointRequests) -> Result<EndpointCounts, FieldError> {
    let refuse = || FieldError::new("endpoint", "this is not a method and a normalised path");
    Ok(EndpointCounts {
        endpoint: HttpEndpoint::parse(&message.endpoint).ok_or_else(refuse)?,
        counts: parse_counts(&message.outcomes, &message.buckets, &message.counts)?,
        status: u16::try_from(message.status).unwrap_or_default(),
        relapse: message.relapse.map(|relapse| Relapse {
            count: relapse.count,
            worked_ago: Duration::from_secs(relapse.worked_ago_secs.into()),
            failing_for: Duration::from_secs(relapse.failing_for_secs.into()),
        }),
    })
}

fn parse_counts(
    outcomes: &[u64],
    buckets: &[u32],
    bucket_counts: &[u32],
) -> Result<Counts, FieldError> {
    let refuse = |field: &str, problem: String| Err(FieldError::new(field, problem));
    let mut counts = Counts::default();

    if outcomes.len() > RequestOutcome::COUNT {
        return refuse("outcomes", format!("{} values are too many", outcomes.len()));
    }
    for (outcome, count) in RequestOutcome::iter().zip(outcomes) {
        if *count > REQUESTS_MAX {
            return refuse("outcomes", format!("{count} requests are too many"));
        }
        counts.add(outcome, *count);
    }

    if buckets.len() != bucket_counts.len() || buckets.len() > BUCKETS {
        let lengths = (buckets.len(), bucket_counts.len());
        return refuse("buckets", format!("they have {lengths:?} values"));
    }
    for (bucket, count) in buckets.iter().zip(bucket_counts) {
        let index = usize::try_from(*bucket).ok().filter(|bucket| *bucket < BUCKETS);
        let Some(index) = index else {
            return refuse("buckets", format!("there is no bucket {bucket}"));
        };
        counts.latency.add(index, *count);
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::AGENT_BYTES_MAX;
    use prost::Message as _;

    /// A task with all numbers at their limits.
    fn largest() -> TaskCounts {
        let mut counts = Counts::default();
        RequestOutcome::iter().for_each(|outcome| counts.add(outcome, REQUESTS_MAX));
        (0..BUCKETS).for_each(|bucket| counts.latency.add(bucket, u32::MAX));
        counts.hanging = -(1 << 32);
        let (task, revision) = (TaskId(u64::MAX), RevisionNumber(u32::MAX));
        TaskCounts {
            task,
            revision,
            in_flight: u32::MAX,
            counts,
            endpoints: Vec::new(),
            repeats: Counts::default(),
        }
    }

    fn message(tasks: usize) -> internal::RequestCounts {
        let tasks = vec![render(&largest()); tasks];
        let service = "web".to_owned();
        internal::RequestCounts { service, split_epoch: 7, span_ms: 2_000, tasks, history: None }
    }

    #[test]
    fn history_round_trips_in_one_message() {
        let mut numbers = TaskNumbers::default();
        numbers.fill(u32::MAX);
        let tasks = (0..HISTORY_TASKS as u64).map(|task| (TaskId(u64::MAX - task), numbers));
        let cell = HistoryCell { requests: u32::MAX, tasks: tasks.collect() };
        let mut history = History::default();
        (0..1_000).for_each(|_| history.push(cell.clone()));
        history.add_latencies(&[1.5; BUCKETS]);
        let rendered = render_history(&history);
        assert_eq!(parse_history(&rendered).unwrap(), history);
        let counts =
            internal::RequestCounts { history: Some(rendered.clone()), ..message(TASKS_MAX) };
        assert_eq!(check(&counts), Ok(()));
        let parts = split(counts);
        let bytes: Vec<usize> = parts.iter().map(|part| part.encoded_len()).collect();
        assert!(bytes.len() == 1 && bytes[0] < AGENT_BYTES_MAX, "{bytes:?}");

        let refused = |change: fn(&mut internal::RequestHistory)| {
            let mut history = rendered.clone();
            change(&mut history);
            parse_history(&history).unwrap_err().field
        };
        assert_eq!(
            refused(|history| history.cells.push(internal::HistoryCell::default())),
            "cells"
        );
        assert_eq!(refused(|history| history.cells[3].tasks.push(1)), "cells[3].tasks");
        assert_eq!(refused(|history| history.cells[0].tasks[1] = 1 << 32), "cells[0].tasks");
        assert_eq!(refused(|history| history.latencies[0] = f64::NAN), "latencies");
        assert_eq!(refused(|history| history.latencies.push(0.0)), "latencies");
        let cells = vec![internal::HistoryCell::default(); 901];
        let history = Some(internal::RequestHistory { cells, ..Default::default() });
        let refused = check(&internal::RequestCounts { history, ..message(0) }).unwrap_err();
        assert_eq!(refused.field, "history.cells", "a node does not pass it on");
    }

    #[test]
    fn counts_round_trip_in_bounded_messages() {
        let parts = split(message(TASKS_MAX + 1));
        assert!(parts.iter().all(|part| part.encoded_len() < AGENT_BYTES_MAX));
        let parts: Vec<_> = parts.into_iter().map(|part| parse(part).unwrap()).collect();
        assert_eq!(parts.iter().map(|part| part.tasks.len()).collect::<Vec<_>>(), [TASKS_MAX, 1]);
        assert!(parts.iter().flat_map(|part| &part.tasks).all(|task| *task == largest()));
        let heads = parts.iter().map(|part| (part.service.as_str(), part.split_epoch, part.span));
        assert!(heads.eq([("web", 7, Duration::from_secs(2)); 2]));
    }

    #[test]
    fn endpoints_count_towards_the_size_of_a_message_and_are_checked() {
        let endpoint = HttpEndpoint::parse(&"a".repeat(100)).unwrap();
        let mut counts = largest().counts;
        counts.hanging = 0;
        let endpoints =
            vec![EndpointCounts { endpoint, counts, status: 500, relapse: None }; ENDPOINTS_MAX];
        let task = TaskCounts { endpoints, ..largest() };
        let mut parts =
            split(internal::RequestCounts { tasks: vec![render(&task); 25], ..message(0) });
        assert!(parts.iter().all(|part| part.encoded_len() < AGENT_BYTES_MAX));
        let tasks = parts.iter().flat_map(|part| parse(part.clone()).unwrap().tasks);
        assert_eq!(tasks.collect::<Vec<_>>(), vec![task; 25]);
        parts[0].tasks[0].endpoints[1].endpoint = "GET /\x1b[2J".to_owned();
        assert_eq!(check(&parts[0]).unwrap_err().field, "tasks[0].endpoints[1].endpoint");
        assert_eq!(split(message(0)), [message(0)], "an empty report is passed on");
    }

    #[test]
    fn out_of_range_counts_are_rejected_by_field() {
        let refused = |change: fn(&mut internal::RequestCounts)| {
            let mut message = message(1);
            change(&mut message);
            parse(message).unwrap_err().field
        };
        assert_eq!(refused(|m| m.service = "Web".into()), "service");
        assert_eq!(refused(|m| m.span_ms = 0), "span_ms");
        assert_eq!(refused(|m| m.span_ms = 60_001), "span_ms");
        assert_eq!(refused(|m| m.tasks = vec![m.tasks[0].clone(); TASKS_MAX + 1]), "tasks");
        assert_eq!(refused(|m| m.tasks[0].outcomes.push(0)), "tasks[0].outcomes");
        assert_eq!(refused(|m| m.tasks[0].outcomes[0] = u64::MAX), "tasks[0].outcomes");
        assert_eq!(refused(|m| m.tasks[0].buckets[0] = 256), "tasks[0].buckets");
        assert_eq!(refused(|m| m.tasks[0].counts.clear()), "tasks[0].buckets");
    }
}
