//! What nodes record for the history. Any numbers are valid, because all sums of them saturate.

use super::sanitize;
use crate::{internal, v1};
use std::time::Duration;
use warren_core::analysis::request_counts::{BUCKETS, Histogram};
use warren_core::history::{Cell, Faults, Period, Point};
use warren_core::time::{WallTime, millis};
use warren_core::units::Bytes;

/// The maximum number of subjects in one request, which keeps a step of a node's reply below 64
/// KiB.
pub const SUBJECTS_MAX: usize = 16;
/// The maximum number of logged requests in one report of a proxy.
pub const REPORTED_MAX: usize = 1_000;
/// How much of a request's path is kept, in bytes.
const PATH_BYTES_MAX: usize = 256;
/// The same for its other texts. A UUID or an IPv6 address fits.
const WORD_BYTES_MAX: usize = 48;

/// The period that a request names.
#[must_use]
pub const fn parse_period(period: v1::Period) -> Period {
    match period {
        v1::Period::Hour => Period::Hour,
        v1::Period::Day | v1::Period::Unspecified => Period::Day,
        v1::Period::Week => Period::Week,
    }
}

/// Converts a cell to its message.
#[must_use]
pub fn render_cell(cell: &Cell) -> internal::UsageCell {
    let filled = || cell.latency.filled();
    internal::UsageCell {
        counted_ms: millis(cell.counted),
        requests: cell.requests,
        errors: cell.errors,
        buckets: filled().filter_map(|(bucket, _)| u32::try_from(bucket).ok()).collect(),
        counts: filled().map(|(_, count)| count).collect(),
        samples: cell.samples,
        cpu_sum: cell.cpu_sum,
        memory_peak: cell.memory_peak.map(|peak| peak.0),
        disk_peak: cell.disk_peak,
        crashes: cell.faults.crashes,
        oom_kills: cell.faults.oom_kills,
        first_fault_unix_ms: cell.first_fault.map(|at| at.0),
        started_unix_ms: cell.started.map(|at| at.0),
    }
}

/// Converts a message to a cell.
#[must_use]
pub fn parse_cell(message: &internal::UsageCell) -> Cell {
    let mut latency = Histogram::default();
    for (bucket, count) in message.buckets.iter().zip(&message.counts).take(BUCKETS) {
        latency.add(*bucket as usize, *count);
    }

    Cell {
        counted: Duration::from_millis(message.counted_ms),
        requests: message.requests,
        errors: message.errors,
        latency,
        samples: message.samples,
        cpu_sum: message.cpu_sum,
        memory_peak: message.memory_peak.map(Bytes),
        disk_peak: message.disk_peak.map(|per_mille| per_mille.min(1_000)),
        faults: Faults { crashes: message.crashes, oom_kills: message.oom_kills },
        first_fault: message.first_fault_unix_ms.map(WallTime),
        started: message.started_unix_ms.map(WallTime),
    }
}

/// Converts a point to its message.
#[must_use]
pub fn render_point(point: &Point) -> v1::HistoryPoint {
    v1::HistoryPoint {
        start_unix_ms: point.start.0,
        requests_per_second: point.requests_per_second,
        error_share: point.error_share,
        p95_ms: point.p95.map(|time| time.as_secs_f64() * 1e3),
        slowest_ms: point.slowest.map(|time| time.as_secs_f64() * 1e3),
        cpu_milli: point.cpu.map(|cpu| cpu.0),
        memory_bytes: point.memory.map(|memory| memory.0),
        disk_share: point.disk_per_mille.map(|per_mille| f64::from(per_mille) / 1e3),
        partial: point.is_partial,
    }
}

/// Shortens a request's texts, and makes them safe to print. Most come from an anonymous client.
/// The result has no node, because only the leader may say which one reported it.
#[must_use]
pub fn sanitize_request(request: &v1::LoggedRequest) -> v1::LoggedRequest {
    let word = |text: &str| sanitize(text, WORD_BYTES_MAX);
    v1::LoggedRequest {
        at_unix_ms: request.at_unix_ms,
        node: String::new(),
        client: word(&request.client),
        method: word(&request.method),
        path: sanitize(&request.path, PATH_BYTES_MAX),
        status: request.status,
        reason: word(&request.reason),
        duration_ms: request.duration_ms,
        task_id: word(&request.task_id),
        version: request.version,
        request_id: word(&request.request_id),
        omitted: request.omitted,
        refused: request.refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_round_trips() {
        let mut cell = Cell {
            counted: Duration::from_secs(1),
            requests: 2,
            errors: 3,
            latency: Histogram::default(),
            samples: 4,
            cpu_sum: Some(0),
            memory_peak: Some(Bytes(5)),
            disk_peak: Some(6),
            faults: Faults { crashes: 7, oom_kills: 8 },
            first_fault: Some(WallTime(9)),
            started: Some(WallTime(10)),
        };
        cell.latency.record(Duration::from_millis(11));
        assert_eq!(parse_cell(&render_cell(&cell)), cell);
        assert_eq!(parse_cell(&render_cell(&Cell::default())), Cell::default());
    }

    #[test]
    fn request_cannot_forge_a_line_or_a_node() {
        let path = format!("/a\n\u{1b}[2J{}", "x".repeat(9_000));
        let forged = v1::LoggedRequest { path, node: "m1".into(), ..Default::default() };
        let clean = sanitize_request(&forged);
        assert!(clean.path.starts_with("/a  [2Jx") && clean.path.len() == PATH_BYTES_MAX);
        assert_eq!(clean.node, "");
    }
}
