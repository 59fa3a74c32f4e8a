//! Queries for the `scrape` source. They're a small subset of PromQL: `rate`, `increase`, `deriv`,
//! `sum`, `avg`, `max`, `histogram_quantile`, label matchers, numbers and `+ - * /`. Two things
//! differ:
//!
//! - There are no range selectors such as `[5m]`. The window of the metric takes their place.
//! - Every value is per task, averaged if there are several. So thresholds mean the same in each
//!   step, and a revision with one task can be compared with one that has ten.

mod ast;
mod evaluate;
pub(crate) mod exposition;
mod expression;
mod parse;

pub use expression::Expression;

#[cfg(test)]
mod tests;
