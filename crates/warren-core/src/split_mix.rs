//! SplitMix64, a pseudorandom number generator. It's good enough to spread load and to vary tests,
//! but not cryptographically secure. See Steele, Lea and Flood: Fast Splittable Pseudorandom Number
//! Generators, OOPSLA 2014.

use std::time::Duration;

/// The increment from one state of the generator to the next.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// A pseudorandom number generator. The same seed gives the same numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SplitMix(u64);

impl SplitMix {
    /// Creates a generator from a seed.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number.
    pub const fn draw(&mut self) -> u64 {
        let drawn = mix(self.0);
        self.0 = self.0.wrapping_add(STEP);
        drawn
    }

    /// The next number below `limit`, or 0 if that is 0. The bias is `limit` · 2⁻⁶⁴.
    pub fn below(&mut self, limit: usize) -> usize {
        let wide = u128::from(self.draw()) * limit as u128;
        usize::try_from(wide >> 64).unwrap_or_default()
    }

    /// A number from `low` to `high`, inclusive. If `high` is less than `low`, it is `low`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        let width = high.saturating_sub(low).saturating_add(1);
        low + self.draw() % width
    }

    /// Returns true once in `times` calls on average, and never if `times` is 0.
    pub fn one_in(&mut self, times: u64) -> bool {
        times > 0 && self.draw().is_multiple_of(times)
    }

    /// A duration between two limits, in whole milliseconds.
    pub fn span(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.between(low_ms, high_ms))
    }

    /// A duration from zero to `limit`, in whole microseconds.
    pub fn up_to(&mut self, limit: Duration) -> Duration {
        let micros = u64::try_from(limit.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.between(0, micros))
    }

    /// Shuffles `items` (Fisher-Yates).
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in (1..items.len()).rev() {
            items.swap(at, self.below(at + 1));
        }
    }
}

/// Hashes `value` with the SplitMix64 output function.
#[must_use]
pub const fn mix(value: u64) -> u64 {
    let state = value.wrapping_add(STEP);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
