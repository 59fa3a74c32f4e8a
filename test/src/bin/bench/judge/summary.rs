//! When a judge rolled back simulated rollouts, and how that compares with the design.

use serde::Deserialize;

/// The significance threshold, in standard deviations. One comparison in 1,000 exceeds it by
/// chance.
const CHANCE: f64 = 3.1;

/// What one judge decided in the rollouts of a row.
#[derive(Default)]
pub(super) struct Decisions {
    /// The seconds until each rollback. Infinite if there was none.
    seconds: Vec<f64>,
    /// The bad requests to new tasks until then, or until the end.
    bad: u64,
}

/// Summary statistics of those decisions.
#[derive(Deserialize)]
pub(super) struct Summary {
    /// The number of rollouts.
    rollouts: f64,
    /// The seconds until the rollback. Absent if too few rollouts were rolled back.
    median: Option<f64>,
    p90: Option<f64>,
    /// How many rollouts were rolled back, in percent.
    pub(super) found: f64,
    /// The mean number of bad requests to new tasks.
    bad: f64,
}

impl Decisions {
    pub(super) fn add(&mut self, seconds: Option<f64>, bad: u64) {
        self.seconds.push(seconds.unwrap_or(f64::INFINITY));
        self.bad += bad;
    }

    /// There must be at least one rollout.
    pub(super) fn summary(&self) -> Summary {
        let mut sorted = self.seconds.clone();
        sorted.sort_by(f64::total_cmp);
        let quantile = |percent: usize| {
            let taken = sorted[((sorted.len() - 1) * percent).div_ceil(100)];
            taken.is_finite().then_some(taken)
        };
        let rollouts = sorted.len() as f64;
        Summary {
            rollouts,
            median: quantile(50),
            p90: quantile(90),
            found: 100.0 - self.left_after(f64::MAX),
            bad: self.bad as f64 / rollouts,
        }
    }

    /// How many rollouts were not rolled back in this time, in percent.
    fn left_after(&self, seconds: f64) -> f64 {
        let left = self.seconds.iter().filter(|taken| **taken > seconds).count();
        100.0 * left as f64 / self.seconds.len() as f64
    }

    /// Whether faults are found later than in `design`, or more of them are missed.
    pub(super) fn is_slower(&self, design: &Summary) -> bool {
        let missed = (Some(f64::MAX), 100.0 - design.found);
        let left = [(design.median, 50.0), (design.p90, 10.0), missed];
        left.into_iter().any(|(seconds, theirs)| {
            let ours = seconds.map(|seconds| self.left_after(seconds));
            let rollouts = (self.seconds.len() as f64, design.rollouts);
            ours.is_some_and(|ours| is_more(ours, theirs, rollouts))
        })
    }
}

impl Summary {
    /// Whether more rollouts were rolled back than in `design`.
    pub(super) fn finds_more(&self, design: &Self) -> bool {
        is_more(self.found, design.found, (self.rollouts, design.rollouts))
    }

    /// The text for `docs/reference/statistics.md`. For a good version, each rollback is a false
    /// alarm.
    pub(super) fn text(&self, has_fault: bool) -> String {
        if !has_fault {
            return percent(self.found);
        }
        let mut text = match (self.median, self.p90) {
            (Some(median), Some(p90)) => format!("{median}/{p90}"),
            (Some(median), None) => format!("{median}/-"),
            (None, _) => "-".to_owned(),
        };
        if self.found < 100.0 {
            text = format!("{text}, miss {}", percent(100.0 - self.found));
        }
        format!("{text}, {:.0} bad", self.bad)
    }
}

/// Whether one percentage is significantly higher than another, by a two-proportion z-test.
/// `rollouts` is each one's sample size.
fn is_more(ours: f64, theirs: f64, rollouts: (f64, f64)) -> bool {
    let (n, m) = rollouts;
    let both = (ours * n + theirs * m) / (n + m);
    let deviation = (both * (100.0 - both) * (1.0 / n + 1.0 / m)).sqrt();
    ours - theirs > CHANCE * deviation
}

fn percent(value: f64) -> String {
    let text = format!("{value:.1}");
    format!("{} %", text.strip_suffix(".0").unwrap_or(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tenth of the rollouts is not rolled back. The others take 2, 4, 6 … seconds, and `late`
    /// seconds more.
    fn decisions(late: f64) -> Decisions {
        let mut decisions = Decisions::default();
        for number in 1..=500_u32 {
            let seconds = f64::from(number) * 2.0 + late;
            decisions.add((number <= 450).then_some(seconds), 3);
        }
        decisions
    }

    #[test]
    fn a_summary_has_the_format_of_the_tables() {
        let summary = decisions(0.0).summary();
        assert_eq!(summary.text(true), "502/-, miss 10 %, 3 bad");
        assert_eq!(summary.text(false), "90 %");
        let mut good = Decisions::default();
        (0..200).for_each(|number| good.add((number == 0).then_some(8.0), 0));
        assert_eq!(good.summary().text(false), "0.5 %");
    }

    #[test]
    fn only_what_is_more_than_chance_counts() {
        let design = decisions(0.0).summary();
        assert!(!decisions(0.0).is_slower(&design));
        assert!(!decisions(50.0).is_slower(&design), "55 % instead of 50 % take so long");
        assert!(decisions(150.0).is_slower(&design), "65 % do");
        assert!(!design.finds_more(&design));
        assert!(is_more(3.4, 0.0, (300.0, 300.0)) && !is_more(3.0, 0.0, (300.0, 300.0)));
    }
}
