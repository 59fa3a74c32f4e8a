//! The evidence against the new version: a test supermartingale, built by multiplying the votes
//! (e-values) of all blocks.

use super::vote::Vote;
use serde::{Deserialize, Serialize};

/// The fraction of the capital that is bet at the start. The rest is held in reserve for a fault
/// that begins later.
const STAKED_AT_START: f64 = 0.5;
/// The fraction of the reserve that is bet when the traffic split changes, which is when many
/// faults show.
const STAKED_AT_CHANGE: f64 = 0.25;
/// The pace at which the reserve is bet, in seconds. Half of it is left after ten minutes.
const PACE: f64 = 600.0;
/// The cap on each bet's winnings. It keeps the numbers finite, and is far above every threshold.
const WIN_MAX: f64 = 1e60;

/// A test supermartingale that starts at 1. As long as the new version is within tolerance, it
/// reaches 200 in at most 1 of 200 rollouts however often it's checked (Ville's inequality).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Evidence {
    /// The current capital of each bet, for each way (see [`WAYS`](super::WAYS)).
    stakes: Vec<Vote>,
    /// The capital that hasn't been bet yet.
    reserve: f64,
    /// The length of all blocks so far.
    seconds: f64,
}

impl Evidence {
    /// No evidence yet. `ways` is the number of criteria by which a request can count as bad.
    pub(super) fn new(ways: usize) -> Self {
        let mut new = Self { stakes: vec![Vote::default(); ways], reserve: 1.0, seconds: 0.0 };
        new.stake(STAKED_AT_START);
        new
    }

    /// The amount of evidence.
    pub(super) fn amount(&self) -> f64 {
        self.stakes.iter().flatten().sum::<f64>() + self.reserve
    }

    /// The way with the most evidence.
    pub(super) fn strongest_way(&self) -> usize {
        let won = |way: &usize| self.stakes[*way].iter().sum::<f64>();
        (0..self.stakes.len()).max_by(|a, b| won(a).total_cmp(&won(b))).unwrap_or_default()
    }

    /// Adds a block with the votes of its groups, and returns the amount of evidence.
    pub(super) fn add(&mut self, groups: &[Vec<Vote>], seconds: f64) -> f64 {
        for votes in groups {
            for (stake, factor) in self.stakes.iter_mut().flatten().zip(votes.iter().flatten()) {
                *stake = (*stake * factor).min(WIN_MAX);
            }
        }

        self.seconds += seconds;
        self.stake(seconds / (PACE + self.seconds));
        self.amount()
    }

    /// Bets a part of the reserve on a fault that begins now, because the traffic split has
    /// changed.
    pub(super) fn split_changed(&mut self) {
        self.stake(STAKED_AT_CHANGE);
    }

    /// Bets a part of the reserve. This does not change the amount of evidence.
    fn stake(&mut self, share: f64) {
        let bets = self.stakes.iter().flatten().count() as f64;
        let per_bet = share * self.reserve / bets;
        for stake in self.stakes.iter_mut().flatten() {
            *stake += per_bet;
        }
        self.reserve *= 1.0 - share;
    }
}
