//! The results of several measurements of one metric. They are part of the replicated state, so a
//! new leader continues to count.

use super::verdict::{Measurement, Verdict};
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strum::Display;

/// The good measurements that a gate needs. One or two can be luck.
pub const GOOD_MIN: u32 = 3;
/// The number of consecutive source failures after which the metric counts as errored.
const ERRORS_MAX: u32 = 4;
/// The number of measurements without a value after which the metric counts as inconclusive.
const UNCLEAR_MAX: u32 = 2;

/// The combined result of a metric's measurements in one step, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[derive(Display)]
#[strum(serialize_all = "kebab-case")]
pub enum MetricResult {
    /// The gate of the step may open.
    Passed,
    /// There is too little data to decide.
    Inconclusive,
    /// The metric's source is failing.
    Errored,
    /// The new revision has failed.
    Failed,
}

/// The measurements of one metric in one step.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tally {
    /// When the metric was last measured.
    pub at: ClusterTime,
    /// The good measurements, including those with a warning.
    pub good: u32,
    /// The measurements with a warning.
    pub warned: u32,
    /// The failed measurements.
    pub failed: u32,
    /// The failed measurements since the last good one.
    pub failed_in_a_row: u32,
    /// The measurements without a value.
    pub unclear: u32,
    /// The source's failures since its last successful response.
    pub errors_in_a_row: u32,
    /// When the source started failing. Absent if it works.
    pub blind_since: Option<ClusterTime>,
    /// The last measurement.
    pub last: Option<Measurement>,
}

impl Tally {
    /// Adds a measurement. A good one only counts for the gate if the step `holds` its traffic
    /// weight.
    pub(crate) fn add(&mut self, measurement: Measurement, at: ClusterTime, holds: bool) {
        match measurement.verdict {
            Verdict::Pass | Verdict::Warn => {
                self.good += u32::from(holds);
                self.warned += u32::from(measurement.verdict == Verdict::Warn);
                self.failed_in_a_row = 0;
            }
            Verdict::Fail => {
                self.failed += 1;
                self.failed_in_a_row += 1;
            }
            Verdict::NoData => self.unclear += u32::from(holds),
            Verdict::Error => {
                self.errors_in_a_row += 1;
                self.blind_since.get_or_insert(at);
            }
        }

        if measurement.verdict != Verdict::Error {
            self.errors_in_a_row = 0;
            self.blind_since = None;
        }

        self.at = at;
        self.last = Some(measurement);
    }

    /// Whether the source keeps failing.
    #[must_use]
    pub(crate) const fn is_errored(&self) -> bool {
        self.errors_in_a_row > ERRORS_MAX
    }

    /// How long the source has been failing. The time since the last measurement doesn't count,
    /// because the source hasn't been queried since. A new leader, for example, has to wait for a
    /// whole window first.
    pub(crate) fn blind_for(&self) -> Duration {
        match self.blind_since {
            Some(since) if self.is_errored() => self.at.since(since),
            Some(_) | None => Duration::ZERO,
        }
    }

    /// The result of a metric that fails after `failures` bad measurements in a row. Absent while
    /// it's undecided.
    #[must_use]
    pub fn result(&self, failures: u32) -> Option<MetricResult> {
        let fails = self.failed_in_a_row >= failures || self.failed >= failures.saturating_mul(2);
        let all = self.good + self.failed + self.unclear;
        let last = self.last.as_ref().map(|last| last.verdict);
        let is_good = matches!(last, Some(Verdict::Pass | Verdict::Warn));

        if fails {
            Some(MetricResult::Failed)
        } else if self.is_errored() {
            Some(MetricResult::Errored)
        } else if self.good >= GOOD_MIN && self.good * 2 > all && is_good {
            Some(MetricResult::Passed)
        } else if self.unclear > UNCLEAR_MAX {
            Some(MetricResult::Inconclusive)
        } else {
            None
        }
    }
}

/// The measurements of all metrics of a rollout in its current step, in the order of
/// [`rules`](super::rules).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tallies {
    /// The attempt and the step of the rollout. The counts reset with each step.
    pub step: (u32, u32),
    /// The measurements of each metric.
    pub metrics: Vec<Tally>,
}

/// What the leader has measured at one time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measurements {
    /// The time.
    pub at: ClusterTime,
    /// The measurements, by the position of their metric in [`rules`](super::rules).
    pub found: BTreeMap<u32, Measurement>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn tally(verdicts: &[Verdict]) -> Tally {
        let mut tally = Tally::default();
        for (verdict, ms) in verdicts.iter().zip(1..) {
            let (verdict, text) = (*verdict, String::new());
            let measurement = Measurement { verdict, text, canary: None, stable: None };
            tally.add(measurement, ClusterTime::from_ms(ms), true);
        }
        tally
    }

    // req: A7
    #[test]
    fn a_metric_passes_or_fails_after_several_measurements() {
        use Verdict::{Error, Fail, NoData, Pass, Warn};
        for (verdicts, result) in [
            (&[Pass, Pass][..], None),
            (&[], None),
            (&[Pass, Warn, Pass], Some(MetricResult::Passed)),
            (&[Pass, Pass, Pass, Fail], None),
            (&[Fail, Pass, Pass, Pass], Some(MetricResult::Passed)),
            (&[Fail, Fail], Some(MetricResult::Failed)),
            (&[Fail, Pass, Fail, Pass, Fail, Pass, Fail], Some(MetricResult::Failed)),
            (&[NoData, NoData, NoData], Some(MetricResult::Inconclusive)),
            (&[Error, Error, Error, Error], None),
            (&[Error, Error, Error, Error, Error], Some(MetricResult::Errored)),
            (&[Pass, Pass, Pass, Error], None),
            (&[Pass, Pass, Pass, Error, Pass], Some(MetricResult::Passed)),
        ] {
            assert_eq!(tally(verdicts).result(2), result, "{verdicts:?}");
        }
        assert_eq!(tally(&[Fail]).result(1), Some(MetricResult::Failed));
    }

    #[test]
    fn blind_time_only_grows_while_the_source_is_queried() {
        let mut tally = tally(&[Verdict::Error; 5]);
        let since = tally.blind_since.unwrap();
        assert_eq!(tally.blind_for(), tally.at.since(since));
        let (error, later) = (tally.last.clone().unwrap(), since.after(Duration::from_secs(900)));
        tally.add(error.clone(), later, true);
        assert_eq!(tally.blind_for(), Duration::from_secs(900));
        // After a leader change, the first response may be another error.
        let mut new = Tally { at: since, blind_since: Some(since), ..Tally::default() };
        new.add(error, later, true);
        assert_eq!(new.blind_for(), Duration::ZERO, "it may have worked in between");
    }

    proptest! {
        /// Neither missing data nor a broken source may open a gate, or fail a version.
        #[test]
        fn missing_data_neither_passes_nor_fails(
            silence in proptest::collection::vec(
                prop_oneof![Just(Verdict::NoData), Just(Verdict::Error)], 0..30,
            ),
        ) {
            let result = tally(&silence).result(1);
            let decides = [Some(MetricResult::Passed), Some(MetricResult::Failed)];
            prop_assert!(!decides.contains(&result));
        }
    }
}
