//! Decides what the archive gives up.

use super::segment::Segment;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// How much the archive keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Counted from the day that a segment was archived.
    pub(super) age: Duration,
    pub(super) node_bytes: u64,
    pub(super) service_bytes: u64,
}

impl Limits {
    /// A service may have a few times what Docker keeps of one container, and a quarter of the
    /// node's space.
    pub(super) const DEFAULT: Self = Self {
        age: Duration::from_secs(7 * 24 * 3_600),
        node_bytes: 256 << 20,
        service_bytes: 64 << 20,
    };
}

/// The files to delete, given the segments of each service.
///
/// Space is always taken from the largest service (longest queue drop), so a noisy one only loses
/// its own lines. Within a service, the oldest lines go first, and first failures last.
pub(super) fn surplus(
    mut services: Vec<Vec<Segment>>,
    limits: Limits,
    now: SystemTime,
) -> Vec<PathBuf> {
    let mut surplus = Vec::new();
    let mut by_size = BinaryHeap::new();
    let mut total = 0;

    for (index, segments) in services.iter_mut().enumerate() {
        let expired = segments.extract_if(.., |segment| segment.archived + limits.age <= now);
        surplus.extend(expired.map(|segment| segment.path));

        // The last one goes first.
        segments.sort_by_key(|segment| Reverse((segment.name.reason, segment.name.last)));
        let bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        by_size.push((bytes, index));
        total += bytes;
    }

    while let Some((bytes, index)) = by_size.pop() {
        if bytes <= limits.service_bytes && total <= limits.node_bytes {
            break;
        }
        let Some(segment) = services[index].pop() else { break };
        total -= segment.bytes;
        by_size.push((bytes - segment.bytes, index));
        surplus.push(segment.path);
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::super::segment::{Name, Reason};
    use super::*;
    use proptest::prelude::*;
    use warren_core::id::{RevisionNumber, Slot, TaskId};

    const LIMITS: Limits = Limits { node_bytes: 400, service_bytes: 100, ..Limits::DEFAULT };
    const DAY: Duration = Duration::from_secs(24 * 3_600);

    fn segment(service: usize, last: u64, bytes: u64, reason: Reason) -> Segment {
        let name = Name {
            task: TaskId(1),
            slot: Slot(1),
            revision: RevisionNumber(1),
            first: last,
            last,
            lines: 1,
            reason,
        };
        let path = format!("{service}/{last}").into();
        Segment { path, name, bytes, archived: SystemTime::UNIX_EPOCH }
    }

    #[test]
    fn first_failure_outlasts_the_noise_after_it_but_not_a_week() {
        let mut segments = vec![segment(0, 0, 10, Reason::FirstFailure)];
        segments.extend((1..=10).map(|last| segment(0, last, 10, Reason::Removed)));

        let after =
            |days| surplus(vec![segments.clone()], LIMITS, SystemTime::UNIX_EPOCH + DAY * days);
        assert_eq!(after(6), [PathBuf::from("0/1")]);
        assert_eq!(after(7).len(), 11);
    }

    proptest! {
        #[test]
        fn limits_hold_and_no_service_loses_its_fair_share(
            sizes in prop::collection::vec(prop::collection::vec(1..20_u64, 0..30), 1..12),
        ) {
            let of_service = |(service, sizes): (usize, &Vec<u64>)| -> Vec<Segment> {
                let sizes = (0..).zip(sizes);
                sizes.map(|(last, bytes)| segment(service, last, *bytes, Reason::Removed)).collect()
            };
            let services: Vec<_> = sizes.iter().enumerate().map(of_service).collect();
            let deleted = surplus(services.clone(), LIMITS, SystemTime::UNIX_EPOCH);

            let fair_share = LIMITS.service_bytes.min(LIMITS.node_bytes / services.len() as u64);
            let mut total = 0;
            for segments in &services {
                let before: u64 = segments.iter().map(|segment| segment.bytes).sum();
                let kept = segments.iter().filter(|segment| !deleted.contains(&segment.path));
                let after: u64 = kept.map(|segment| segment.bytes).sum();
                prop_assert!(after <= LIMITS.service_bytes);
                prop_assert!(before > fair_share || after == before);
                total += after;
            }
            prop_assert!(total <= LIMITS.node_bytes);
        }
    }
}
