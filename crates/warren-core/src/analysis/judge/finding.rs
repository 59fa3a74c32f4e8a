//! The judge's finding, with the numbers behind it.

use super::metric::{Metric, Sides, WAYS, slow_for_new, stall_threshold};
use crate::analysis::request_counts::Histogram;
use crate::units::{latency, percent};
use std::fmt;

/// The reason to roll back, in numbers. Its text is for users, and has no full stop.
#[derive(Clone, PartialEq, Debug)]
pub struct Finding {
    /// The metric that is worse than allowed.
    pub metric: Metric,
    /// The requests since the evidence began to rise.
    pub requests: Sides,
    /// The criterion with the most evidence: an index into [`Requests::bad`](super::Requests::bad).
    pub way: usize,
    /// The stable version's latency threshold for each quantile, as the last bucket that isn't
    /// slow.
    pub slow: [usize; WAYS],
    /// The highest rate of bad requests that the stable version's history explains. Absent while a
    /// stable task gets requests.
    pub past_limit: Option<f64>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sides { new, stable } = self.requests;
        let took_over = |bucket| format!(" took over {}", latency(Histogram::upper_end(bucket)));
        let (new_outcome, stable_outcome) = match self.metric {
            Metric::Errors => (" failed".to_owned(), String::new()),
            // The second way leaves out redirects.
            Metric::Unsuccessful if self.way > 0 => (" got a 4xx".to_owned(), String::new()),
            Metric::Unsuccessful => (" got a 4xx or a redirect".to_owned(), String::new()),
            Metric::Stalls => (took_over(stall_threshold(&self.slow)), String::new()),
            Metric::Latency => {
                (took_over(slow_for_new(self.slow[self.way])), took_over(self.slow[self.way]))
            }
        };

        write!(
            f,
            "{} of the last {} requests to the new version{new_outcome}",
            new.bad[self.way], new.all
        )?;
        if let Some(limit) = self.past_limit {
            write!(f, ", while up to {} would be normal for the stable one", percent(limit))
        } else {
            let bad = stable.bad[self.way];
            write!(f, ", and {bad} of {} to the stable version{stable_outcome}", stable.all)
        }
    }
}
