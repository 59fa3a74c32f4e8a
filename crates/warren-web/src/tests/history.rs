//! The shop's history: `web` ran out of memory after an update, and a node recorded nothing for a
//! while.

use super::shop::NOON_MS;
use warren_wire::v1::{self, MarkKind};

const STEP_MS: u64 = 600_000;
const START_MS: u64 = NOON_MS - 9 * STEP_MS / 2;

/// `suffix` is appended to every text.
pub(super) fn of_services(suffix: &str) -> v1::GetServiceHistoryResponse {
    let mut history = history(suffix);
    for point in history.points.iter_mut().filter(|point| point.memory_bytes.is_some()) {
        point.requests_per_second = Some(0.2);
        point.error_share = Some(0.0);
        point.p95_ms = Some(80.0);
        point.slowest_ms = Some(2_000.0);
    }
    v1::GetServiceHistoryResponse { histories: vec![history] }
}

/// Like [`of_services`].
pub(super) fn of_node(suffix: &str) -> v1::GetNodeHistoryResponse {
    let mut history = history(suffix);
    history.points[0].disk_share = Some(0.4);
    v1::GetNodeHistoryResponse { history: Some(history) }
}

fn history(suffix: &str) -> v1::History {
    let point = |(step, mebibytes): (u64, Option<u64>)| v1::HistoryPoint {
        start_unix_ms: START_MS + step * STEP_MS,
        cpu_milli: mebibytes.map(|_| 150),
        memory_bytes: mebibytes.map(|count| count << 20),
        ..Default::default()
    };
    let mark = |step: u64, kind: MarkKind, text: &str| v1::HistoryMark {
        at_unix_ms: START_MS + step * STEP_MS,
        kind: kind.into(),
        text: format!("{text}{suffix}"),
        version: 2,
        service: "web".to_owned(),
    };

    v1::History {
        name: "web".to_owned(),
        step_ms: STEP_MS,
        points: (0..).zip([Some(90), Some(250), None, Some(80), Some(95)]).map(point).collect(),
        marks: vec![
            mark(0, MarkKind::Release, "update to v2 by ann"),
            mark(1, MarkKind::OutOfMemory, "ran out of memory 2 times"),
        ],
        missing: vec![format!("berlin-1 recorded nothing for 10m.{suffix}")],
        memory_limit_bytes: Some(256 << 20),
        end_unix_ms: NOON_MS,
    }
}
