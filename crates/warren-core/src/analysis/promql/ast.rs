//! The syntax tree of a query.

use regex::bytes::Regex;
use std::collections::BTreeMap;

/// A node of the query's syntax tree.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Number(f64),
    /// One value for each series.
    Series(Selector, RangeFunction),
    /// An aggregation over all series.
    Aggregation(Aggregation, Box<Self>),
    /// A quantile of a histogram, whose buckets are series.
    Quantile(f64, Selector, RangeFunction),
    Binary(Box<Self>, Operation, Box<Self>),
}

/// A binary operator: `+`, `-`, `*` or `/`.
pub(super) type Operation = fn(f64, f64) -> f64;

/// How a series' values in the window are reduced to one value.
#[derive(Clone, Copy, Debug)]
pub(super) enum RangeFunction {
    Average,
    /// How much a counter has increased.
    Increase,
    /// The same per second.
    Rate,
    /// How much a gauge changes per second.
    Slope,
}

/// An aggregation operator, which combines several series into one value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Aggregation {
    Sum,
    Average,
    Max,
}

/// Selects series by name and labels.
#[derive(Clone, Debug)]
pub(super) struct Selector {
    pub(super) name: String,
    pub(super) matchers: Vec<Matcher>,
}

/// A label matcher. A series without the label has an empty value.
#[derive(Clone, Debug)]
pub(super) struct Matcher {
    pub(super) label: String,
    pub(super) value: LabelValue,
    /// Whether the match is inverted.
    pub(super) is_negated: bool,
}

#[derive(Clone, Debug)]
pub(super) enum LabelValue {
    Text(String),
    Pattern(Regex),
}

impl Node {
    /// The selectors at the leaves of the syntax tree.
    pub(super) fn leaves(&self) -> Vec<(&Selector, RangeFunction)> {
        match self {
            Self::Number(_) => Vec::new(),
            Self::Series(selector, function) | Self::Quantile(_, selector, function) => {
                vec![(selector, *function)]
            }
            Self::Aggregation(_, inner) => inner.leaves(),
            Self::Binary(left, _, right) => [left.leaves(), right.leaves()].concat(),
        }
    }
}

impl Selector {
    /// Whether a series with these labels matches.
    pub(super) fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.matchers.iter().all(|matcher| {
            let value = labels.get(&matcher.label).map_or("", String::as_str);
            let is_equal = match &matcher.value {
                LabelValue::Text(text) => value == text,
                LabelValue::Pattern(pattern) => pattern.is_match(value.as_bytes()),
            };
            is_equal != matcher.is_negated
        })
    }
}
