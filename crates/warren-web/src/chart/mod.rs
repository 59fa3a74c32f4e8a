//! Line charts with one series per version, plus the threshold. Series never differ by colour
//! alone.

mod history;

pub(crate) use history::{history, is_empty};

use maud::{Html, html};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_view::comparison::{CURRENT_MS, ComparedMetric, METRICS, has_requests, of};
use warren_view::format::{duration, now_unix_ms};
use warren_wire::v1;

/// The size of the plot, in SVG user units. The axis labels are outside of it, and the stylesheet
/// scales both.
const WIDTH: f64 = 240.0;
const HEIGHT: f64 = 80.0;
/// The width of a step's label, in the same units.
const LABEL_WIDTH: f64 = 32.0;
/// The metrics that have a chart even without a threshold.
const CHARTED: [&str; 3] = ["Errors", "p95", "Requests/s"];
/// Minimum time span of a chart, in milliseconds, so that two samples don't fill it.
const SPAN_MS_MIN: u64 = 60_000;

/// One metric over time.
struct Chart<'a> {
    title: &'a str,
    /// How long ago each sample was, in milliseconds, oldest first.
    ago_ms: &'a [u64],
    /// How far back the time axis goes.
    span_ms: u64,
    /// Samples that are this far apart aren't connected.
    gap_ms: u64,
    /// One line for each version.
    lines: Vec<Line>,
    /// The moments to mark, oldest first.
    steps: &'a [Step<'a>],
    /// The new version's threshold, if any. A value equal to it still passes.
    limit: Option<f64>,
    /// Formats a value.
    format: fn(f64) -> String,
}

/// A marked moment, such as a change of the traffic weight.
struct Step<'a> {
    ago_ms: u64,
    /// A few characters, as in `25%`.
    label: &'a str,
}

/// One value of a series.
struct Point {
    ago_ms: u64,
    value: f64,
}

/// One version's series.
struct Line {
    /// The version, as in `v2`.
    name: String,
    /// `old` or `new`, for the stylesheet.
    class: &'static str,
    /// The value of each sample. Absent if there were no requests.
    values: Vec<Option<f64>>,
}

/// Charts of the traffic of the last half hour, with the versions, thresholds and steps of
/// `rollout`. `samples` has the oldest first. Empty with fewer than two samples, or without
/// requests.
pub(crate) fn traffic(samples: &[v1::TrafficSample], rollout: &v1::Rollout) -> Html {
    if samples.len() < 2 || !has_requests(samples) {
        return Html::default();
    }

    // Charts end at the latest sample, so that they don't change on every reload. If that is stale,
    // they end now.
    let newest_ago_ms = samples.last().map(|sample| sample.ago_ms);
    let end_ago_ms = newest_ago_ms.filter(|ago| *ago < CURRENT_MS).unwrap_or_default();
    let ago_ms: Vec<u64> =
        samples.iter().map(|sample| sample.ago_ms.saturating_sub(end_ago_ms)).collect();
    let steps = weight_changes(rollout, end_ago_ms);
    let versions = charted_versions(samples, rollout);
    let span_ms = ago_ms[0].max(SPAN_MS_MIN).next_multiple_of(SPAN_MS_MIN);

    let mut charts = Vec::new();
    for metric in &METRICS {
        let limit = metric.limit(rollout);
        if limit.is_some() || CHARTED.contains(&metric.name) {
            charts.push(Chart {
                title: metric.name,
                ago_ms: &ago_ms,
                span_ms,
                gap_ms: CURRENT_MS,
                lines: lines(samples, &versions, metric),
                steps: &steps,
                limit,
                format: metric.format,
            });
        }
    }
    html! { @for chart in &charts { (chart.draw(&chart.legend())) } }
}

/// The rollout's changes of the traffic weight, relative to the end of the chart, which was
/// `end_ms` ago.
fn weight_changes(rollout: &v1::Rollout, end_ms: u64) -> Vec<Step<'_>> {
    let age = age_ms(rollout);
    let shifts = rollout.timeline.iter().filter(|moment| moment.action == "shifted");
    let steps = shifts.filter_map(|moment| {
        let label = moment.text.split(' ').find(|word| word.ends_with('%'))?;
        Some(Step { ago_ms: age.checked_sub(moment.after_ms + end_ms)?, label })
    });
    steps.collect()
}

/// The versions to chart, each with its CSS class.
fn charted_versions(
    samples: &[v1::TrafficSample],
    rollout: &v1::Rollout,
) -> BTreeMap<u32, &'static str> {
    let mut versions = BTreeMap::new();
    if rollout.from_version == 0 {
        // Outside a rollout, omitting earlier versions would hide their incidents, and show steady
        // traffic as growth.
        for traffic in samples.iter().flat_map(|sample| &sample.versions) {
            versions.insert(traffic.version, "old");
        }
    } else {
        versions.insert(rollout.from_version, "old");
    }
    versions.insert(rollout.to_version, "new");

    // The API uses 0 for "no version".
    versions.remove(&0);
    versions
}

fn lines(
    samples: &[v1::TrafficSample],
    versions: &BTreeMap<u32, &'static str>,
    metric: &ComparedMetric,
) -> Vec<Line> {
    let lines = versions.iter().map(|(&version, &class)| {
        let values = samples.iter().map(|sample| of(sample, version).and_then(metric.of));
        Line { name: format!("v{version}"), class, values: values.collect() }
    });
    lines.collect()
}

/// How long ago a rollout started.
pub(crate) fn age_ms(rollout: &v1::Rollout) -> u64 {
    match rollout.ended_unix_ms {
        0 => rollout.duration_ms,
        ended => rollout.duration_ms + now_unix_ms().saturating_sub(ended),
    }
}

impl Chart<'_> {
    /// Renders the chart. The `legend` repeats what matters, so the graphic isn't needed to read
    /// it.
    fn draw(&self, legend: &Html) -> Html {
        let values = self.lines.iter().flat_map(|line| line.values.iter().flatten().copied());
        let y_max = round_up(values.chain(self.limit).fold(0.0, f64::max));
        let span = self.span_ms.max(1);

        let y = |value: f64| if y_max > 0.0 { HEIGHT * (1.0 - value / y_max) } else { HEIGHT };
        let x = |ago: u64| WIDTH * (1.0 - ago as f64 / span as f64);
        let ticks = if y_max > 0.0 { &[0.0, y_max / 2.0, y_max][..] } else { &[0.0] };

        // Where labels would overlap, only the newer step has one.
        let steps: Vec<_> = self.steps.iter().rev().filter(|step| step.ago_ms <= span).collect();
        let mut labelled = steps.clone();
        labelled.dedup_by(|older, newer| x(newer.ago_ms) - x(older.ago_ms) < LABEL_WIDTH);

        html! {
            figure {
                figcaption { strong { (self.title) } small { (legend) } }
                svg viewBox={ "-46 -16 " (WIDTH + 52.0) " " (HEIGHT + 34.0) } aria-hidden="true" {
                    @for &tick in ticks {
                        line x2=(WIDTH) y1=(y(tick)) y2=(y(tick)) {}
                        text x="-6" y=(y(tick) + 4.0) text-anchor="end" { ((self.format)(tick)) }
                    }
                    @for (ago, anchor) in [(span, "start"), (span / 2, "middle"), (0, "end")] {
                        text x=(x(ago)) y=(HEIGHT + 15.0) text-anchor=(anchor) {
                            @if ago == 0 { "now" } @else { "−" (duration(Duration::from_millis(ago))) }
                        }
                    }
                    @for step in steps {
                        @let x = x(step.ago_ms).round();
                        line.step x1=(x) x2=(x) y2=(HEIGHT) {}
                    }
                    @for step in labelled {
                        text x=(x(step.ago_ms).round()) y="-5" text-anchor="middle" { (step.label) }
                    }
                    @if let Some(limit) = self.limit {
                        @let y = coordinate(y(limit));
                        line.limit x2=(WIDTH) y1=(y) y2=(y) {}
                    }
                    @for line in &self.lines {
                        @for segment in self.segments(line) {
                            @let is_dot = segment.len() == 1;
                            polyline.(line.class).dot[is_dot]
                                points=(points(&segment, x, y)) {}
                        }
                    }
                }
            }
        }
    }

    /// Each series' style and current value, and the threshold.
    fn legend(&self) -> Html {
        let is_current = self.ago_ms.last().is_some_and(|ago| *ago < CURRENT_MS);
        let current_value =
            |line: &Line| if is_current { line.values.last().copied().flatten() } else { None };
        html! {
            @for line in &self.lines {
                @let value = current_value(line);
                svg viewBox="0 0 16 8" aria-hidden="true" { polyline.(line.class) points="1,4 15,4" {} }
                " " (line.name) " " (value.map_or_else(|| "–".to_owned(), self.format)) " "
            }
            @if let Some(limit) = self.limit { "· limit " ((self.format)(limit)) }
        }
    }

    /// Splits a series into connected segments. There's a gap wherever the version had no requests,
    /// and wherever nobody counted them.
    fn segments(&self, line: &Line) -> Vec<Vec<Point>> {
        let mut segments = Vec::new();
        let mut current: Vec<Point> = Vec::new();
        for (&ago_ms, &value) in self.ago_ms.iter().zip(&line.values) {
            if let Some(previous) = current.last()
                && (value.is_none() || previous.ago_ms.abs_diff(ago_ms) >= self.gap_ms)
            {
                segments.push(std::mem::take(&mut current));
            }
            if let Some(value) = value {
                current.push(Point { ago_ms, value });
            }
        }

        if !current.is_empty() {
            segments.push(current);
        }
        segments
    }
}

/// Rounds up to 1, 2, 4, 6 or 8 times a power of ten, so that the middle of the axis is a round
/// number too.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let mut tops = [1.0, 2.0, 4.0, 6.0, 8.0, 10.0].into_iter().map(|factor| factor * power);
    tops.find(|top| *top >= value).unwrap_or(value)
}

/// The first point is repeated, which makes a single sample a visible dot.
fn points(segment: &[Point], x: impl Fn(u64) -> f64, y: impl Fn(f64) -> f64) -> String {
    let points = segment.iter().take(1).chain(segment);
    let points =
        points.map(|point| [coordinate(x(point.ago_ms)), coordinate(y(point.value))].join(","));
    points.collect::<Vec<_>>().join(" ")
}

fn coordinate(value: f64) -> String {
    format!("{value:.1}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{limited, samples};
    use warren_view::format::percent;

    #[test]
    fn lines_have_gaps_and_the_legend_has_the_numbers() {
        let line = |name: &str, class, values: &[Option<f64>]| Line {
            name: name.to_owned(),
            class,
            values: values.to_vec(),
        };
        let old = line("v1", "old", &[Some(0.0), Some(0.1), Some(0.1), None, Some(0.0)]);
        let new = line("v2", "new", &[None, None, None, Some(0.2), None]);
        let mut chart = Chart {
            title: "Errors",
            ago_ms: &[120_000, 110_000, 20_000, 10_000, 0],
            span_ms: 120_000,
            gap_ms: CURRENT_MS,
            lines: vec![old, new],
            steps: &[
                Step { ago_ms: 200_000, label: "5%" },
                Step { ago_ms: 61_000, label: "10%" },
                Step { ago_ms: 60_000, label: "25%" },
            ],
            limit: Some(0.35),
            format: percent,
        };
        let drawn = chart.draw(&chart.legend()).into_string();
        for part in [
            " v1 0.0% ",
            " v2 – · limit 35.0%",
            // Nobody counted requests for a minute and a half after this.
            r#"<polyline class="old" points="0.0,80.0 0.0,80.0 20.0,60.0">"#,
            r#"<polyline class="new dot" points="220.0,40.0 220.0,40.0">"#,
            r#"<line class="step" x1="120""#,
            ">25%<",
            ">20.0%<",
            ">40.0%<",
            ">−2m<",
        ] {
            assert!(drawn.contains(part), "{part}: {drawn}");
        }
        assert!(!drawn.contains(">10%<") && !drawn.contains(">5%<"), "no room: {drawn}");
        chart.ago_ms = &[240_000, 230_000, 220_000, 210_000, 200_000];
        assert!(chart.legend().into_string().contains(" v1 – "), "stale values aren't current");
    }

    #[test]
    fn service_chart_includes_earlier_versions() {
        let steady = v1::Rollout { to_version: 1, ..Default::default() };
        assert!(traffic(&samples(), &steady).into_string().contains("v2 12.5%"));
    }

    #[test]
    fn a_threshold_gives_its_metric_a_chart() {
        let charts = |query| traffic(&samples(), &limited(query, None, Some(0.25))).into_string();
        assert_eq!(charts("error_rate").matches("<figure>").count(), CHARTED.len());
        assert_eq!(charts("latency_p99").matches("<figure>").count(), CHARTED.len() + 1);
        assert!(charts("error_rate").contains("v2 12.5% · limit 25.0%"));
        assert_eq!(traffic(&samples()[..1], &v1::Rollout::default()).into_string(), "");
    }
}
