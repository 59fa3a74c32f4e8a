//! Evaluates a query against what the tasks of one revision have reported.

use super::ast::{Aggregation, Node, Operation, RangeFunction, Selector};
use super::expression::Expression;
use crate::analysis::checks::sample::{Sample, interpolated};
use crate::analysis::checks::series::{TaskValues, increase};
use crate::analysis::checks::source::Window;
use crate::time::ClusterTime;
use std::collections::BTreeMap;

/// The maximum event count of a histogram: 2^53, beyond which a floating-point counter can't be
/// incremented.
const EVENTS_MAX: f64 = 9_007_199_254_740_992.0;

impl Expression {
    /// Evaluates the query for the tasks of one revision.
    #[must_use]
    pub fn evaluate(&self, tasks: &[&TaskValues], window: Window) -> Sample {
        let leaves = self.0.leaves();
        // Leave out tasks without values. One that has just started has no rate yet, and must not
        // count as idle.
        let has_values = |task: &&TaskValues| {
            leaves.iter().any(|(selector, function)| {
                let mut series = task.named(&selector.name, window);
                series.any(|(_, values)| function.of(&values).is_some())
            })
        };
        let tasks = tasks.iter().copied().filter(has_values).collect();
        let reports = Reports { tasks, window };

        if let Node::Quantile(quantile, selector, function) = &self.0 {
            // Return the buckets rather than a number, because their counts determine the
            // quantile's uncertainty.
            return match reports.buckets(selector, *function) {
                Ok(buckets) => Sample::Quantile { quantile: *quantile, buckets },
                Err(sample) => sample,
            };
        }

        match reports.value(&self.0) {
            Ok(Value::Number(number)) => Sample::of(number),
            Ok(Value::Series(points)) => average(&points),
            Err(sample) => sample,
        }
    }
}

/// The value of a subexpression.
enum Value<'a> {
    Number(f64),
    /// One value for each series, ordered by task.
    Series(Vec<Point<'a>>),
}

/// The value of one series.
#[derive(Clone, Copy)]
struct Point<'a> {
    /// The position of its task.
    task: usize,
    labels: &'a BTreeMap<String, String>,
    value: f64,
}

/// What the tasks have reported in a window.
struct Reports<'a> {
    tasks: Vec<&'a TaskValues>,
    window: Window,
}

impl<'a> Reports<'a> {
    /// The value of a subexpression, or why there is none.
    fn value(&self, node: &'a Node) -> Result<Value<'a>, Sample> {
        Ok(match node {
            Node::Number(number) => Value::Number(*number),
            Node::Series(selector, function) => Value::Series(self.points(selector, *function)?),
            Node::Aggregation(aggregation, inner) => match self.value(inner)? {
                Value::Series(points) => Value::Number(self.aggregate(*aggregation, &points)),
                number @ Value::Number(_) => number,
            },
            Node::Quantile(quantile, selector, function) => {
                Value::Number(interpolated(*quantile, &self.buckets(selector, *function)?))
            }
            Node::Binary(left, operation, right) => {
                binary(self.value(left)?, *operation, self.value(right)?)?
            }
        })
    }

    fn points(
        &self,
        selector: &'a Selector,
        function: RangeFunction,
    ) -> Result<Vec<Point<'a>>, Sample> {
        let mut points = Vec::new();
        for (task, reported) in self.tasks.iter().copied().enumerate() {
            let matching_series = reported
                .named(&selector.name, self.window)
                .filter(|(series, _)| selector.matches(&series.labels));
            for (series, values) in matching_series {
                if let Some(value) = function.of(&values) {
                    points.push(Point { task, labels: &series.labels, value });
                }
            }
        }

        if points.is_empty() {
            let labels = if selector.matchers.is_empty() { "" } else { " with these labels" };
            let needed = match function {
                RangeFunction::Average => "a value",
                RangeFunction::Increase | RangeFunction::Rate | RangeFunction::Slope => {
                    "two values"
                }
            };
            let why = format!("no task has reported {needed} of {}{labels}", selector.name);
            return Err(Sample::NoData(why));
        }
        Ok(points)
    }

    /// The buckets of a histogram, with the events that all tasks have counted there in the window.
    fn buckets(
        &self,
        selector: &'a Selector,
        function: RangeFunction,
    ) -> Result<Vec<(f64, f64)>, Sample> {
        let counted = match function {
            RangeFunction::Rate | RangeFunction::Increase | RangeFunction::Slope => {
                RangeFunction::Increase
            }
            RangeFunction::Average => RangeFunction::Average,
        };
        buckets_of(&self.points(selector, counted)?)
    }

    fn aggregate(&self, aggregation: Aggregation, points: &[Point<'_>]) -> f64 {
        let values = points.iter().map(|point| point.value);
        match aggregation {
            Aggregation::Sum => values.sum::<f64>() / self.tasks.len() as f64,
            Aggregation::Average => values.sum::<f64>() / points.len() as f64,
            Aggregation::Max => values.fold(f64::NEG_INFINITY, f64::max),
        }
    }
}

impl RangeFunction {
    /// The value of a series from its values in the window, oldest first. `None` if there are too
    /// few, or the result isn't finite.
    fn of(self, values: &[(ClusterTime, f64)]) -> Option<f64> {
        let (first, _) = values.first()?;
        let (last, _) = values.last()?;
        let seconds = last.since(*first).as_secs_f64();
        let growth =
            || -> f64 { values.windows(2).map(|pair| increase(pair[0].1, pair[1].1)).sum() };
        let sum = || -> f64 { values.iter().map(|(_, value)| value).sum() };

        let value = match self {
            Self::Average => sum() / values.len() as f64,
            Self::Increase | Self::Rate | Self::Slope if seconds <= 0.0 => return None,
            Self::Increase => growth(),
            Self::Rate => growth() / seconds,
            Self::Slope => slope(values),
        };
        value.is_finite().then_some(value)
    }
}

/// The slope of the least-squares line through `values`, per second, like `deriv` in PromQL. Values
/// are taken relative to the first, so that a constant series has a slope of exactly 0.
fn slope(values: &[(ClusterTime, f64)]) -> f64 {
    let (start, base) = values[0];
    let points = values.iter().map(|(at, value)| (at.since(start).as_secs_f64(), value - base));
    let mean = points.clone().map(|(x, _)| x).sum::<f64>() / values.len() as f64;
    let covariance: f64 = points.clone().map(|(x, y)| (x - mean) * y).sum();
    covariance / points.map(|(x, _)| (x - mean).powi(2)).sum::<f64>()
}

/// The value of a query whose result is one series for each task.
fn average(points: &[Point<'_>]) -> Sample {
    if points.windows(2).any(|pair| pair[0].task == pair[1].task) {
        let why = "a task reports several series of this metric: write sum(…), avg(…) or max(…)";
        return Sample::Error(why.to_owned());
    }
    // A task without requests has no error rate, but others may have one.
    let values = points.iter().map(|point| point.value).filter(|value| value.is_finite());
    let values: Vec<f64> = values.collect();
    Sample::of(values.iter().sum::<f64>() / values.len() as f64)
}

/// Applies a binary operator. Series on the two sides match if they have the same labels.
fn binary<'a>(
    left: Value<'a>,
    operation: Operation,
    right: Value<'a>,
) -> Result<Value<'a>, Sample> {
    let map_values = |mut points: Vec<Point<'a>>, apply: &dyn Fn(f64) -> f64| {
        for point in &mut points {
            point.value = apply(point.value);
        }
        Value::Series(points)
    };

    Ok(match (left, right) {
        (Value::Number(left), Value::Number(right)) => Value::Number(operation(left, right)),
        (Value::Series(points), Value::Number(right)) => {
            map_values(points, &|left| operation(left, right))
        }
        (Value::Number(left), Value::Series(points)) => {
            map_values(points, &|right| operation(left, right))
        }
        (Value::Series(left), Value::Series(right)) => {
            let right_values: BTreeMap<_, f64> =
                right.into_iter().map(|point| ((point.task, point.labels), point.value)).collect();
            let mut matched = Vec::new();
            for point in left {
                if let Some(right_value) = right_values.get(&(point.task, point.labels)) {
                    matched.push(Point { value: operation(point.value, *right_value), ..point });
                }
            }

            if matched.is_empty() {
                let why = "the two metrics have different labels: write sum(…) around each of them";
                return Err(Sample::Error(why.to_owned()));
            }
            Value::Series(matched)
        }
    })
}

/// Adds up the buckets of all series. Buckets are cumulative, and the `le` label holds their upper
/// bound.
fn buckets_of(points: &[Point<'_>]) -> Result<Vec<(f64, f64)>, Sample> {
    let bound = |point: &Point<'_>| point.labels.get("le")?.parse::<f64>().ok();
    let mut buckets: Vec<(f64, f64)> =
        points.iter().filter_map(|point| Some((bound(point)?, point.value))).collect();

    // Merge the buckets that have the same upper bound.
    buckets.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    buckets.dedup_by(|(bound, count), (kept_bound, kept_count)| {
        let is_same = bound.total_cmp(kept_bound).is_eq();
        if is_same {
            *kept_count += *count;
        }
        is_same
    });

    let is_wrong = |count: &f64| !(0.0..=EVENTS_MAX).contains(count);
    if let Some(count) = buckets.iter().map(|(_, count)| *count).find(is_wrong) {
        return Err(Sample::Error(format!(
            "a bucket of the histogram has {count:e} events, which cannot be right: check what the application reports"
        )));
    }

    // A histogram has at least one finite bucket, and ends with `+Inf`, which counts all events.
    let last = buckets.last().filter(|(bound, _)| bound.is_infinite() && buckets.len() > 1);
    match last {
        None => {
            let why = "these are not the buckets of a histogram: some labels le are missing";
            Err(Sample::Error(why.to_owned()))
        }
        Some((_, all)) if *all <= 0.0 => {
            let why = "the histogram has counted nothing in this time";
            Err(Sample::NoData(why.to_owned()))
        }
        Some(_) => Ok(buckets),
    }
}
