//! Binomial tail probabilities and Clopper-Pearson confidence bounds: could chance explain the bad
//! requests? Tasks report these counts, so the computation time is bounded whatever they are.

/// One-sided significance level.
pub(super) const ALPHA: f64 = 0.05;
/// The number of bisection steps when searching for a bound. Each halves the error, and 50 give
/// more precision than any later calculation needs.
const BISECTION_STEPS: u32 = 50;
/// Larger samples are scaled down to this size, keeping the proportion of bad requests. Beyond it,
/// rounding errors matter.
const REQUESTS_MAX: f64 = 1e9;
/// With at least this many bad requests, and as many good ones, the exact calculation is replaced
/// by an approximation.
const MANY: f64 = 1_000.0;
/// The iteration limit for the continued fraction. It needs about the square root of the number of
/// bad or of good requests, whichever are fewer: at most 80 steps below [`MANY`].
const FRACTION_STEPS_MAX: u32 = 200;
/// The continued fraction has converged when an iteration changes it by less than this.
const PRECISION: f64 = 1e-14;
/// Replaces zero in denominators.
const TINY: f64 = 1e-300;

/// The probability that at least `part` of `all` requests are bad, if each one is bad with
/// probability `share`. Histogram counts may be fractional, because they come from several
/// readings.
pub(super) fn at_least(part: f64, all: f64, share: f64) -> f64 {
    if part <= 0.0 || share >= 1.0 {
        return 1.0;
    }
    if part > all || share <= 0.0 {
        return 0.0;
    }

    // The binomial tail equals the regularized incomplete beta function of these arguments.
    let (part, all) = scaled_down(part, all);
    let bad = part;
    let good = all - part + 1.0;
    if bad.min(good) < MANY {
        incomplete_beta(bad, good, share)
    } else {
        incomplete_beta_approx(bad, good, share)
    }
}

/// The probability that at most `part` of `all` requests are bad.
pub(super) fn at_most(part: f64, all: f64, share: f64) -> f64 {
    let (part, all) = scaled_down(part, all);
    1.0 - at_least(part + 1.0, all, share)
}

fn scaled_down(part: f64, all: f64) -> (f64, f64) {
    let kept = (REQUESTS_MAX / all).min(1.0);
    (part * kept, all * kept)
}

/// The upper confidence bound on the proportion, given `part` bad requests out of `all`.
pub(super) fn upper_bound(part: f64, all: f64) -> f64 {
    if part >= all { 1.0 } else { bisect(|share| at_most(part, all, share) >= ALPHA) }
}

/// The minimum sample size that shows, if none of the requests is bad, that the proportion is below
/// `share`.
pub(super) fn min_sample_size(share: f64) -> u32 {
    // A binary search, bit by bit, for the largest sample that's still too small.
    let mut too_few = 0_u32;
    for bit in (0..u32::BITS).rev() {
        let candidate = too_few | (1 << bit);
        if at_most(0.0, f64::from(candidate), share) >= ALPHA {
            too_few = candidate;
        }
    }
    too_few.saturating_add(1)
}

/// The lower confidence bound on the proportion, given `part` bad requests out of `all`.
pub(super) fn lower_bound(part: f64, all: f64) -> f64 {
    if part <= 0.0 { 0.0 } else { bisect(|share| at_least(part, all, share) < ALPHA) }
}

/// The upper confidence bound on the true `quantile`, as a rank from 0 to 1 among `all` samples.
/// The smaller the sample, the further it lies above `quantile`.
pub(super) fn quantile_upper_bound(quantile: f64, all: f64) -> f64 {
    bisect(|share| at_least(share * all, all, quantile) >= ALPHA)
}

/// Bisects for the largest proportion for which `holds` is true. It must hold for all smaller ones.
fn bisect(holds: impl Fn(f64) -> bool) -> f64 {
    let mut low = 0.0;
    let mut high = 1.0;
    for _ in 0..BISECTION_STEPS {
        let middle = f64::midpoint(low, high);
        if holds(middle) {
            low = middle;
        } else {
            high = middle;
        }
    }
    low
}

/// The regularized incomplete beta function I_x(a, b).
fn incomplete_beta(a: f64, b: f64, x: f64) -> f64 {
    let logarithm = ln_gamma(a + b) - ln_gamma(a) - ln_gamma(b) + a * x.ln() + b * (-x).ln_1p();
    let factor = logarithm.exp();
    // On each side of the mean, the fraction converges for one of the two forms.
    if x < (a + 1.0) / (a + b + 2.0) {
        factor * continued_fraction(a, b, x) / a
    } else {
        1.0 - factor * continued_fraction(b, a, 1.0 - x) / b
    }
}

/// The same for large `a` and `b`, using the Wilson-Hilferty approximation. Its error is less than
/// 0.00001 from [`MANY`] on.
fn incomplete_beta_approx(a: f64, b: f64, x: f64) -> f64 {
    let above = (b * x).cbrt();
    let below = (a * (1.0 - x)).cbrt();
    let distance = above * (1.0 - 1.0 / (9.0 * b)) - below * (1.0 - 1.0 / (9.0 * a));
    normal_cdf(3.0 * distance / (above * above / b + below * below / a).sqrt())
}

/// The standard normal CDF, by formula 26.2.17 of Abramowitz and Stegun. Its error is less than
/// 1e-7.
fn normal_cdf(x: f64) -> f64 {
    const FACTORS: [f64; 5] =
        [0.319_381_53, -0.356_563_782, 1.781_477_937, -1.821_255_978, 1.330_274_429];
    let t = 1.0 / (1.0 + 0.231_641_9 * x.abs());
    let sum = FACTORS.iter().rev().fold(0.0_f64, |sum, factor| (sum + factor) * t);
    let tail = (-0.5 * x * x).exp() / std::f64::consts::TAU.sqrt() * sum;
    if x > 0.0 { 1.0 - tail } else { tail }
}

/// The continued fraction of the incomplete beta function, evaluated with Lentz's method.
fn continued_fraction(a: f64, b: f64, x: f64) -> f64 {
    let not_zero = |value: f64| if value.abs() < TINY { TINY } else { value };
    let mut c = 1.0;
    let mut d = 1.0 / not_zero(1.0 - (a + b) * x / (a + 1.0));
    let mut value = d;

    for step in 1..=FRACTION_STEPS_MAX {
        let m = f64::from(step);
        let even = m * (b - m) * x / ((a + 2.0 * m - 1.0) * (a + 2.0 * m));
        let odd = -(a + m) * (a + b + m) * x / ((a + 2.0 * m) * (a + 2.0 * m + 1.0));

        let mut change = 1.0;
        for term in [even, odd] {
            d = 1.0 / not_zero(1.0 + term * d);
            c = not_zero(1.0 + term / c);
            change = c * d;
            value *= change;
        }
        if (change - 1.0).abs() < PRECISION {
            break;
        }
    }
    value
}

/// The logarithm of the gamma function for positive numbers, using the Lanczos approximation.
fn ln_gamma(x: f64) -> f64 {
    const G: f64 = 7.0;
    const FIRST: f64 = 0.999_999_999_999_809_9;
    const OTHERS: [f64; 8] = [
        676.520_368_121_885_1,
        -1_259.139_216_722_402_8,
        771.323_428_777_653_1,
        -176.615_029_162_140_6,
        12.507_343_278_686_905,
        -0.138_571_095_265_720_12,
        9.984_369_578_019_572e-6,
        1.505_632_735_149_311_6e-7,
    ];

    let x = x - 1.0;
    let terms = OTHERS.iter().zip(1_u32..).map(|(factor, i)| factor / (x + f64::from(i)));
    let sum = FIRST + terms.sum::<f64>();
    let t = x + G + 0.5;
    0.5 * std::f64::consts::TAU.ln() + (x + 0.5) * t.ln() - t + sum.ln()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The tail probability, summed term by term.
    fn summed(part: u64, all: u64, share: f64) -> f64 {
        let mut one = (1.0 - share).powi(i32::try_from(all).unwrap());
        let mut sum = 0.0;
        for bad in 0..=all {
            sum += if bad >= part { one } else { 0.0 };
            one *= share / (1.0 - share) * (all - bad) as f64 / (bad + 1) as f64;
        }
        sum
    }

    proptest! {
        #[test]
        fn special_functions_match_statrs(a in 0.5..2000.0_f64, b in 0.5..2000.0_f64, x in 0.001..0.999_f64) {
            use statrs::function::{beta, erf};
            prop_assert!((incomplete_beta(a, b, x) - beta::beta_reg(a, b, x)).abs() < 1e-8);
            let z = 12.0 * (x - 0.5);
            prop_assert!((normal_cdf(z) - erf::erfc(-z / std::f64::consts::SQRT_2) / 2.0).abs() < 1e-7);
        }

        #[test]
        fn tail_matches_direct_summation(
            all in 1_u64..300, part in 0_u64..300, share in 0.001_f64..0.9,
        ) {
            let part = part.min(all);
            let (some, every) = (part as f64, all as f64);
            let (found, exact) = (at_least(some, every, share), summed(part, all, share));
            prop_assert!((found - exact).abs() < 1e-9, "{found} {exact}");
            let rest = summed(part + 1, all, share);
            prop_assert!((at_most(some, every, share) + rest - 1.0).abs() < 1e-9);
        }

        #[test]
        fn large_sample_approximation_is_close(
            (few, digits) in (MANY..3.0 * MANY, 3.5..7.0_f64), deviations in -4.0..4.0_f64,
        ) {
            for (a, b) in [(few, 10_f64.powf(digits)), (10_f64.powf(digits), few)] {
                let mean = a / (a + b);
                let share = mean + deviations * (mean * (1.0 - mean) / (a + b)).sqrt();
                let (exact, found) =
                    (incomplete_beta(a, b, share), incomplete_beta_approx(a, b, share));
                prop_assert!((exact - found).abs() < 1e-5, "{a} {b} {share}: {exact} {found}");
            }
        }

        /// A task can report any number. If a loop's length depended on it, this test would run for
        /// hours.
        #[test]
        fn bounds_hold_for_any_number_of_requests(digits in 4.0..300.0_f64, share in 0.1..0.9_f64) {
            for all in [10_f64.powf(digits), 10_f64.powf(4.0 + digits / 25.0)].map(f64::floor) {
                let part = (share * all).floor();
                let deviation = (share * (1.0 - share) / all.min(REQUESTS_MAX)).sqrt();
                let bounds = [
                    upper_bound(part, all) - part / all,
                    part / all - lower_bound(part, all),
                    quantile_upper_bound(share, all) - share,
                ];
                // A normal distribution has 5 % beyond 1.645 standard deviations.
                let is_near = |bound: f64| (1.6..1.7).contains(&(bound / deviation));
                prop_assert!(bounds.into_iter().all(is_near), "{part} {all}: {bounds:?}");
            }
        }
    }

    #[test]
    fn few_errors_in_a_huge_sample_give_a_low_rate() {
        for all in [1e9, 1e12, 9e15] {
            assert!(upper_bound(3.0, all) < 1e-6 && at_least(3.0, all, 0.001) > 0.999, "{all}");
            assert!(at_most(3.0, all, 0.001) < 0.001, "{all}");
        }
    }

    /// Error-free sample sizes, each with the error rate that it rules out.
    #[test]
    fn error_free_requests_bound_the_error_rate() {
        for (requests, share) in [(2_995.0, 0.001), (598.0, 0.005), (299.0, 0.01), (59.0, 0.05)] {
            assert!(at_most(0.0, requests, share) < ALPHA, "{requests}");
            assert!(at_most(0.0, requests - 1.0, share) >= ALPHA, "{requests}");
            assert!(
                upper_bound(0.0, requests) < share && upper_bound(0.0, requests - 1.0) >= share
            );
            assert!(
                (f64::from(min_sample_size(share)) - requests).abs() < 0.5,
                "{}",
                min_sample_size(share)
            );
        }
        let least = lower_bound(5.0, 100.0);
        assert!((least - 0.019_9).abs() < 1e-4, "{least}");
        assert!(least < 0.05 && upper_bound(5.0, 100.0) > 0.05);
        let many = at_least(1_001_000.0, 100_000_000.0, 0.01);
        assert!((0.1..0.2).contains(&many), "{many}");
    }

    #[test]
    fn quantile_bound_tightens_with_sample_size() {
        let found = [20.0, 100.0, 10_000.0].map(|all| quantile_upper_bound(0.95, all));
        assert!(found[0] > 0.99, "the highest of 20 times may lie below it");
        assert!((0.97..0.99).contains(&found[1]), "{found:?}");
        assert!((0.95..0.96).contains(&found[2]), "{found:?}");
    }
}
