//! Chooses endpoints for answers, so that traffic follows the split for every client.
//!
//! An answer with `n` endpoints can match a weight of `w` only on average: at 10%, one of eight
//! endpoints is sometimes from that revision, and often none is. So the number of endpoints per
//! track is random, with its mean set by the weight, and their order is shuffled. Clients that take
//! the first record and clients that take any record then see the same, exact split.

use crate::id::TaskId;
use crate::split_mix::SplitMix;
use crate::units::Weight;
use std::net::Ipv4Addr;
use std::ops::Range;

/// The maximum number of addresses in one answer over UDP. Eight addresses take 128 bytes, so the
/// answer fits into one packet of 512 bytes, which every client accepts.
pub const ANSWER_SIZE_MAX: usize = 8;

/// One ready endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Target {
    /// The task. 0 for the virtual address of a service, which stands for all its tasks.
    pub task: TaskId,
    /// Its address.
    pub address: Ipv4Addr,
}

impl Target {
    /// The virtual address of a service.
    pub(super) const fn of_service(address: Ipv4Addr) -> Self {
        Self { task: TaskId(0), address }
    }

    /// Whether it is a single task.
    pub(super) fn is_task(&self) -> bool {
        self.task != TaskId(0)
    }
}

/// The ready endpoints that one name resolves to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pool {
    /// The endpoints, grouped by track.
    targets: Vec<Target>,
    /// The tracks that have a nonzero weight and at least one ready endpoint.
    tracks: Vec<Track>,
    /// The sum of the weights of `tracks`.
    total: usize,
    /// The largest answer size at which every track can supply its share of the endpoints.
    size: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Track {
    ready: usize,
    weight: usize,
}

impl Pool {
    /// Creates a pool in which every target has an equal share.
    #[must_use]
    pub fn even(targets: Vec<Target>) -> Self {
        if targets.is_empty() {
            return Self::default();
        }
        let size = targets.len();
        Self { targets, tracks: vec![Track { ready: size, weight: 1 }], total: 1, size }
    }

    /// Whether the endpoints are tasks. False for a virtual address, and if there are none.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        self.targets.first().is_some_and(Target::is_task)
    }

    /// Creates a pool in which each track has its weight. A track without a ready target leaves its
    /// share to the others.
    #[must_use]
    pub fn weighted<'a>(tracks: impl Iterator<Item = (Weight, &'a [Target])>) -> Self {
        let mut pool = Self::default();
        for (weight, targets) in tracks {
            if weight > Weight::ZERO && !targets.is_empty() {
                let weight = usize::from(weight.per_mille());
                pool.tracks.push(Track { ready: targets.len(), weight });
                pool.targets.extend_from_slice(targets);
                pool.total += weight;
            }
        }

        // No track may have to supply more endpoints than it has. This limits the size of the
        // answer.
        let affordable = pool.tracks.iter().map(|track| track.ready * pool.total / track.weight);
        pool.size = affordable.min().map_or(0, |least| least.max(1));
        pool
    }

    /// The number of targets.
    #[must_use]
    pub fn ready(&self) -> usize {
        self.targets.len()
    }

    /// The weight and the targets of each track.
    pub(super) fn tracks(&self) -> impl Iterator<Item = (usize, &[Target])> {
        let mut rest = self.targets.as_slice();
        self.tracks.iter().map(move |track| {
            let (targets, others) = rest.split_at(track.ready);
            rest = others;
            (track.weight, targets)
        })
    }

    /// Chooses the targets of an answer over UDP, all different, in the order of the answer. It is
    /// empty if no target is ready.
    #[must_use]
    pub fn draw(&self, draw: u64) -> Drawn<'_> {
        let mut random = SplitMix::new(draw);
        let mut drawn = Drawn { pool: self, picked: [0; ANSWER_SIZE_MAX], len: 0 };
        let start = random.below(self.total);
        for (track, hits) in self.hits(self.size.min(ANSWER_SIZE_MAX), start) {
            drawn.sample(&mut random, &track, hits);
        }
        random.shuffle(&mut drawn.picked[..drawn.len]);
        drawn
    }

    /// Chooses as many targets as possible, all different. While traffic is split, some are left
    /// out, so that every track has its share.
    #[must_use]
    pub fn draw_all(&self, draw: u64) -> Vec<&Target> {
        let mut random = SplitMix::new(draw);
        let mut drawn = Vec::with_capacity(self.size);
        let start = random.below(self.total);
        for (track, hits) in self.hits(self.size, start) {
            let mut targets: Vec<&Target> = self.targets[track].iter().collect();
            random.shuffle(&mut targets);
            drawn.extend(targets.into_iter().take(hits));
        }
        random.shuffle(&mut drawn);
        drawn
    }

    /// The index range of each track's targets, and how many of them go into an answer with `size`
    /// targets.
    ///
    /// This is systematic sampling. Imagine a line on which each track covers `size · weight`.
    /// Points at distance `total`, from a random start, hit each track ⌊size · share⌋ times or once
    /// more. The mean is exactly its share, and all tracks together are hit `size` times.
    fn hits(&self, size: usize, start: usize) -> impl Iterator<Item = (Range<usize>, usize)> {
        let mut point = start;
        let mut end = 0;
        let mut first = 0;
        self.tracks.iter().map(move |track| {
            end += size * track.weight;
            let hits = if point < end { (end - point).div_ceil(self.total) } else { 0 };
            point += hits * self.total;
            let indices = first..first + track.ready;
            first = indices.end;
            (indices, hits)
        })
    }
}

/// The targets of one answer.
#[derive(Clone, Copy, Debug)]
pub struct Drawn<'a> {
    pool: &'a Pool,
    picked: [usize; ANSWER_SIZE_MAX],
    len: usize,
}

impl<'a> Drawn<'a> {
    /// The targets, in the order of the answer.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a Target> + '_ {
        self.picked[..self.len].iter().map(|at| &self.pool.targets[*at])
    }

    /// Adds `count` distinct targets of a track. Every combination is equally likely (Floyd's
    /// algorithm).
    fn sample(&mut self, random: &mut SplitMix, track: &Range<usize>, count: usize) {
        debug_assert!(count <= track.len(), "a track is not asked for more than it has");
        let start = self.len;
        for last in track.len() - count..track.len() {
            let candidate = track.start + random.below(last + 1);
            let taken = self.picked[start..self.len].contains(&candidate);
            self.picked[self.len] = if taken { track.start + last } else { candidate };
            self.len += 1;
        }
    }
}
