//! Measures the metrics of a rollout, and compares them with their thresholds.
//!
//! Sources report to the leader, which remembers the values for as long as the longest window. A
//! measurement reads one metric of both revisions from there. Its result is stored in the state,
//! where all measurements of a step count together.
//!
//! | question | file |
//! |---|---|
//! | What is measured, with which thresholds? | `rule` |
//! | What has a source reported? | `source`, and `requests`, `tasks` and `responses` for each kind of source |
//! | What do tasks serve, and how is it queried? | `series` and `../promql` |
//! | How does a value compare with a threshold? | `sample`, and `binomial` for proportions of requests |
//! | What does one measurement say? | `verdict` |
//! | What do several of them say? | `tally` |

mod binomial;
mod requests;
mod responses;
mod rule;
pub(super) mod sample;
pub(super) mod series;
pub(super) mod source;
mod tally;
mod task_query;
mod tasks;
mod verdict;

pub use crate::analysis::promql::Expression;
pub use crate::analysis::promql::exposition::Exposition;
pub use requests::RequestWindow;
pub use responses::{MetricQuery, MetricResponses};
pub use rule::{Rule, rules};
pub use sample::{Sample, Track};
pub use series::{SERIES_MAX, Series, SourceProblems, TaskMetrics, TaskValues};
pub use source::{Source, Window};
pub use tally::{GOOD_MIN, Measurements, MetricResult, Tallies, Tally};
pub use task_query::{Scrape, TaskQuery, check_names};
pub use tasks::TaskWindow;
pub use verdict::{Measurement, Verdict, assess};

pub(crate) use tasks::TASKS_MAX;

#[cfg(test)]
mod tests;
