//! The `proxy` source: the outcomes of requests to both revisions, as reported by all nodes'
//! proxies.

use super::sample::{Sample, Track};
use super::source::{Source, Window};
use crate::analysis::request_counts::Counts;
use crate::spec::RequestMetric;
use crate::time::ClusterTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The width of the time slices into which counts are aggregated. A slice expires as a whole.
const SLICE: Duration = Duration::from_secs(10);

/// The requests to both revisions of one rollout over the last few minutes. A slice takes 2 KB.
#[derive(Clone, Debug, Default)]
pub struct RequestWindow {
    slices: VecDeque<Slice>,
}

#[derive(Clone, Debug)]
struct Slice {
    start: ClusterTime,
    stable: Counts,
    canary: Counts,
}

impl RequestWindow {
    /// Adds counts that arrive at `now`. Those that are older than `longest` are forgotten.
    pub fn add(&mut self, track: Track, counts: &Counts, now: ClusterTime, longest: Duration) {
        let is_open = |slice: &Slice| now.since(slice.start) < SLICE;
        if !self.slices.back().is_some_and(is_open) {
            self.slices.retain(|slice| now.since(slice.start) <= longest + SLICE);
            self.slices.push_back(Slice {
                start: now,
                stable: Counts::default(),
                canary: Counts::default(),
            });
        }

        let Some(slice) = self.slices.back_mut() else { return };
        match track {
            Track::Stable => slice.stable.merge(counts),
            Track::Canary => slice.canary.merge(counts),
        }
    }
}

impl Source for RequestWindow {
    fn measure(&self, query: &str, track: Track, window: Window) -> Sample {
        let metric = match query.parse::<RequestMetric>() {
            Ok(metric) => metric,
            Err(why) => return Sample::Error(why),
        };

        let mut counts = Counts::default();
        for slice in self.slices.iter().filter(|slice| window.contains(slice.start)) {
            counts.merge(match track {
                Track::Stable => &slice.stable,
                Track::Canary => &slice.canary,
            });
        }

        let all = counts.total();
        let errors = counts.errors();
        let hanging = u64::try_from(counts.hanging).unwrap_or_default();
        if all + hanging == 0 {
            return Sample::NoData("there were no requests".to_owned());
        }

        let latency = |quantile| Sample::Latency {
            quantile,
            latencies: Box::new(counts.latency.clone()),
            hanging,
        };
        match metric {
            RequestMetric::ErrorRate => Sample::Share { part: errors, all },
            RequestMetric::SuccessRate => Sample::Share { part: all - errors, all },
            RequestMetric::RequestRate => Sample::of(all as f64 / window.length.as_secs_f64()),
            RequestMetric::LatencyP50 => latency(0.5),
            RequestMetric::LatencyP95 => latency(0.95),
            RequestMetric::LatencyP99 => latency(0.99),
        }
    }
}
