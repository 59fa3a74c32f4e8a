//! The charts of a service's or a node's history.

use super::{Chart, Line, Step};
use crate::markup::local_time;
use maud::{Html, html};
use std::time::Duration;
use warren_view::format::{duration, latency, percent, rate, size};
use warren_wire::v1::{self, HistoryPoint, MarkKind};

const MIB: f64 = (1_u64 << 20) as f64;
const GIB: f64 = (1_u64 << 30) as f64;

/// The fewest steps on a chart's axis. Every period has a multiple of this.
const STEPS_MIN: usize = 6;

/// Something that a chart shows.
struct Measure {
    title: &'static str,
    value: fn(&HistoryPoint) -> Option<f64>,
    /// What the chart counts in, so that its axis has round numbers.
    unit: f64,
    /// Formats a value in that unit.
    format: fn(f64) -> String,
    limit: Option<f64>,
}

impl Measure {
    fn new(
        title: &'static str,
        value: fn(&HistoryPoint) -> Option<f64>,
        format: fn(f64) -> String,
    ) -> Self {
        Self { title, value, unit: 1.0, format, limit: None }
    }
}

/// One chart for each measure that has a value in the period.
pub(crate) fn history(whole: &v1::History) -> Vec<Html> {
    let history = &without_empty_start(whole);
    let mut measures = Vec::new();
    // A database has no requests that Warren sees, which isn't the same as none.
    if history.points.iter().any(|point| point.error_share.is_some()) {
        measures.extend([
            // Per second, a small site would always show 0.0.
            Measure::new("Requests/min", |point| Some(point.requests_per_second? * 60.0), rate),
            Measure::new("Errors", |point| point.error_share, percent),
            Measure::new("p95", |point| point.p95_ms, latency),
            Measure::new("Slowest response", |point| point.slowest_ms, latency),
        ]);
    }
    measures.extend([
        Measure::new("CPU, in cores", |point| Some(f64::from(point.cpu_milli?) / 1e3), cores),
        memory(history),
        Measure::new("Disk", |point| point.disk_share, percent),
    ]);

    let span_ms = history.step_ms * (history.points.len() as u64).saturating_sub(1);
    let ago = |unix_ms| history.end_unix_ms.saturating_sub(unix_ms).min(span_ms);
    // A point is in the middle of its step, or of as much as has passed of it.
    let middle = |point: &HistoryPoint| {
        let start = point.start_unix_ms;
        start.midpoint(history.end_unix_ms.min(start + history.step_ms))
    };
    let ago_ms: Vec<u64> = history.points.iter().map(|point| ago(middle(point))).collect();
    let labels: Vec<String> = history.marks.iter().map(label).collect();
    let marks = history.marks.iter().zip(&labels);
    let steps: Vec<_> =
        marks.map(|(mark, label)| Step { ago_ms: ago(mark.at_unix_ms), label }).collect();

    let mut charts = Vec::new();
    for measure in measures {
        let in_unit = |value: f64| value / measure.unit;
        let values: Vec<_> =
            history.points.iter().map(|point| (measure.value)(point).map(in_unit)).collect();
        let Some(legend) = legend(history, &measure, &values) else { continue };

        let chart = Chart {
            title: measure.title,
            ago_ms: &ago_ms,
            span_ms,
            gap_ms: u64::MAX,
            lines: lines(&history.points, values),
            steps: &steps,
            limit: measure.limit.map(in_unit),
            format: measure.format,
        };
        charts.push(chart.draw(&legend));
    }
    charts
}

/// Leaves out the steps before a new service or node existed, which would squeeze its data into the
/// right edge.
fn without_empty_start(history: &v1::History) -> v1::History {
    let empty_count = history.points.iter().take_while(|point| is_empty(point)).count();

    // Only cut whole multiples, so that the axis keeps round labels.
    let spare = history.points.len().saturating_sub(STEPS_MIN + 1);
    let cut = empty_count.min(spare) / STEPS_MIN * STEPS_MIN;
    v1::History { points: history.points[cut..].to_vec(), ..history.clone() }
}

/// Whether a step is from before there was anything to measure. A gap isn't.
pub(crate) fn is_empty(point: &HistoryPoint) -> bool {
    *point == HistoryPoint { start_unix_ms: point.start_unix_ms, ..Default::default() }
}

/// A dashed line through all values if some lack a node's part, and a solid one through the others.
fn lines(points: &[HistoryPoint], values: Vec<Option<f64>>) -> Vec<Line> {
    let mut solid = Line { name: String::new(), class: "new", values: Vec::new() };
    for (point, value) in points.iter().zip(&values) {
        solid.values.push(if point.partial { None } else { *value });
    }
    if solid.values == values {
        return vec![solid];
    }
    vec![Line { name: String::new(), class: "old", values }, solid]
}

fn memory(history: &v1::History) -> Measure {
    let highest = history.points.iter().map(|point| point.memory_bytes).max().flatten();
    let is_large = highest.max(history.memory_limit_bytes).is_some_and(|bytes| bytes > 1_000 << 20);

    let value = |point: &HistoryPoint| Some(point.memory_bytes? as f64);
    let limit = history.memory_limit_bytes.map(|bytes| bytes as f64);
    if is_large {
        Measure { unit: GIB, limit, ..Measure::new("Memory", value, |count| bytes(count * GIB)) }
    } else {
        Measure { unit: MIB, limit, ..Measure::new("Memory", value, |count| bytes(count * MIB)) }
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it came from a u64")]
fn bytes(count: f64) -> String {
    size(count.round() as u64)
}

fn cores(count: f64) -> String {
    if count > 0.0 && count < 0.01 { format!("{count:.3}") } else { format!("{count:.2}") }
}

/// The peak and its time, so that the graphic isn't needed to find it. `None` without any value.
fn legend(history: &v1::History, measure: &Measure, values: &[Option<f64>]) -> Option<Html> {
    let known =
        history.points.iter().zip(values).filter_map(|(point, value)| Some((point, (*value)?)));
    let (point, peak) = known.max_by(|(_, one), (_, other)| one.total_cmp(other))?;
    Some(html! {
        "peak " ((measure.format)(peak))
        @if peak > 0.0 { " in the " (duration(Duration::from_millis(history.step_ms))) " from " (local_time(point.start_unix_ms)) }
        @if let Some(limit) = measure.limit { " · limit " ((measure.format)(limit / measure.unit)) }
    })
}

fn label(mark: &v1::HistoryMark) -> String {
    match mark.kind() {
        MarkKind::Release => format!("v{}", mark.version),
        MarkKind::Restart | MarkKind::Unspecified => "↻".to_owned(),
        MarkKind::Crash => "✕".to_owned(),
        MarkKind::OutOfMemory => "OOM".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_begins_near_the_first_data_but_keeps_a_gap() {
        let length_with = |first: HistoryPoint| {
            let mut points = vec![HistoryPoint::default(); 145];
            points[131] = first;
            without_empty_start(&v1::History { points, ..Default::default() }).points.len()
        };
        assert_eq!(length_with(HistoryPoint::default()), 7);
        assert_eq!(length_with(HistoryPoint { cpu_milli: Some(0), ..Default::default() }), 19);
        assert_eq!(length_with(HistoryPoint { partial: true, ..Default::default() }), 19);
    }

    #[test]
    fn missing_step_is_a_gap_and_unknown_measures_have_no_chart() {
        let point = |mebibytes: Option<u64>| HistoryPoint {
            memory_bytes: mebibytes.map(|count| count << 20),
            requests_per_second: Some(0.0),
            ..Default::default()
        };
        let mut points: Vec<_> = [Some(100), Some(200), None, Some(50), Some(50)].map(point).into();
        for (minute, point) in (0..).zip(&mut points) {
            point.start_unix_ms = minute * 60_000;
        }
        let charts = history(&v1::History {
            step_ms: 60_000,
            end_unix_ms: 270_000,
            points,
            ..Default::default()
        });

        let [memory] = &charts[..] else { panic!("{charts:?}") };
        let drawn = memory.clone().into_string();
        for part in [
            "peak 200Mi",
            r#""0.0,40.0 0.0,40.0 60.0,0.0""#,
            r#""180.0,60.0 180.0,60.0 225.0,60.0""#,
        ] {
            assert!(drawn.contains(part), "{part}: {drawn}");
        }
    }
}
