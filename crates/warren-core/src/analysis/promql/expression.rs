//! A parsed query, and what it needs from tasks.

use super::ast::{Node, RangeFunction};
use super::parse;
use std::collections::BTreeSet;

/// A query for the metrics that tasks serve.
#[derive(Clone, Debug)]
pub struct Expression(pub(super) Node);

impl Expression {
    /// Parses a query.
    ///
    /// # Errors
    /// What is wrong with it, and how to write it.
    pub fn parse(query: &str) -> Result<Self, String> {
        let node = parse::parse(query)?;
        if node.leaves().is_empty() {
            return Err("write the name of a metric, as in sum(rate(jobs_total))".to_owned());
        }
        Ok(Self(node))
    }

    /// The names of the series that it needs.
    #[must_use]
    pub fn names(&self) -> BTreeSet<&str> {
        self.0.leaves().into_iter().map(|(selector, _)| selector.name.as_str()).collect()
    }

    /// Whether it compares the values of a series at several times.
    #[must_use]
    pub fn reads_counters(&self) -> bool {
        let is_counter = |function| match function {
            RangeFunction::Increase | RangeFunction::Rate | RangeFunction::Slope => true,
            RangeFunction::Average => false,
        };
        self.0.leaves().into_iter().any(|(_, function)| is_counter(function))
    }
}
