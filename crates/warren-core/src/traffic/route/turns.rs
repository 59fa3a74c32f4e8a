//! The order in which requests take the turns of a traffic split.

use crate::split_mix::SplitMix;

/// Hands out [`Draw::turn`](super::Draw::turn). In a fixed order, a client could count its requests
/// and send the failing ones only to the canary.
#[derive(Clone, Debug)]
pub struct Turns {
    /// The rest of the current series, next turn last.
    left: Vec<u64>,
    length: usize,
    next_series: u64,
    random: SplitMix,
}

impl Turns {
    /// Starts at a turn derived from `seed`. Each thread of each node needs its own seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut random = SplitMix::new(seed);
        Self { left: Vec::new(), length: 0, next_series: random.draw() >> 32, random }
    }

    /// The turn of the next request. Turns are shuffled within each series of this `length`, see
    /// [`Route::series`](super::Route::series).
    pub fn current(&mut self, length: usize) -> u64 {
        if self.left.is_empty() || length != self.length {
            self.left.clear();
            self.left.extend((self.next_series..).take(length));
            self.length = length;
            self.next_series += length as u64;
            self.random.shuffle(&mut self.left);
        }
        self.left.last().copied().unwrap_or_default()
    }

    /// Uses up the current turn.
    pub fn advance(&mut self) {
        self.left.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn weights_stay_exact_but_the_canary_has_no_fixed_position(seed: u64) {
            let mut turns = Turns::new(seed);
            let mut hits = [0; 10];
            for request in 0..2_000 {
                hits[request % 10] += u32::from(turns.current(10).is_multiple_of(10));
                turns.advance();
            }
            prop_assert_eq!(hits.iter().sum::<u32>(), 200);
            prop_assert!(hits.iter().all(|hits| *hits < 60), "{hits:?}");
        }
    }
}
